//! Which pod has which address, and the addresses of each [`Group`] of pods. A change costs one test for each group.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use wire::Ipv6Prefix;

use crate::labels::PackedLabels;
use crate::object::{Labels, NamedPort, Pod};
use crate::ruleset::{Element, Elements, Name, SetKind};
use crate::spec::PodPeer;

/// The pods that selectors match. Its elements are their addresses, with the numbers of the `port` if there is one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Group {
    /// All pods if absent.
    pub(crate) peers: Option<BTreeSet<PodPeer>>,
    pub(crate) port: Option<NamedPort>,
}

impl Group {
    pub(crate) const fn kind(&self) -> SetKind {
        match self.port {
            Some(_) => SetKind::Services,
            None => SetKind::Addresses,
        }
    }

    /// Returns the kind of the set with the group's IPv6 addresses.
    pub(crate) const fn ipv6_kind(&self, prefix: Ipv6Prefix) -> SetKind {
        match self.port {
            Some(_) => SetKind::DerivedServices(prefix),
            None => SetKind::DerivedAddresses(prefix),
        }
    }

    /// Passes on the elements that these pods of one namespace contribute.
    fn select<'a>(
        &self,
        (namespace, labels): (&str, Option<&PackedLabels>),
        pods: impl IntoIterator<Item = (&'a Ipv4Addr, &'a Arc<Pod>)>,
        mut take: impl FnMut(Element),
    ) {
        let peers = self.peers.iter().flatten();
        let peers = Vec::from_iter(peers.filter(|peer| peer.namespaces.contain(namespace, labels)));
        if self.peers.is_some() && peers.is_empty() {
            return;
        }

        for (&address, pod) in pods {
            if self.peers.is_some() && !peers.iter().any(|peer| peer.pods.matches(&pod.labels)) {
                continue;
            }
            match &self.port {
                Some(port) => {
                    // Two containers of a pod can declare the same named port with the same number, which must count
                    // once.
                    for number in BTreeSet::from_iter(pod.numbers_of(port)) {
                        take(Element::Service(address, number));
                    }
                }
                None => take(Element::Address(address)),
            }
        }
    }
}

/// A group that is kept up to date.
#[derive(Debug)]
struct Tracked {
    group: Arc<Group>,
    count: usize,
    /// Absent for a group that is only counted, because the node has no room for it.
    elements: Option<Elements>,
}

impl Tracked {
    fn apply(&mut self, element: Element, is_added: bool) {
        self.count = if is_added {
            self.count + 1
        } else {
            self.count - 1
        };
        if let Some(elements) = self.elements.as_mut().map(Arc::make_mut) {
            if is_added {
                elements.insert(element);
            } else {
                elements.remove(&element);
            }
        }
    }
}

/// The pods that have an address, and the groups in use.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    /// The labels of each namespace.
    labels: BTreeMap<String, PackedLabels>,
    /// The pod that has each address.
    holders: BTreeMap<Ipv4Addr, Arc<Pod>>,
    /// The same pods by namespace, so that a new group skips the namespaces that it does not select.
    by_namespace: BTreeMap<String, BTreeMap<Ipv4Addr, Arc<Pod>>>,
    groups: BTreeMap<Name, Tracked>,
}

impl Directory {
    pub(crate) fn labels_of(&self, namespace: &str) -> Option<&PackedLabels> {
        self.labels.get(namespace)
    }

    pub(crate) fn namespace_count(&self) -> usize {
        self.labels.len()
    }

    pub(crate) fn holder_of(&self, address: Ipv4Addr) -> Option<&Arc<Pod>> {
        self.holders.get(&address)
    }

    pub(crate) fn set_labels(&mut self, namespace: &str, labels: Option<Labels>) {
        let old = match labels {
            Some(labels) => self.labels.insert(namespace.to_owned(), labels.into()),
            None => self.labels.remove(namespace),
        };
        let Some(pods) = self.by_namespace.get(namespace) else {
            return;
        };

        // Only a group that now selects the namespace differently has to be updated.
        let old = old.as_ref();
        let new = self.labels.get(namespace);
        for tracked in self.groups.values_mut() {
            let group = Arc::clone(&tracked.group);
            let mut selectors = group.peers.iter().flatten().map(|peer| &peer.namespaces);
            if selectors.any(|selector| {
                selector.contain(namespace, old) != selector.contain(namespace, new)
            }) {
                group.select((namespace, old), pods, |element| {
                    tracked.apply(element, false)
                });
                group.select((namespace, new), pods, |element| {
                    tracked.apply(element, true)
                });
            }
        }
    }

    pub(crate) fn set_holder(&mut self, address: Ipv4Addr, pod: Option<Arc<Pod>>) {
        if self.holders.get(&address) == pod.as_ref() {
            return;
        }

        let old = self.holders.remove(&address);
        if let Some(old) = &old
            && let Some(pods) = self.by_namespace.get_mut(old.namespace())
        {
            pods.remove(&address);
            if pods.is_empty() {
                self.by_namespace.remove(old.namespace());
            }
        }

        // Each group swaps the elements of the old holder for those of the new one.
        let [from, to] = [&old, &pod].map(|pod| {
            let pod = pod.as_ref()?;
            Some((pod, (pod.namespace(), self.labels.get(pod.namespace()))))
        });
        for tracked in self.groups.values_mut() {
            let [before, after] = [from, to].map(|side| {
                let mut elements = Vec::new();
                if let Some((pod, namespace)) = side {
                    tracked
                        .group
                        .select(namespace, [(&address, pod)], |element| {
                            elements.push(element)
                        });
                }
                elements
            });
            if before != after {
                for element in before {
                    tracked.apply(element, false);
                }
                for element in after {
                    tracked.apply(element, true);
                }
            }
        }

        if let Some(pod) = pod {
            let pods = self
                .by_namespace
                .entry(pod.namespace().to_owned())
                .or_default();
            pods.insert(address, Arc::clone(&pod));
            self.holders.insert(address, pod);
        }
    }

    /// Returns the size of a group, and tracks it from now on. A new group's elements are kept if they fit into `room`,
    /// which they then reduce.
    pub(crate) fn count(&mut self, name: &Name, group: &Arc<Group>, room: &mut usize) -> usize {
        if let Some(tracked) = self.groups.get(name) {
            return tracked.count;
        }

        let found = self.scan(group);
        let count = found.len();
        let mut elements = None;
        if count <= *room {
            *room -= count;
            elements = Some(Arc::new(BTreeSet::from_iter(found)));
        }

        let group = Arc::clone(group);
        self.groups.insert(
            Arc::clone(name),
            Tracked {
                group,
                count,
                elements,
            },
        );
        count
    }

    /// Returns the elements of a group that has been counted.
    pub(crate) fn elements(&mut self, name: &Name, group: &Group) -> Elements {
        if let Some(elements) = self
            .groups
            .get(name)
            .and_then(|tracked| tracked.elements.clone())
        {
            return elements;
        }

        let elements = Arc::new(BTreeSet::from_iter(self.scan(group)));
        if let Some(tracked) = self.groups.get_mut(name) {
            tracked.elements = Some(Arc::clone(&elements));
        }
        elements
    }

    /// Forgets the groups that are not `counted`, and the elements of those that are not `loaded`.
    pub(crate) fn retain(&mut self, counted: &BTreeSet<&Name>, loaded: impl Fn(&Name) -> bool) {
        self.groups.retain(|name, tracked| {
            tracked.elements.take_if(|_| !loaded(name));
            counted.contains(name)
        });
    }

    fn scan(&self, group: &Group) -> Vec<Element> {
        let mut elements = Vec::new();
        for (namespace, pods) in &self.by_namespace {
            let namespace = (namespace.as_str(), self.labels.get(namespace));
            group.select(namespace, pods, |element| elements.push(element));
        }
        elements
    }
}
