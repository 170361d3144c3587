//! Endpoints whose runtime moves the interface into the sandbox and configures it, as Docker's libnetwork does.
//!
//! The runtime first reserves an address, then creates the veth pair, and names the container only after it has started.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use host::{DOCKER, EndpointId, IfaliasTag, LivenessEvent};
use linux::endpoint::Endpoint as VethPair;
use wire::Ipv4Cidr;
use wire::ethernet::MacAddr;

use super::names::Adding;
use super::reservations::{PairError, is_reservation, new_id};
use super::runtime::OwnNames;
use super::service::Endpoints;
use crate::base::task;

/// The container that uses a pair, and its DNS names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PairUser {
    pub(crate) container: String,
    pub(crate) address: Ipv4Addr,
    pub(crate) names: OwnNames,
}

/// The users of all pairs, by the runtime's id of the pair. The runtime reports them again after a restart.
#[derive(Clone, Default)]
pub(super) struct PairUsers(Arc<Mutex<BTreeMap<String, PairUser>>>);

impl PairUsers {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, PairUser>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Endpoints {
    /// Creates a pair and returns its MAC address. `reserved` is its address, unless the runtime allocates those itself.
    pub(crate) async fn create_pair(
        &self,
        pair: &str,
        reserved: Option<Ipv4Cidr>,
        mac: Option<MacAddr>,
    ) -> Result<MacAddr, PairError> {
        let id = match reserved {
            Some(cidr) => self.reservation_for_pair(cidr).await?,
            None => new_id()?,
        };
        let (veth, bridge) = (VethPair::new(pair)?, self.steps.veths.bridge.clone());
        let tag = IfaliasTag::new(&EndpointId::parse(&id), "");
        let mac = task::aside(move || veth.create(&bridge, mac, &tag)).await?;
        // The garbage collector may have taken the reservation for dead while it had no interface.
        self.gc().attached(&id).await;
        self.gc().event(DOCKER, id, LivenessEvent::Started).await;
        Ok(mac)
    }

    /// Returns the addresses of a container's pairs.
    pub(crate) fn pair_addresses(&self, container: &str) -> Vec<Ipv4Addr> {
        let users = self.pair_users.lock();
        let own = users.values().filter(|user| user.container == container);
        own.map(|user| user.address).collect()
    }

    /// Records the user of a pair, and brings its DNS names up to date. Returns whether the pair exists and had no user.
    pub(crate) async fn set_pair_user(&self, pair: &str, user: PairUser) -> bool {
        let Some(id) = tag_pair(pair, &user.container).await else {
            return false;
        };
        let names = &self.steps.names;
        let before = self.pair_users.lock().insert(pair.to_owned(), user.clone());
        if let Some(warning) = names
            .assign(
                &user.container,
                &[user.address],
                &user.names,
                Adding::NewOfPair,
            )
            .await
        {
            tracing::warn!(id = user.container, "{warning}");
        }
        self.steps.changes.add(&id, &[user.address]);
        if tag_pair(pair, &user.container).await.is_none() {
            // The pair was deleted before it had its names.
            self.pair_users.lock().remove(pair);
            names.remove(&user.container, user.address).await;
            self.steps.changes.remove(&id, |_| true);
        }
        before.is_none()
    }

    /// Deletes a pair and its DNS names. The runtime releases the address afterwards.
    pub(crate) async fn delete_pair(&self, pair: &str) -> Result<(), PairError> {
        let veth = VethPair::new(pair)?;
        let delete = move || {
            let tag = veth.label()?;
            veth.remove().map(|()| tag)
        };
        let tag = task::aside(delete).await?;
        let users = Vec::from_iter(
            self.pair_users
                .lock()
                .extract_if(.., |id, _| id.starts_with(pair)),
        );
        for (_, user) in &users {
            self.steps.names.remove(&user.container, user.address).await;
        }
        let Some(tag) = tag else {
            return Ok(());
        };
        self.steps.changes.remove(tag.ident(), |_| true);
        // After a handover, a pair has its names before the runtime has reported its user.
        if let Some(container) = user_of(&tag).filter(|_| users.is_empty()) {
            for cidr in self.reserved_for(&tag).await? {
                self.steps.names.remove(container, cidr.address()).await;
            }
        }
        Ok(())
    }

    /// Deletes the pairs that their container has left while no daemon ran, and releases their addresses. The runtime also
    /// moves an interface out for a moment, so only `suspects` from the previous call are deleted.
    pub(crate) async fn delete_abandoned_pairs(
        &self,
        suspects: &mut BTreeSet<String>,
    ) -> Result<(), PairError> {
        let before = std::mem::take(suspects);
        let unused = task::aside(VethPair::unused).await?;
        for (pair, tag) in unused.into_iter().filter(|(_, tag)| user_of(tag).is_some()) {
            if before.contains(&pair) {
                self.delete_pair(&pair).await?;
                self.steps
                    .allocator
                    .free(tag.ident(), &self.reserved_for(&tag).await?)
                    .await;
                tracing::info!(
                    endpoint = pair,
                    "removed an interface that its container has left"
                );
            } else {
                suspects.insert(pair);
            }
        }
        Ok(())
    }

    async fn reserved_for(&self, tag: &IfaliasTag) -> Result<Vec<Ipv4Cidr>, PairError> {
        let holding = self.steps.allocator.holding(tag.ident()).await?;
        Ok(holding.map(|holding| holding.cidrs).unwrap_or_default())
    }
}

/// Returns the id of the container that uses a pair, which is the owner of its DNS names.
pub(super) fn user_of(tag: &IfaliasTag) -> Option<&str> {
    Some(tag.called()).filter(|user| !user.is_empty() && is_reservation(tag.ident()))
}

/// Writes the container's id into the tag of a pair. Returns the endpoint's id, if the pair exists.
async fn tag_pair(pair: &str, container: &str) -> Option<String> {
    let (veth, container) = (VethPair::new(pair).ok()?, container.to_owned());
    task::aside(move || {
        let before = veth.label().ok()??;
        let tag = IfaliasTag::new(&EndpointId::parse(before.ident()), &container);
        if tag != before
            && let Err(error) = veth.set_label(&tag)
        {
            tracing::debug!(container, %error, "cannot tag the interface");
        }
        Some(tag.ident().to_owned())
    })
    .await
}
