//! End-to-end tests: the built `weft` binary on hosts that are network namespaces.
//!
//! Run them with `cargo xtask test WORD`, which builds the binary and installs the programs that they need
//! (docs/internals/testing.md).

mod addresses;
mod datapath;
mod diagnostics;
mod dns;
mod docker;
mod endpoints;
mod host;
mod interface;
mod interop;
mod kubernetes;
mod lifecycle;
mod mesh;
mod policy;
mod runtimes;
mod security;
