//! Container runtimes.

pub mod docker;
