//! The packets of firewall probes: an empty UDP datagram, or a TCP SYN.

use std::net::{IpAddr, SocketAddr};

use wire::ethernet::{checksum, fold, sum};

use super::traffic::Transport;

/// The source port. It is fixed, so that probes keep one entry in the connection tracker.
pub(super) const SOURCE_PORT: u16 = 6783;

/// Returns an IP packet. Both addresses have the same version.
pub(super) fn packet(transport: Transport, from: IpAddr, to: SocketAddr, ttl: u8) -> Vec<u8> {
    let octets = |address| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let addresses = [from, to.ip()].map(octets).concat();

    let (after_ports, checksum_at): (&[u8], usize) = match transport {
        // The length.
        Transport::Udp => (&[0, 8, 0, 0], 6),
        // The sequence numbers, header length, SYN flag and window, and an MSS option.
        Transport::Tcp => (
            &[
                0, 0, 0, 1, 0, 0, 0, 0, 0x60, 0x02, 0xff, 0xff, 0, 0, 0, 0, 2, 4, 5, 0,
            ],
            16,
        ),
    };
    let mut segment = [
        &SOURCE_PORT.to_be_bytes(),
        &to.port().to_be_bytes(),
        after_ports,
    ]
    .concat();

    // The checksum covers the pseudo-header too. Zero is sent as all ones, because in UDP it means "no checksum".
    let protocol = transport as u8;
    let length = segment.len() as u8;
    let pseudo_header_sum = sum(&addresses) + u64::from(protocol) + u64::from(length);
    let segment_checksum = match fold(pseudo_header_sum + sum(&segment)) {
        0 => u16::MAX,
        folded => folded,
    };
    segment[checksum_at..][..2].copy_from_slice(&segment_checksum.to_be_bytes());

    if from.is_ipv6() {
        return [
            vec![0x60, 0, 0, 0, 0, length, protocol, ttl],
            addresses,
            segment,
        ]
        .concat();
    }

    // An IPv4 header without options, with "don't fragment" set.
    let mut header = [
        vec![0x45, 0, 0, 20 + length, 0, 0, 0x40, 0, ttl, protocol, 0, 0],
        addresses,
    ]
    .concat();
    let header_checksum = checksum(&header);
    header[10..12].copy_from_slice(&header_checksum.to_be_bytes());
    [header, segment].concat()
}

/// Returns whether `received` is the packet `sent`, whose source may have been translated.
pub(super) fn is_same(sent: &[u8], received: &[u8]) -> bool {
    // The version, protocol, destination address and destination port.
    let fields = if sent.first() == Some(&0x45) {
        [0..1, 9..10, 16..20, 22..24]
    } else {
        [0..1, 6..7, 24..40, 42..44]
    };
    fields
        .into_iter()
        .all(|field| sent.get(field.clone()) == received.get(field))
}
