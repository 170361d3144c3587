//! The endpoint service: adds, deletes, checks and lists the endpoints of this host, and collects their garbage.
//!
//! An endpoint is an owner with its addresses, its interface and its DNS names. HTTP and the runtimes are thin callers.
//!
//! ```text
//!  request ─► operation ─► worker, one per endpoint ─► steps ─┬─► addresses (the allocator, through the driver)
//!                            ▲                                ├─► names
//!  interfaces, runtimes ───► gc ─► the node                   ├─► veth (the kernel)
//!  ports and their peers ─────────────────────────────────────┴─► table ─► listings, policy, subscribers
//! ```
//!
//! [`host::WorkQueue`] decides the order of the steps. The allocator stores the addresses, and a tag on the host end of
//! each interface records its owner. The table joins the two for readers, and is rebuilt from them at a start.

mod addresses;
mod admission;
mod allocated;
mod entrance;
mod expiry;
mod gateway;
mod gc;
mod gc_handle;
mod ipv6_names;
mod macs;
mod managed;
mod members;
mod names;
mod networks;
mod operation;
mod pairs;
mod pods;
pub(crate) mod published;
mod rebuild;
mod recognition;
mod record;
mod records;
mod refresh;
mod refusal;
mod request;
mod reservations;
mod restore;
mod routing;
mod runtime;
mod runtime_requests;
mod sandbox;
mod scopes;
mod service;
mod steps;
mod table;
mod temporary;
mod tenants;
pub(crate) mod unnamed;
mod veth;
mod worker;

pub use addresses::{AddressError, Wanted};
pub use admission::{Admission, Admitted, Candidate, Confinement, WayOut};
pub(crate) use admission::{ContainerAdmission, Decision, Gate, Handover, Observer};
pub(crate) use macs::GivenMacs;
pub(crate) use members::Joined;
pub(crate) use names::hostname_of;
pub use networks::{NamedNetworks, NetworkError, WantedNetwork};
pub use pods::pod_name;
pub(crate) use record::{Gateway, Membership, Record};
pub use request::Request;
pub(crate) use request::{CallersNetns, Endpoint, EndpointResult, Interface, Sandbox, Target};
pub(crate) use routing::{parse_gateway, parse_route};
pub(crate) use runtime::Container;
pub use runtime::{ContainerSource, Inspected, OwnNames, RuntimeError};
pub(crate) use sandbox::TargetError;
pub(crate) use scopes::stored_scopes;
pub use service::Endpoints;
pub(crate) use service::{ADDRESSES_MAX, EndpointError};
pub(crate) use table::Changes;
pub use temporary::TemporaryEndpoint;
