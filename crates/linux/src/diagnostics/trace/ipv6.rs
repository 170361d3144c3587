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
        load(libc::BPF_H, 12),
        jump(ethertype::IPV6.into(), 0, 18),
        load(libc::BPF_W, 34),
        jump(ends[0].to_bits(), 1, 0),
        jump(ends[1].to_bits(), 0, 15),
        load(libc::BPF_H, 54),
        jump(u32::from(SOLICITATION) << 8, 14, 0),
        jump(u32::from(ADVERTISEMENT) << 8, 13, 0),
    ];
    for (at, to_keep) in [(54, 10), (56, 7), (58, 4), (66, 1)] {
        program.extend([
            load(libc::BPF_H, at),
            mask(),
            jump(token.into(), to_keep, 0),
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
    let half = |at: usize| u16::from_be_bytes([frame[at], frame[at + 1]]);
    let ip = |at: usize| IpAddr::from(std::array::from_fn::<u8, 16, _>(|index| frame[at + index]));
    let probe = match (frame[20], frame[54]) {
        // The destination's own solicitation is not its reply.
        (protocol::ICMPV6, SOLICITATION) if [ip(22), ip(62)] == ends => ProbeType::Arp,
        (protocol::ICMPV6, ADVERTISEMENT) if [ip(38), ip(22)] == ends => ProbeType::Arp,
        (protocol::ICMPV6, _) if half(58) != token => return None,
        (protocol::ICMPV6, _) if half(18) > SMALL_BYTES_MAX => ProbeType::LargeEcho,
        (protocol::ICMPV6, _) => ProbeType::Echo,
        (FRAGMENT, protocol::ICMPV6) if half(66) == token => ProbeType::LargeEcho,
        (protocol::TCP | protocol::UDP, _)
            if [54, 56].iter().any(|at| half(*at) & TOKEN_MASK == token) =>
        {
            ProbeType::Port
        }
        _ => return None,
    };
    Some((probe, ip(22)))
}

/// Records what an ICMPv6 message, of which so many bytes were read, says about the probes to `target`.
pub(super) fn note_reply(
    replies: &mut Replies,
    (head, bytes): (&[u8; 64], usize),
    target: Ipv6Addr,
    token: u16,
) {
    let is_ours = head[32..48] == target.octets()
        && u16::from_be_bytes([head[48], head[49]]) & TOKEN_MASK == token;
    if head[0] == UNREACHABLE && REFUSALS.contains(&head[1]) && is_ours {
        replies.is_port_open.get_or_insert(false);
    } else if head[0] == ECHO_REPLY {
        replies.large_echo |= bytes > SMALL_BYTES;
        replies.echo = true;
    }
}
