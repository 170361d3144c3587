//! The demo and the packages, as their users run them.

mod booted_machine;
mod demo;
