//! Recognises the diagnostic probes in IPv6.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use socket2::SockFilter;
use wire::ethernet::{ethertype, protocol};

use super::{ProbeType, Replies, SMALL_BYTES, SMALL_BYTES_MAX, TOKEN_MASK, jump, keep, load};

/// How much of a frame is needed: up to the target of a neighbour solicitation.
pub(super) const HEAD_BYTES: usize = 78;
/// ICMPv6 types, and the codes of "destination unreachable" for a closed port or a firewall's refusal.
pub(super) const UNREACHABLE: u8 = 1;
pub(super) const ECHO_REQUEST: u8 = 128;
const ECHO_REPLY: u8 = 129;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const REFUSALS: [u8; 4] = [1, 4, 5, 6];
/// The number of the fragment header.
const FRAGMENT: u8 = 44;

// Offsets in an Ethernet frame with IPv6.
const ETHERTYPE_AT: u32 = 12;
const PAYLOAD_LENGTH_AT: u32 = 18;
const NEXT_HEADER_AT: u32 = 20;
const SOURCE_AT: u32 = 22;
const DESTINATION_AT: u32 = 38;
/// Where the header after IPv6's begins: with the ICMPv6 type, the source port, or a fragment's next header.
const PAYLOAD_AT: u32 = 54;
const SOURCE_PORT_AT: u32 = PAYLOAD_AT;
const DESTINATION_PORT_AT: u32 = 56;
const ECHO_ID_AT: u32 = 58;
const SOLICITED_TARGET_AT: u32 = 62;
/// The echo identifier behind a fragment header.
const FRAGMENT_ECHO_ID_AT: u32 = 66;

/// Classic BPF: IPv6 from an address that ends in one of `ends`, if it is neighbour discovery or has the token as a port
/// or an echo identifier, also behind a fragment header.
pub(super) fn filter(ends: [Ipv4Addr; 2], token: u16, offset: u32) -> Vec<SockFilter> {
    let load = |size, at| load(size, offset + at);
    let mask = || {
        SockFilter::new(
            (libc::BPF_ALU | libc::BPF_AND) as u16,
            0,
            0,
            TOKEN_MASK.into(),
        )
    };

    let mut program = vec![
        load(libc::BPF_H, ETHERTYPE_AT),
        jump(ethertype::IPV6.into(), 0, 18),
        // The last four bytes of the source address.
        load(libc::BPF_W, SOURCE_AT + 12),
        jump(ends[0].to_bits(), 1, 0),
        jump(ends[1].to_bits(), 0, 15),
        // The ICMPv6 type and code.
        load(libc::BPF_H, PAYLOAD_AT),
        jump(u32::from(SOLICITATION) << 8, 14, 0),
        jump(u32::from(ADVERTISEMENT) << 8, 13, 0),
    ];
    for (at, skip_to_accept) in [
        (SOURCE_PORT_AT, 10),
        (DESTINATION_PORT_AT, 7),
        (ECHO_ID_AT, 4),
        (FRAGMENT_ECHO_ID_AT, 1),
    ] {
        program.extend([
            load(libc::BPF_H, at),
            mask(),
            jump(token.into(), skip_to_accept, 0),
        ]);
    }
    program.extend([keep(0), keep(super::HEAD_BYTES as u32)]);
    program
}

/// Returns the type and the source address of a probe, or of a reply.
pub(super) fn classify(
    frame: &[u8; HEAD_BYTES],
    ends: [IpAddr; 2],
    token: u16,
) -> Option<(ProbeType, IpAddr)> {
    let byte_at = |at: u32| frame[at as usize];
    let u16_at = |at: u32| u16::from_be_bytes([byte_at(at), byte_at(at + 1)]);
    let ip_at = |at: u32| {
        IpAddr::from(std::array::from_fn::<u8, 16, _>(|index| {
            frame[at as usize + index]
        }))
    };
    let has_token = |port_at: u32| u16_at(port_at) & TOKEN_MASK == token;

    let source = ip_at(SOURCE_AT);
    let probe = match (byte_at(NEXT_HEADER_AT), byte_at(PAYLOAD_AT)) {
        // The destination's own solicitation is not its reply.
        (protocol::ICMPV6, SOLICITATION) if [source, ip_at(SOLICITED_TARGET_AT)] == ends => {
            ProbeType::Arp
        }
        (protocol::ICMPV6, ADVERTISEMENT) if [ip_at(DESTINATION_AT), source] == ends => {
            ProbeType::Arp
        }
        (protocol::ICMPV6, _) if u16_at(ECHO_ID_AT) != token => return None,
        (protocol::ICMPV6, _) if u16_at(PAYLOAD_LENGTH_AT) > SMALL_BYTES_MAX => {
            ProbeType::LargeEcho
        }
        (protocol::ICMPV6, _) => ProbeType::Echo,
        (FRAGMENT, protocol::ICMPV6) if u16_at(FRAGMENT_ECHO_ID_AT) == token => {
            ProbeType::LargeEcho
        }
        (protocol::TCP | protocol::UDP, _)
            if has_token(SOURCE_PORT_AT) || has_token(DESTINATION_PORT_AT) =>
        {
            ProbeType::Port
        }
        _ => return None,
    };
    Some((probe, source))
}

/// Records what an ICMPv6 message says about the probes to `target`. `bytes` is how much of `head` was read.
pub(super) fn note_reply(
    replies: &mut Replies,
    (head, bytes): (&[u8; 64], usize),
    target: Ipv6Addr,
    token: u16,
) {
    let icmp_type = head[0];
    let icmp_code = head[1];
    // An error quotes the headers of the probe that caused it.
    let quoted_destination = &head[32..48];
    let quoted_source_port = u16::from_be_bytes([head[48], head[49]]);

    let is_ours =
        *quoted_destination == target.octets() && quoted_source_port & TOKEN_MASK == token;
    if icmp_type == UNREACHABLE && REFUSALS.contains(&icmp_code) && is_ours {
        replies.is_port_open.get_or_insert(false);
    } else if icmp_type == ECHO_REPLY {
        replies.large_echo |= bytes > SMALL_BYTES;
        replies.echo = true;
    }
}
