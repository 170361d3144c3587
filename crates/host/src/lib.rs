//! Host reconciliation: compares the network state that this host's containers need with its actual state. Performs no I/O.
//!
//! ```text
//!  Desired  ──┐
//!             ├─ differences ─► Repair, Repair … ─► Reconciler ─► repairs to apply now, time of the next scan,
//!  Observed ──┘                                                   notices for the operator
//! ```
//!
//! `linux` collects [`Observed`] and applies each [`Change`]; the daemon's host thread runs the loop between them.
//! Startup, steady state and crash recovery all use this one comparison.
//!
//! The crate also has the state machines for address owners: the work queue of one endpoint ([`Attachment`]), which
//! endpoints are alive ([`Liveness`]), and the addresses in use when the daemon starts ([`Claims`]).

#![forbid(unsafe_code)]

mod attachment;
mod change;
mod claims;
mod desired;
mod difference;
mod endpoint_id;
#[cfg(test)]
mod fake;
pub mod firewall;
mod ifalias;
mod liveness;
mod managed_id;
mod observed;
mod reconciler;

pub use attachment::{Attachment, End, Grant, Job, JobId, Outcome, Step};
pub use change::{Change, Property, Repair, Resource};
pub use claims::{Claims, InUse, believable};
pub use desired::{BRIDGE_LINK_PREFIX, BRIDGE_PORT_PREFIXES, Bridge, Desired, Kept};
pub use difference::differences;
pub use endpoint_id::{DEFAULT_INTERFACE, EndpointId, NamespaceId};
pub use ifalias::IfaliasTag;
pub use liveness::{Liveness, LivenessEvent};
pub use managed_id::{CNI, DOCKER, InvalidId, ManagedId};
pub use observed::{Inside, Link, LinkKind, Observed, Rules};
pub use reconciler::{Notice, Reconciler, Trouble};
