//! The hook by which network policy accepts or refuses a new endpoint.

use std::pin::Pin;

use policy::Interface;

/// A pending decision, or the reason for a refusal.
pub(crate) type Admitted<'a> = Pin<Box<dyn Future<Output = Result<(), String>> + Send + 'a>>;

/// Loads the rules of a new pod. Its runtime starts no process before the endpoint is reported.
pub(crate) trait Admission: Send + Sync {
    /// Returns once the rules for this interface are in the kernel.
    fn admit<'a>(&'a self, id: &'a str, interface: Interface) -> Admitted<'a>;
}
