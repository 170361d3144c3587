//! The demo and the packages, as their users run them.

mod docker_machine;
mod netns_demo;
