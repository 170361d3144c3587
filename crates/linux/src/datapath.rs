//! The kernel's parts of the data path: the eBPF programs, IPsec, WireGuard and the TAP.

pub mod fastdp;
pub mod ipsec;
pub(crate) mod steering;
pub mod tap;
pub mod wireguard;
