//! What the programs forward by, as their tables have it (`bpf/values.h`, `bpf/fastdp.c`).

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use aya::Pod;
use rustix::time::{ClockId, clock_gettime};
use wire::PeerName;

// linux/bpf.h: flags of a tunnel key.
const IS_IPV6: u32 = 1;
const HAS_NO_CHECKSUM: u32 = 2;
const MUST_NOT_BE_FRAGMENTED: u32 = 4;
pub(super) const NO_SHORT_ID: u16 = u16::MAX;

/// How frames for a peer leave (`struct way`).
#[repr(C)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KernelNextHop {
    by: u16,
    pub(super) short_id: u16,
    how: u32,
    address: [u32; 4],
    local: [u32; 4],
}

impl KernelNextHop {
    /// Of a peer that cannot be reached.
    pub const fn unreachable(short_id: Option<u16>) -> Self {
        Self::by(0, short_id)
    }

    /// Of one that the daemon sends to.
    pub const fn by_daemon(short_id: Option<u16>) -> Self {
        Self::by(1, short_id)
    }

    /// Of one that VXLAN packets to this address reach, with UDP checksums or without, and that knows us by another.
    pub fn by_vxlan(short_id: u16, to: IpAddr, from: Option<IpAddr>, has_checksums: bool) -> Self {
        let (mut how, address) = key_of(to);
        if !has_checksums {
            how |= HAS_NO_CHECKSUM;
        }
        Self {
            by: 2,
            short_id,
            how,
            address,
            local: from.map_or([0; 4], |ip| key_of(ip).1),
        }
    }

    /// Where its packets go, if by VXLAN.
    pub fn vxlan_address(&self) -> Option<IpAddr> {
        (self.by == 2).then(|| ip_of(self.address))
    }

    /// Whether the peer cannot be reached.
    pub const fn is_unreachable(&self) -> bool {
        self.by == 0
    }

    /// The short id of the peer.
    pub fn short_id(&self) -> Option<u16> {
        (self.short_id != NO_SHORT_ID).then_some(self.short_id)
    }

    const fn by(by: u16, short_id: Option<u16>) -> Self {
        let short_id = match short_id {
            Some(id) => id,
            None => NO_SHORT_ID,
        };
        Self {
            by,
            short_id,
            how: 0,
            address: [0; 4],
            local: [0; 4],
        }
    }
}

/// Flags and address, as a tunnel key has them.
pub(super) fn key_of(to: IpAddr) -> (u32, [u32; 4]) {
    match to {
        IpAddr::V4(ip) => (MUST_NOT_BE_FRAGMENTED, [ip.to_bits(), 0, 0, 0]),
        IpAddr::V6(ip) => {
            let bytes = ip.octets();
            let word = |n: usize| std::array::from_fn(|byte| bytes[4 * n + byte]);
            let address = std::array::from_fn(|n| u32::from_ne_bytes(word(n)));
            (MUST_NOT_BE_FRAGMENTED | IS_IPV6, address)
        }
    }
}

/// The address of a key. None of IPv6 has zeros alone behind its first four bytes.
pub(super) fn ip_of(address: [u32; 4]) -> IpAddr {
    if let [ip, 0, 0, 0] = address {
        return Ipv4Addr::from_bits(ip).into();
    }
    let mut bytes = [0; 16];
    for (four, word) in bytes.chunks_exact_mut(4).zip(address) {
        four.copy_from_slice(&word.to_ne_bytes());
    }
    Ipv6Addr::from(bytes).into()
}

/// What the daemon has to do about a flood.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FloodRemainder {
    /// Nothing.
    Nothing = 0,
    /// Copies to the neighbours that it carries.
    Some = 2,
    /// All copies.
    All = 3,
}

/// Everything the programs forward by.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tables {
    /// Our own name.
    pub us: PeerName,
    /// How each peer is reached; ourselves for our short id.
    pub next_hops: BTreeMap<PeerName, KernelNextHop>,
    /// Who has each short id.
    pub short_ids: BTreeMap<u16, PeerName>,
    /// Who gets copies of what a peer floods.
    pub floods: BTreeMap<PeerName, (Vec<KernelNextHop>, FloodRemainder)>,
    /// By origin, the neighbour whose frames are passed on.
    pub parents: BTreeMap<PeerName, PeerName>,
    /// From where packets are taken.
    pub neighbours: BTreeMap<IpAddr, PeerName>,
}

/// `struct reverse_path`: the parent or 0, and two words that only the programs write.
pub(super) type ReversePath = [u64; 3];

/// `struct settings`.
#[repr(C)]
#[derive(Debug, Clone, Copy)]
pub(super) struct Settings {
    pub(super) us: u64,
    pub(super) port: u32,
    pub(super) tap: u32,
    pub(super) short_id: u16,
    pub(super) answers: u16,
    /// Of the device.
    pub(super) udp_port: u32,
    /// The inode of the network namespace.
    pub(super) namespace: u64,
}

// SAFETY: structs of integers without padding, of the sizes that the programs state.
unsafe impl Pod for KernelNextHop {}
// SAFETY: as above.
unsafe impl Pod for Settings {}

const _: () = assert!(size_of::<KernelNextHop>() == 40 && size_of::<Settings>() == 32);

/// The time, as the programs have it.
pub(super) fn uptime() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
}

/// Six bytes as the programs have them: the first in memory.
pub(super) fn number(bytes: [u8; 6]) -> u64 {
    let [a, b, c, d, e, f] = bytes;
    u64::from_le_bytes([a, b, c, d, e, f, 0, 0])
}

pub(super) fn peer(number: u64) -> PeerName {
    PeerName::from_bytes(six_bytes(number))
}

pub(super) fn six_bytes(number: u64) -> [u8; 6] {
    let [a, b, c, d, e, f, ..] = number.to_le_bytes();
    [a, b, c, d, e, f]
}
