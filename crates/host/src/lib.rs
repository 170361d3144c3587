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
//! The crate also has the pure parts of the endpoint service: the table of endpoints ([`EndpointTable`]), the work queue
//! of one endpoint ([`WorkQueue`]), which endpoints are alive ([`Liveness`]), and the addresses in use when the daemon
//! starts ([`Claims`]). [`service_unit`] reads the systemd units that a migration from Weave Net adapts.

#![forbid(unsafe_code)]

mod change;
mod claims;
mod desired;
#[cfg(test)]
mod dice;
mod difference;
mod endpoint_entry;
mod endpoint_id;
mod endpoint_table;
#[cfg(test)]
mod fake;
pub mod firewall;
mod ifalias;
mod liveness;
mod managed_id;
mod observed;
mod reconciler;
pub mod service_unit;
mod work_queue;

pub use change::{Change, Property, Repair, Resource};
pub use claims::{Claims, InUse, believable};
pub use desired::{BRIDGE_LINK_PREFIX, BRIDGE_PORT_PREFIXES, Bridge, Desired, DesiredInterface};
pub use difference::differences;
pub use endpoint_entry::{
    Admission, Assignment, CLIENT_PREFIX, Entry, PairUser, Placement, Pod, Port, VethPeer,
    display_name,
};
pub use endpoint_id::{CLIENT_INTERFACE, DEFAULT_INTERFACE, EndpointId, NamespaceId};
pub use endpoint_table::{Allocation, EndpointTable, EntryChange, TableEvent};
pub use ifalias::IfaliasTag;
pub use liveness::{Liveness, LivenessEvent};
pub use managed_id::{CNI, DOCKER, InvalidId, ManagedId};
pub use observed::{Inside, Link, LinkKind, Observed, Rules};
pub use reconciler::{Notice, Reconciler, Trouble};
pub use work_queue::{End, Grant, OperationId, Outcome, Step, WorkQueue};
