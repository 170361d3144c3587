//! Endpoints whose runtime moves the interface into the sandbox and configures it, as Docker's libnetwork does.
//!
//! The runtime first reserves an address, then creates the veth pair, and names the container only after it has started.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use host::{EndpointId, IfaliasTag};
use ipam::{Allocate, Claim, Free, List, WaitPolicy};
use linux::attach::AttachError;
use linux::endpoint::Endpoint as VethPair;
use names::{Add, Hostname, Remove};
use wire::Ipv4Cidr;
use wire::ethernet::MacAddr;

use super::addresses::{AddressError, Wanted};
use super::service::Endpoints;
use crate::base::{random, task};

/// Why a request for a pair failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PairError {
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error(transparent)]
    Interface(#[from] AttachError),
    #[error("cannot generate an endpoint id: {0}")]
    Random(#[from] std::io::Error),
}

/// The container that uses a pair, and its DNS names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PairUser {
    pub(crate) container: String,
    pub(crate) address: Ipv4Addr,
    pub(crate) names: Vec<Hostname>,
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
    /// Reserves an address for a pair that does not exist yet, or for a gateway, which never has one.
    pub(crate) async fn reserve_address(
        &self,
        wanted: Wanted,
        is_gateway: bool,
    ) -> Result<Ipv4Addr, PairError> {
        self.reserve_for(new_id()?, wanted, !is_gateway).await
    }

    async fn reserve_for(
        &self,
        ident: String,
        wanted: Wanted,
        is_container: bool,
    ) -> Result<Ipv4Addr, PairError> {
        let wait = WaitPolicy::Short;
        let cidr = match wanted {
            Wanted::In(subnet) => {
                self.ask(Allocate {
                    ident,
                    subnet,
                    is_container,
                    wait,
                })
                .await?
            }
            Wanted::Exactly(cidr) => {
                self.ask(Claim {
                    ident,
                    cidr,
                    is_container,
                    no_error_on_unknown: false,
                    wait,
                })
                .await?;
                cidr
            }
        };
        Ok(cidr.address())
    }

    /// Releases a reserved address. Returns false if it was not reserved.
    pub(crate) async fn release_address(&self, address: Ipv4Addr) -> Result<bool, PairError> {
        let Some(ident) = self.owner_of(address).await? else {
            return Ok(false);
        };
        self.ask(Free { ident, address }).await?;
        Ok(true)
    }

    async fn owner_of(&self, address: Ipv4Addr) -> Result<Option<String>, AddressError> {
        let mut holdings = self.ask(List).await?.into_iter();
        let holding =
            holdings.find(|holding| holding.cidrs.iter().any(|cidr| cidr.address() == address));
        Ok(holding.map(|holding| holding.ident))
    }

    /// Creates a pair and returns its MAC address. `reserved` is its address, unless the runtime allocates those itself.
    pub(crate) async fn create_pair(
        &self,
        pair: &str,
        reserved: Option<Ipv4Cidr>,
        mac: Option<MacAddr>,
    ) -> Result<MacAddr, PairError> {
        let mut id = new_id()?;
        if let Some(cidr) = reserved {
            match self.owner_of(cidr.address()).await? {
                Some(owner) => id = owner,
                // The runtime has remembered the address longer than the daemon.
                None => drop(
                    self.reserve_for(id.clone(), Wanted::Exactly(cidr), true)
                        .await?,
                ),
            }
        }
        let (veth, bridge) = (VethPair::new(pair)?, self.steps.veths.bridge.clone());
        let tag = IfaliasTag::new(&EndpointId::parse(&id), "");
        Ok(task::aside(move || veth.create(&bridge, mac, &tag)).await?)
    }

    /// Records the user of a pair, and makes its DNS names exactly the given ones. Returns false if there is no such pair.
    pub(crate) async fn set_pair_user(&self, pair: &str, user: PairUser) -> bool {
        let Some(id) = tag_pair(pair, &user.container).await else {
            return false;
        };
        let names = &self.steps.names;
        let before = self.pair_users.lock().insert(pair.to_owned(), user.clone());
        let outdated = before.into_iter().flat_map(|before| before.names);
        for hostname in outdated.filter(|name| !user.names.contains(name)) {
            let (container, address) = (Some(user.container.clone()), Some(user.address));
            names
                .remove_matching(Remove {
                    hostname: Some(hostname),
                    container,
                    address,
                })
                .await;
        }
        for hostname in &user.names {
            let add = Add {
                hostname: hostname.clone(),
                container: user.container.clone(),
                address: user.address,
                is_given: false,
            };
            // Names in other domains are refused, and ignored.
            let _ = names.driver.ask(add).await;
        }
        self.steps.changes.add(&id, &[user.address]);
        if tag_pair(pair, &user.container).await.is_none() {
            // The pair was deleted before it had its names.
            self.pair_users.lock().remove(pair);
            names.remove(&user.container, user.address).await;
            self.steps.changes.remove(&id, |_| true);
        }
        true
    }

    /// Deletes a pair and its DNS names. The runtime releases the address afterwards.
    pub(crate) async fn delete_pair(&self, pair: &str) -> Result<(), PairError> {
        let veth = VethPair::new(pair)?;
        let delete = move || {
            let tag = veth.label()?;
            veth.remove().map(|()| tag)
        };
        if let Some(tag) = task::aside(delete).await? {
            self.steps.changes.remove(tag.ident(), |_| true);
        }
        let user = self.pair_users.lock().remove(pair);
        if let Some(user) = user {
            self.steps.names.remove(&user.container, user.address).await;
        }
        Ok(())
    }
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

/// Returns a random endpoint id, because the runtime asks for an address before it says for whom.
fn new_id() -> std::io::Result<String> {
    let number = u64::from_ne_bytes(random::bytes()?);
    Ok(EndpointId::Libnetwork(format!("{number:016x}")).to_string())
}
