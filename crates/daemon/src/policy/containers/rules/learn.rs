//! Allows the addresses of DNS responses for the domain rules of containers.

use std::net::IpAddr;
use std::time::Duration;

use names::screen::Resolved;
use policy::TimedElement;

use super::Enforcer;
use crate::base::clock;

impl Enforcer {
    /// Returns once the kernel has the public addresses of a response in the sets of the container that asked.
    pub(in crate::policy::containers) fn learn(
        &mut self,
        client: IpAddr,
        resolved: &Resolved,
    ) -> Result<(), String> {
        let Some(member) = self.holder_of(client).map(|it| it.member.clone()) else {
            return Ok(());
        };
        let addresses = resolved.addresses.iter().copied();
        let addresses = Vec::from_iter(addresses.filter(|it| self.compiler.is_public(*it)));
        let (ttl, now) = (Duration::from_secs(resolved.ttl_secs.into()), clock::now());
        let missing = self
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
            (element, self.learned.was_written(set, *address))
        });
        let opened = self.opened.as_mut().ok_or("network policy is not ready")?;
        let added = opened.tables.add_timed(&Vec::from_iter(elements));
        added.map_err(|error| format!("cannot write to nftables: {error}"))?;
        for (set, address) in missing {
            self.learned.insert(set, address, now + timeout);
        }
        Ok(())
    }
}
