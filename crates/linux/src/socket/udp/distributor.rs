//! The classic BPF program that picks the socket of an `SO_REUSEPORT` group for each datagram.
//!
//! It hashes the sender's address and port, which assigns the sender a thread. With lanes, the TTL chooses among the
//! threads and among each thread's sockets.

use std::io;

use libc::{
    BPF_A, BPF_ABS, BPF_ADD, BPF_ALU, BPF_AND, BPF_B, BPF_H, BPF_JGE, BPF_JMP, BPF_K, BPF_LD,
    BPF_LDX, BPF_MEM, BPF_MISC, BPF_MOD, BPF_MUL, BPF_RET, BPF_RSH, BPF_ST, BPF_TAX, BPF_W, BPF_X,
    BPF_XOR, sock_filter,
};
use socket2::Socket;

use super::set_raw;

/// The slots of the program's scratch memory.
const SENDER: u32 = 0;
const TTL: u32 = 1;
const THREAD: u32 = 2;

/// How the TTL of a datagram selects its *lane*, which is one of the receiving sockets. Each thread has one socket for
/// sparse (low-rate) flows and several for bulk flows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LaneScheme {
    /// A datagram with a lower TTL has no lane, and takes the sparse socket of its sender's thread.
    pub sparse_ttl_min: u8,
    /// A datagram with at least this TTL is in a bulk lane.
    pub bulk_ttl_min: u8,
    /// TTLs that are equal modulo this power of two lead to one thread.
    pub groups: u8,
    /// The number of bulk lanes, which is a power of two.
    pub bulk_lanes: u8,
}

impl LaneScheme {
    /// Returns how many bulk sockets each of `threads` threads needs to keep the lanes of a sender apart.
    pub(super) fn sockets_per_thread(self, threads: usize) -> usize {
        usize::from(self.bulk_lanes) >> threads.clamp(1, self.groups.into()).ilog2()
    }
}

const fn statement(code: u32, value: u32) -> sock_filter {
    sock_filter {
        code: code as u16,
        jt: 0,
        jf: 0,
        k: value,
    }
}

/// Skips `count` instructions if the accumulator is at least `value`.
const fn skip_if_at_least(value: u8, count: u8) -> sock_filter {
    sock_filter {
        jt: count,
        ..statement(BPF_JMP | BPF_JGE | BPF_K, value as u32)
    }
}

/// Attaches the program to a socket's group, whose first `threads` sockets are the sparse ones. `lanes` has the index of
/// the first bulk socket; those of each thread are adjacent.
pub(super) fn attach(
    socket: &Socket,
    is_ipv4: bool,
    threads: usize,
    lanes: Option<(LaneScheme, usize)>,
) -> io::Result<()> {
    let mut code = hash_sender(is_ipv4);
    match lanes {
        Some((scheme, first)) => code.extend(choose_lane(is_ipv4, threads, scheme, first)),
        None => code.push(statement(BPF_ALU | BPF_MOD | BPF_K, threads.max(1) as u32)),
    }
    code.push(statement(BPF_RET | BPF_A, 0));

    let program = libc::sock_fprog {
        len: u16::try_from(code.len()).unwrap_or_default(),
        filter: code.as_mut_ptr(),
    };
    set_raw(
        socket,
        libc::SOL_SOCKET,
        libc::SO_ATTACH_REUSEPORT_CBPF,
        &program,
    )
}

/// Leaves the hash of the sender in the accumulator. It ignores IPv4 options, which would only move the port.
fn hash_sender(is_ipv4: bool) -> Vec<sock_filter> {
    // The offsets of the source address and the source port, from the start of the IP header.
    let (address_range, port_at) = if is_ipv4 { (12..16, 20) } else { (8..24, 40) };
    let header = libc::SKF_NET_OFF.cast_unsigned();

    let mut code = vec![statement(BPF_LD | BPF_H | BPF_ABS, header + port_at)];
    for at in address_range.step_by(4) {
        code.extend([
            statement(BPF_MISC | BPF_TAX, 0),
            statement(BPF_LD | BPF_W | BPF_ABS, header + at),
            statement(BPF_ALU | BPF_XOR | BPF_X, 0),
        ]);
    }

    // Spread over all bits by 2^32 divided by the golden ratio.
    code.extend([
        statement(BPF_ALU | BPF_MUL | BPF_K, 0x9e37_79b1),
        statement(BPF_ALU | BPF_RSH | BPF_K, 16),
    ]);
    code
}

/// Turns the hash of the sender into the index of a socket.
fn choose_lane(
    is_ipv4: bool,
    threads: usize,
    scheme: LaneScheme,
    first: usize,
) -> Vec<sock_filter> {
    let ttl_at = libc::SKF_NET_OFF.cast_unsigned() + if is_ipv4 { 8 } else { 7 };
    let per_thread = scheme.sockets_per_thread(threads) as u32;
    let lanes = u32::from(scheme.bulk_lanes);

    vec![
        statement(BPF_ST, SENDER),
        statement(BPF_LD | BPF_B | BPF_ABS, ttl_at),
        statement(BPF_ST, TTL),
        // thread = (sender + group) % threads, where a datagram without a lane is in group 0
        skip_if_at_least(scheme.sparse_ttl_min, 1),
        statement(BPF_ALU | BPF_AND | BPF_K, 0),
        statement(BPF_ALU | BPF_AND | BPF_K, u32::from(scheme.groups - 1)),
        statement(BPF_LDX | BPF_MEM, SENDER),
        statement(BPF_ALU | BPF_ADD | BPF_X, 0),
        statement(BPF_ALU | BPF_MOD | BPF_K, threads as u32),
        statement(BPF_ST, THREAD),
        statement(BPF_LD | BPF_MEM, TTL),
        skip_if_at_least(scheme.bulk_ttl_min, 2),
        statement(BPF_LD | BPF_MEM, THREAD),
        statement(BPF_RET | BPF_A, 0),
        // socket = first + thread * per_thread + (sender + ttl) % lanes / (lanes / per_thread)
        statement(BPF_ALU | BPF_ADD | BPF_X, 0),
        statement(BPF_ALU | BPF_AND | BPF_K, lanes - 1),
        statement(BPF_ALU | BPF_RSH | BPF_K, (lanes / per_thread).ilog2()),
        statement(BPF_MISC | BPF_TAX, 0),
        statement(BPF_LD | BPF_MEM, THREAD),
        statement(BPF_ALU | BPF_MUL | BPF_K, per_thread),
        statement(BPF_ALU | BPF_ADD | BPF_X, 0),
        statement(BPF_ALU | BPF_ADD | BPF_K, first as u32),
    ]
}
