//! What this host should look like for its containers to reach the network, compared with what it
//! looks like. Performs no I/O.
//!
//! ```text
//!  Wanted ──┐
//!           ├─ differences ─► Repair, Repair … ─► Keeper ─► what to do now, when to look again,
//!  Facts  ──┘                                             what the operator hears
//! ```
//!
//! `linux` gathers [`Observed`] and carries [`Change`]s out; the daemon's host thread is the loop between.
//! Start, steady state and recovery after a crash are this one comparison.
//!
//! Beside it stand the stories of those who have addresses: what is done for one holder ([`Attachment`]),
//! who lives ([`Liveness`]), and what is in use when the daemon starts ([`Claims`]).

#![forbid(unsafe_code)]

mod attachment;
mod change;
mod claims;
mod desired;
mod difference;
mod endpoint_id;
#[cfg(test)]
mod fake;
mod ifalias;
mod liveness;
mod managed_id;
mod observed;
mod reconciler;

pub use attachment::{Attachment, End, Grant, Job, JobId, Outcome, Step};
pub use change::{Change, Property, Repair, Resource};
pub use claims::{Claims, InUse, believable};
pub use desired::{BRIDGE_PORT_PREFIXES, Bridge, Desired, Kept};
pub use difference::differences;
pub use endpoint_id::{DEFAULT_INTERFACE, EndpointId, NamespaceId};
pub use ifalias::IfaliasTag;
pub use liveness::{Liveness, LivenessEvent};
pub use managed_id::{DOCKER, InvalidId, ManagedId};
pub use observed::{Inside, Link, LinkKind, Observed, Rules};
pub use reconciler::{Notice, Reconciler, Trouble};
