//! A host for tests: facts that changes really change, and a keeper in virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use wire::ethernet::MacAddr;

use crate::change::{Change, Property};
use crate::difference::differences;
use crate::facts::{Facts, Inside, Link, LinkKind, Rules};
use crate::keeper::{Keeper, Notice};
use crate::wanted::{Bridge, Kept, Wanted};
use crate::{Ident, Label};

pub(crate) const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Where virtual time begins.
#[expect(clippy::disallowed_methods, reason = "any moment will do")]
pub(crate) fn beginning() -> Instant {
    Instant::now()
}

pub(crate) struct Host {
    pub(crate) facts: Facts,
    pub(crate) wanted: Wanted,
    pub(crate) keeper: Keeper,
    now: Instant,
    /// What every change is answered with.
    pub(crate) refusal: Option<&'static str>,
    pub(crate) looks: usize,
    pub(crate) tries: usize,
    next_index: u32,
    /// Interfaces of containers as they were when they were deleted.
    cut_off: BTreeMap<u32, (Link, Inside)>,
}

impl Host {
    /// With a bridge, the data plane's port, a container and an exposed address, all made by the keeper.
    pub(crate) fn set_up() -> Self {
        let now = beginning();
        let mut port = link(2, "vethwe-bridge", LinkKind::Tun);
        port.max_mtu_bytes = 65_521;
        let mut container = link(3, "vethwepl7", LinkKind::Veth);
        container.peer_netns_id = Some(0);
        container.mtu_bytes = 1376;
        let facts = Facts {
            is_self_addressed: false,
            links: vec![link(1, "eth0", LinkKind::Device), port, container],
            exposed: Vec::new(),
            containers: BTreeMap::from([(3, Inside::default())]),
            lost: BTreeMap::new(),
            changing: BTreeSet::new(),
            table: Rules::Missing,
            forwarding: Rules::InPlace,
        };
        let exposed = "10.32.1.254/24".parse().expect("an address");
        let given = "10.32.1.7/24".parse().expect("an address");
        let wanted = Wanted {
            bridge: Bridge {
                name: "weave".to_owned(),
                mac: MacAddr([2, 0, 0, 0, 0, 1]),
                mtu_bytes: 1376,
                gso_max_bytes: 59_500,
            },
            ports: vec!["vethwe-bridge".to_owned()],
            exposed: BTreeMap::from([(exposed, true)]),
            containers: BTreeMap::from([(
                3,
                Kept {
                    label: Some(Label::new(&Ident::Container("web".to_owned()), "web")),
                    addresses: vec![given],
                },
            )]),
        };
        let mut host = Self {
            facts,
            wanted,
            keeper: Keeper::new(now),
            now,
            refusal: None,
            looks: 0,
            tries: 0,
            next_index: 10,
            cut_off: BTreeMap::new(),
        };
        host.run(secs(1));
        let things = std::iter::from_fn(|| host.keeper.poll_notice());
        assert!(
            things
                .into_iter()
                .all(|n| matches!(n, Notice::SetUp { .. }))
        );
        assert_eq!(differences(&host.wanted, &host.facts), []);
        host
    }

    /// Looks and repairs whenever the keeper says, for so long.
    pub(crate) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.keeper.poll_timeout().0 <= end {
            self.now = self.now.max(self.keeper.poll_timeout().0);
            self.looks += 1;
            let found = differences(&self.wanted, &self.facts);
            for repair in self.keeper.handle_look(found, self.now) {
                self.tries += 1;
                let result = match self.refusal {
                    Some(error) => Err(error.to_owned()),
                    None => {
                        self.apply(&repair.change);
                        Ok(())
                    }
                };
                self.keeper.handle_result(&repair, result, self.now);
            }
        }
        self.now = end;
    }

    /// The kernel tells that something changed.
    pub(crate) fn notice(&mut self) {
        self.keeper.handle_event(self.now);
    }

    /// What the operator heard since the last time.
    pub(crate) fn told(&mut self) -> Vec<String> {
        let notices = std::iter::from_fn(|| self.keeper.poll_notice());
        let words = |notice| match notice {
            Notice::SetUp { thing } => format!("{thing} set up"),
            Notice::Repaired {
                thing,
                why,
                times: 1,
            } => format!("{thing} {why}"),
            Notice::Repaired { thing, why, times } => format!("{thing} {why} {times}"),
            Notice::Failing { thing, why, error } => format!("{thing} {why}: {error}"),
            Notice::Recovered { thing } => format!("{thing} is well"),
        };
        notices.map(words).collect()
    }

    pub(crate) fn link(&mut self, name: &str) -> &mut Link {
        let mut links = self.facts.links.iter_mut();
        links.find(|link| link.name == name).expect("a link")
    }

    pub(crate) fn inside(&mut self, port: &str) -> &mut Inside {
        let index = self.link(port).index;
        let inside = self.facts.containers.get_mut(&index);
        inside.expect("a container")
    }

    /// Deletes the interface of a container that lives on.
    pub(crate) fn cut_off(&mut self, port: &str) {
        let link = self.link(port).clone();
        let inside = self.inside(port).clone();
        self.facts.links.retain(|other| other.index != link.index);
        self.facts.containers.remove(&link.index);
        self.facts.lost.insert(link.index, port.to_owned());
        self.cut_off.insert(link.index, (link, inside));
    }

    /// Deletes a bridge, and with it its addresses and the places of its ports.
    pub(crate) fn delete(&mut self, bridge: &str) {
        let Some(at) = self.facts.links.iter().position(|link| link.name == bridge) else {
            return;
        };
        let gone = self.facts.links.remove(at);
        self.facts.exposed.clear();
        for link in &mut self.facts.links {
            if link.master == Some(gone.index) {
                (link.master, link.hairpin) = (None, None);
            }
        }
    }

    fn apply(&mut self, change: &Change) {
        match change {
            Change::MakeBridge => {
                self.next_index += 1;
                let mut bridge = link(self.next_index, &self.wanted.bridge.name, LinkKind::Bridge);
                bridge.mac = Some(self.wanted.bridge.mac);
                bridge.mtu_bytes = self.wanted.bridge.mtu_bytes;
                bridge.gso_max_bytes = Some(self.wanted.bridge.gso_max_bytes);
                bridge.multicast_snooping = Some(false);
                bridge.up = true;
                self.facts.links.push(bridge);
            }
            Change::SetLink { link, properties } => {
                if properties.contains(&Property::NoOwnAddress) {
                    self.facts.is_self_addressed = false;
                }
                let mut links = self.facts.links.iter_mut();
                let link = links.find(|known| known.index == link.index);
                let link = link.expect("a link");
                properties.iter().for_each(|property| set(link, property));
            }
            Change::RestoreLink(index) => {
                self.facts.lost.remove(index).expect("it was lost");
                let (link, inside) = self.cut_off.remove(index).expect("it was lost");
                self.facts.links.push(link);
                self.facts.containers.insert(*index, inside);
            }
            Change::MendInside {
                index, addresses, ..
            } => {
                let inside = self.facts.containers.get_mut(index).expect("a container");
                inside.addresses.extend(addresses);
                inside.guard = Rules::InPlace;
                inside.lacks_route = false;
            }
            Change::AddAddress(cidr) => self.facts.exposed.push(*cidr),
            Change::LoadTable => self.facts.table = Rules::InPlace,
            Change::OpenForwarding => self.facts.forwarding = Rules::InPlace,
        }
    }

    /// The facts without what a bridge made anew has otherwise: its index.
    pub(crate) fn normal(&self) -> Facts {
        Self::normalised(&self.facts)
    }

    pub(crate) fn normalised(facts: &Facts) -> Facts {
        let mut facts = facts.clone();
        let mut bridges = facts.links.iter().filter(|link| link.name == "weave");
        let index = bridges.next().map(|bridge| bridge.index);
        for link in &mut facts.links {
            if link.name == "weave" {
                link.index = 0;
            }
            if link.master == index {
                link.master = index.map(|_| 0);
            }
        }
        facts.links.sort_by(|a, b| a.name.cmp(&b.name));
        facts
    }
}

fn set(link: &mut Link, property: &Property) {
    match *property {
        Property::Master(index) => link.master = Some(index),
        Property::Label(ref label) => link.label = Some(label.clone()),
        Property::Hairpin => link.hairpin = Some(true),
        Property::Mac(mac) => link.mac = Some(mac),
        Property::Mtu(bytes) => link.mtu_bytes = bytes,
        Property::GsoMax(bytes) => link.gso_max_bytes = Some(bytes),
        Property::NoSnooping => link.multicast_snooping = Some(false),
        Property::Up => link.up = true,
        // That is no matter of the link.
        Property::NoOwnAddress => {}
    }
}

fn link(index: u32, name: &str, kind: LinkKind) -> Link {
    Link {
        index,
        name: name.to_owned(),
        label: None,
        kind,
        mac: None,
        mtu_bytes: 1500,
        max_mtu_bytes: 0,
        up: false,
        master: None,
        hairpin: None,
        forwarding: None,
        peer_index: None,
        peer_netns_id: None,
        gso_max_bytes: Some(65_536),
        multicast_snooping: None,
    }
}
