//! Several hosts on one machine, for kernel tests, benchmarks and the demo: real namespaces, links, packets and daemons.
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
//! Host layout (`testbed`, `host`, `namespace`), traffic programs (`generator`) and the modules that drive the system
//! need only the standard library and `shlex`, because `xtask` uses them and a fresh clone waits for it to build.
//! The feature `harness` adds `Lab` and the helpers that fail a test when something goes wrong.

pub mod apt;
pub mod bundle;
pub mod cargo;
pub mod cni;
pub mod control;
pub mod dockerd;
pub mod generator;
pub mod host;
pub mod image;
pub mod kernels;
pub mod kubernetes;
pub mod namespace;
pub mod netns;
pub mod node;
mod payload;
pub mod polling;
pub mod privileges;
pub mod program;
pub mod releases;
pub mod require;
pub mod scratch;
pub mod seeded_random;
pub mod setup;
pub mod testbed;
pub mod weaver;

#[cfg(feature = "harness")]
pub mod capture;
#[cfg(feature = "harness")]
pub mod copies;
#[cfg(feature = "harness")]
pub mod docker;
#[cfg(feature = "harness")]
pub mod guide;
#[cfg(feature = "harness")]
pub mod health_conditions;
#[cfg(feature = "harness")]
pub mod machine;
#[cfg(feature = "harness")]
pub mod mixed_network;
#[cfg(feature = "harness")]
pub mod names;
#[cfg(feature = "harness")]
pub mod order;
#[cfg(feature = "harness")]
pub mod parity;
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
pub mod vm;
#[cfg(feature = "harness")]
pub mod weave;
#[cfg(feature = "harness")]
pub mod weave_in_docker;

pub use program::Outcome;
pub use require::say;
#[cfg(feature = "harness")]
pub use site::{Lab, PASSWORD};
pub use testbed::Cable;
