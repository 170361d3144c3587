//! Frames as a pod with `NET_RAW` can make them.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV4};

use wire::ethernet::MacAddr;

pub(crate) const IPV4: u16 = 0x0800;
pub(crate) const IPV6: u16 = 0x86dd;
pub(crate) const ARP: u16 = 0x0806;
pub(crate) const VLAN: u16 = 0x8100;

pub(crate) fn frame(from: MacAddr, to: MacAddr, ethertype: u16, payload: &[u8]) -> Vec<u8> {
    [&to.0[..], &from.0, &ethertype.to_be_bytes(), payload].concat()
}

/// Returns the first packet of a connection. Only that of UDP is valid, since UDP needs no checksum.
pub(crate) fn packet(protocol: &str, from: SocketAddrV4, to: SocketAddrV4) -> Vec<u8> {
    let mut transport = [0; 20];
    transport[..4].copy_from_slice(&[from.port(), to.port()].map(u16::to_be_bytes).concat());
    let number = match protocol {
        "TCP" => {
            transport[12..14].copy_from_slice(&[0x50, 0x02]);
            6
        }
        "UDP" => {
            transport[5] = 20;
            17
        }
        _ => 132,
    };
    let mut header = [
        &[0x45, 0, 0, 40, 0, 0, 0, 0, 64, number, 0, 0][..],
        &from.ip().octets(),
        &to.ip().octets(),
    ]
    .concat();
    let sum = checksum(&header);
    header[10..12].copy_from_slice(&sum);
    [&header[..], &transport].concat()
}

fn checksum(bytes: &[u8]) -> [u8; 2] {
    let words = bytes.as_chunks().0.iter();
    let sum: u32 = words.map(|word| u32::from(u16::from_be_bytes(*word))).sum();
    let folded = (sum & 0xffff) + (sum >> 16);
    (!(folded + (folded >> 16)) as u16).to_be_bytes()
}

/// Returns an IPv6 packet with a hop limit of 255, in which empty extension headers of the given types precede the payload.
pub(crate) fn ipv6_packet(
    [from, to]: [Ipv6Addr; 2],
    extensions: &[u8],
    protocol: u8,
    payload: &[u8],
) -> Vec<u8> {
    let (addresses, mut payload) = ([from.octets(), to.octets()].concat(), payload.to_vec());
    let sum = checksum(
        &[
            &addresses[..],
            &[0, payload.len() as u8, 0, protocol],
            &payload,
        ]
        .concat(),
    );
    let offset = match protocol {
        6 => 16,
        58 => 2,
        _ => 6,
    };
    payload[offset..offset + 2].copy_from_slice(&sum);
    let types = [extensions, &[protocol]].concat();
    let headers = Vec::from_iter(
        types[1..]
            .iter()
            .flat_map(|next| [*next, 0, 0, 0, 0, 0, 0, 0]),
    );
    let length = (headers.len() + payload.len()) as u8;
    [
        &[0x60, 0, 0, 0, 0, length, types[0], 255][..],
        &addresses,
        &headers,
        &payload,
    ]
    .concat()
}

/// Returns an ARP request, from which its target learns that `claimed` is at `mac`.
pub(crate) fn arp_request(mac: MacAddr, claimed: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    [
        &[0, 1, 8, 0, 6, 4, 0, 1][..],
        &mac.0,
        &claimed.octets(),
        &[0; 6],
        &target.octets(),
    ]
    .concat()
}
