//! The hook by which network policy decides about a client's queries for outside names, and learns from the responses.

use std::net::IpAddr;

use names::screen::Resolved;

/// Called with whether the client may have its response.
pub(crate) type Release = Box<dyn FnOnce(bool) + Send>;

/// Runs on the server's thread, and must not block.
pub(crate) trait Screen: Send + Sync {
    /// Returns whether a query is forwarded. If not, the client gets NXDOMAIN.
    fn forwards(&self, client: IpAddr, query: &[u8]) -> bool;

    /// Returns the addresses in a response that must be allowed before the client gets it.
    fn to_learn(&self, client: IpAddr, response: &[u8]) -> Option<Resolved>;

    /// Allows those addresses, and then calls `release`, on any thread.
    fn learn(&self, client: IpAddr, resolved: Resolved, release: Release);
}
