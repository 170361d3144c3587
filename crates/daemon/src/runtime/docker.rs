//! The Docker integration.

pub mod client;
pub mod libnetwork;
pub(crate) mod offer;
pub mod proxy;
pub mod proxy_access;
