//! Base services that every other part of the daemon uses: settings, clock, tasks, log and store.

pub mod clock;
pub mod config;
pub(crate) mod control_group;
pub mod log;
pub(crate) mod notify;
pub mod passphrase;
pub(crate) mod random;
pub mod restart;
#[cfg(test)]
pub(crate) mod scratch;
pub mod store;
pub mod task;
