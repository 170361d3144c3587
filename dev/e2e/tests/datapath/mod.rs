//! The tunnels, and the frames that they carry.

pub(crate) mod bridges;
pub(crate) mod encrypted_paths;
pub(crate) mod fastdp;
pub(crate) mod loss;
pub(crate) mod mtu;
pub(crate) mod queueing;
pub(crate) mod switch;
pub(crate) mod transitions;
pub(crate) mod underlay;
pub(crate) mod wireguard;
