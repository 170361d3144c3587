//! Allows the addresses of DNS responses for the domain rules of containers.

use std::net::IpAddr;
use std::time::Duration;

use names::screen::Resolved;
use policy::TimedElement;

use super::ContainerRules;
use crate::base::clock;
use crate::policy::enforcer::Enforcer;

impl Enforcer<ContainerRules> {
    /// Returns once the kernel has the public addresses of a response in the sets of the container that asked.
    pub(in crate::policy::containers) fn learn(
        &mut self,
        client: IpAddr,
        resolved: &Resolved,
    ) -> Result<(), String> {
        let rules = &mut self.source;
        let Some(member) = rules.holder_of(client).map(|it| it.member.clone()) else {
            return Ok(());
        };
        let addresses = resolved.addresses.iter().copied();
        let addresses = Vec::from_iter(addresses.filter(|it| rules.compiler.is_public(*it)));
        let (ttl, now) = (Duration::from_secs(resolved.ttl_secs.into()), clock::now());
        let missing = rules
            .learned
            .missing(&member, (&resolved.name, &addresses, ttl), now);
        let (missing, timeout) = missing.map_err(|error| error.to_string())?;
        if missing.is_empty() {
            return Ok(());
        }
        let elements = missing.iter().map(|(set, address)| {
            let element = TimedElement {
                set: set.name(address.is_ipv6()),
                address: *address,
                timeout,
            };
            (element, rules.learned.was_written(set, *address))
        });
        let tables = self.tables.as_mut().ok_or("network policy is not ready")?;
        let added = tables.add_timed(&Vec::from_iter(elements));
        added.map_err(|error| format!("cannot write to nftables: {error}"))?;
        for (set, address) in missing {
            rules.learned.insert(set, address, now + timeout);
        }
        Ok(())
    }
}
