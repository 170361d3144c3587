//! Unique addresses on any host, without a store: the ring of Weave Net 2.8 and what runs on it. A
//! pure state machine; see [`Ipam`]. The wire contract is docs/protocol/ipam.md.
//!
//! [`ring`] records which peer owns which range. [`space`] tracks which of our own addresses are free. [`paxos`]
//! elects the peers among which the first ring is divided. [`Ipam`] ties them together and serves requests.

#![forbid(unsafe_code)]

pub mod address;
mod allocator;
mod config;
mod container;
pub mod network;
mod output;
pub mod paxos;
pub mod refusal;
mod request;
pub mod ring;
pub mod rows;
pub mod snapshot;
pub mod space;
mod stand_in;
pub mod status;
mod tenant;

pub use allocator::{ExportError, Ipam, WAITING_MAX, export, import};
pub use config::{Init, IpamConfig};
pub use container::{ContainerEvent, GRACE};
pub use output::{CHANNEL, IpamOutput, WEFT_CHANNEL};
pub use refusal::Refusal;
pub use request::{
    ANONYMOUS, Allocate, Answer, Ask, Claim, Delete, Free, Holding, Keep, Leave, List, Lookup,
    Order, Outcome, PATIENCE, Prime, Request, Seed, TakeOver, Ticket, WaitPolicy,
};
pub use tenant::{DividedSubnet, Recall, Remember, Tenancy, Tenant};
