//! Cuts off the connections that were made while the rules were not in the kernel.

use std::collections::BTreeMap;
use std::net::IpAddr;

use linux::netlink::conntrack::{Connection, delete_entries_where};
use policy::Direction;
use policy::containers::{Member, Other};

use super::Enforcer;
use crate::base::clock;

impl Enforcer {
    /// Deletes the connection entries that the rules would not allow now, so that their next packet meets the rules.
    pub(super) fn recheck_connections(&self) {
        let (families, now) = (self.compiler.settings().families, clock::now());
        let members = self.interfaces.values().map(|it| &it.member);
        let enforced = members.filter(|it| it.options.has_rules() && !it.options.is_audited);
        let isolated: BTreeMap<IpAddr, &Member> = enforced
            .flat_map(|member| {
                let addresses = families.with_ipv4().addresses(&member.addresses);
                addresses.into_iter().map(move |it| (it.address(), member))
            })
            .collect();
        if isolated.is_empty() {
            return;
        }
        let (locate, dns) = (self.locator(), self.dns_addresses());
        let is_forbidden = |it: Connection| {
            let ends = [
                (it.client, Direction::Egress, it.server),
                (it.server, Direction::Ingress, it.client),
            ];
            let has_port = |&(protocol, first, last): &(u8, u16, u16)| {
                [0, it.protocol].contains(&protocol) && (first..=last).contains(&it.port)
            };
            let forbids = |(own, direction, other): (IpAddr, Direction, IpAddr)| {
                let (member, other) = (isolated.get(&own)?, locate(other));
                let is_own_host = matches!(other, Other::Host(_))
                    && (direction == Direction::Ingress
                        || dns.contains(&(it.server, it.port).into()));
                let rules = (*member, direction);
                let verdict = self.compiler.verdict(rules, other, &self.learned, now)?;
                Some(!is_own_host && !verdict.ports.iter().any(has_port))
            };
            it.client != it.server && ends.into_iter().any(|end| forbids(end) == Some(true))
        };
        if let Err(error) = delete_entries_where(&is_forbidden) {
            tracing::warn!(%error, "cannot delete connection-tracking entries");
        }
    }
}
