//! Several hosts on one machine, for the kernel tests: real namespaces, links, packets and daemons.
//!
//! ```text
//!   host a            host b             every box is a network namespace of its own;
//!   ┌──────────┐      ┌──────────┐       the root namespace is never touched
//!   │ eth0 … N │      │ eth0 … N │
//!   └──┬───────┘      └──┬───────┘
//!   ┌──┴─────────────────┴───────┐       switch: one bridge per underlay network, with
//!   │ bridge net0, net1, …       │       the capture running on all its ports
//!   └────────────────────────────┘
//!   container: a namespace with nothing but `lo`, until `weft attach` gives it `ethwe`
//! ```
//!
//! A lab is made for one test, has names and directories of its own, and removes everything when it
//! is dropped, also after a panic. With a password set it watches the underlay from before the first
//! daemon starts, and fails the test when container bytes are seen there (the plaintext tripwire).
//!
//! # Two halves
//!
//! What drives the system (`program`, `netns`, `dockerd`, `weaver`, `control`, `patience`) returns errors and needs
//! the standard library alone: the trials of `xtask` stand on it, and a fresh clone waits for them to build.
//! The feature `harness` adds what is made of it for tests, and fails the test where something goes wrong.

pub mod cargo;
pub mod control;
pub mod dockerd;
pub mod netns;
pub mod patience;
pub mod program;
pub mod require;
pub mod setup;
pub mod weaver;

#[cfg(feature = "harness")]
pub mod capture;
#[cfg(feature = "harness")]
pub mod contained;
#[cfg(feature = "harness")]
pub mod docker;
#[cfg(feature = "harness")]
pub mod guide;
#[cfg(feature = "harness")]
pub mod host;
#[cfg(feature = "harness")]
pub mod machine;
#[cfg(feature = "harness")]
pub mod mix;
#[cfg(feature = "harness")]
pub mod names;
#[cfg(feature = "harness")]
pub mod namespace;
#[cfg(feature = "harness")]
pub mod order;
#[cfg(feature = "harness")]
pub mod original;
#[cfg(feature = "harness")]
pub mod ring;
#[cfg(feature = "harness")]
pub mod service;
#[cfg(feature = "harness")]
mod site;
#[cfg(feature = "harness")]
pub mod steady;
#[cfg(feature = "harness")]
pub mod traffic;
#[cfg(feature = "harness")]
pub mod troubles;

pub use require::say;
#[cfg(feature = "harness")]
pub use site::{Cable, Lab, PASSWORD};

/// A value, or an error message for the user.
pub type Outcome<T> = Result<T, String>;
