//! Network policy for containers outside Kubernetes (docs/internals/container-policy.md).
//!
//! ```text
//!  options of a container ─► options, rule ─► a policy for each direction ─┐
//!  Weft's DNS names ─► names ─► directory: the addresses of each name ─────┼─► Compiler ─► Ruleset
//!  published ports ────────────────────────────────────────────────────────┘
//!  DNS responses ─► learned ─► elements with a timeout
//! ```

mod compiler;
mod internet;
mod learned;
mod names;
mod options;
mod published;
mod rule;
mod verdict;

pub use compiler::{Compiled, Compiler, Member, Settings, isolation_chain};
pub use internet::is_public;
pub use learned::{Learned, LearnedSet, TooManyAddresses};
pub use names::Names;
pub use options::{AUDIT, EGRESS, INGRESS, KEYS, Keys, Options, RULES_MAX, UNBOUND, select_keys};
pub use published::{PublishedPort, check_published};
pub use rule::{Pattern, Rule, peer_for_name};
pub use verdict::{Other, Verdict, parse_port};

#[cfg(test)]
mod tests;
