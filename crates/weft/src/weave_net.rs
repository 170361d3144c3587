//! What Weave Net has on this host: its router and its containers.

pub(crate) mod engine;
pub(crate) mod router;
