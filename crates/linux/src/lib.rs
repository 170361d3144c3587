//! Kernel access: netlink, namespaces, bridge, attachments, firewall text, TAP and UDP batching.
//!
//! The only crate with `unsafe` and raw system calls. Everything here is blocking and synchronous;
//! the daemon calls it from threads it owns. Each operation reads what exists, computes the
//! difference to what should exist and applies it, so repeating one after a crash is safe.
//! It knows no peer, no protocol and no state directory: names, addresses and MTUs are given.
#![allow(unsafe_code)]

#[cfg(any(
    target_endian = "big",
    target_arch = "powerpc64",
    target_arch = "mips",
    target_arch = "mips64"
))]
compile_error!(
    "Weft's eBPF object is little-endian, and its ioctl numbers are wrong for PowerPC and MIPS"
);

pub mod container;
pub mod datapath;
pub mod diagnostics;
pub mod firewall;
pub mod kernel;
pub mod netfilter;
pub mod netlink;
pub mod netns;
pub mod network;
pub mod reset;
pub mod socket;
pub mod system;
pub mod weave;
