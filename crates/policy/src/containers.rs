//! Network policy for containers outside Kubernetes (docs/internals/container-policy.md).
//!
//! ```text
//!  keys of a container and its network ─► options, rule ─► policies ───────┐
//!  Weft's DNS names ─► names ─► directory: the addresses of each name ─────┼─► Compiler ─► Ruleset
//!  published ports ────────────────────────────────────────────────────────┘
//!  DNS responses ─► learned ─► elements with a timeout
//! ```

mod compiler;
mod internet;
mod keys;
mod learned;
mod names;
mod options;
mod published;
mod rule;
pub mod services;
mod verdict;

pub use compiler::{Compiled, Compiler, Member, Settings, isolation_chain};
pub use internet::is_public;
pub use keys::{
    AUDIT, EGRESS, INGRESS, KEYS, Keys, OTHER_NETWORKS, UNBOUND, as_written, has_rule_list,
    is_meant_as_key, is_network_key, resembles_key, resembles_label, resembles_rule_list,
    select_keys, select_network_keys,
};
pub use learned::{Learned, LearnedSet, TooManyAddresses};
pub use names::Names;
pub use options::{Options, RULES_MAX, RuleList};
pub use published::{
    PUBLISHED_RANGES_MAX, PublishedPort, Publisher, check_published, merge_published,
    render_published,
};
pub use rule::{CLIENT_MARK, LOOKUP, Pattern, Rule, Span, peer_for_name, qualify_rules};
pub use verdict::{Other, Outcome, Verdict, parse_port, shared_ports};

#[cfg(test)]
mod tests;

/// Returns the refusal for a container whose egress rules do not apply to one of its networks.
pub fn second_network_refusal(other: &str) -> String {
    format!(
        "the container has egress rules, but {other} would lead past them: leave that out, or give it the same kind of rules \
         on a Weft network; see \"A second network\" in docs/container-policy.md"
    )
}
