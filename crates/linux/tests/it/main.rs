//! Kernel access against the real kernel, in network namespaces. Most of these tests need root.
#![expect(clippy::unwrap_used, reason = "a test may stop at the first surprise")]

mod attach;
mod bridge;
mod default_route;
mod host;
mod isolation;
mod merging;
mod netns_programs;
mod proc;
mod resolver;
mod support;
