//! Status: one typed model of the daemon's state, the outputs derived from it, and the diagnostic probes.
//!
//! ```text
//!  node, data plane, host, DNS, runtimes ─► collector ─► model::Status ─┬─► v1       `/v1/status`
//!                                                                       ├─► report   Weave Net's report, and its texts
//!                                                                       └─► metrics  Prometheus
//! ```

pub(crate) mod collector;
pub mod conditions;
mod connections;
pub(crate) mod explain;
pub(crate) mod metrics;
pub(crate) mod model;
pub(crate) mod overview;
mod passphrase;
pub(crate) mod ping;
mod process;
pub(crate) mod report;
pub(crate) mod responder;
#[cfg(test)]
mod tests;
pub(crate) mod topology;
mod traces;
mod tripwire;
pub mod v1;
pub(crate) mod verification;
