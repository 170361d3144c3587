//! The commands that start, replace, stop and reset the daemon.

pub(crate) mod handover;
pub(crate) mod launch;
pub(crate) mod stop;
