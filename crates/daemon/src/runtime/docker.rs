//! The Docker integration.

pub mod client;
pub(crate) mod offer;
pub mod plugin;
pub mod proxy;
pub mod proxy_access;
