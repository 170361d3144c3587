//! The hook by which network policy accepts or refuses a new interface, whichever runtime asked for it.

use std::pin::Pin;

use host::{EndpointId, Pod};
use wire::Cidr;
use wire::ethernet::MacAddr;

/// A pending decision, or the reason for a refusal.
pub(crate) type Admitted<'a> = Pin<Box<dyn Future<Output = Result<(), String>> + Send + 'a>>;

/// An interface that was just set up, with the values that Weft gave it. Its container may have changed them since.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) id: EndpointId,
    pub(crate) pod: Option<Pod>,
    /// The name of its bridge port.
    pub(crate) port: String,
    pub(crate) mac: MacAddr,
    pub(crate) addresses: Vec<Cidr>,
}

/// Loads the rules of a new interface. Its runtime gets no answer before that, and the interface is removed after a refusal.
pub(crate) trait Admission: Send + Sync {
    /// Returns once the rules for this interface, if it needs any, are in the kernel.
    fn admit(&self, candidate: Candidate) -> Admitted<'_>;
}
