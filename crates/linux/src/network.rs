//! The host's own network: the bridge, its addresses, routes and forwarding.

pub mod arp;
pub mod bridge;
pub mod bridge_link;
pub mod expose;
pub mod forwarding;
pub mod overlap;
pub mod subnet_routes;
