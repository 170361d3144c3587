//! DNS for containers: the name table that all peers replicate by gossip, the responder that answers from it, and the
//! forwarder for other names (docs/protocol/dns.md). Performs no I/O.
//!
//! The [`Registry`] decides which names are live, and reports that as [`ZoneChange`]s. The DNS server keeps its own
//! copy of the names, and never calls the registry.

#![forbid(unsafe_code)]

pub mod answer;
mod change;
mod choice;
mod clock;
mod hostname;
mod key;
mod marker;
mod message;
pub mod networks;
mod origin_table;
mod output;
mod rank;
mod registry;
mod request;
pub mod resolv;
mod reverse_names;
mod scoped_network;
mod snapshot;
pub mod upstream;
pub mod zone;

pub use change::{AddressRecord, Outlook, Recall, ZoneChange};
pub use clock::ClockSkew;
pub use hostname::{BadHostname, Hostname};
pub use message::{Lookup, LookupError, Transport, screen};
pub use output::{CAPABILITY, CHANNEL, NamesOutput, WEFT_CHANNEL};
pub use rank::{Rank, select_best};
pub use registry::{
    ENTRIES_MAX, MeshView, NamesConfig, PEER_ENTRIES_MAX, REMEMBERED_TIME, Registry,
    UNREACHABLE_ENTRIES_MAX, encode_for_weft,
};
pub use request::{
    AddError, AddName, EXTERN, RemoveNames, RetainNames, SetIpv6Addresses, SetMacs, SuspendNames,
};
pub use scoped_network::Network;
pub use snapshot::{NamesCounts, NamesSnapshot, RegistryEntry};

#[cfg(test)]
mod testing;
