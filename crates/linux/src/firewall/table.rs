//! Another program's table, with the rules that Weft has in it and those that it needs.

use std::collections::BTreeMap;
use std::fmt;

use host::firewall::{Chains, Ending, Hook};

use super::traffic::{Opening, Version};
use crate::netfilter::iptables::IptablesCommand;
use crate::netlink::Fingerprint;

/// How a table is read and changed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Backend {
    /// The `filter` table of this program.
    Iptables(IptablesCommand),
    /// A table of nftables, as `FAMILY NAME`.
    Nftables(String),
}

/// One of Weft's rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OwnRule {
    pub(super) chain: String,
    /// The number of other programs' rules before it.
    pub(super) position: usize,
    /// Its matches, as the back end writes them.
    pub(super) matches: String,
}

/// A table as it was read.
#[derive(Debug)]
pub(super) struct Table {
    pub(super) backend: Backend,
    pub(super) chains: Chains,
    /// Weft's rules in this table.
    pub(super) own: Vec<OwnRule>,
    /// In nftables, the handle of each of Weft's rules.
    pub(super) own_handles: Vec<u64>,
    /// In nftables, the handles of the other programs' rules, by chain.
    pub(super) handles: BTreeMap<String, Vec<u64>>,
    /// Whether Weft must not change the table.
    pub(super) is_locked: bool,
    /// Whether Weft's last attempt to change the table failed.
    pub(super) has_refused: bool,
    /// Whether a rule drops broadcasts by their packet type. Such a rule also drops the DNS probe, whose loss then
    /// proves nothing.
    pub(super) drops_broadcasts: bool,
    /// For iptables-nft, the fingerprint from just before the table was listed.
    pub(super) fingerprint: Option<Fingerprint>,
}

impl Table {
    pub(super) fn new(backend: Backend) -> Self {
        Self {
            backend,
            chains: Chains::default(),
            own: Vec::new(),
            own_handles: Vec::new(),
            handles: BTreeMap::new(),
            is_locked: false,
            has_refused: false,
            drops_broadcasts: false,
            fingerprint: None,
        }
    }

    /// Returns whether the table neither has nor needs rules of Weft's.
    pub(super) fn is_open(&self) -> bool {
        let hooks = [Hook::Input, Hook::Forward].into_iter();
        let mut endings = hooks.flat_map(|hook| self.chains.at(hook));
        self.own.is_empty() && endings.all(|(_, ending)| ending == Ending::Open)
    }

    /// Returns whether packets of an IP version pass this table.
    pub(super) fn sees(&self, version: Version) -> bool {
        match (&self.backend, version) {
            (Backend::Iptables(program), _) => program.is_ipv6 == (version == Version::V6),
            (Backend::Nftables(name), Version::V4) => !name.starts_with("ip6 "),
            (Backend::Nftables(name), Version::V6) => !name.starts_with("ip "),
        }
    }

    /// Returns the rules that are to replace Weft's, each with its opening, or `None` if the existing rules are
    /// correct or the table is locked.
    pub(super) fn replacement<'o>(
        &self,
        openings: &'o [Opening],
        render: impl Fn(&Opening) -> Option<String>,
    ) -> Option<Vec<(OwnRule, &'o Opening)>> {
        let mut wanted = Vec::new();
        for hook in [Hook::Input, Hook::Forward] {
            for (_, ending) in self.chains.at(hook) {
                let Ending::ClosedAt(chain, position) = ending else {
                    continue;
                };
                for opening in openings {
                    if opening.flow.hook() != hook || !self.sees(opening.version) {
                        continue;
                    }
                    let Some(matches) = render(opening) else {
                        continue;
                    };
                    let rule = OwnRule {
                        chain: chain.to_owned(),
                        position,
                        matches,
                    };
                    if !wanted.iter().any(|(other, _)| *other == rule) {
                        wanted.push((rule, opening));
                    }
                }
            }
        }

        let is_correct = wanted.len() == self.own.len()
            && wanted.iter().all(|(rule, _)| self.own.contains(rule));
        (!is_correct && !self.is_locked).then_some(wanted)
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.backend {
            Backend::Iptables(program) => f.write_str(&program.name()),
            Backend::Nftables(name) => write!(f, "nftables table {name}"),
        }
    }
}

/// Returns whether a name can stand in rules and shell commands without quotes.
pub(super) fn is_plain(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_-./".contains(&byte))
}
