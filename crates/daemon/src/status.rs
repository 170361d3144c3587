//! Status, health conditions and diagnostics.

pub(crate) mod advice;
pub(crate) mod collector;
pub(crate) mod ping;
pub mod process;
pub mod report;
pub(crate) mod topology;
pub(crate) mod tripwire;
pub mod troubles;
pub mod v1;
pub(crate) mod verification;
