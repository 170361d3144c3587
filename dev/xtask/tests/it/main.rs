//! The demo and the packages, as their users run them.

mod booted_machine;
mod demo;
mod packages;
#[cfg(target_arch = "x86_64")]
mod real_kernels;
