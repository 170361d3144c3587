//! Network policy: keeps the rules of this host's endpoints in the kernel.

mod containers;
mod packet_log;
mod pods;
pub(crate) mod routes;

pub(crate) use containers::ContainerPolicy;
pub(crate) use pods::{Policies, Source, enforce_once, inbox, turn_off};
