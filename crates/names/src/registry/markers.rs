//! Keeps this peer's [IPv6 markers](crate::marker) in step with its names and with the addresses on its interfaces.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Instant;

use super::Registry;
use crate::marker::{
    MAC_LABELS, Markers, NETWORK_LABELS, is_ipv6_marker, is_marker, mac_marker_name, marker_name,
};
use crate::networks::SetNetworks;
use crate::origin_table::{EntryKey, Revision};
use crate::{SetIpv6Addresses, SetMacs};

impl Markers {
    /// Returns the IPv6 marker for one of our names, or `None` if its address does not exist in IPv6.
    fn marker_for(&self, entry: &EntryKey) -> Option<EntryKey> {
        let is_wanted = self.addresses.contains(&entry.address) && !is_marker(&entry.hostname);
        let hostname = self.name.as_ref().filter(|_| is_wanted)?.clone();
        Some(EntryKey {
            hostname,
            ..entry.clone()
        })
    }
}

impl Registry {
    /// Sets the addresses that exist in IPv6. Until the first call, the markers of the previous daemon stay as they are.
    pub fn set_ipv6_addresses(
        &mut self,
        SetIpv6Addresses { prefix, addresses }: SetIpv6Addresses,
        now: Instant,
    ) {
        let name = prefix.and_then(|prefix| marker_name(prefix, &self.domain));
        self.markers = Some(Markers {
            prefix,
            name,
            addresses,
        });
        self.update_markers(now);
        self.finish(now);
    }

    /// Publishes this peer's named networks. Until the first call, the markers of the previous daemon stay as they are.
    pub fn set_networks(&mut self, SetNetworks(networks): &SetNetworks, now: Instant) {
        let markers = networks
            .iter()
            .filter_map(|network| network.marker(&self.domain));
        self.replace_markers(NETWORK_LABELS, markers.collect(), now);
    }

    /// Publishes the MAC addresses that this peer's containers were given. Until the first call, the markers of the previous
    /// daemon stay as they are.
    pub fn set_macs(&mut self, SetMacs(macs): &SetMacs, now: Instant) {
        let markers = macs.iter().filter_map(|mac| {
            Some(EntryKey {
                hostname: mac_marker_name(*mac, &self.domain)?,
                container: "weave:mac".into(),
                address: Ipv4Addr::UNSPECIFIED,
            })
        });
        self.replace_markers(MAC_LABELS, markers.collect(), now);
    }

    /// Makes `wanted` our only markers that begin with these labels.
    fn replace_markers(&mut self, labels: &str, wanted: BTreeSet<EntryKey>, now: Instant) {
        let is_outdated =
            |key: &EntryKey| key.hostname.folded().starts_with(labels) && !wanted.contains(key);
        self.tombstone_own(is_outdated, now);
        wanted
            .into_iter()
            .for_each(|marker| self.publish_marker(marker, now));
        self.finish(now);
    }

    /// Publishes the IPv6 marker for a new name of ours, if its address exists in IPv6.
    pub(super) fn add_marker(&mut self, entry: &EntryKey, now: Instant) {
        if let Some(marker) = self
            .markers
            .as_ref()
            .and_then(|markers| markers.marker_for(entry))
        {
            self.publish_marker(marker, now);
        }
    }

    /// Adds a marker to our table, in place of its tombstone if there is one. Does nothing if it is already live.
    pub(super) fn publish_marker(&mut self, marker: EntryKey, now: Instant) {
        let own = &self.tables[&self.us].table;
        if !own.is_live(&marker) {
            let deleted = own.get(&marker);
            let version = deleted.map_or(self.version_floor, |state| state.revision.version + 1);
            self.change_own(marker, Revision::live(version), now);
        }
    }

    /// Gives each named address that exists in IPv6 a marker, and deletes all others.
    pub(super) fn update_markers(&mut self, now: Instant) {
        let own = &self.tables[&self.us].table;
        let Some(markers) = &self.markers else {
            return;
        };
        if markers.addresses.is_empty() && own.markers().next().is_none() {
            return;
        }
        let named = own
            .live()
            .filter_map(|(entry, _)| Some((markers.marker_for(entry)?, entry.clone())));
        let (wanted, entries): (BTreeSet<EntryKey>, Vec<EntryKey>) = named.unzip();
        let is_outdated = |key: &EntryKey| is_ipv6_marker(&key.hostname) && !wanted.contains(key);
        self.tombstone_own(is_outdated, now);
        entries.iter().for_each(|entry| self.add_marker(entry, now));
    }
}
