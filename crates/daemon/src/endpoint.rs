//! The endpoint service: adds, deletes, checks and lists the endpoints of this host, and collects their garbage.
//!
//! An endpoint is an owner with its addresses, its interface and its DNS names. HTTP and the runtimes are thin callers.
//!
//! ```text
//!  request ─► sandbox ─► worker, one per endpoint ─► steps ─┬─► addresses (the allocator, through the driver)
//!                          ▲                                ├─► names
//!  interfaces, runtimes ─► gc ─► the node                   ├─► veth (the kernel)
//!                                                           └─► changes
//! ```
//!
//! [`host::Attachment`] decides the order of the steps. The allocator stores the addresses, and a tag on the host end of
//! each interface records its owner.

mod addresses;
mod admission;
mod allocated;
mod changes;
mod expiry;
mod gateway;
mod gc;
mod gc_handle;
mod managed;
mod names;
mod pairs;
mod pods;
mod record;
mod refresh;
mod refusal;
mod request;
mod reservations;
mod restore;
mod routing;
mod runtime;
mod sandbox;
mod service;
mod steps;
mod unnamed;
mod veth;
mod worker;

pub(crate) use addresses::{AddressError, Wanted};
pub(crate) use admission::{Admission, Admitted};
pub(crate) use changes::Change;
pub(crate) use names::hostname_of;
pub(crate) use pairs::PairUser;
pub(crate) use record::{Gateway, Record};
pub(crate) use refresh::Refresh;
pub(crate) use request::{
    CallersNetns, Endpoint, EndpointResult, Interface, Request, Sandbox, Target,
};
pub(crate) use routing::{parse_gateway, parse_route};
pub(crate) use runtime::{Answer, Container, Inspected, OwnNames, Runtime, RuntimeError};
pub(crate) use sandbox::TargetError;
pub(crate) use service::{ADDRESSES_MAX, EndpointError, Endpoints};
pub(crate) use steps::forget_connections;
