//! The metrics of network policy, which have the names of Weave Net's policy controller.

use std::fmt::Write;

use super::head;
use crate::status::model::RuntimeStatus;

/// Formats them; empty unless NetworkPolicies are enforced.
pub(in crate::status) fn render(status: &RuntimeStatus) -> String {
    let mut text = String::new();
    let Some(counters) = &status.policy else {
        return text;
    };

    let name = "weavenpc_blocked_connections_total";
    head(
        &mut text,
        name,
        "counter",
        "Connection attempts blocked by network policy.",
    );
    for ((protocol, port), count) in &counters.blocked.0 {
        let port = port.map_or_else(|| "other".to_owned(), |port| port.to_string());
        let _ = writeln!(
            text,
            "{name}{{dport=\"{port}\",protocol=\"{}\"}} {count}",
            protocol.keyword()
        );
    }

    let name = "weavenpc_policy_enforcement_errors";
    head(
        &mut text,
        name,
        "counter",
        "Failures to load rules, and policies that cannot be enforced.",
    );
    let _ = writeln!(text, "{name} {}", counters.errors);
    text
}
