//! Judges the connections that were made while the rules were not in the kernel.

use std::collections::BTreeMap;
use std::net::IpAddr;

use linux::netlink::conntrack::Connection;
use policy::Direction;
use policy::containers::{Member, Other};

use super::ContainerRules;
use crate::base::clock;
use crate::policy::enforcer::IsForbidden;

impl ContainerRules {
    pub(super) fn judge_connections(&self) -> IsForbidden<'_> {
        let (families, now) = (self.compiler.settings().families, clock::now());
        let members = self.interfaces.values().map(|it| &it.member);
        let enforced = members.filter(|it| it.options.has_rules() && !it.options.is_audited);
        let isolated: BTreeMap<IpAddr, &Member> = enforced
            .flat_map(|member| {
                let addresses = families.with_ipv4().addresses(&member.addresses);
                addresses.into_iter().map(move |it| (it.address(), member))
            })
            .collect();
        let (locate, dns) = (self.locator(), self.dns_addresses());
        Box::new(move |it: Connection| {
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
            ends.into_iter().any(|end| forbids(end) == Some(true))
        })
    }
}
