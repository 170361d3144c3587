//! Texts made from a report (`api::report`): `status` and its sub-reports, metrics, and templates; and the catalogue of
//! troubles that they and the log share.
//!
//! Pure: a report goes in, text comes out. Who builds the report knows the node; nothing here does.

#![forbid(unsafe_code)]

pub mod metrics;
pub mod ping;
pub mod status;
pub mod template;
pub mod troubles;
pub mod verification;

#[cfg(test)]
mod testing;
