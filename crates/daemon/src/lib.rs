//! The daemon: the asynchronous shell around the node, with the endpoints of this host, their rules, and its status.
//!
//! The modules are layers. Each uses only those listed before it (ARCHITECTURE.md):
//! `base`, `cluster`, `host`, `endpoint`, `access`, `directory`, `status`, `flows`, `diagnostics`, `http`, `policy`, `state`, `runtime`, `lifecycle`.

mod access;
pub mod base;
pub mod cluster;
mod diagnostics;
mod directory;
mod endpoint;
mod flows;
pub mod host;
mod http;
pub mod lifecycle;
mod policy;
pub mod runtime;
pub mod state;
pub mod status;

// These tests look inside the endpoint service, so they are compiled as a part of this crate.
#[cfg(test)]
#[path = "../tests/endpoint_table/mod.rs"]
mod netns_endpoint_table;
