//! Arguments of `policy`, and the flags of network policy in `attach` (docs/container-policy.md, docs/network-policy.md).

use clap::{Args, ValueEnum};
use policy::containers::{AUDIT, EGRESS, INGRESS, Keys, OTHER_NETWORKS, UNBOUND};

#[derive(Args)]
pub(crate) struct PolicyArgs {
    /// What to do.
    #[arg(value_enum)]
    pub(crate) action: PolicyAction,
    /// The container that connects, a pod as NAMESPACE/NAME, or an address.
    #[arg(value_name = "SOURCE")]
    pub(crate) from: String,
    /// The container, pod or address that it connects to, or a domain name that a container has rules for.
    #[arg(value_name = "DESTINATION")]
    pub(crate) to: String,
    /// Destination port, a number or a pod's name for it, optionally with /udp or /sctp [default: any].
    #[arg(value_name = "PORT")]
    pub(crate) port: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum PolicyAction {
    /// Name the rules or policies that allow the connection, or those that block it.
    Explain,
}

#[derive(Args)]
pub(crate) struct AttachPolicyFlags {
    /// Allow only these connections to the container, such as 'web:5432 backup:5432', none or any [default: unchanged].
    #[arg(long, value_name = "RULES")]
    ingress: Vec<String>,
    /// Allow only these connections from the container, such as 'db:5432 *.github.com:443' [default: unchanged].
    #[arg(long, value_name = "RULES")]
    egress: Vec<String>,
    /// Only log what the rules forbid; --audit=false enforces them [default: unchanged].
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    audit: Option<bool>,
    /// Let the container send from other addresses than its own [default: unchanged].
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    unbound: Option<bool>,
    /// Let a container with egress rules use networks to which they do not apply [default: unchanged].
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    other_networks: Option<bool>,
}

impl AttachPolicyFlags {
    /// Returns the options that the flags stand for.
    pub(crate) fn keys(self) -> Keys {
        let [audit, unbound, other_networks] =
            [self.audit, self.unbound, self.other_networks].map(|switch| Some(switch?.to_string()));
        let [ingress, egress] =
            [self.ingress, self.egress].map(|rules| (!rules.is_empty()).then(|| rules.join(" ")));
        let all = [
            (INGRESS, ingress),
            (EGRESS, egress),
            (AUDIT, audit),
            (UNBOUND, unbound),
            (OTHER_NETWORKS, other_networks),
        ];
        all.into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value?)))
            .collect()
    }
}
