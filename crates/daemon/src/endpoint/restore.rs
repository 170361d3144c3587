//! Restores the endpoints that exist when the daemon starts: tags each interface with its owner, and claims every
//! address in use before any is allocated (docs/protocol/ipam.md 6).

use std::collections::{BTreeMap, BTreeSet};

use host::{Claims, DEFAULT_INTERFACE, EndpointId, IfaliasTag, InUse, believable};
use ipam::Keep;
use linux::container::attach_config::PORT_PREFIX;
use linux::container::attachments::Attachment;
use linux::netlink::Netlink;
use linux::netns::Netns;
use platform::clock;
use platform::store::Store;
use platform::task::{self, Task, Tasks};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use wire::{Cidr, IpFamilies, Ipv4Cidr};

use super::addresses::{AddressError, Allocator};
use super::records::Records;
use super::routing::Routing;
use super::runtime::Runtimes;
use super::table::Table;
use super::veth::{self, Veths};
use crate::host::{HostError, HostHandle, MtuChange};

/// The name of the record in which older Weft versions stored the owner of each interface, by its host end.
const OLD_TAGS: &str = "attachments";

/// An entry of the `OLD_TAGS` record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct OldTag {
    /// The container id, namespace or `pid:N`, as the user gave it.
    id: String,
    /// The container name.
    name: Option<String>,
    /// The owner's id in the allocator. The earliest Weft versions derived it from the fields above.
    #[serde(default)]
    ident: Option<String>,
}

impl From<OldTag> for IfaliasTag {
    fn from(old: OldTag) -> Self {
        let OldTag { id, name, ident } = old;
        let ident = ident.unwrap_or_else(|| {
            if name.is_some() || id.starts_with("pid:") {
                return id.clone();
            }
            let directories = ["/run/netns/", "/var/run/netns/"];
            let short = directories.iter().find_map(|dir| id.strip_prefix(dir));
            format!("netns:{}", short.unwrap_or(&id))
        });
        Self::new(&EndpointId::parse(&ident), name.as_ref().unwrap_or(&id))
    }
}

/// Finds the existing endpoints and claims their addresses.
#[derive(Clone)]
pub(super) struct Restorer {
    pub(super) allocator: Allocator,
    pub(super) host: HostHandle,
    pub(super) veths: Veths,
    pub(super) runtimes: Runtimes,
    pub(super) records: Records,
    pub(super) table: Table,
}

/// What a start has found by entering the containers' namespaces.
#[derive(Default)]
pub(super) struct Adopted {
    /// The owners that have an interface.
    pub(super) present: BTreeSet<EndpointId>,
    pub(super) with_multicast_route: BTreeSet<EndpointId>,
    /// A process in the namespace behind each port, by the port's name.
    pub(super) pids: BTreeMap<String, u32>,
}

impl Restorer {
    /// Tags every interface with its owner, and adopts the addresses that the allocator remembers for it. Returns the
    /// claims to make, and what it has found.
    pub(super) async fn adopt(&self, store: &Store) -> Result<(Claims, Adopted), AddressError> {
        let old: BTreeMap<String, OldTag> = store
            .get(OLD_TAGS)
            .map_err(HostError::from)?
            .unwrap_or_default();

        let veths = self.veths.clone();
        let found = task::run_blocking(move || veths.attachments().map(without_unfinished)).await?;
        let found = self.label(found, &old).await;
        if !old.is_empty() {
            store.put_eventually(OLD_TAGS, &BTreeMap::<String, OldTag>::new());
        }

        let held = self.held().await?;
        let mut adopted = Adopted::default();
        for (attachment, label) in &found {
            adopted.present.insert(label.id());
            if attachment.multicast_route {
                adopted.with_multicast_route.insert(label.id());
            }
            if let Some(pid) = attachment.pid {
                adopted.pids.insert(attachment.port.name.clone(), pid);
            }
        }

        let mut records = BTreeMap::new();
        for id in self.records.ids().await {
            if let Some(record) = self.records.get(&id).await {
                records.insert(id, record);
            }
        }

        let (exposed, has_had_prefix, mtu) = self
            .host
            .call(|host| Ok((host.exposed(), host.has_had_prefix()?, host.mtu_change())))
            .await?;

        let veths = self.veths.clone();
        let families = self.host.families.configured;
        let (mut in_use, left_out) = task::run_blocking(move || {
            let mut in_use = Vec::new();
            let mut left_out = 0;
            for (mut attachment, label) in found {
                follow_mtu(&mut attachment, &label, mtu);
                let (accepted, rest) = accepted_addresses(&attachment, &label, &held, families);
                left_out += rest;
                // Addresses that a container added itself are not adopted, so it may remove them again.
                let remembered = held.get(&label.id()).map_or(&[][..], Vec::as_slice);
                let given = accepted.iter().filter(|cidr| remembered.contains(cidr));
                let given: Vec<Cidr> = given.copied().map(Cidr::from).collect();
                let is_given = |cidr: &Cidr| {
                    given.iter().any(|own| {
                        own == cidr
                            || has_had_prefix && cidr.is_ipv6() && cidr.stands_for(own.address())
                    })
                };
                let addresses =
                    Vec::from_iter(attachment.addresses.iter().copied().filter(is_given));

                let record = records.remove(&label.id()).unwrap_or_default();
                let routing =
                    Routing::new(&record, &given, &exposed).for_addresses(&record, &addresses);
                veths.adopt(&attachment, &label, addresses, routing);
                in_use.extend(in_use_by(&label, accepted));
            }
            (in_use, left_out)
        })
        .await;

        in_use.extend(self.exposed().await?);
        Ok((Claims::new(in_use, left_out), adopted))
    }

    /// Returns each interface with its tag. Untagged ones are tagged from the old record, the runtimes, or a guess.
    async fn label(
        &self,
        found: Vec<Attachment>,
        old: &BTreeMap<String, OldTag>,
    ) -> Vec<(Attachment, IfaliasTag)> {
        let is_unknown = |attachment: &Attachment| {
            attachment.port.label.is_none() && !old.contains_key(&attachment.port.name)
        };
        let runtime_tags = if found.iter().any(is_unknown) {
            self.tags_from_runtimes().await
        } else {
            BTreeMap::new()
        };

        let mut labelled = Vec::with_capacity(found.len());
        for attachment in found {
            if attachment.port.label.is_none() {
                let known = old
                    .get(&attachment.port.name)
                    .cloned()
                    .map(IfaliasTag::from);
                let identity = attachment.netns.identity();
                let known = known.or_else(|| runtime_tags.get(&identity).cloned());
                let label = known.unwrap_or_else(|| attachment.tag());
                // Tag it even if an unreachable runtime would know better: the tag shows that its owner is alive.
                if let Err(error) = veth::set_tag(&attachment, &label) {
                    tracing::warn!(%label, %error, "cannot label container interface");
                }
                labelled.push((attachment, label));
            } else {
                let label = attachment.tag();
                labelled.push((attachment, label));
            }
        }
        labelled
    }

    /// Returns a tag for the namespace of each running container, as far as the runtimes answer.
    async fn tags_from_runtimes(&self) -> BTreeMap<linux::netns::NetnsInode, IfaliasTag> {
        let mut tags = BTreeMap::new();
        for runtime in self.runtimes.0.iter() {
            for id in runtime.running().await.unwrap_or_default() {
                // The container may have ended just now.
                if let Ok(found) = runtime.inspect(&id).await
                    && let Some(Ok(netns)) = found
                        .pid
                        .filter(|_| found.is_visible)
                        .map(Netns::of_process)
                    && let Ok(id) = found.container().endpoint_id(DEFAULT_INTERFACE)
                {
                    tags.insert(netns.identity(), IfaliasTag::new(&id, &found.name));
                }
            }
        }
        tags
    }

    /// Returns the allocated addresses of each owner.
    async fn held(&self) -> Result<BTreeMap<EndpointId, Vec<Ipv4Cidr>>, AddressError> {
        let holdings = self.allocator.holdings().await?.unwrap_or_default();
        Ok(holdings
            .into_iter()
            .map(|holding| (holding.id, holding.cidrs))
            .collect())
    }

    /// Returns the host's own addresses.
    async fn exposed(&self) -> Result<Vec<InUse>, HostError> {
        let exposed = self.host.call(|host| Ok(host.exposed())).await?;
        let exposed = exposed.into_iter().filter_map(Cidr::ipv4);
        let in_use = exposed.map(|cidr| InUse {
            ident: EndpointId::Bridge.to_string(),
            cidr,
            is_container: false,
        });
        Ok(in_use.collect())
    }

    /// Returns every address that is in use now.
    async fn in_use(&self) -> Result<BTreeSet<InUse>, HostError> {
        let found = self.table.list(None).await?;
        let containers = found.into_iter().flat_map(|found| {
            in_use_by(
                &found.tag,
                self.host.families.configured.allocations(&found.addresses),
            )
        });
        Ok(containers.chain(self.exposed().await?).collect())
    }

    /// Claims every address in use. Returns once the allocator has answered all claims, with the task that retries the
    /// conflicting ones.
    pub(super) async fn claim(self, claims: Claims, tasks: &Tasks) -> Task {
        let (settled, is_settled) = tokio::sync::oneshot::channel();
        let task = tasks.spawn("claims of containers", self.keep_claiming(claims, settled));
        // The sender is dropped early only if allocation is off or the daemon stops.
        let _ = is_settled.await;
        task
    }

    /// Sends the claims, and retries those that conflict. Signals `settled` after the first round.
    async fn keep_claiming(self, mut claims: Claims, settled: tokio::sync::oneshot::Sender<()>) {
        let mut settled = Some(settled);
        loop {
            // The claims run concurrently, so that they share one disk write.
            let mut requests = JoinSet::new();
            while let Some(claim) = claims.poll_claim() {
                let allocator = self.allocator.clone();
                requests.spawn(async move {
                    let answer = allocator.ask(keep(&claim)).await;
                    (claim, answer)
                });
            }

            for (claim, answer) in requests.join_all().await {
                match answer {
                    // A claim is cancelled if its owner has ended.
                    Ok(()) | Err(AddressError::Cancelled) => {}
                    Err(
                        AddressError::Refused(refusal) | AddressError::PeersMissing(refusal, _),
                    ) => {
                        let reason = super::refusal::explain(&refusal).to_string();
                        claims.handle_refused(claim, reason, clock::now());
                    }
                    // Allocation is off, or the daemon is stopping.
                    Err(_) => return,
                }
            }

            for notice in claims.take_notices() {
                tracing::error!("{notice}");
            }
            if let Some(settled) = settled.take() {
                let _ = settled.send(());
            }

            let Some(look_at) = claims.look_at() else {
                return;
            };
            tokio::time::sleep_until(tokio::time::Instant::from_std(look_at)).await;
            match self.in_use().await {
                Ok(in_use) => claims.handle_scan(&in_use),
                Err(error) => {
                    tracing::warn!(%error, "cannot inspect containers");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

/// Gives an interface the MTU of the bridge, unless it has a smaller one of its own choice. Otherwise large packets would be
/// lost without an ICMP error.
fn follow_mtu(attachment: &mut Attachment, label: &IfaliasTag, bridge: MtuChange) {
    let own_bytes = attachment.mtu_bytes;
    let mtu = bridge.current_bytes;
    let is_own_choice = own_bytes < mtu && Some(own_bytes) != bridge.former_bytes;
    if own_bytes == mtu || is_own_choice {
        return;
    }

    match attachment.set_mtu(mtu) {
        Ok(()) => tracing::info!(%label, mtu, "changed the MTU of a container"),
        Err(error) => {
            tracing::warn!(%label, mtu, %error, "cannot change the MTU of a container; restart it")
        }
    }
}

/// Deletes the interfaces that a killed daemon created for a runtime but did not tag, and returns the others.
fn without_unfinished(mut found: Vec<Attachment>) -> Vec<Attachment> {
    found.retain(|attachment| {
        let is_unfinished = attachment.port.label.is_none()
            && attachment.port.name.starts_with(PORT_PREFIX)
            && attachment.interface != DEFAULT_INTERFACE
            && !attachment.is_up
            && attachment.addresses.is_empty();
        let delete = |mut netlink: Netlink| netlink.delete_link(&attachment.port);
        !is_unfinished || Netlink::open().and_then(delete).is_err()
    });
    found
}

/// The delay before the containers are inspected again after a failure.
const RETRY_DELAY: std::time::Duration = std::time::Duration::from_secs(1);

fn keep(claim: &InUse) -> Keep {
    Keep {
        ident: claim.ident.clone(),
        cidr: claim.cidr,
        is_container: claim.is_container,
    }
}

/// Returns the addresses of an interface that are accepted for claiming, and the number of those left out.
fn accepted_addresses(
    attachment: &Attachment,
    label: &IfaliasTag,
    held: &BTreeMap<EndpointId, Vec<Ipv4Cidr>>,
    families: IpFamilies,
) -> (Vec<Ipv4Cidr>, usize) {
    let remembered = held.get(&label.id()).map_or(&[][..], Vec::as_slice);
    believable(families.allocations(&attachment.addresses), remembered)
}

fn in_use_by(label: &IfaliasTag, cidrs: Vec<Ipv4Cidr>) -> impl Iterator<Item = InUse> + use<> {
    let ident = label.ident().to_owned();
    cidrs.into_iter().map(move |cidr| InUse {
        ident: ident.clone(),
        cidr,
        is_container: true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interface_tags_of_older_releases_map_to_the_same_owners() {
        let ident = |id: &str, name: Option<&str>| {
            let (id, name) = (id.to_owned(), name.map(str::to_owned));
            let ident = None;
            IfaliasTag::from(OldTag { id, name, ident })
                .ident()
                .to_owned()
        };
        for text in ["c1", "/run/netns/c1", "/var/run/netns/c1"] {
            assert_eq!(ident(text, None), "netns:c1");
        }
        assert_eq!(ident("/proc/7/ns/net", None), "netns:/proc/7/ns/net");
        assert_eq!(ident("pid:7", None), "pid:7");
        assert_eq!(ident("0123abcd", Some("web")), "0123abcd");
        let newer = r#"{"id":"c1","name":null,"ident":"netns:0000000000000123-1f"}"#;
        let newer: OldTag = serde_json::from_str(newer).expect("a label");
        assert_eq!(IfaliasTag::from(newer).ident(), "netns:0000000000000123-1f");
    }
}
