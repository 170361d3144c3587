//! A fake host for tests: repairs change its observed state, and its reconciler runs in virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use wire::ethernet::MacAddr;

use crate::change::{Change, Property};
use crate::desired::{Bridge, Desired, DesiredInterface};
use crate::difference::differences;
use crate::observed::{Inside, Link, LinkKind, Observed, Rules};
use crate::reconciler::{Notice, Reconciler};
use crate::{EndpointId, IfaliasTag};

pub(crate) const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Where virtual time begins.
#[expect(clippy::disallowed_methods, reason = "any moment will do")]
pub(crate) fn beginning() -> Instant {
    Instant::now()
}

pub(crate) struct Host {
    pub(crate) observed: Observed,
    pub(crate) desired: Desired,
    pub(crate) reconciler: Reconciler,
    now: Instant,
    /// The error with which every change fails, if any.
    pub(crate) refusal: Option<&'static str>,
    pub(crate) looks: usize,
    pub(crate) tries: usize,
    next_index: u32,
    /// Interfaces of containers as they were when they were deleted.
    cut_off: BTreeMap<u32, (Link, Inside)>,
}

impl Host {
    /// Creates a host with a bridge, the data plane's port, a container and an exposed address, all set up by the
    /// reconciler.
    pub(crate) fn set_up() -> Self {
        let now = beginning();
        let mut port = link(2, "vethwe-bridge", LinkKind::Tun);
        port.max_mtu_bytes = 65_521;
        let mut container = link(3, "vethwepl7", LinkKind::Veth);
        container.peer_netns_id = Some(0);
        container.mtu_bytes = 1376;
        let observed = Observed {
            is_self_addressed: false,
            links: vec![link(1, "eth0", LinkKind::Device), port, container],
            exposed: Vec::new(),
            containers: BTreeMap::from([(3, Inside::default())]),
            lost: BTreeMap::new(),
            changing: BTreeSet::new(),
            tables: vec![("inet weft", Rules::Missing)],
        };
        let exposed = "10.32.1.254/24".parse().expect("an address");
        let given = "10.32.1.7/24".parse().expect("an address");
        let desired = Desired {
            bridge: Bridge {
                name: "weave".to_owned(),
                mac: MacAddr([2, 0, 0, 0, 0, 1]),
                mtu_bytes: 1376,
                gso_max_bytes: 59_500,
                calls_iptables: true,
                calls_ip6tables: true,
            },
            ports: vec!["vethwe-bridge".to_owned()],
            exposed: BTreeMap::from([(exposed, true)]),
            containers: BTreeMap::from([(
                3,
                DesiredInterface {
                    is_without_hairpin: false,
                    label: Some(IfaliasTag::new(
                        &EndpointId::Container("web".to_owned()),
                        "web",
                    )),
                    addresses: vec![given],
                },
            )]),
        };
        let mut host = Self {
            observed,
            desired,
            reconciler: Reconciler::new(now),
            now,
            refusal: None,
            looks: 0,
            tries: 0,
            next_index: 10,
            cut_off: BTreeMap::new(),
        };
        host.run(secs(1));
        let things = std::iter::from_fn(|| host.reconciler.poll_notice());
        assert!(
            things
                .into_iter()
                .all(|n| matches!(n, Notice::SetUp { .. }))
        );
        assert_eq!(differences(&host.desired, &host.observed), []);
        host
    }

    /// Advances time by `time`, scanning and repairing whenever the reconciler asks.
    pub(crate) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.reconciler.poll_timeout().0 <= end {
            self.now = self.now.max(self.reconciler.poll_timeout().0);
            self.looks += 1;
            let found = differences(&self.desired, &self.observed);
            for repair in self.reconciler.handle_scan(found, self.now) {
                self.tries += 1;
                let result = match self.refusal {
                    Some(error) => Err(error.to_owned()),
                    None => {
                        self.apply(&repair.change);
                        Ok(())
                    }
                };
                self.reconciler.handle_result(&repair, result, self.now);
            }
        }
        self.now = end;
    }

    /// Simulates a change notification from the kernel.
    pub(crate) fn notice(&mut self) {
        self.reconciler.handle_event(self.now);
    }

    /// Returns the notices since the last call.
    pub(crate) fn told(&mut self) -> Vec<String> {
        let notices = std::iter::from_fn(|| self.reconciler.poll_notice());
        let words = |notice| match notice {
            Notice::SetUp { resource } => format!("{resource} set up"),
            Notice::Repaired {
                resource,
                why,
                times: 1,
            } => format!("{resource} {why}"),
            Notice::Repaired {
                resource,
                why,
                times,
            } => format!("{resource} {why} {times}"),
            Notice::Failing {
                resource,
                why,
                error,
            } => format!("{resource} {why}: {error}"),
            Notice::Recovered { resource } => format!("{resource} is well"),
        };
        notices.map(words).collect()
    }

    pub(crate) fn link(&mut self, name: &str) -> &mut Link {
        let mut links = self.observed.links.iter_mut();
        links.find(|link| link.name == name).expect("a link")
    }

    pub(crate) fn inside(&mut self, port: &str) -> &mut Inside {
        let index = self.link(port).index;
        let inside = self.observed.containers.get_mut(&index);
        inside.expect("a container")
    }

    /// Deletes the interface of a container that lives on.
    pub(crate) fn cut_off(&mut self, port: &str) {
        let link = self.link(port).clone();
        let inside = self.inside(port).clone();
        self.observed
            .links
            .retain(|other| other.index != link.index);
        self.observed.containers.remove(&link.index);
        self.observed.lost.insert(link.index, port.to_owned());
        self.cut_off.insert(link.index, (link, inside));
    }

    /// Deletes a bridge, and with it its addresses and the places of its ports.
    pub(crate) fn delete(&mut self, bridge: &str) {
        let Some(at) = self
            .observed
            .links
            .iter()
            .position(|link| link.name == bridge)
        else {
            return;
        };
        let gone = self.observed.links.remove(at);
        self.observed.exposed.clear();
        for link in &mut self.observed.links {
            if link.master == Some(gone.index) {
                (link.master, link.hairpin) = (None, None);
            }
        }
    }

    fn apply(&mut self, change: &Change) {
        match change {
            Change::MakeBridge => {
                self.next_index += 1;
                let mut bridge = link(self.next_index, &self.desired.bridge.name, LinkKind::Bridge);
                bridge.mac = Some(self.desired.bridge.mac);
                bridge.mtu_bytes = self.desired.bridge.mtu_bytes;
                bridge.gso_max_bytes = Some(self.desired.bridge.gso_max_bytes);
                bridge.multicast_snooping = Some(false);
                bridge.up = true;
                self.observed.links.push(bridge);
            }
            Change::SetLink { link, properties } => {
                if properties.contains(&Property::NoOwnAddress) {
                    self.observed.is_self_addressed = false;
                }
                let mut links = self.observed.links.iter_mut();
                let link = links.find(|known| known.index == link.index);
                let link = link.expect("a link");
                properties.iter().for_each(|property| set(link, property));
            }
            Change::RestoreLink(index) => {
                self.observed.lost.remove(index).expect("it was lost");
                let (link, inside) = self.cut_off.remove(index).expect("it was lost");
                self.observed.links.push(link);
                self.observed.containers.insert(*index, inside);
            }
            Change::MendInside {
                index, addresses, ..
            } => {
                let inside = self
                    .observed
                    .containers
                    .get_mut(index)
                    .expect("a container");
                inside.addresses.extend(addresses);
                inside.guard = Rules::InPlace;
                inside.lacks_route = false;
            }
            Change::AddAddress(cidr) => self.observed.exposed.push(*cidr),
            Change::LoadTable(name) => self.observed.tables = vec![(*name, Rules::InPlace)],
        }
    }

    /// Returns the observed state without the bridge's index, which changes when the bridge is recreated.
    pub(crate) fn normal(&self) -> Observed {
        Self::normalised(&self.observed)
    }

    pub(crate) fn normalised(observed: &Observed) -> Observed {
        let mut observed = observed.clone();
        let mut bridges = observed.links.iter().filter(|link| link.name == "weave");
        let index = bridges.next().map(|bridge| bridge.index);
        for link in &mut observed.links {
            if link.name == "weave" {
                link.index = 0;
            }
            if link.master == index {
                link.master = index.map(|_| 0);
            }
        }
        observed.links.sort_by(|a, b| a.name.cmp(&b.name));
        observed
    }
}

fn set(link: &mut Link, property: &Property) {
    match *property {
        Property::Master(index) => link.master = Some(index),
        Property::IfaliasTag(ref label) => link.label = Some(label.clone()),
        Property::Hairpin => link.hairpin = Some(true),
        Property::Mac(mac) => link.mac = Some(mac),
        Property::Mtu(bytes) => link.mtu_bytes = bytes,
        Property::GsoMax(bytes) => link.gso_max_bytes = Some(bytes),
        Property::CallsIptables => link.calls_iptables = Some(true),
        Property::CallsIp6tables => link.calls_ip6tables = Some(true),
        Property::NoSnooping => link.multicast_snooping = Some(false),
        Property::Up => link.up = true,
        // This is not a property of the link itself.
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
        group: 0,
        hairpin: None,
        forwarding: None,
        peer_index: None,
        peer_netns_id: None,
        gso_max_bytes: Some(65_536),
        multicast_snooping: None,
        calls_iptables: None,
        calls_ip6tables: None,
    }
}
