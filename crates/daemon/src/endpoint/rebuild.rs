//! Rebuilds the endpoint table and the endpoints' DNS names when the daemon starts.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use host::{Allocation, TableEvent};
use linux::container::attach_config::PORT_PREFIX;
use platform::store::Store;
use wire::{Cidr, IpFamilies};

use super::gc::RUNTIME_TIMEOUT;
use super::names::{Adding, NameOwner};
use super::request::Endpoint;
use super::restore::Adopted;
use super::service::{ADDRESSES_MAX, Endpoints};

impl Endpoints {
    /// Fills the table from the kernel, the allocator and the records. Returns the interfaces of living containers.
    pub(super) async fn rebuild_table(&self, adopted: &Adopted) -> Vec<Endpoint> {
        let table = &self.steps.table;
        let living = self.list().await.unwrap_or_default();
        let exposed = self.steps.host.call(|host| Ok(host.exposed())).await;
        let holdings = self.steps.allocator.holdings().await.ok().flatten();
        let allocations = holdings.into_iter().flatten().map(|holding| Allocation {
            id: holding.id,
            cidrs: holding.cidrs.into_iter().map(Cidr::from).collect(),
            ends_with_owner: holding.is_container,
        });

        let observed = living.iter().map(|endpoint| {
            let allocations = self.families().configured.allocations(&endpoint.addresses);
            (endpoint.tag.id(), IpFamilies::Ipv4.addresses(&allocations))
        });
        let exposed = (host::EndpointId::Bridge, exposed.unwrap_or_default());
        let in_use = observed.chain([exposed]).collect();
        for event in table.read(|table| table.restore(allocations.collect(), in_use)) {
            table.apply(event);
        }

        for id in &adopted.with_multicast_route {
            table.apply(TableEvent::MulticastRoute(id.clone(), true));
        }

        self.steps.records.load().await;
        living
    }

    /// Registers the host names and stored names of the existing endpoints (docs/protocol/dns.md 4).
    pub(super) async fn restore_names(
        &self,
        (living, adopted): (&[Endpoint], &Adopted),
        store: &Store,
        keeps_extern: bool,
    ) {
        let mut present = BTreeSet::new();
        self.steps.table.read(|table| {
            for entry in table.entries() {
                let addresses =
                    ipv4_addresses(entry.addresses.iter().map(|assigned| assigned.cidr));
                present.extend(
                    addresses
                        .into_iter()
                        .map(|address| (entry.id.to_string(), address)),
                );
            }
        });

        let mut is_responsive = true;
        for endpoint in living {
            let addresses = ipv4_addresses(endpoint.addresses.iter().copied());
            if let Some(container) = endpoint.tag.pair_user() {
                present.extend(
                    addresses
                        .iter()
                        .map(|address| (container.to_owned(), *address)),
                );
            }
            let pid = adopted.pids.get(&endpoint.interface.host_name).copied();
            let restored = self.restore_own_names(endpoint, pid, &addresses, &mut is_responsive);
            if let Some(warning) = restored.await {
                tracing::warn!(ident = endpoint.tag.ident(), "{warning}");
            }
        }

        self.steps
            .names
            .restore(store, &present, keeps_extern)
            .await;
    }

    /// Records that the user has removed these DNS names, so that the next daemon does not restore them.
    pub(crate) async fn note_removed_names(&self, entries: &[names::RegistryEntry]) {
        self.steps.names.note_removed(entries).await;
    }

    /// Records that the user has added a DNS name, which may have been removed before.
    pub(crate) async fn note_added_name(&self, name: &names::AddName) {
        self.steps.names.note_added(name).await;
    }

    /// Registers an endpoint's own names: those that its runtime reports, or else the host name of its process. After one
    /// timeout, the runtimes are not asked again.
    async fn restore_own_names(
        &self,
        Endpoint { tag, interface, .. }: &Endpoint,
        pid: Option<u32>,
        addresses: &[Ipv4Addr],
        is_responsive: &mut bool,
    ) -> Option<String> {
        let endpoint = tag.id();
        let names = &self.steps.names;
        let id = tag.pair_user().unwrap_or_else(|| tag.ident());
        let owner = NameOwner::of_pair(&endpoint, id);
        // A pair that Weave Net created is tagged with its container's id, so it is recognised by the name of its port.
        let is_pair = endpoint.is_libnetwork() || !interface.host_name.starts_with(PORT_PREFIX);
        // The runtime reports the names of a pair later, so none are registered here. The container
        // is still inspected: if its names are suspended, the name table must know that before the
        // stored names are restored.
        let is_named_later = (is_pair && tag.is_container()) || endpoint.managed().is_some();
        let addresses = if is_named_later { &[] } else { addresses };

        if tag.is_container() && *is_responsive {
            match tokio::time::timeout(RUNTIME_TIMEOUT, self.runtimes.inspect(id)).await {
                Ok(Ok(found)) => {
                    return names
                        .assign(&owner, addresses, &found.names, Adding::New)
                        .await;
                }
                Ok(Err(error)) => tracing::debug!(id, %error, "cannot inspect the container"),
                Err(_) => *is_responsive = false,
            }
        }

        let pid = pid.filter(|_| !is_named_later)?;
        names.restore_hostname(&owner, pid, addresses).await
    }
}

fn ipv4_addresses(cidrs: impl Iterator<Item = Cidr>) -> Vec<Ipv4Addr> {
    let addresses = cidrs.filter_map(|cidr| Some(cidr.ipv4()?.address()));
    addresses.take(ADDRESSES_MAX).collect()
}
