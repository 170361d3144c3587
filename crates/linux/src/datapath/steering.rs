//! Flow steering for a multi-queue TUN or TAP: a small eBPF program that always picks the same queue for a flow. By
//! default the kernel moves a flow to the queue that its replies were written to, which reorders packets.
//!
//! The hash covers both addresses, and for TCP both ports. UDP ports are left out, because only the first fragment of a
//! datagram has them; TCP is hardly ever fragmented. Frames other than IP use the first queue.

use std::io;
use std::mem::size_of_val;
use std::os::fd::{FromRawFd, OwnedFd};

use libc::{c_int, c_long};

/// `BPF_PROG_LOAD`, from <linux/bpf.h>.
const LOAD: c_int = 5;
/// `BPF_PROG_TYPE_SOCKET_FILTER`, the program type that a TUN accepts.
const SOCKET_FILTER: u32 = 1;

/// One instruction (RFC 9669, 3).
#[repr(C)]
#[derive(Clone, Copy)]
struct Instruction {
    code: u8,
    /// The destination register in the low four bits, and the source register in the high four.
    registers: u8,
    jump: i16,
    value: i32,
}

// The opcodes of RFC 9669 that are used here.
const LOAD_WORD: u8 = 0x20;
const LOAD_HALF: u8 = 0x28;
const LOAD_BYTE: u8 = 0x30;
const LOAD_WORD_FROM: u8 = 0x40;
const SET: u8 = 0xb4;
const COPY: u8 = 0xbc;
const COPY_ALL: u8 = 0xbf;
const XOR: u8 = 0xac;
const AND: u8 = 0x54;
const SHIFT_LEFT: u8 = 0x64;
const SHIFT_RIGHT: u8 = 0x74;
const MULTIPLY: u8 = 0x24;
const JUMP: u8 = 0x05;
const JUMP_UNLESS: u8 = 0x55;
const EXIT: u8 = 0x95;

/// The register that receives each load, and holds the return value.
const RESULT: u8 = 0;
const ARGUMENT: u8 = 1;
/// The register in which load instructions expect the packet.
const PACKET: u8 = 6;
const SUM: u8 = 7;
const HEADER_BYTES: u8 = 8;

const ETHERNET_BYTES: i32 = 14;
const TCP: i32 = 6;
/// The "more fragments" flag and the fragment offset (RFC 791, 3.1).
const FRAGMENT: i32 = 0x3fff;
/// Spreads the sum over all bits: 2^32 divided by the golden ratio.
const SPREAD: i32 = 0x9e37_79b1_u32.cast_signed();

const fn with_value(code: u8, to: u8, value: i32) -> Instruction {
    Instruction {
        code,
        registers: to,
        jump: 0,
        value,
    }
}

const fn with_register(code: u8, to: u8, from: u8) -> Instruction {
    with_value(code, to | from << 4, 0)
}

/// Jumps over the instructions `over`: always with [`JUMP`], or with [`JUMP_UNLESS`] unless `value` was loaded.
fn skip(code: u8, value: i32, over: &[Instruction]) -> Instruction {
    Instruction {
        jump: i16::try_from(over.len()).unwrap_or_default(),
        ..with_value(code, RESULT, value)
    }
}

/// Mixes the loaded word into the sum. The multiplication keeps equal differences in two words from cancelling out.
const ADD: [Instruction; 2] = [
    with_register(XOR, SUM, RESULT),
    with_value(MULTIPLY, SUM, SPREAD),
];

/// Mixes the words at these offsets of the packet into the sum.
fn add_words(offsets: impl Iterator<Item = i32>) -> Vec<Instruction> {
    let add = |at| [with_value(LOAD_WORD, RESULT, at), ADD[0], ADD[1]];
    offsets.flat_map(add).collect()
}

/// Builds the program. Each branch is built before the jump that skips it, which needs its length.
fn program(frame_at: Option<u8>) -> Vec<Instruction> {
    // The IP version comes from the EtherType, or without an Ethernet header, from the first four bits.
    let (ip_at, mut code, v4_value, v6_value) = if let Some(at) = frame_at {
        let ip_at = i32::from(at) + ETHERNET_BYTES;
        let kind = vec![with_value(LOAD_HALF, RESULT, ip_at - 2)];
        (ip_at, kind, 0x0800, 0x86dd)
    } else {
        let version = vec![
            with_value(LOAD_BYTE, RESULT, 0),
            with_value(SHIFT_RIGHT, RESULT, 4),
        ];
        (0, version, 4, 6)
    };

    // IPv6: hash both addresses, and load the next header.
    let mut v6 = add_words((8..40).step_by(4).map(|at| ip_at + at));
    v6.extend([
        with_value(SET, HEADER_BYTES, 40),
        with_value(LOAD_BYTE, RESULT, ip_at + 6),
    ]);

    // Both versions end here, with the protocol loaded. For TCP, hash the two ports.
    let load_ports = with_value(LOAD_WORD_FROM, HEADER_BYTES << 4, ip_at);
    let add_ports = [load_ports, ADD[0], ADD[1]];
    let mut ports = vec![skip(JUMP_UNLESS, TCP, &add_ports)];
    ports.extend(add_ports);

    let mut v6_branch = vec![skip(JUMP_UNLESS, v6_value, &[&v6[..], &ports].concat())];
    v6_branch.extend(v6);

    // IPv4: hash both addresses, and compute the header's length. Load the protocol unless this is a fragment.
    let mut v4 = add_words([12, 16].into_iter().map(|at| ip_at + at));
    v4.extend([
        with_value(LOAD_BYTE, RESULT, ip_at),
        with_value(AND, RESULT, 15),
        with_value(SHIFT_LEFT, RESULT, 2),
        with_register(COPY, HEADER_BYTES, RESULT),
    ]);
    let unfragmented = [
        with_value(LOAD_BYTE, RESULT, ip_at + 9),
        skip(JUMP, 0, &v6_branch),
    ];
    v4.extend([
        with_value(LOAD_HALF, RESULT, ip_at + 6),
        with_value(AND, RESULT, FRAGMENT),
        skip(
            JUMP_UNLESS,
            0,
            &[&unfragmented[..], &v6_branch, &ports].concat(),
        ),
    ]);
    v4.extend(unfragmented);

    code.splice(
        0..0,
        [
            with_register(COPY_ALL, PACKET, ARGUMENT),
            with_value(SET, SUM, 0),
        ],
    );
    code.push(skip(JUMP_UNLESS, v4_value, &v4));
    code.extend([v4, v6_branch, ports].concat());
    code.extend([
        with_register(COPY, RESULT, SUM),
        with_value(SHIFT_RIGHT, RESULT, 16),
        with_value(EXIT, RESULT, 0),
    ]);
    code
}

/// Loads the eBPF program that picks a flow's TUN or TAP queue. `frame_at` is the offset of the Ethernet header, or
/// `None` if packets have none.
pub(crate) fn load(frame_at: Option<u8>) -> io::Result<OwnedFd> {
    /// The beginning of `union bpf_attr` for this call; the kernel treats the rest as zero.
    #[repr(C)]
    struct Request {
        kind: u32,
        count: u32,
        instructions: u64,
        license: u64,
    }

    let program = program(frame_at);
    let request = Request {
        kind: SOCKET_FILTER,
        count: u32::try_from(program.len()).unwrap_or_default(),
        instructions: program.as_ptr() as u64,
        license: c"Apache-2.0".as_ptr() as u64,
    };

    // SAFETY: the request is as long as stated, and both pointers in it point to live memory, which the kernel only reads.
    let fd: c_long = unsafe {
        libc::syscall(
            libc::SYS_bpf,
            LOAD,
            &raw const request,
            size_of_val(&request),
        )
    };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }

    let fd = c_int::try_from(fd).map_err(|_| io::ErrorKind::InvalidData)?;
    // SAFETY: the descriptor was just opened, so it has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}
