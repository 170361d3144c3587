//! Text output: `status` and its sub-reports, Go templates, and the catalogue of health conditions.
//!
//! The crate is pure. It formats the types of `api`, and does not know the node.

#![forbid(unsafe_code)]

pub mod access;
pub mod compose;
pub mod containers;
pub mod doctor;
pub mod explain;
pub mod health;
pub mod hosts;
pub mod loss;
pub mod ping;
pub mod policy;
mod policy_containers;
mod relays;
pub mod shared_settings;
pub mod status;
pub mod table;
pub mod template;
pub mod verification;

#[cfg(test)]
mod testing;
