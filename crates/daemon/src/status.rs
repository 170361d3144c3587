//! Status, health conditions and diagnostics.

pub(crate) mod advice;
pub(crate) mod ping;
pub mod process;
pub(crate) mod reading;
pub mod report;
pub(crate) mod tripwire;
pub mod troubles;
pub mod v1;
pub(crate) mod verification;
pub(crate) mod ways;
