//! Rules for pods and containers, and the record of flows.

pub(crate) mod containers;
pub(crate) mod flows;
pub(crate) mod network_policy;
