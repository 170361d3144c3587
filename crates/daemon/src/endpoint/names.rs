//! The DNS names of endpoints: registered with their addresses, removed with them, and restored at a start.

mod removed;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use host::{EndpointId, TableEvent};
use names::{AddError, AddName, Hostname, RegistryEntry, RemoveNames, RetainNames, SuspendNames};
use node::Register;
use platform::store::Store;
use platform::task;
use tokio::task::JoinSet;

use super::runtime::OwnNames;
use super::table::Table;
use super::unnamed::Unnamed;
use crate::cluster::driver::Handle;
use crate::cluster::given_names;
use removed::{RemovedName, RemovedNames};

/// An endpoint, with the id under which the name table has its names.
pub(super) struct NameOwner {
    endpoint: EndpointId,
    ident: String,
}

impl NameOwner {
    /// Returns the owner for a veth pair in a Docker network, whose names are registered under its
    /// container's id.
    pub(super) fn of_pair(endpoint: &EndpointId, container: &str) -> Self {
        Self {
            endpoint: endpoint.clone(),
            ident: container.to_owned(),
        }
    }
}

impl From<&EndpointId> for NameOwner {
    fn from(endpoint: &EndpointId) -> Self {
        Self {
            endpoint: endpoint.clone(),
            ident: endpoint.to_string(),
        }
    }
}

/// Which of an owner's own names are registered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Adding {
    All,
    /// Only the names that the owner did not have last time, so that neither reconciliation nor a new daemon
    /// undoes `dns-remove`.
    New,
    /// As `New`, for an address that the allocator holds under the id of a pair, or not at all.
    NewOfPair,
}

/// Where a name comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Own,
    Pair,
    User,
}

/// Changes the name table; cheap to clone.
#[derive(Clone)]
pub(super) struct Names {
    pub(super) driver: Handle,
    /// False with `--no-dns`.
    is_enabled: bool,
    table: Table,
    /// The addresses that were attached with `--without-dns`.
    unnamed: Unnamed,
    removed: RemovedNames,
}

impl Names {
    pub(super) fn new(driver: Handle, is_enabled: bool, store: Arc<Store>, table: Table) -> Self {
        Self {
            driver,
            is_enabled,
            table,
            unnamed: Unnamed::load(Arc::clone(&store)),
            removed: RemovedNames::load(store),
        }
    }

    /// Records whether an owner's addresses are to have no names of their own.
    pub(super) async fn set_unnamed(
        &self,
        owner: &NameOwner,
        addresses: &[Ipv4Addr],
        is_unnamed: bool,
    ) {
        self.unnamed.set(&owner.ident, addresses, is_unnamed).await;
    }

    /// Records the own names of an address in the table, and returns the previous ones.
    fn record_own_names(
        &self,
        owner: &NameOwner,
        address: Ipv4Addr,
        names: Option<Vec<String>>,
    ) -> Option<Vec<String>> {
        let id = owner.endpoint.clone();
        let address = address.into();
        let before = self.table.get(&id);
        self.table.apply(TableEvent::OwnNames(id, address, names));
        before?.own_names.get(&address).cloned()
    }

    /// Gives addresses their owner's own names, and removes outdated ones. Returns a warning if a name is refused.
    pub(super) async fn assign(
        &self,
        owner: &NameOwner,
        addresses: &[Ipv4Addr],
        own: &OwnNames,
        adding: Adding,
    ) -> Option<String> {
        if !self.is_enabled {
            return None;
        }

        let id = &owner.ident;
        let suspend = SuspendNames {
            container: id.to_owned(),
            is_suspended: own.is_suspended,
            is_stopping: own.is_stopping,
            withheld: own
                .withheld
                .iter()
                .flat_map(|name| Hostname::parse(name))
                .collect(),
        };
        self.driver.ask(suspend).await.ok()?;

        let mut warning = None;
        for &address in addresses {
            let before = self.record_own_names(owner, address, Some(own.hostnames.clone()));
            for name in &own.hostnames {
                let is_new = match &before {
                    Some(before) => !before.contains(name),
                    None => !self.removed.contains(id, address, name),
                };
                if (adding == Adding::All || is_new) && !self.unnamed.contains(id, address) {
                    let origin = if adding == Adding::NewOfPair {
                        Origin::Pair
                    } else {
                        Origin::Own
                    };
                    warning = self
                        .register(id, name, &[address], origin)
                        .await
                        .or(warning);
                }
            }

            if before.as_ref() != Some(&own.hostnames) {
                let hostnames = own
                    .hostnames
                    .iter()
                    .filter_map(|name| Hostname::parse(name).ok());
                let retain = RetainNames {
                    container: id.to_owned(),
                    address,
                    hostnames: hostnames.collect(),
                };
                self.driver.ask(retain).await.ok()?;
            }
        }
        warning
    }

    /// Records that an owner has ended, and the node has removed its names.
    pub(super) fn forget(&self, id: &EndpointId) {
        let ident = id.to_string();
        self.table.apply(TableEvent::NamesRemoved(id.clone()));
        self.unnamed.retain(|(owner, _)| *owner != ident);
    }

    /// Registers the host name of a process, if that is in the network's domain. Returns a warning if it cannot.
    pub(super) async fn add_hostname(
        &self,
        owner: &NameOwner,
        pid: u32,
        addresses: &[Ipv4Addr],
    ) -> Option<String> {
        if !self.is_enabled {
            return None;
        }
        self.register(
            &owner.ident,
            &hostname_of(pid).await?,
            addresses,
            Origin::Own,
        )
        .await
    }

    /// Like [`add_hostname`](Self::add_hostname), for a new daemon, which does not undo `dns-remove`.
    pub(super) async fn restore_hostname(
        &self,
        owner: &NameOwner,
        pid: u32,
        addresses: &[Ipv4Addr],
    ) -> Option<String> {
        if !self.is_enabled {
            return None;
        }

        let name = hostname_of(pid).await?;
        let mut addresses = addresses.to_vec();
        addresses.retain(|address| !self.removed.contains(&owner.ident, *address, &name));
        self.register(&owner.ident, &name, &addresses, Origin::Own)
            .await
    }

    /// Keeps the next daemon from registering these names again, until their owners are attached anew.
    pub(super) async fn note_removed(&self, entries: &[RegistryEntry]) {
        let removed = |entry: &RegistryEntry| {
            RemovedName::new(&entry.container, entry.address, &entry.hostname)
        };
        self.removed
            .add(entries.iter().map(removed).collect())
            .await;
    }

    /// Undoes [`note_removed`](Self::note_removed) for a name that is added again.
    pub(super) async fn note_added(&self, name: &AddName) {
        let added = RemovedName::new(&name.container, name.address, &name.hostname);
        self.removed.retain(|entry| *entry != added).await;
    }

    /// Registers and stores a name that the user gave. Returns a warning if it cannot.
    pub(super) async fn add_alias(
        &self,
        owner: &NameOwner,
        name: &str,
        addresses: &[Ipv4Addr],
    ) -> Option<String> {
        if !self.is_enabled {
            return Some(format!("{name} was not registered: DNS is disabled"));
        }
        self.register(&owner.ident, name, addresses, Origin::User)
            .await
    }

    /// Registers one name for each of the addresses. Returns a warning if that fails.
    async fn register(
        &self,
        id: &str,
        name: &str,
        addresses: &[Ipv4Addr],
        origin: Origin,
    ) -> Option<String> {
        let is_manual = origin == Origin::User;
        let Ok(hostname) = Hostname::parse(name) else {
            return Some(format!(
                "{name:?} was not registered: it is not a valid domain name"
            ));
        };

        for &address in addresses {
            let add = AddName {
                hostname: hostname.clone(),
                container: id.to_owned(),
                address,
                is_manual,
            };
            self.note_added(&add).await;
            let added = match origin {
                Origin::Pair => self.driver.ask(add).await,
                Origin::Own | Origin::User => self.driver.ask(Register(add)).await,
            };
            match added {
                Ok(Ok(())) => {}
                // Nobody asked for a host name in another domain to be registered.
                Ok(Err(AddError::OutsideDomain { .. })) if !is_manual => break,
                Ok(Err(refusal)) => {
                    return Some(format!("{refusal}, so the name was not registered"));
                }
                Err(error) => return Some(error.to_string()),
            }
        }
        None
    }

    /// Removes all names that an endpoint has for an address.
    pub(super) async fn remove(&self, owner: &NameOwner, address: Ipv4Addr) {
        self.remove_matching(RemoveNames {
            hostname: None,
            container: Some(owner.ident.clone()),
            address: Some(address),
        })
        .await;
        self.record_own_names(owner, address, None);
        self.removed
            .retain(|entry| entry.owner != owner.ident || entry.address != address)
            .await;
    }

    /// Removes all names of an endpoint.
    pub(super) async fn remove_all(&self, id: &EndpointId) {
        self.remove_matching(RemoveNames {
            container: Some(id.to_string()),
            ..RemoveNames::default()
        })
        .await;
    }

    async fn remove_matching(&self, request: RemoveNames) {
        if self.is_enabled
            && let Err(error) = self.driver.ask(request).await
        {
            tracing::debug!(%error, "names not removed");
        }
    }

    /// Registers the stored names whose endpoint still has its address, which `present` lists, and forgets the others.
    /// Names without an endpoint are kept if `keeps_extern` is true.
    pub(super) async fn restore(
        &self,
        store: &Store,
        present: &BTreeSet<(String, Ipv4Addr)>,
        keeps_extern: bool,
    ) {
        if !self.is_enabled {
            return;
        }

        self.unnamed.retain(|entry| present.contains(entry));
        self.removed
            .retain(|entry| present.contains(&(entry.owner.clone(), entry.address)))
            .await;
        let names = match given_names::restore(store, present, keeps_extern) {
            Ok(names) => names,
            Err(error) => return tracing::warn!(%error, "cannot load the saved DNS names"),
        };

        let mut by_address = BTreeMap::<_, Vec<_>>::new();
        for name in names {
            by_address.entry(name.address).or_default().push(name);
        }

        // The addresses are restored concurrently, so that the driver takes many requests in each turn. The names of
        // one address keep their order, which decides its reverse name.
        let mut requests = JoinSet::new();
        for names in by_address.into_values() {
            let driver = self.driver.clone();
            requests.spawn(async move {
                for name in names {
                    // A name is refused only if the domain has changed.
                    let _ = driver.ask(name).await;
                }
            });
        }
        requests.join_all().await;
    }
}

/// Returns the host name that a process sees, if it is fully qualified.
pub(crate) async fn hostname_of(pid: u32) -> Option<String> {
    let name = task::run_blocking(move || linux::system::uts::name_of(pid))
        .await
        .ok()?;
    name.trim_end_matches('.').contains('.').then_some(name)
}
