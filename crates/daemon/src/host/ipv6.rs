//! The host's part in IPv6: whether it has any, and its addresses on the bridge (docs/ipv6.md).

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use linux::network::overlap::route_overlapping_prefix;
use report::health::{Condition, Kind};
use wire::{Cidr, Ipv6Prefix};

use super::{Host, HostError};

/// The store key of the last prefix, by which the next daemon recognises the addresses that it must remove.
const LAST_PREFIX: &str = "ipv6_prefix";
/// The prefix of the bridge's link-local address. It ends in "weft" in ASCII, and an exposed IPv4
/// address fills the last 32 bits.
const LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0x7765, 0x6674, 0, 0);

impl Host {
    /// Fails if the prefix is new and overlaps a route. A route that came later must not keep the daemon from restarting.
    pub(super) fn check_prefix(&self) -> Result<(), HostError> {
        let Some(prefix) = self.families.configured.prefix() else {
            return Ok(());
        };
        let Some(route) = route_overlapping_prefix(prefix.network(), &self.desired.bridge.name)?
        else {
            return Ok(());
        };

        let overlap = HostError::PrefixOverlaps { prefix, route };
        if self.last_prefix()? != Some(prefix) {
            return Err(overlap);
        }
        tracing::warn!("{overlap}");
        Ok(())
    }

    /// Returns whether any container can have an IPv6 address from Weft.
    pub(crate) fn has_had_prefix(&self) -> Result<bool, HostError> {
        let recorded: Option<String> = self.store.get(LAST_PREFIX)?;
        Ok(recorded.is_some() || self.families.configured.prefix().is_some())
    }

    fn last_prefix(&self) -> Result<Option<Ipv6Prefix>, HostError> {
        let text: Option<String> = self.store.get(LAST_PREFIX)?;
        Ok(text.and_then(|text| text.parse().ok()))
    }

    /// Removes the addresses of the last prefix that are no longer wanted, and records the current one.
    pub(super) fn adopt_prefix(&self) -> Result<(), HostError> {
        let last = self.last_prefix()?;
        let current = self.families.configured.prefix();
        self.remove_stale_addresses(last)?;
        if last != current {
            self.store.put_eventually(
                LAST_PREFIX,
                &current.map_or_default(|prefix| prefix.to_string()),
            );
        }
        Ok(())
    }

    /// Removes those of the bridge's addresses that Weft derived with a prefix and no longer wants.
    pub(super) fn remove_stale_addresses(
        &self,
        prefix: Option<Ipv6Prefix>,
    ) -> Result<(), HostError> {
        let Some(prefix) = prefix else {
            return Ok(());
        };

        let bridge = &self.desired.bridge.name;
        for cidr in linux::network::expose::ipv6_addresses(bridge)? {
            let is_link_local = match cidr.address() {
                IpAddr::V6(address) => Ipv6Prefix::of(address) == Ipv6Prefix::of(LINK_LOCAL),
                IpAddr::V4(_) => false,
            };
            if (is_link_local || prefix.ipv4_cidr(cidr).is_some())
                && !self.desired.exposed.contains_key(&cidr)
            {
                linux::network::expose::hide(bridge, cidr)?;
            }
        }
        Ok(())
    }

    /// Derives the bridge's desired addresses from the exposed ones.
    pub(super) fn derive_addresses(&mut self) {
        if self.families.configured.prefix().is_some() {
            let bridge = &self.desired.bridge.name;
            // A bridge that is about to be created gets the default.
            let is_on = linux::system::sysctl::has_ipv6(bridge)
                || matches!(linux::network::bridge::existing_mac(bridge), Ok(None))
                    && linux::system::sysctl::has_ipv6("default");
            self.families.set_ipv6_off(!is_on);
        }

        self.kernel.ipv6_prefix = self.families.bridge_prefix();
        self.desired.exposed = with_derived(&self.exposed, self.kernel.ipv6_prefix);
    }

    /// Updates the bridge's derived IPv6 addresses right after a change of the exposed addresses.
    /// The next reconcile pass retries and reports any failure.
    pub(super) fn add_derived_addresses(&mut self) {
        let before = std::mem::take(&mut self.desired.exposed);
        self.derive_addresses();

        let is_new = |cidr: &&Cidr| !before.contains_key(cidr) && !self.exposed.contains_key(cidr);
        for cidr in self.desired.exposed.keys().filter(is_new) {
            if let Err(error) = linux::network::expose::expose(&self.desired.bridge.name, *cidr) {
                tracing::debug!(%cidr, %error, "cannot add the derived address yet");
            }
        }
    }

    pub(super) fn ipv6_condition(&self) -> Option<Condition> {
        let prefix = self.families.configured.prefix()?;
        if !self.families.is_ipv6_off() {
            return None;
        }

        let bridge = &self.desired.bridge.name;
        let message = format!(
            "IPv6 is off in the kernel or on the bridge {bridge}, so this host gives out no addresses from {prefix}"
        );
        Some(Condition::new(Kind::Ipv6Unavailable, message))
    }
}

/// Returns the exposed addresses with their derived IPv6 addresses and a link-local address.
/// Without a link-local address, the host cannot do neighbour discovery for the packets that it
/// forwards.
pub(super) fn with_derived(
    exposed: &BTreeMap<Cidr, bool>,
    prefix: Option<Ipv6Prefix>,
) -> BTreeMap<Cidr, bool> {
    let mut all = exposed.clone();
    if let Some(prefix) = prefix {
        let ipv4 = exposed
            .iter()
            .filter_map(|(cidr, masquerade)| Some((cidr.ipv4()?, *masquerade)));
        all.extend(
            ipv4.clone()
                .map(|(cidr, masquerade)| (prefix.cidr(cidr), masquerade)),
        );

        let link_local = ipv4
            .map(|(cidr, _)| Ipv6Prefix::of(LINK_LOCAL).address(cidr.address()))
            .next();
        if let Some(address) = link_local
            && let Some(cidr) = Cidr::new(address.into(), 64)
        {
            all.insert(cidr, false);
        }
    }
    all
}
