//! Async shells around the node: links, HTTP, store, host.
//!
//! `driver` owns the node and is the only loop; every other module is one edge that turns the
//! outside into inputs and outputs back (ARCHITECTURE.md). `start` puts them together.

pub mod base;
pub mod cluster;
pub mod dns;
pub mod endpoint;
pub mod host;
pub mod http;
pub mod lifecycle;
pub mod runtime;
pub mod status;
