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
/// `BPF_PROG_TYPE_SOCKET_FILTER`: what a TUN takes.
const SOCKET_FILTER: u32 = 1;

/// One instruction (RFC 9669, 3).
#[repr(C)]
#[derive(Clone, Copy)]
struct Instruction {
    code: u8,
    /// The destination, and the source above it.
    registers: u8,
    jump: i16,
    value: i32,
}

// Classes, sources and operations of RFC 9669, as far as they are used here.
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

/// What is loaded, and what the program returns.
const RESULT: u8 = 0;
const ARGUMENT: u8 = 1;
/// Where loads find the packet.
const PACKET: u8 = 6;
const SUM: u8 = 7;
const HEADER_BYTES: u8 = 8;

const ETHERNET_BYTES: i32 = 14;
const TCP: i32 = 6;
/// More fragments follow, or others came before (RFC 791, 3.1).
const FRAGMENT: i32 = 0x3fff;
/// Spreads the sum over all bits: 2^32 divided by the golden ratio.
const SPREAD: i32 = 0x9e37_79b1_u32.cast_signed();

const fn act(code: u8, to: u8, value: i32) -> Instruction {
    Instruction {
        code,
        registers: to,
        jump: 0,
        value,
    }
}

const fn with(code: u8, to: u8, from: u8) -> Instruction {
    act(code, to | from << 4, 0)
}

/// Jumps over so many instructions, if what was loaded is (or is not) this.
fn skip(code: u8, value: i32, over: &[Instruction]) -> Instruction {
    Instruction {
        jump: i16::try_from(over.len()).unwrap_or_default(),
        ..act(code, RESULT, value)
    }
}

/// Adds what was loaded to the sum, so that two words that differ alike do not cancel each other.
const ADD: [Instruction; 2] = [with(XOR, SUM, RESULT), act(MULTIPLY, SUM, SPREAD)];

/// Adds the words at these places of the packet.
fn add_words(places: impl Iterator<Item = i32>) -> Vec<Instruction> {
    let add = |at| [act(LOAD_WORD, RESULT, at), ADD[0], ADD[1]];
    places.flat_map(add).collect()
}

fn program(frame_at: Option<u8>) -> Vec<Instruction> {
    let (front, mut whole, is_v4, is_v6) = if let Some(at) = frame_at {
        let front = i32::from(at) + ETHERNET_BYTES;
        let kind = vec![act(LOAD_HALF, RESULT, front - 2)];
        (front, kind, 0x0800, 0x86dd)
    } else {
        let version = vec![act(LOAD_BYTE, RESULT, 0), act(SHIFT_RIGHT, RESULT, 4)];
        (0, version, 4, 6)
    };
    let mut v6 = add_words((8..40).step_by(4).map(|at| front + at));
    v6.extend([
        act(SET, HEADER_BYTES, 40),
        act(LOAD_BYTE, RESULT, front + 6),
    ]);
    let load_ports = act(LOAD_WORD_FROM, HEADER_BYTES << 4, front);
    let add_ports = [load_ports, ADD[0], ADD[1]];
    let mut ports = vec![skip(JUMP_UNLESS, TCP, &add_ports)];
    ports.extend(add_ports);
    let mut rest = vec![skip(JUMP_UNLESS, is_v6, &[&v6[..], &ports].concat())];
    rest.extend(v6);
    let mut v4 = add_words([12, 16].into_iter().map(|at| front + at));
    v4.extend([
        act(LOAD_BYTE, RESULT, front),
        act(AND, RESULT, 15),
        act(SHIFT_LEFT, RESULT, 2),
        with(COPY, HEADER_BYTES, RESULT),
    ]);
    let whole_v4 = [act(LOAD_BYTE, RESULT, front + 9), skip(JUMP, 0, &rest)];
    v4.extend([
        act(LOAD_HALF, RESULT, front + 6),
        act(AND, RESULT, FRAGMENT),
        skip(JUMP_UNLESS, 0, &[&whole_v4[..], &rest, &ports].concat()),
    ]);
    v4.extend(whole_v4);
    whole.splice(0..0, [with(COPY_ALL, PACKET, ARGUMENT), act(SET, SUM, 0)]);
    whole.push(skip(JUMP_UNLESS, is_v4, &v4));
    whole.extend([v4, rest, ports].concat());
    whole.extend([
        with(COPY, RESULT, SUM),
        act(SHIFT_RIGHT, RESULT, 16),
        act(EXIT, RESULT, 0),
    ]);
    whole
}

/// Loads the eBPF program that picks a flow's TUN or TAP queue. `frame_at` is the offset of the Ethernet header, or
/// `None` if packets have none.
pub(crate) fn load(frame_at: Option<u8>) -> io::Result<OwnedFd> {
    /// The beginning of `union bpf_attr` for this call; the kernel takes the rest for zero.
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
    // SAFETY: it was just opened and nobody else knows it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}
