//! What containers were given on their own end, whether they have it, and giving it back.
//!
//! Nothing here keeps a namespace open: an open handle, or a socket inside, would hold it and its
//! interfaces beyond the end of the container. That something changed in one is told by the kernel to the
//! host's own sockets ([`crate::netlink::Watch`]).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use host::{IfaliasTag, Inside, Kept, NamespaceId, Rules};
use wire::Cidr;

use crate::attach_config::{AttachConfig, PORT_PREFIX};
use crate::namespace_id::{namespace_id, netns_cookie};
use crate::netlink::{Link, LinkError, Netlink};
use crate::netns::{Netns, Way, namespaces, run_in};
use crate::nft::{self, NftError};

/// Subnets whose multicast one container may hear.
const SUBNETS_MAX: usize = 256;
/// More addresses than this in a container make a look into it dear.
const CROWD: usize = 1024;

/// The containers attached to this host; clones are of the same.
#[derive(Clone, Debug, Default)]
pub struct Containers {
    known: Arc<Mutex<BTreeMap<u32, Container>>>,
    /// Names of host ends that are being changed, one for each who does.
    changing: Arc<Mutex<Vec<String>>>,
}

/// As long as it lives nobody else puts right what these host ends lack.
#[derive(Debug)]
pub(crate) struct Changing {
    names: Vec<String>,
    all: Arc<Mutex<Vec<String>>>,
}

impl Drop for Changing {
    fn drop(&mut self) {
        let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
        for name in &self.names {
            if let Some(at) = all.iter().position(|known| known == name) {
                all.swap_remove(at);
            }
        }
    }
}

/// One of them. Whoever holds its lock is the only one who changes its namespace.
#[derive(Clone, Debug)]
pub(crate) struct Container {
    given: Arc<Mutex<Given>>,
    /// Which namespace it is, and how its interface was called there at first.
    place: (NamespaceId, String),
    /// What the host's end is called.
    port: String,
    /// Whose it is.
    label: Option<IfaliasTag>,
    /// How the host numbers its namespace.
    netns_id: Option<i32>,
    /// What was seen inside; `None` if something changed there since.
    seen: Option<Inside>,
    /// How often something changed there.
    changes: u64,
    /// Whether it has so many addresses that it is looked into when it is time, whatever it does.
    is_crowded: bool,
}

/// What a container should have.
#[derive(Debug)]
pub(crate) struct Given {
    way: Way,
    /// How its interface is made, with the addresses and the multicast route it was given.
    config: AttachConfig,
    /// See [`Inside::is_adopted`].
    is_adopted: bool,
}

impl Given {
    pub(crate) fn add(&mut self, addresses: &[Cidr]) {
        for cidr in addresses {
            if !self.has(cidr) {
                self.config.addresses.push(*cidr);
            }
        }
    }

    pub(crate) fn remove(&mut self, addresses: &[Cidr]) {
        let is_meant = |cidr: &Cidr| addresses.iter().any(|a| a.address() == cidr.address());
        self.config.addresses.retain(|cidr| !is_meant(cidr));
    }

    pub(crate) fn note_route(&mut self, has_route: bool) {
        self.config.multicast_route |= has_route;
    }

    pub(crate) fn addresses(&self) -> &[Cidr] {
        &self.config.addresses
    }

    pub(crate) fn config(&self) -> &AttachConfig {
        &self.config
    }

    fn has(&self, cidr: &Cidr) -> bool {
        let mut given = self.config.addresses.iter();
        given.any(|given| given.address() == cidr.address())
    }
}

impl Container {
    fn note_change(&mut self) {
        self.seen = None;
        self.changes += 1;
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Given> {
        self.given.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether its interface is ours to make; those of an engine's networks are the engine's.
    pub(crate) fn is_ours(&self) -> bool {
        self.port.starts_with(PORT_PREFIX)
    }

    /// Its namespace, if it surely is that.
    pub(crate) fn netns(&self, given: &mut Given) -> Result<Netns, Absence> {
        let netns = follow(&mut given.way).ok_or(Absence::Ended)?;
        match self.is_in(&netns) {
            Some(true) => Ok(netns),
            Some(false) => Err(Absence::Ended),
            None => Err(Absence::Unclear),
        }
    }

    /// Whether a namespace that has the handle of its own is its own: handles are used again as soon as one ends.
    /// `None` if that cannot be found out.
    pub(crate) fn is_in(&self, netns: &Netns) -> Option<bool> {
        let (id, interface) = &self.place;
        let look = || match (id, netns_cookie()) {
            (NamespaceId::Cookie { .. }, None) => None,
            // The rules that it was given stay when its interface goes.
            (NamespaceId::Inode { .. }, None) if namespace_id(netns, None) == *id => {
                nft::is_guarded(interface).ok()
            }
            (_, cookie) => Some(namespace_id(netns, cookie) == *id),
        };
        run_in(netns, look).ok().flatten()
    }

    /// Why its host end is not there.
    fn absence(&self, host: &mut Netlink, index: u32) -> Result<Absence, LinkError> {
        if host.link_by_index(index)?.is_some() {
            // It was made after the look.
            return Ok(Absence::Unclear);
        }
        let Ok(mut given) = self.given.try_lock() else {
            return Ok(Absence::Unclear);
        };
        let is_kept = self.is_ours() && !given.addresses().is_empty();
        let netns_id = self.netns_id.filter(|_| is_kept);
        let lives = netns_id.map(|id| host.has_netns(id)).transpose()?;
        if lives != Some(true) {
            return Ok(Absence::Ended);
        }
        // The number may be another's by now.
        Ok(self
            .netns(&mut given)
            .map_or_else(|why| why, |_| Absence::Lost))
    }
}

/// Why a container's interface is not there.
pub(crate) enum Absence {
    /// The container ended, or nothing was to be there.
    Ended,
    /// Somebody deleted it.
    Lost,
    /// It may come any moment.
    Unclear,
}

impl Containers {
    /// Somebody makes or changes host ends of these names.
    pub(crate) fn change(&self, names: Vec<String>) -> Changing {
        let all = Arc::clone(&self.changing);
        let mut changing = all.lock().unwrap_or_else(PoisonError::into_inner);
        changing.extend_from_slice(&names);
        drop(changing);
        Changing { names, all }
    }

    /// The host ends that are being changed.
    pub(crate) fn changing(&self) -> BTreeSet<String> {
        let changing = self.changing.lock();
        let changing = changing.unwrap_or_else(PoisonError::into_inner);
        changing.iter().cloned().collect()
    }

    /// The container at a host end whose interface is made so; one that is not known was given nothing.
    pub(crate) fn of(
        &self,
        port: &Link,
        netns: &Netns,
        id: NamespaceId,
        config: &AttachConfig,
    ) -> Container {
        let mut known = self.lock();
        let container = known.entry(port.index).or_insert_with(|| Container {
            given: Arc::new(Mutex::new(Given {
                way: netns.way(),
                config: AttachConfig {
                    addresses: Vec::new(),
                    multicast_route: false,
                    ..config.clone()
                },
                is_adopted: false,
            })),
            place: (id, config.interface.clone()),
            port: port.name.clone(),
            label: config.label.clone(),
            netns_id: port.peer_netns_id,
            seen: None,
            changes: 0,
            is_crowded: false,
        });
        container.note_change();
        container.clone()
    }

    /// The container at a host end, if it is known.
    pub(crate) fn at(&self, index: u32) -> Option<Container> {
        self.lock().get(&index).cloned()
    }

    pub(crate) fn forget(&self, index: u32) {
        self.lock().remove(&index);
    }

    /// Host ends that an interface in a namespace had or has.
    pub(crate) fn ports_of(&self, namespace: NamespaceId, interface: &str) -> Vec<u32> {
        let known = self.lock();
        let is_meant = |container: &Container| {
            let (id, name) = &container.place;
            *id == namespace && name == interface
        };
        let meant = known.iter().filter(|(_, container)| is_meant(container));
        meant.map(|(index, _)| *index).collect()
    }

    /// Takes for given what a container has that was attached before this process began: `config` says how its
    /// interface was made, and which of its addresses it was given.
    pub fn adopt(&self, port: &Link, netns: &Netns, id: NamespaceId, config: &AttachConfig) {
        let container = self.of(port, netns, id, config);
        let mut given = container.lock();
        given.add(&config.addresses);
        given.note_route(config.multicast_route);
        given.is_adopted = true;
    }

    /// One address, or all, is no longer for a holder, whatever it has on its interfaces.
    pub fn release(&self, ident: &str, address: Option<IpAddr>) {
        let known: Vec<Container> = self.lock().values().cloned().collect();
        let is_meant = |container: &&Container| {
            let label = container.label.as_ref();
            label.is_some_and(|label| label.ident() == ident)
        };
        for container in known.iter().filter(is_meant) {
            let addresses = &mut container.lock().config.addresses;
            addresses.retain(|cidr| address.is_some_and(|address| address != cidr.address()));
        }
    }

    /// Whose containers these are.
    pub fn holders(&self) -> BTreeSet<String> {
        let known = self.lock();
        let labels = known.values().filter_map(|known| known.label.as_ref());
        labels.map(|label| label.ident().to_owned()).collect()
    }

    /// What is kept for each, by the index of its host end.
    pub fn given(&self) -> BTreeMap<u32, Kept> {
        let known = self.lock().clone();
        let given = known.into_iter();
        // One that is being changed is looked at another time.
        let given = given.filter_map(|(index, container)| {
            let given = container.given.try_lock().ok()?;
            let kept = Kept {
                label: container.label.clone(),
                addresses: given.config.addresses.clone(),
            };
            Some((index, kept))
        });
        given.collect()
    }

    /// Something changed in the namespace that the host numbers so; whether it is one of ours.
    pub fn hear(&self, netns_id: i32) -> bool {
        let mut is_known = false;
        for container in self.lock().values_mut() {
            if container.netns_id == Some(netns_id) && !container.is_crowded {
                container.note_change();
                is_known = true;
            }
        }
        is_known
    }

    /// Something may have changed anywhere.
    pub fn hear_all(&self) {
        self.lock().values_mut().for_each(Container::note_change);
    }

    /// What they have inside, as far as anybody could look, and whose interface was deleted. `links` are those
    /// of the host; who has none there any more because it ended is forgotten.
    pub(crate) fn look(
        &self,
        host: &mut Netlink,
        links: &[Link],
    ) -> (BTreeMap<u32, Inside>, BTreeMap<u32, String>) {
        let mut known = self.lock().clone();
        let mut lost = BTreeMap::new();
        let mut ended = BTreeSet::new();
        let ports: BTreeMap<u32, &Link> = links.iter().map(|link| (link.index, link)).collect();
        for (index, container) in &mut known {
            let Some(port) = ports.get(index) else {
                match container.absence(host, *index) {
                    Ok(Absence::Lost) => drop(lost.insert(*index, container.port.clone())),
                    Ok(Absence::Ended) => drop(ended.insert(*index)),
                    // It is looked at another time.
                    Ok(Absence::Unclear) | Err(_) => {}
                }
                continue;
            };
            if container.seen.is_none()
                && let Ok(mut given) = container.given.try_lock()
                && let Some((inside, is_crowded)) = look_into(&mut given, port)
            {
                (container.seen, container.is_crowded) = (Some(inside), is_crowded);
            }
        }
        let mut now = self.lock();
        now.retain(|index, container| {
            let Some(looked_at) = known.get(index) else {
                return true;
            };
            if ended.contains(index) {
                return false;
            }
            if looked_at.changes == container.changes {
                container.seen.clone_from(&looked_at.seen);
            }
            container.is_crowded = looked_at.is_crowded;
            true
        });
        let seen = known
            .into_iter()
            .filter(|(index, _)| ports.contains_key(index));
        let seen = seen.filter_map(|(index, container)| Some((index, container.seen?)));
        (seen.collect(), lost)
    }

    /// Gives a container back what it lacks and still should have.
    pub(crate) fn mend(
        &self,
        index: u32,
        lost: &[Cidr],
        is_unguarded: bool,
    ) -> Result<(), MendError> {
        let Some(container) = self.lock().get(&index).cloned() else {
            return Ok(());
        };
        let mut given = container.lock();
        let port = Netlink::open()?.link_by_index(index)?;
        // Who has gone lacks nothing.
        let Some((netns, port)) = follow(&mut given.way).zip(port) else {
            return Ok(());
        };
        let work = || -> Result<(), MendError> {
            let mut inner = Netlink::open()?;
            let Some(link) = far_end(&mut inner, &port)? else {
                return Ok(());
            };
            for cidr in lost.iter().filter(|cidr| given.has(cidr)) {
                inner.add_address(&link, *cidr)?;
            }
            // It went with the addresses. There can be none while the interface is down.
            if given.config.multicast_route && link.up {
                inner.add_route(&link, Cidr::MULTICAST_V4, None)?;
            }
            if is_unguarded {
                load_guard(&link, &given.config.addresses, &[])?;
            }
            Ok(())
        };
        let done = run_in(&netns, work).unwrap_or(Ok(()));
        drop(given);
        if let Some(container) = self.lock().get_mut(&index) {
            container.note_change();
        }
        done
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, Container>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why a container did not get back what it lacks.
#[derive(Debug, thiserror::Error)]
pub enum MendError {
    /// Its interface.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// Its rules.
    #[error(transparent)]
    Nft(#[from] NftError),
}

/// The namespace, also when the process or name it was found by is gone; then another way there is noted.
fn follow(way: &mut Way) -> Option<Netns> {
    let is_meant = |netns: &Netns| netns.identity() == way.identity();
    let found = way.follow().or_else(|| {
        let mut all = namespaces().into_iter().map(|(_, netns)| netns);
        all.find(is_meant)
    })?;
    *way = found.way();
    Some(found)
}

/// The container's end of a pair, if it is in the namespace of this socket.
fn far_end(inner: &mut Netlink, port: &Link) -> Result<Option<Link>, LinkError> {
    let far = port.peer_index.map(|index| inner.link_by_index(index));
    let far = far.transpose()?.flatten();
    Ok(far.filter(|link| link.is_paired_with(port)))
}

/// What is there, and whether that is so much that it should not be asked for often.
fn look_into(given: &mut Given, port: &Link) -> Option<(Inside, bool)> {
    let (is_routed, is_adopted) = (given.config.multicast_route, given.is_adopted);
    let look = || {
        let mut inner = Netlink::open().ok()?;
        let link = far_end(&mut inner, port).ok()??;
        let guard = match nft::is_guarded(&link.name) {
            Ok(true) => Rules::InPlace,
            Ok(false) => Rules::Missing,
            Err(error) => {
                tracing::debug!(port = port.name, %error, "rules in container not seen");
                Rules::Unseen
            }
        };
        let all = inner.all_addresses().ok()?;
        let is_crowded = all.len() > CROWD;
        let own = all.into_iter().filter(|(index, _)| *index == link.index);
        let addresses = own.map(|(_, cidr)| cidr).collect();
        // There can be none while it is down.
        let is_up = is_routed && link.up;
        let lacks_route = is_up && !inner.has_route(&link, Cidr::MULTICAST_V4).ok()?;
        let inside = Inside {
            addresses,
            guard,
            is_adopted,
            lacks_route,
        };
        Some((inside, is_crowded))
    };
    let seen = run_in(&follow(&mut given.way)?, look).ok()??;
    given.is_adopted &= seen.0.guard != Rules::InPlace;
    Some(seen)
}

/// Lets the interface hear multicast of these subnets only: of those it was `given` first, then of those
/// it has beside. Without these rules subnets hear each other's multicast; that is no reason to refuse a
/// container.
pub(crate) fn guard(link: &Link, given: &[Cidr], present: &[Cidr]) {
    warn_unless(load_guard(link, given, present), &link.name);
}

fn load_guard(link: &Link, given: &[Cidr], present: &[Cidr]) -> Result<(), NftError> {
    let mut subnets = BTreeSet::new();
    for cidr in given.iter().chain(present) {
        if subnets.len() >= SUBNETS_MAX {
            break;
        }
        subnets.insert(cidr.network());
    }
    let rules = nft::render_multicast_guard(&link.name, link.index, &subnets);
    // What somebody made of the table may be in the way.
    nft::load(&rules).or_else(|_| nft::load(&(nft::remove_multicast_guard(&link.name) + &rules)))
}

pub(crate) fn unguard(interface: &str) {
    warn_unless(
        nft::load(&nft::remove_multicast_guard(interface)),
        interface,
    );
}

fn warn_unless(done: Result<(), NftError>, interface: &str) {
    if let Err(error) = done {
        tracing::warn!(interface, %error, "cannot set multicast rules in container");
    }
}

#[cfg(test)]
mod tests {
    use host::EndpointId;

    use super::*;

    /// A container with two addresses behind a host end, in the namespace of this test.
    fn one(port: u32, netns_id: i32) -> (Containers, Link) {
        let mut netlink = Netlink::open().expect("anybody may look at links");
        let lo = netlink.link("lo").expect("readable").expect("always there");
        let port = Link {
            index: port,
            name: format!("{PORT_PREFIX}{port}"),
            peer_netns_id: Some(netns_id),
            ..lo
        };
        let netns = Netns::current().expect("ours");
        let addresses = ["10.32.0.1/12", "10.32.0.2/12"].map(|text| text.parse().expect("valid"));
        let config = AttachConfig {
            id: "1".to_owned(),
            spare_id: None,
            label: Some(IfaliasTag::new(
                &EndpointId::Container("web".to_owned()),
                "web",
            )),
            interface: "ethwe".to_owned(),
            bridge: "weave".to_owned(),
            mac: None,
            mtu_bytes: None,
            addresses: addresses.into(),
            multicast_route: false,
            hairpin: false,
        };
        let containers = Containers::default();
        let id = namespace_id(&netns, netns_cookie());
        containers.adopt(&port, &netns, id, &config);
        assert_eq!(containers.ports_of(id, "ethwe"), [port.index]);
        (containers, port)
    }

    #[test]
    fn what_is_given_back_is_no_longer_put_back() {
        let (containers, port) = one(7, 3);
        assert_eq!(containers.holders(), BTreeSet::from(["web".to_owned()]));
        let kept = |containers: &Containers| containers.given()[&port.index].addresses.len();
        containers.release("another", None);
        assert_eq!(kept(&containers), 2);
        containers.release("web", Some([10, 32, 0, 1].into()));
        assert_eq!(kept(&containers), 1);
        containers.release("web", None);
        assert_eq!(kept(&containers), 0);
        containers.forget(port.index);
        assert!(containers.given().is_empty() && containers.at(port.index).is_none());
    }

    #[test]
    fn changes_matter_in_namespaces_of_containers_alone() {
        let (containers, _) = one(7, 3);
        assert!(containers.hear(3) && !containers.hear(4));
        if let Some(container) = containers.lock().get_mut(&7) {
            container.is_crowded = true;
        }
        assert!(!containers.hear(3), "it would keep us busy");
    }

    #[test]
    fn a_host_end_is_being_changed_until_the_last_who_does_is_done() {
        let containers = Containers::default();
        let [first, second] = [(); 2].map(|()| containers.change(vec!["vethwepl1".to_owned()]));
        drop(first);
        assert_eq!(containers.changing().len(), 1);
        drop(second);
        assert!(containers.changing().is_empty());
    }
}
