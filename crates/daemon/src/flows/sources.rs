//! Feeds the directory of flows: from the endpoint table, the name table and the responses of the DNS server.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use ::flows::Holder;
use api::v1::flows::{End, Kind};
use host::{EndpointId, Entry, Placement};
use names::ZoneChange;
use names::screen::{Resolved, resolved};
use wire::Cidr;

use super::Flows;
use crate::base::sync::locked;
use crate::base::{clock, task};
use crate::cluster::driver::NamesReader;
use crate::dns::{Dns, Release, Screen};
use crate::endpoint::{
    Admission, Admitted, Candidate, Changes, Endpoints, display_name, forget_connections,
};
use crate::status::model::RuntimeSource;

/// The parts of a running daemon that know who has an address.
pub(crate) struct Sources {
    pub(crate) endpoints: Endpoints,
    pub(crate) dns: Option<Dns>,
    pub(crate) runtimes: Vec<Arc<dyn RuntimeSource>>,
}

impl Sources {
    /// Returns the holders of an endpoint's addresses, or of those that a `candidate` is about to get.
    fn holders_of(&self, entry: &Entry, candidate: Option<&Candidate>) -> Vec<Holder> {
        let mut end = End {
            kind: Kind::Container,
            ..End::default()
        };
        let is_bare = entry.id.runtime().is_none();
        if let Some(pod) = candidate
            .and_then(|it| it.pod.as_ref())
            .or(entry.pod.as_ref())
        {
            (end.kind, end.name) = (Kind::Pod, format!("{}/{}", pod.namespace, pod.name));
        } else if let Some(user) = entry.users.values().next() {
            end.name.clone_from(&user.name);
        } else if let Some(tag) = entry.tag().filter(|it| it.pair_user().is_none()) {
            end.name = if is_bare {
                display_name(tag)
            } else {
                tag.called().to_owned()
            };
        }
        if let Some((name, labels)) = self.runtimes.iter().find_map(|it| it.pod_of(&entry.id)) {
            (end.kind, end.name, end.labels) = (Kind::Pod, name, labels);
        }
        let (mac, cidrs) = match candidate {
            Some(candidate) => (Some(candidate.mac.0), candidate.addresses.clone()),
            None => (
                entry.port().and_then(|it| Some(it.peer.as_ref()?.mac.0)),
                entry.placed(Placement::Interface).collect(),
            ),
        };
        let holders = cidrs.into_iter().filter_map(Cidr::ipv4).map(|cidr| Holder {
            id: entry.id.to_string(),
            address: cidr.address(),
            mac,
            end: end.clone(),
            is_bare,
        });
        holders.collect()
    }
}

impl Flows {
    /// Tells the directory which containers have which addresses. Blocks.
    pub(super) fn update_holders(&self) {
        let Some(sources) = self.sources.get() else {
            return;
        };
        // An older listing must not follow a newer one.
        let _turn = locked(&self.listing);
        if let Some(entries) = sources.endpoints.entries() {
            let containers = entries.values().filter(|it| it.id != EndpointId::Bridge);
            let holders = containers
                .flat_map(|it| sources.holders_of(it, None))
                .collect();
            if locked(&self.directory).set_holders(holders, clock::since_boot()) {
                self.has_ended.notify_one();
            }
        }
    }

    /// Makes sure that the first packet of a new interface is counted, and under its name. Blocks.
    fn prepare_for(&self, candidate: &Candidate) {
        if !candidate.is_new {
            return;
        }
        // A ping with the same id, or UDP between the same ports, would continue a connection of the address's last holder.
        if !self.has_container_policy {
            let cidrs = candidate.addresses.iter().copied().filter_map(Cidr::ipv4);
            forget_connections(&Vec::from_iter(cidrs.map(|it| it.address())), self.prefix);
        }
        let _turn = locked(&self.listing);
        if let Some(sources) = self.sources.get()
            && let Some(entries) = sources.endpoints.entries()
            && let Some(entry) = entries.get(&candidate.id)
        {
            for holder in sources.holders_of(entry, Some(candidate)) {
                locked(&self.directory).expect_holder(holder, clock::since_boot());
            }
        }
    }

    /// Names the container that has an address, before the endpoint table knows its name. Blocks.
    pub(crate) fn name_holder(&self, address: Ipv4Addr, name: &str) {
        self.update_holders();
        locked(&self.directory).name_holder(address, name);
    }

    /// Keeps the holders current, so that a container which lives for a moment has its name too.
    pub(super) async fn follow_endpoints(self: Arc<Self>, mut changes: Changes) {
        loop {
            // After missed changes, a listing is right all the same.
            let _ = changes.next().await;
            changes.skip_pending();
            let own = Arc::clone(&self);
            task::run_blocking(move || own.update_holders()).await;
        }
    }

    /// Takes the `known` names, and returns a reader that passes each change to it and to the `next` reader.
    pub(crate) fn follow_names(
        self: &Arc<Self>,
        known: &[ZoneChange],
        mut next: NamesReader,
    ) -> NamesReader {
        self.apply_names(known);
        let own = Arc::clone(self);
        Box::new(move |changes| {
            own.apply_names(&changes);
            next(changes);
        })
    }

    fn apply_names(&self, changes: &[ZoneChange]) {
        let (mut directory, now) = (locked(&self.directory), clock::since_boot());
        for change in changes {
            let (ZoneChange::Added(record)
            | ZoneChange::Removed(record)
            | ZoneChange::Hidden(record)) = change;
            match (change, record.policy_name()) {
                (_, None) => {}
                (ZoneChange::Added(_), Some(name)) => directory.add_name(record.address, name),
                (ZoneChange::Removed(_) | ZoneChange::Hidden(_), Some(name)) => {
                    directory.remove_name(record.address, name, now)
                }
            }
        }
    }

    /// Returns a hook for the DNS server that notes each response, and leaves all decisions to that of network policy.
    pub(crate) fn for_dns(self: &Arc<Self>, policy: Option<Arc<dyn Screen>>) -> Arc<dyn Screen> {
        Arc::new(Observer {
            flows: Arc::clone(self),
            policy,
        })
    }
}

impl Admission for Arc<Flows> {
    fn admit(&self, candidate: Candidate) -> Admitted<'_> {
        let own = Self::clone(self);
        Box::pin(async move {
            task::run_blocking(move || own.prepare_for(&candidate)).await;
            Ok(())
        })
    }
}

struct Observer {
    flows: Arc<Flows>,
    policy: Option<Arc<dyn Screen>>,
}

impl Screen for Observer {
    fn forwards(&self, client: IpAddr, query: &[u8]) -> bool {
        self.policy
            .as_ref()
            .is_none_or(|it| it.forwards(client, query))
    }

    fn to_learn(&self, client: IpAddr, response: &[u8]) -> Option<Resolved> {
        if let Some(Resolved {
            name, addresses, ..
        }) = resolved(response)
        {
            locked(&self.flows.directory).add_lookup(
                client,
                &name,
                &addresses,
                clock::since_boot(),
            );
        }
        self.policy.as_ref()?.to_learn(client, response)
    }

    fn learn(&self, client: IpAddr, resolved: Resolved, release: Release) {
        match &self.policy {
            Some(policy) => policy.learn(client, resolved, release),
            None => release(true),
        }
    }
}
