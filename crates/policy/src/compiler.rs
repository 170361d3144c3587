//! Keeps the cluster's objects, and compiles the rules for the pods of one node.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};

use wire::Ipv6Prefix;

use crate::chain::PolicyChain;
use crate::directory::Directory;
use crate::limits::{NODE_ELEMENTS_MAX, NODE_RULES_MAX, NODE_SETS_MAX};
use crate::local::{Interface, LocalPod, PodName};
use crate::nodes::{self, Bridges, NodeAddresses};
use crate::object::{Labels, Pod};
use crate::ruleset::{Chain, Name, Ruleset, Set, Table, ipv6_name};
use crate::settings::Settings;
use crate::spec::{Direction, Policy};
use crate::tables::Layout;

/// The positions in [`Compiler::pods`].
const REMOTE: usize = 0;
const LOCAL: usize = 1;

/// The objects of a cluster. Changes are cheap, and [`compile`](Self::compile) repeats no work that grows with the pods.
#[derive(Debug)]
pub struct Compiler {
    settings: Settings,
    /// The pods of the other nodes and those of this one, by `NAMESPACE/NAME`. Each kind has a watch of its own, so both
    /// can have the same name for a moment.
    pods: [BTreeSet<ByKey>; 2],
    /// The pods that the API lists with each address.
    claims: BTreeMap<Ipv4Addr, Vec<Arc<Pod>>>,
    /// The pods of other nodes that have an address according to their nodes.
    reported: BTreeMap<Ipv4Addr, PodName>,
    pub(crate) nodes: BTreeMap<String, NodeAddresses>,
    /// The bridge addresses that the chains of the policies contain.
    pub(crate) bridges: Bridges,
    /// The addresses of this node's interfaces, with their pods. They overrule the API.
    pub(crate) own: BTreeMap<Ipv4Addr, Option<Arc<Pod>>>,
    /// The last known pod of each interface. A pod can keep running after its API object is gone, as when the mirror
    /// pod of a static pod is deleted.
    last_known: BTreeMap<String, Arc<Pod>>,
    /// The addresses that may belong to a different pod than at the last compilation.
    stale: BTreeSet<Ipv4Addr>,
    pub(crate) directory: Directory,
    /// By `NAMESPACE/NAME`.
    policies: BTreeMap<String, Entry>,
    /// The policies for which the last compilation had no room.
    pub(crate) crowded_out: BTreeSet<String>,
}

/// A pod that is ordered and found by `NAMESPACE/NAME`, which saves a copy of that.
#[derive(Debug)]
struct ByKey(Arc<Pod>);

impl Borrow<str> for ByKey {
    fn borrow(&self) -> &str {
        self.0.key()
    }
}

impl Ord for ByKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.key().cmp(other.0.key())
    }
}

impl PartialOrd for ByKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByKey {
    fn eq(&self, other: &Self) -> bool {
        self.0.key() == other.0.key()
    }
}

impl Eq for ByKey {}

#[derive(Debug)]
struct Entry {
    policy: Arc<Policy>,
    /// The chain of each direction, once a local pod has needed it.
    chains: [OnceLock<Option<PolicyChain>>; 2],
}

impl Entry {
    fn chain(
        &self,
        direction: Direction,
        bridges: &Bridges,
        prefix: Option<Ipv6Prefix>,
    ) -> Option<&PolicyChain> {
        let chain = &self.chains[direction as usize];
        chain
            .get_or_init(|| PolicyChain::new(&self.policy, direction, bridges, prefix))
            .as_ref()
    }
}

/// The result of a compilation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Compiled {
    /// What the kernel should have.
    pub ruleset: Ruleset,
    /// The pods, under the keys of their interfaces.
    pub pods: BTreeMap<String, LocalPod>,
    /// The policies of these pods that allow nothing because they cannot be enforced, each with the reason.
    pub problems: BTreeMap<String, String>,
    /// The addresses that pods on other nodes have lost since the last compilation.
    pub lost_addresses: BTreeSet<Ipv4Addr>,
}

/// The number of objects in the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Pods that have not finished and are not in their host's network.
    pub pods: usize,
    /// Namespaces.
    pub namespaces: usize,
    /// NetworkPolicies.
    pub policies: usize,
}

/// What one policy needs in this node's ruleset: the chains that local pods jump to, and the number of those jumps.
pub(crate) struct PolicyNeeds<'a> {
    pub(crate) key: &'a str,
    pub(crate) chains: Vec<&'a PolicyChain>,
    pub(crate) calls: usize,
}

impl Compiler {
    /// Returns a compiler that knows no object.
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            pods: Default::default(),
            claims: BTreeMap::new(),
            reported: BTreeMap::new(),
            nodes: BTreeMap::new(),
            bridges: Bridges::new(),
            own: BTreeMap::new(),
            last_known: BTreeMap::new(),
            stale: BTreeSet::new(),
            directory: Directory::default(),
            policies: BTreeMap::new(),
            crowded_out: BTreeSet::new(),
        }
    }

    /// Returns the settings.
    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Counts the objects.
    pub fn counts(&self) -> Counts {
        Counts {
            pods: self.pods.iter().map(BTreeSet::len).sum(),
            namespaces: self.directory.namespace_count(),
            policies: self.policies.len(),
        }
    }

    /// Sets or removes the pod `NAMESPACE/NAME`, whichever node it is on.
    pub fn set_pod(&mut self, key: &str, pod: Option<Arc<Pod>>) {
        self.set_pod_among(true, key, pod.clone());
        self.set_pod_among(false, key, pod);
    }

    /// Sets or removes a pod among those of this node, or among those of the others. One of the other kind counts as absent.
    pub fn set_pod_among(&mut self, is_local: bool, key: &str, pod: Option<Arc<Pod>>) {
        let pods = &mut self.pods[if is_local { LOCAL } else { REMOTE }];

        if let Some(ByKey(old)) = pods.take(key)
            && let Some(address) = old.address(self.settings.families)
        {
            let claims = self.claims.entry(address).or_default();
            claims.retain(|claimant| !Arc::ptr_eq(claimant, &old));
            if claims.is_empty() {
                self.claims.remove(&address);
            }
            self.stale.insert(address);
        }

        let Some(pod) = pod.filter(|pod| pod.is_on(&self.settings.node) == is_local) else {
            return;
        };
        if let Some(address) = pod.address(self.settings.families) {
            let claims = self.claims.entry(address);
            claims
                .or_insert_with(|| Vec::with_capacity(1))
                .push(Arc::clone(&pod));
            self.stale.insert(address);
        }
        pods.insert(ByKey(pod));
    }

    /// Removes the pods of all other nodes.
    pub fn forget_other_pods(&mut self) {
        while let Some(ByKey(pod)) = self.pods[REMOTE].last() {
            let pod = Arc::clone(pod);
            self.set_pod_among(false, pod.key(), None);
        }
    }

    /// Sets all Nodes, by name.
    pub fn set_nodes(&mut self, nodes: BTreeMap<String, NodeAddresses>) {
        self.nodes = nodes;
    }

    /// Sets what other nodes say about the addresses of their pods ([`crate::lookup`]). Returns whether that has changed.
    pub fn set_reported(&mut self, reported: BTreeMap<Ipv4Addr, PodName>) -> bool {
        let before = std::mem::replace(&mut self.reported, reported);
        self.stale.extend(before.keys());
        before != self.reported
    }

    /// Returns the pod that another node has reported with this address, unless the compiler has that pod.
    pub fn missing_pod(&self, address: Ipv4Addr) -> Option<&PodName> {
        let name = self.reported.get(&address)?;
        self.remote_holder(address).is_none().then_some(name)
    }

    /// Returns whether only another node can say which pod has an address.
    pub fn needs_lookup(&self, address: Ipv4Addr) -> bool {
        self.is_unclaimed(address) && !self.bridges.contains_key(&address)
    }

    /// Sets the labels of a namespace, or removes it.
    pub fn set_namespace(&mut self, name: &str, labels: Option<Labels>) {
        self.directory.set_labels(name, labels);
    }

    /// Sets or removes the policy `NAMESPACE/NAME`.
    pub fn set_policy(&mut self, key: &str, policy: Option<Arc<Policy>>) {
        self.policies.remove(key);
        if let Some(policy) = policy {
            let chains = Default::default();
            self.policies
                .insert(key.to_owned(), Entry { policy, chains });
        }
    }

    /// Returns whether the API server has sent this pod and its namespace. If so, it also returns whether the pod has had
    /// an address before.
    pub fn has_run(&self, name: &PodName) -> Option<bool> {
        self.directory.labels_of(&name.namespace)?;
        Some(self.named(name)?.address(self.settings.families).is_some())
    }

    /// Returns whether a pod has `weft.ingress` or `weft.egress`, which Kubernetes nodes do not enforce.
    pub fn has_container_rules(&self, name: &PodName) -> bool {
        self.named(name).is_some_and(|pod| pod.has_container_rules)
    }

    /// Compiles the rules for these interfaces.
    pub fn compile(
        &mut self,
        interfaces: &BTreeMap<String, Interface>,
        has_bridge_netfilter: bool,
    ) -> Compiled {
        let found = Vec::from_iter(
            interfaces
                .values()
                .map(|interface| self.pod_of(interface).cloned()),
        );
        let lost_addresses = self.update_holders(interfaces.values().zip(&found));
        self.update_bridges();

        // An interface whose pod has left the API keeps its last known pod, if the UID is the same.
        let known = interfaces
            .iter()
            .zip(found)
            .filter_map(|((key, interface), pod)| {
                let uid = interface.pod.as_ref().and_then(|name| name.uid.as_deref());
                let last = self
                    .last_known
                    .get(key)
                    .filter(|last| Some(last.uid()) == uid);
                Some((key.clone(), pod.or_else(|| last.cloned())?))
            });
        self.last_known = known.collect();

        let mut pods = BTreeMap::new();
        for (key, interface) in interfaces {
            let pod = self.last_known.get(key).map(Arc::as_ref);
            pods.insert(key.clone(), self.local(interface, pod));
        }

        // The chains of the policies come first, because a pod can call only those that fit.
        let mut layout = Layout::new(&self.settings, has_bridge_netfilter);
        let prefix = self.settings.families.prefix();
        let (policy_needs, mut problems) =
            policy_needs(&self.policies, &pods, &self.bridges, prefix);
        let crowded_out = add_policies(&mut layout.ruleset, &mut self.directory, policy_needs);

        for pod in pods.values() {
            layout.add_pod(pod, &pod.addresses_among(pods.values()), |direction| {
                let keys = pod.isolation[&direction].iter();
                let keys = keys.filter(|key| pod.is_known && !crowded_out.contains(*key));
                let chains = keys
                    .filter_map(|key| self.policies[key].chain(direction, &self.bridges, prefix));
                chains.map(|chain| chain.call.clone()).collect()
            });
        }

        problems.extend(crowded_out.iter().map(|key| (key.clone(), no_room())));
        self.crowded_out = crowded_out;
        Compiled {
            ruleset: layout.ruleset,
            pods,
            problems,
            lost_addresses,
        }
    }

    /// Returns the pods of the last compilation, under the keys of their interfaces.
    pub const fn local_pods(&self) -> &BTreeMap<String, Arc<Pod>> {
        &self.last_known
    }

    /// Returns the policies of one namespace, or of all.
    pub(crate) fn policies_of(&self, namespace: Option<&str>) -> impl Iterator<Item = &Policy> {
        let prefix = namespace.map_or_default(|namespace| format!("{namespace}/"));
        let from = self.policies.range(prefix.clone()..);
        let within = from.take_while(move |(key, _)| key.starts_with(&prefix));
        within.map(|(_, entry)| &*entry.policy)
    }

    /// Returns the local pod with this name, if its UID matches too or none is given.
    fn named(&self, name: &PodName) -> Option<&Arc<Pod>> {
        let ByKey(pod) = self.pods[LOCAL].get(&*name.to_string())?;
        name.uid
            .as_ref()
            .is_none_or(|uid| uid == pod.uid())
            .then_some(pod)
    }

    /// Returns the pod `NAMESPACE/NAME` of any node.
    pub(crate) fn pod(&self, key: &str) -> Option<&Arc<Pod>> {
        self.pods
            .iter()
            .rev()
            .find_map(|pods| Some(&pods.get(key)?.0))
    }

    /// Returns the pod of another node that has an address. What its node says counts only where the API says nothing.
    fn remote_holder(&self, address: Ipv4Addr) -> Option<&Arc<Pod>> {
        if self.claims.contains_key(&address) {
            return self.claimant(address, false);
        }
        let name = self.reported.get(&address)?;
        let ByKey(pod) = self.pods[REMOTE].get(&*name.to_string())?;
        (name.uid.as_deref() == Some(pod.uid())).then_some(pod)
    }

    /// Returns an address that a pod has according to its node.
    pub(crate) fn reported_address(&self, pod: &Pod) -> Option<Ipv4Addr> {
        let is_held = |address: &Ipv4Addr| {
            self.remote_holder(*address)
                .is_some_and(|holder| **holder == *pod)
        };
        self.reported.keys().copied().find(is_held)
    }

    /// Returns whether an address is in the pod range, and neither the API nor this node has a pod with it.
    fn is_unclaimed(&self, address: Ipv4Addr) -> bool {
        self.settings.is_in_range(address)
            && !self.claims.contains_key(&address)
            && !self.own.contains_key(&address)
    }

    /// Recomputes which bridge addresses identify Nodes.
    fn update_bridges(&mut self) {
        let is_free = |address| self.is_unclaimed(address) && !self.reported.contains_key(&address);
        let bridges = nodes::bridges(&self.nodes, is_free);
        if bridges != self.bridges {
            self.bridges = bridges;

            // Ingress blocks contain bridge addresses, so those chains are built again when they are needed.
            let entries = self.policies.values_mut();
            for entry in entries.filter(|entry| entry.policy.has_ingress_block()) {
                entry.chains[Direction::Ingress as usize].take();
            }
        }
    }

    fn pod_of(&self, interface: &Interface) -> Option<&Arc<Pod>> {
        match &interface.pod {
            Some(name) => self.named(name),
            None => self.claimant(interface.addresses.first()?.address(), true),
        }
    }

    /// Returns the local or the remote pod that the API lists with an address. If several are listed, terminating
    /// pods are ignored, because they may have lost the address. If several still remain, returns `None`, so that no
    /// pod gets the access of another.
    fn claimant(&self, address: Ipv4Addr, is_local: bool) -> Option<&Arc<Pod>> {
        let pods = self.claims.get(&address)?.iter();
        let mut pods =
            Vec::from_iter(pods.filter(|pod| pod.is_on(&self.settings.node) == is_local));
        if pods.len() > 1 {
            pods.retain(|pod| !pod.is_terminating);
        }
        pods.pop().filter(|_| pods.is_empty())
    }

    /// Updates the directory's mapping from addresses to pods. Returns the addresses that pods on other nodes have
    /// lost.
    fn update_holders<'a>(
        &mut self,
        own: impl Iterator<Item = (&'a Interface, &'a Option<Arc<Pod>>)>,
    ) -> BTreeSet<Ipv4Addr> {
        let own = own.flat_map(|(interface, pod)| {
            interface
                .addresses
                .iter()
                .map(|cidr| (cidr.address(), pod.clone()))
        });
        let before = std::mem::replace(&mut self.own, own.collect());

        let mut stale = std::mem::take(&mut self.stale);
        stale.extend(before.keys());
        stale.extend(self.own.keys());
        stale.extend(self.reported.keys());

        let mut lost_addresses = BTreeSet::new();
        for address in stale {
            let holder = match self.own.get(&address) {
                Some(own) => own.clone(),
                None => self.remote_holder(address).cloned(),
            };
            if let Some(former) = self.directory.holder_of(address)
                && !former.is_on(&self.settings.node)
                && holder
                    .as_ref()
                    .is_none_or(|holder| holder.uid() != former.uid())
            {
                lost_addresses.insert(address);
            }
            self.directory.set_holder(address, holder);
        }
        lost_addresses
    }

    /// Works out how the pod of an interface is isolated.
    fn local(&self, interface: &Interface, pod: Option<&Pod>) -> LocalPod {
        let mut interface = interface.clone();
        if let Some(pod) = pod {
            interface.pod = Some(PodName {
                namespace: pod.namespace().to_owned(),
                name: pod.name().to_owned(),
                uid: Some(pod.uid().to_owned()),
            });
        }

        // An unknown pod is isolated by every policy that could select it.
        let namespace = interface.pod.as_ref().map(|name| name.namespace.as_str());
        let mut isolation = BTreeMap::<_, Vec<_>>::new();
        for policy in self.policies_of(namespace) {
            if pod.is_some_and(|pod| !policy.pods.matches(&pod.labels)) {
                continue;
            }
            for direction in Direction::BOTH {
                if policy.rules(direction).is_some() {
                    isolation
                        .entry(direction)
                        .or_default()
                        .push(policy.key.clone());
                }
            }
        }

        let mut audited = BTreeSet::new();
        for (&direction, keys) in &isolation {
            if keys.iter().all(|key| self.policies[key].policy.is_audited) {
                audited.insert(direction);
            }
        }

        let mut exemptions = self.settings.exemptions.iter();
        LocalPod {
            interface,
            is_known: pod.is_some(),
            is_exempt: pod.is_some_and(|pod| exemptions.any(|exemption| exemption.covers(pod))),
            audited,
            isolation,
        }
    }
}

/// Returns why a policy that does not fit on a node allows nothing there.
pub fn no_room() -> String {
    format!(
        "with it, this node would need more than {NODE_RULES_MAX} rules, {NODE_SETS_MAX} sets or {NODE_ELEMENTS_MAX} addresses in sets"
    )
}

/// Returns what each policy of the local pods needs in the ruleset, and the reasons why some policies cannot be
/// enforced.
fn policy_needs<'a>(
    policies: &'a BTreeMap<String, Entry>,
    pods: &'a BTreeMap<String, LocalPod>,
    bridges: &Bridges,
    prefix: Option<Ipv6Prefix>,
) -> (Vec<PolicyNeeds<'a>>, BTreeMap<String, String>) {
    // For each policy, the number of pods that call its chain in each direction.
    let mut calls = BTreeMap::<&str, [usize; 2]>::new();
    for pod in pods.values().filter(|pod| pod.is_known) {
        for (&direction, keys) in &pod.isolation {
            for key in keys {
                calls.entry(key).or_default()[direction as usize] += 1;
            }
        }
    }

    let mut policy_needs = Vec::new();
    let mut problems = BTreeMap::new();
    for (key, calls) in calls {
        let entry = &policies[key];
        if let Some(problem) = &entry.policy.problem {
            problems.insert(key.to_owned(), problem.clone());
        }

        let called = Direction::BOTH
            .into_iter()
            .filter(|direction| calls[*direction as usize] > 0);
        let chains =
            Vec::from_iter(called.filter_map(|direction| entry.chain(direction, bridges, prefix)));
        if !chains.is_empty() {
            let calls = calls.iter().sum();
            policy_needs.push(PolicyNeeds { key, chains, calls });
        }
    }
    (policy_needs, problems)
}

impl PolicyNeeds<'_> {
    fn rules(&self) -> usize {
        let in_chains: usize = self.chains.iter().map(|chain| chain.rules.len()).sum();
        self.calls + in_chains
    }
}

/// What policies take of the limits of a node.
#[derive(Default)]
struct Usage {
    rules: usize,
    sets: usize,
    elements: usize,
}

impl Usage {
    const fn exceeds_limits(&self) -> bool {
        self.rules > NODE_RULES_MAX
            || self.sets > NODE_SETS_MAX
            || self.elements > NODE_ELEMENTS_MAX
    }
}

/// Adds the chains and sets of the policies that fit within the node's limits, and returns the keys of the other
/// policies. The smallest are added first, so that one huge policy does not cut off the pods of other namespaces.
pub(crate) fn add_policies(
    ruleset: &mut Ruleset,
    directory: &mut Directory,
    policy_needs: Vec<PolicyNeeds<'_>>,
) -> BTreeSet<String> {
    // Each policy is paired with the number of elements in each of its sets.
    let mut room = NODE_ELEMENTS_MAX;
    let mut counted = BTreeSet::new();
    let mut sized = Vec::new();
    for needs in policy_needs {
        let mut sets = BTreeMap::<&Name, usize>::new();
        for chain in &needs.chains {
            for (name, set) in &chain.blocks {
                sets.insert(name, set.elements.len());
            }
            for (name, group) in &chain.groups {
                sets.insert(name, directory.count(name, group, &mut room));
                counted.insert(name);
            }
        }
        sized.push((needs, sets));
    }

    // The size of a policy is the largest share that it takes of any limit, in millionths.
    let share = |count: usize, limit: usize| count.saturating_mul(1_000_000 / limit);
    sized.sort_by_cached_key(|(needs, sets)| {
        let rule_share = share(needs.rules(), NODE_RULES_MAX);
        let set_share = share(sets.len(), NODE_SETS_MAX);
        let element_share = share(sets.values().sum(), NODE_ELEMENTS_MAX);
        rule_share.max(set_share).max(element_share)
    });

    let table = &mut ruleset.inet;
    let mut used = Usage::default();
    let mut crowded_out = BTreeSet::new();
    for (needs, mut sets) in sized {
        // A set that an earlier policy has added takes no more room.
        sets.retain(|name, _| !table.sets.contains_key(*name));
        let total = Usage {
            rules: used.rules + needs.rules(),
            sets: used.sets + sets.len(),
            elements: used.elements + sets.values().sum::<usize>(),
        };
        if total.exceeds_limits() {
            crowded_out.insert(needs.key.to_owned());
            continue;
        }

        used = total;
        for chain in &needs.chains {
            add_chain(table, directory, chain);
        }
    }

    directory.retain(&counted, |name| table.sets.contains_key(name));
    crowded_out
}

/// Adds a policy's chain with its sets. The IPv6 counterparts of the sets do not count towards the limits.
fn add_chain(table: &mut Table, directory: &mut Directory, chain: &PolicyChain) {
    let rules = Arc::clone(&chain.rules);
    table
        .chains
        .insert(Arc::clone(&chain.name), Chain { hook: None, rules });
    table.sets.extend(chain.blocks.clone());

    for (name, group) in &chain.groups {
        let elements = directory.elements(name, group);
        let set = |kind| Set {
            kind,
            elements: Arc::clone(&elements),
        };

        table.sets.insert(Arc::clone(name), set(group.kind()));
        if let Some(prefix) = chain.prefix {
            table
                .sets
                .insert(ipv6_name(name), set(group.ipv6_kind(prefix)));
        }
    }
}
