//! Tunnels, their framings and the forwarding path, without sockets.

mod allocator;
mod encrypted_paths;
mod framings;
mod no_allocation;
mod paths;
mod peers;
mod support;
