//! The command line without a daemon. The crate `e2e` tests it with one.

mod generated;
mod kube;
mod transcript;
mod usage;
