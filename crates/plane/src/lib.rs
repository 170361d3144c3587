//! The data plane of a host: threads that carry frames between the bridge and the tunnels.
//!
//! Its face is small: [`Plane::ports`] are the ports of the bridge it needs, which somebody else plugs
//! in and keeps, [`Plane::program`] publishes what to do, [`Plane::probe`] sends a special frame,
//! [`Events`] are what the threads have to tell, [`Plane::counters`] and [`Plane::macs`] what they
//! count and learn. What happens to a frame is decided by pure code (`overlay::frame`); here are the
//! system calls and the threads. It knows no runtime: whoever waits for events gives a waker.

mod bpf_events;
mod bridge_port;
mod clock;
mod costs;
mod events;
mod frame_metadata;
mod graceful_restart;
mod ipsec;
mod kernel;
mod packet_io;
mod plane;
mod poller;
mod probes;
mod proxy_arp_check;
mod shared;
mod sockets;
mod streams;
mod threads;
mod wireguard;

pub use bridge_port::{
    BridgePort, FALLBACK_TAP_NAME, SLEEVE_NAME, TAP_NAME, name_notice, tap_name,
};
pub use costs::measure_costs;
pub use events::{Events, StopReason};
pub use frame_metadata::METADATA_BYTES;
pub use plane::{
    Config, FastdpConfig, LinkTraffic, Plane, StartError, Successor, remove_leftovers,
};
pub use wireguard::{Session, WireguardConfig, default_socket};
