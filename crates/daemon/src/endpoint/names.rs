//! The DNS names of endpoints: registered with their addresses, removed with them, and restored at a start.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use names::{Add, Hostname, Refusal, Remove, Retain, Suspend};
use node::Register;
use tokio::task::JoinSet;

use super::runtime::OwnNames;
use super::unnamed::Unnamed;
use crate::base::store::Store;
use crate::base::task;
use crate::cluster::driver::Handle;
use crate::cluster::given_names;

/// The own names that each address of each owner was last given.
type Assigned = BTreeMap<(String, Ipv4Addr), Vec<String>>;

/// Which of an owner's own names are registered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Adding {
    All,
    /// Those that it did not have last time, so that reconciliation does not undo `dns-remove`.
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
    assigned: Arc<Mutex<Assigned>>,
    pub(super) unnamed: Unnamed,
}

impl Names {
    pub(super) fn new(driver: Handle, is_enabled: bool, store: Arc<Store>) -> Self {
        Self {
            driver,
            is_enabled,
            assigned: Arc::default(),
            unnamed: Unnamed::load(store),
        }
    }

    fn assigned(&self) -> MutexGuard<'_, Assigned> {
        self.assigned.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives addresses their owner's own names, and removes outdated ones. Returns a warning if a name is refused.
    pub(super) async fn assign(
        &self,
        id: &str,
        addresses: &[Ipv4Addr],
        own: &OwnNames,
        adding: Adding,
    ) -> Option<String> {
        if !self.is_enabled {
            return None;
        }
        let suspend = Suspend {
            container: id.to_owned(),
            is_suspended: own.is_suspended,
        };
        self.driver.ask(suspend).await.ok()?;
        let mut warning = None;
        for &address in addresses {
            let before = self
                .assigned()
                .insert((id.to_owned(), address), own.hostnames.clone());
            for name in &own.hostnames {
                let is_new = before.as_ref().is_none_or(|before| !before.contains(name));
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
                let retain = Retain {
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
    pub(super) fn forget(&self, id: &str) {
        self.assigned().retain(|(owner, _), _| owner != id);
        self.unnamed.retain(|(owner, _)| owner != id);
    }

    /// Registers the host name of a process, if that is in the network's domain. Returns a warning if it cannot.
    pub(super) async fn add_hostname(
        &self,
        id: &str,
        pid: u32,
        addresses: &[Ipv4Addr],
    ) -> Option<String> {
        if !self.is_enabled {
            return None;
        }
        self.register(id, &hostname_of(pid).await?, addresses, Origin::Own)
            .await
    }

    /// Registers and stores a name that the user gave. Returns a warning if it cannot.
    pub(super) async fn add_alias(
        &self,
        id: &str,
        name: &str,
        addresses: &[Ipv4Addr],
    ) -> Option<String> {
        if !self.is_enabled {
            return Some(format!("{name} was not registered: DNS is disabled"));
        }
        self.register(id, name, addresses, Origin::User).await
    }

    async fn register(
        &self,
        id: &str,
        name: &str,
        addresses: &[Ipv4Addr],
        origin: Origin,
    ) -> Option<String> {
        let is_given = origin == Origin::User;
        let Ok(hostname) = Hostname::parse(name) else {
            return Some(format!(
                "{name:?} was not registered: it is not a valid domain name"
            ));
        };
        for &address in addresses {
            let add = Add {
                hostname: hostname.clone(),
                container: id.to_owned(),
                address,
                is_given,
            };
            let added = match origin {
                Origin::Pair => self.driver.ask(add).await,
                Origin::Own | Origin::User => self.driver.ask(Register(add)).await,
            };
            match added {
                Ok(Ok(())) => {}
                // Nobody asked for a host name in another domain to be registered.
                Ok(Err(Refusal::OutsideDomain { .. })) if !is_given => break,
                Ok(Err(refusal)) => {
                    return Some(format!("{refusal}, so the name was not registered"));
                }
                Err(error) => return Some(error.to_string()),
            }
        }
        None
    }

    /// Removes all names that an endpoint has for an address.
    pub(super) async fn remove(&self, id: &str, address: Ipv4Addr) {
        self.remove_matching(Remove {
            hostname: None,
            container: Some(id.to_owned()),
            address: Some(address),
        })
        .await;
        self.assigned().remove(&(id.to_owned(), address));
    }

    pub(super) async fn remove_matching(&self, which: Remove) {
        if self.is_enabled
            && let Err(error) = self.driver.ask(which).await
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
        let names = match given_names::restore(store, present, keeps_extern) {
            Ok(names) => names,
            Err(error) => return tracing::warn!(%error, "cannot load the saved DNS names"),
        };
        // The requests run concurrently, so that the driver takes many in each turn.
        let mut requests = JoinSet::new();
        for name in names {
            let driver = self.driver.clone();
            // A name is refused only if the domain has changed.
            requests.spawn(async move { drop(driver.ask(name).await) });
        }
        requests.join_all().await;
    }
}

/// Returns the host name that a process sees, if it is fully qualified.
pub(crate) async fn hostname_of(pid: u32) -> Option<String> {
    let name = task::aside(move || linux::uts::name_of(pid)).await.ok()?;
    name.trim_end_matches('.').contains('.').then_some(name)
}
