//! The DNS names of endpoints: registered with their addresses, removed with them, and restored at a start.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use names::{Add, Hostname, Refusal, Remove};
use node::Register;
use tokio::task::JoinSet;

use crate::base::store::Store;
use crate::base::task;
use crate::cluster::driver::Handle;
use crate::cluster::given_names;

/// Changes the name table; cheap to clone.
#[derive(Clone)]
pub(super) struct Names {
    pub(super) driver: Handle,
    /// False with `--no-dns`.
    pub(super) is_enabled: bool,
}

impl Names {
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
        self.register(id, &hostname_of(pid).await?, addresses, false)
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
        self.register(id, name, addresses, true).await
    }

    async fn register(
        &self,
        id: &str,
        name: &str,
        addresses: &[Ipv4Addr],
        is_given: bool,
    ) -> Option<String> {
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
            match self.driver.ask(Register(add)).await {
                Ok(Ok(())) => {}
                // Nobody asked for a host name in another domain to be registered.
                Ok(Err(Refusal::OutsideDomain { .. })) if !is_given => break,
                Ok(Err(refusal)) => return Some(format!("{refusal}, so it was not registered")),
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
