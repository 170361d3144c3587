//! Kernel access against the real kernel, in network namespaces. Most of these tests need root.

mod attach;
mod bridge;
mod host;
mod merging;
mod netns_programs;
mod proc;
mod support;
