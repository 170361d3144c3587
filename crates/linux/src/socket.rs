//! Sockets: batched UDP, reserved ports, and descriptors that pass between processes.

pub mod cmsg;
pub mod datagrams;
pub mod fd_message;
pub mod holders;
pub mod host_ports;
pub mod inherited;
mod options;
pub mod port;
pub mod socket_owner;
pub mod udp;
