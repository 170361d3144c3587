//! Tells the DNS server in which order a container searches its networks, and which names the local ones have
//! (docs/internals/dns.md#the-order-of-names).

use std::collections::BTreeMap;
use std::path::PathBuf;

use daemon::runtime::{Daemon, Resolver};
use docker::container::Container;
use docker::order::seating::{self, NetworkTraits, Seat, Seating, Seats};
use names::Network;
use names::answer::Scope;
use names::zone::LocalNames;
use parking_lot::Mutex;
use platform::store::StoreError;
use platform::task;
use wire::Ipv4Cidr;

use crate::view::EngineView;

/// The name of the record with the [`Seats`] that a boot needs.
pub(crate) const RECORD: &str = "docker_seats";
/// Docker's own networks, which have no names.
const NAMELESS: [&str; 3] = ["bridge", "host", "none"];
/// The largest `resolv.conf` that is read. The container can write to it.
const RESOLV_CONF_BYTES_MAX: usize = 4096;

pub(crate) struct NameOrder {
    dns: Option<Resolver>,
    pub(crate) seating: Mutex<Seating>,
}

impl NameOrder {
    pub(crate) fn load(daemon: &Daemon) -> Result<Self, StoreError> {
        let stored: Seats = daemon.store.get(RECORD)?.unwrap_or_default();
        let seating = Mutex::new(Seating::new(stored));
        let this = Self {
            dns: daemon.dns.clone(),
            seating,
        };
        this.publish_local_names();
        Ok(this)
    }

    pub(crate) fn publish_local_names(&self) {
        let seating = self.seating.lock();
        if let Some(dns) = &self.dns {
            let local = seating.local_names();
            let local = local
                .map(|(id, names, is_growing)| (id.to_owned(), LocalNames::new(names, is_growing)));
            dns.set_local_networks(local.collect());
        }
    }

    /// Returns the scope of a container that has these subnets, by the names of its named networks. `is_outdated` says
    /// that its next description is expected soon.
    pub(crate) fn scope(
        &self,
        container: Option<&str>,
        mut named: BTreeMap<&str, Ipv4Cidr>,
        is_outdated: bool,
    ) -> Scope {
        let seating = self.seating.lock();
        let by_name = |named: BTreeMap<_, _>| {
            named
                .into_iter()
                .map(|(name, subnet)| Network::new(name, subnet))
        };
        let Some(seats) = seating
            .order_of(container.unwrap_or_default())
            .filter(|_| !is_outdated)
        else {
            return Scope::Unordered(by_name(named).collect());
        };

        let mut networks = Vec::from_iter(seats.filter_map(|seat| {
            let name = seat.network_name.as_str();
            let network = if seat.is_named {
                Network::new(name, named.remove(name)?)
            } else {
                Network::local(name, &seat.network)
            };
            Some(network.with_links(&seat.links))
        }));
        networks.extend(by_name(named));
        // Docker's resolver decides whether a container may look up outside names.
        Scope::Networks {
            networks,
            forwards: true,
        }
    }
}

/// Returns a container's seats in their order.
pub(crate) async fn seats(view: &EngineView, container: &Container) -> Vec<Seat> {
    let mut endpoints = Vec::new();
    for endpoint in &container.endpoints {
        if !endpoint.network.is_empty() && !NAMELESS.contains(&endpoint.network_name.as_str()) {
            // The network of a stopped container may have been removed.
            let record = view.network(&endpoint.network).await.unwrap_or_default();
            let traits = NetworkTraits {
                is_named: record.shared_name().is_some(),
                is_internal: record.is_internal,
                is_dual_stack: record.has_ipv6,
            };
            endpoints.push((endpoint, traits));
        }
    }
    seating::seats(container, endpoints)
}

/// Returns a container's search domains, unless its `resolv.conf` cannot be read.
pub(crate) async fn search_domains(container: &Container) -> Option<Vec<String>> {
    let path = PathBuf::from(&container.resolv_conf_path);
    let read = move || {
        path.is_file()
            .then(|| linux::system::file::read(&path, RESOLV_CONF_BYTES_MAX))
    };
    let text = task::run_blocking(read).await?.ok()?;
    Some(names::resolv::search_domains(&String::from_utf8_lossy(
        &text,
    )))
}
