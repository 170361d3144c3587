//! What the kernel's programs and the threads say of a frame to each other (`struct label` of `bpf/fastdp.c`).
//!
//! ```text
//! from them  label | frame
//! to them    addresses of the frame (12) | type they can move (2) | label | rest of the frame
//! label      type of the frame (2) | what (2) | origin (6) | destination (6) | flags of the address (4) | address (16) | ours (16)
//! ```
//!
//! From them the type is that of a VLAN tag, or 0. Types, names and IPv6 addresses are in network order, the rest in that of this machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use overlay::forward::Envelope;
use overlay::frame::segment::VnetHeader;
use wire::PeerName;

/// Bytes of a label.
pub(crate) const LABEL_BYTES: usize = 52;
/// The type of IPv4, under which the programs can take a label out of any frame.
const IPV4: [u8; 2] = [8, 0];
const IPV6: [u8; 2] = [0x86, 0xdd];
/// `KEY_IPV6` and `KEY_NO_CHECKSUM`, and that packets must not be fragmented.
const IS_IPV6: u32 = 1;
const HAS_NO_CHECKSUM: u32 = 2;
const MUST_NOT_BE_FRAGMENTED: u32 = 4;

/// What is to be done with a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum What {
    /// It is from and for these.
    Frame = 1,
    /// Copies to the neighbours that sleeve carries.
    Flood = 2,
    /// All copies.
    FloodAll = 3,
    /// A heartbeat of the fast datapath.
    Probe = 4,
    /// To the programs only: as if it came out of the bridge.
    AsFromBridge = 5,
    /// To the programs only: into the bridge, and nothing is learned of it.
    ForBridge = 6,
}

/// The other end of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) ip: IpAddr,
    /// The address of ours that it expects.
    pub(crate) local: Option<IpAddr>,
    /// Whether packets there have UDP checksums.
    pub(crate) has_checksums: bool,
}

/// What is said of one frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameMetadata {
    pub(crate) what: What,
    pub(crate) envelope: Envelope,
    /// The other end, if it is a probe.
    pub(crate) address: Option<Address>,
}

impl FrameMetadata {
    /// Parts what the programs hand over into label and frame.
    ///
    /// The kernel keeps a VLAN tag beside a frame, and a TAP writes it behind the first twelve bytes: into the label.
    pub(crate) fn split(bytes: &mut [u8]) -> Option<(Self, &mut [u8])> {
        const TAG_AT: usize = 12;
        const TAG_BYTES: usize = 4;
        if *bytes.first_chunk()? != [0, 0] {
            bytes
                .get_mut(TAG_AT..LABEL_BYTES + TAG_AT + TAG_BYTES)?
                .rotate_left(TAG_BYTES);
        }
        let (label, frame) = bytes.split_first_chunk_mut()?;
        Some((Self::parse(label)?, frame))
    }

    fn parse(bytes: &[u8; LABEL_BYTES]) -> Option<Self> {
        let word = |at: usize| u32::from_ne_bytes(std::array::from_fn(|n| bytes[at + n]));
        let name = |at: usize| PeerName::from_bytes(std::array::from_fn(|n| bytes[at + n]));
        let what = match u16::from_ne_bytes([bytes[2], bytes[3]]) {
            1 => What::Frame,
            2 => What::Flood,
            3 => What::FloodAll,
            4 => What::Probe,
            _ => return None,
        };
        let ip = if word(16) & IS_IPV6 == 0 {
            IpAddr::V4(Ipv4Addr::from_bits(word(20)))
        } else {
            let octets: [u8; 16] = std::array::from_fn(|n| bytes[20 + n]);
            IpAddr::V6(Ipv6Addr::from(octets))
        };
        Some(Self {
            what,
            envelope: Envelope {
                origin: name(4),
                destination: name(10),
            },
            address: (what == What::Probe).then_some(Address {
                ip,
                local: None,
                has_checksums: word(16) & HAS_NO_CHECKSUM == 0,
            }),
        })
    }

    /// Type and label that stand behind the addresses of a frame of this type.
    pub(crate) fn write(&self, frame_type: [u8; 2]) -> [u8; 2 + LABEL_BYTES] {
        let mut bytes = [0; 2 + LABEL_BYTES];
        let is_movable = [IPV4, IPV6].contains(&frame_type);
        bytes[..2].copy_from_slice(if is_movable { &frame_type } else { &IPV4 });
        bytes[2..4].copy_from_slice(&frame_type);
        bytes[4..6].copy_from_slice(&(self.what as u16).to_ne_bytes());
        bytes[6..12].copy_from_slice(&self.envelope.origin.to_bytes());
        bytes[12..18].copy_from_slice(&self.envelope.destination.to_bytes());
        let Some(address) = self.address else {
            return bytes;
        };
        let mut how = MUST_NOT_BE_FRAGMENTED;
        if !address.has_checksums {
            how |= HAS_NO_CHECKSUM;
        }
        if address.ip.is_ipv6() {
            how |= IS_IPV6;
        }
        bytes[22..38].copy_from_slice(&key(address.ip));
        if let Some(local) = address.local {
            bytes[38..].copy_from_slice(&key(local));
        }
        bytes[18..22].copy_from_slice(&how.to_ne_bytes());
        bytes
    }
}

/// An address as a tunnel key has it.
fn key(ip: IpAddr) -> [u8; 16] {
    match ip {
        IpAddr::V4(ip) => {
            let mut bytes = [0; 16];
            bytes[..4].copy_from_slice(&ip.to_bits().to_ne_bytes());
            bytes
        }
        IpAddr::V6(ip) => ip.octets(),
    }
}

/// What is said of a frame with a label in it, if this is said of it without.
pub(crate) const fn behind(header: &VnetHeader) -> VnetHeader {
    VnetHeader {
        header_bytes: header.header_bytes + LABEL_BYTES as u16,
        checksum_start: header.checksum_start + LABEL_BYTES as u16,
        ..*header
    }
}

/// What is said of a frame without the label that was in front of it.
pub(crate) const fn without(header: &VnetHeader) -> VnetHeader {
    VnetHeader {
        header_bytes: header.header_bytes.saturating_sub(LABEL_BYTES as u16),
        checksum_start: header.checksum_start.saturating_sub(LABEL_BYTES as u16),
        ..*header
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn label(ip: &str, has_checksums: bool) -> FrameMetadata {
        FrameMetadata {
            what: What::Probe,
            envelope: Envelope {
                origin: PeerName::from_u64(0x0102_0304_0506),
                destination: PeerName::from_u64(0x0a0b_0c0d_0e0f),
            },
            address: Some(Address {
                ip: ip.parse().expect("an address"),
                local: None,
                has_checksums,
            }),
        }
    }

    #[test]
    fn a_label_is_read_as_it_was_written() {
        for label in [label("10.1.2.3", false), label("fd00::7:1", true)] {
            let bytes = label.write([8, 6]);
            assert_eq!(bytes[..4], [8, 0, 8, 6], "ARP is moved as IPv4");
            let (_, rest) = bytes.split_first_chunk::<2>().expect("longer");
            let rest: &[u8; LABEL_BYTES] = rest.try_into().expect("the rest");
            assert_eq!(FrameMetadata::parse(rest), Some(label));
        }
        assert_eq!(label("10.1.2.3", true).write(IPV6)[..2], IPV6);
        assert_eq!(FrameMetadata::parse(&[0; LABEL_BYTES]), None);
    }
}
