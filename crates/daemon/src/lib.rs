//! Async shells around the node: links, HTTP, store, host.
//!
//! `driver` owns the node and is the only loop; every other module is one edge that turns the
//! outside into inputs and outputs back (ARCHITECTURE.md). `start` puts them together.

mod advice;
pub mod attach;
pub mod clock;
pub mod config;
mod control_group;
mod data_plane;
mod directories;
pub mod dns;
pub mod docker;
pub mod driver;
pub mod encrypted_paths;
mod given_names;
pub mod handover;
pub mod host;
pub mod http;
pub mod links;
pub mod log;
mod name_routes;
mod notify;
pub mod original;
pub mod passphrase;
pub mod peer_name;
pub mod plugin;
pub mod process;
pub mod proxy;
pub mod proxy_access;
mod random;
pub mod reset;
pub mod resolve;
pub mod restart;
#[cfg(test)]
mod scratch;
pub mod snapshot;
pub mod start;
pub mod store;
pub mod supervise;
pub mod task;
mod tripwire;
pub mod troubles;
