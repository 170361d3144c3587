//! Tunnels to other peers: which one carries traffic (the overlay switch), how each is probed and
//! measured (sleeve), and how frames become datagrams and back.
//!
//! Two halves share this crate. The *control half* ([`Overlay`], [`selector`], [`machine`] and a module
//! per kind, as [`sleeve`]) is a state machine inside `Node`. The *data half* ([`frame`], with
//! the framings of [`sleeve`] and [`mod@wireguard`]) is pure code run by data-plane threads; it goes by a plan that
//! [`forward`] makes of each [`table::ForwardingTable`], and never asks the control half anything.

#![forbid(unsafe_code)]

pub mod arp_probe;
pub mod capabilities;
pub mod costs;
pub mod fastdp;
pub mod forward;
pub mod frame;
pub mod kernel;
pub mod kind;
pub mod liveness;
pub mod mac;
pub mod machine;
pub mod offer;
pub mod overlay;
pub mod protection;
pub mod renewal;
pub mod routes;
pub mod selector;
pub mod sleeve;
pub mod starvation;
pub mod table;
pub mod tcp;
#[cfg(test)]
mod testing;
pub mod ticks;
pub mod tunnel;
pub mod wireguard;
pub mod wireguard_peers;

pub use overlay::{ConnectionParams, Overlay, OverlayOutput, RenewalSettings, TunnelStatus};
