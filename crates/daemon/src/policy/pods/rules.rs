//! Compiles the rules and loads them. Every call blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use linux::netlink::conntrack::delete_entries_between;
use linux::policy_tables::PolicyTables;
use policy::{Compiler, Counts, Direction, Interface, LocalPod, PodName, Ruleset, Settings};

use super::inbox::Mail;
use super::saved::Saved;

pub(in crate::policy) const NO_BRIDGE_NETFILTER: &str =
    "the kernel module br_netfilter is not loaded, so isolated pods are cut off";

/// What the enforcer has done last.
#[derive(Debug, Clone, Default)]
pub(in crate::policy) struct View {
    /// Whether the rules come from the API server's objects, and not from an earlier daemon.
    pub(in crate::policy) is_compiled: bool,
    pub(in crate::policy) counts: Counts,
    /// The pods by their endpoints.
    pub(in crate::policy) pods: BTreeMap<String, LocalPod>,
    /// What the API server has said about those.
    pub(in crate::policy) objects: BTreeMap<String, Arc<policy::Pod>>,
    pub(in crate::policy) problems: BTreeMap<String, String>,
    pub(in crate::policy) rules: usize,
    pub(in crate::policy) elements: usize,
    /// Why the kernel does not have the rules.
    pub(in crate::policy) error: Option<String>,
    pub(in crate::policy) lacks_bridge_netfilter: bool,
    pub(in crate::policy) error_count: u64,
}

impl View {
    /// Returns why the rules do not work as they should.
    pub(in crate::policy) fn failure(&self) -> Option<String> {
        let cut_off = self
            .lacks_bridge_netfilter
            .then(|| NO_BRIDGE_NETFILTER.to_owned());
        self.error.clone().or(cut_off)
    }
}

pub(in crate::policy) struct Enforcer {
    pub(in crate::policy) compiler: Compiler,
    saved: Saved,
    /// Absent until the pods' interfaces are known.
    tables: Option<PolicyTables>,
    interfaces: BTreeMap<String, Interface>,
    is_listed: bool,
    /// Whether the objects or the interfaces have changed since the last compilation.
    is_stale: bool,
    /// The addresses that pods on other nodes have lost, until their connections are forgotten.
    vacated: BTreeSet<Ipv4Addr>,
    view: Arc<View>,
}

impl Enforcer {
    pub(in crate::policy) fn new(settings: Settings, saved: Saved) -> Self {
        Self {
            compiler: Compiler::new(settings),
            saved,
            tables: None,
            interfaces: BTreeMap::new(),
            is_listed: false,
            is_stale: false,
            vacated: BTreeSet::new(),
            view: Arc::default(),
        }
    }

    /// Takes over the tables and the pods of an earlier daemon. Returns a descriptor that signals changes of any table.
    pub(in crate::policy) fn open(
        &mut self,
        found: BTreeMap<String, Interface>,
    ) -> io::Result<OwnedFd> {
        let tables = self.tables.insert(PolicyTables::open()?);
        let saved = self.saved.read();
        let was_enforced = saved.is_some() || tables.is_intact();
        // A pod can change its own interface, so what was saved counts more than what is found.
        let mut pods = saved.unwrap_or_default();
        for (id, interface) in found {
            self.interfaces.insert(id.clone(), interface.clone());
            if was_enforced {
                let isolation = Direction::BOTH.map(|it| (it, Vec::new())).into();
                pods.entry(id).or_insert(LocalPod {
                    interface,
                    is_known: false,
                    is_exempt: false,
                    audited: BTreeSet::new(),
                    isolation,
                });
            }
        }
        self.interfaces.extend(
            pods.iter()
                .map(|(id, pod)| (id.clone(), pod.interface.clone())),
        );
        Arc::make_mut(&mut self.view).pods = pods;
        tables.notifications()
    }

    pub(in crate::policy) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view)
    }

    /// Returns whether the whole cluster and the pods' interfaces are known.
    pub(in crate::policy) const fn can_compile(&self) -> bool {
        self.is_listed && self.tables.is_some()
    }

    pub(in crate::policy) fn apply(
        &mut self,
        Mail {
            own_pods,
            other_pods,
            forgets_other_pods,
            namespaces,
            policies,
            nodes,
            is_listed,
        }: Mail,
    ) {
        self.is_stale |= own_pods.len() + other_pods.len() + namespaces.len() + policies.len() > 0;
        self.is_stale |= forgets_other_pods || nodes.is_some();
        if let Some(nodes) = nodes {
            self.compiler.set_nodes(nodes);
        }
        if forgets_other_pods {
            self.compiler.forget_other_pods();
        }
        self.is_listed = is_listed;
        namespaces
            .into_iter()
            .for_each(|(name, labels)| self.compiler.set_namespace(&name, labels));
        for (is_local, pods) in [(true, own_pods), (false, other_pods)] {
            pods.into_iter()
                .for_each(|(key, pod)| self.compiler.set_pod_among(is_local, &key, pod));
        }
        policies
            .into_iter()
            .for_each(|(key, policy)| self.compiler.set_policy(&key, policy));
    }

    /// Sets what other nodes say about their pods' addresses, and returns whether that has changed.
    pub(in crate::policy) fn set_reported(
        &mut self,
        reported: BTreeMap<Ipv4Addr, PodName>,
    ) -> bool {
        let has_changed = self.compiler.set_reported(reported);
        self.is_stale |= has_changed;
        has_changed
    }

    pub(in crate::policy) fn endpoints(&self) -> impl Iterator<Item = &String> {
        self.interfaces.keys()
    }

    /// Adds an interface. Any other with its port or one of its addresses has ended.
    pub(in crate::policy) fn add(&mut self, id: String, new: Interface) {
        let is_reused = |cidr: &wire::Ipv4Cidr| {
            new.addresses
                .iter()
                .any(|it| it.address() == cidr.address())
        };
        self.interfaces
            .retain(|_, old| old.port != new.port && !old.addresses.iter().any(is_reused));
        self.interfaces.insert(id, new);
        self.is_stale = true;
    }

    pub(in crate::policy) fn remove(&mut self, ids: &BTreeSet<String>) {
        for id in ids {
            self.interfaces.remove(id);
            Arc::make_mut(&mut self.view).pods.remove(id);
            self.is_stale = true;
        }
    }

    /// Makes the kernel have the right rules. Returns `false` if another program changed them meanwhile.
    pub(in crate::policy) fn enforce(&mut self) -> bool {
        let Some(is_intact) = self.tables.as_mut().map(PolicyTables::is_intact) else {
            return true;
        };
        let has_netfilter = linux::bridge_netfilter::is_loaded();
        let is_in_place = is_intact
            && self.view.error.is_none()
            && self.view.lacks_bridge_netfilter != has_netfilter;
        let ruleset = if self.is_listed {
            if is_in_place && self.view.is_compiled && !self.is_stale {
                return true;
            }
            if !is_intact && self.view.is_compiled && self.view.error.is_none() {
                tracing::warn!(
                    "another program changed the rules of network policy; restoring them"
                );
            }
            self.compile(has_netfilter)
        } else if is_in_place || self.view.pods.is_empty() {
            Arc::make_mut(&mut self.view).lacks_bridge_netfilter = !has_netfilter;
            return true;
        } else {
            if self.view.error.is_none() {
                tracing::warn!(
                    "the rules of network policy are lost; isolated pods stay closed until the API server answers"
                );
            }
            let view = Arc::make_mut(&mut self.view);
            view.pods.values_mut().for_each(|pod| pod.is_known = false);
            policy::closed(self.compiler.settings(), view.pods.values(), has_netfilter)
        };
        let is_settled = self.load(&ruleset, has_netfilter);
        self.forget_vacated();
        is_settled
    }

    /// Keeps the next holder of an address from continuing the connections that the last one had with isolated pods.
    fn forget_vacated(&mut self) {
        let isolated = self
            .view
            .pods
            .values()
            .filter(|it| !it.isolation.is_empty());
        let isolated = isolated
            .flat_map(|it| &it.interface.addresses)
            .map(|it| it.address());
        let vacated = std::mem::take(&mut self.vacated);
        let prefix = self.compiler.settings().families.prefix();
        if let Err(error) = delete_entries_between(&isolated.collect(), &vacated, prefix) {
            tracing::warn!(%error, "cannot delete connection-tracking entries");
        }
    }

    fn compile(&mut self, has_netfilter: bool) -> Ruleset {
        let compiled = self.compiler.compile(&self.interfaces, has_netfilter);
        // An interface that was matched by its address keeps that pod.
        self.interfaces = compiled
            .pods
            .iter()
            .map(|(id, pod)| (id.clone(), pod.interface.clone()))
            .collect();
        self.saved.write(&compiled.pods);
        self.vacated = compiled.vacated;
        let old = &self.view;
        let new_problems = compiled
            .problems
            .keys()
            .filter(|key| !old.problems.contains_key(*key));
        self.view = Arc::new(View {
            is_compiled: true,
            counts: self.compiler.counts(),
            error_count: old.error_count + new_problems.count() as u64,
            pods: compiled.pods,
            objects: self.compiler.local_pods().clone(),
            problems: compiled.problems,
            ..View::default()
        });
        self.is_stale = false;
        compiled.ruleset
    }

    fn load(&mut self, ruleset: &Ruleset, has_netfilter: bool) -> bool {
        let Some(tables) = &mut self.tables else {
            return true;
        };
        let view = Arc::make_mut(&mut self.view);
        view.error = tables
            .load(ruleset)
            .err()
            .map(|error| format!("cannot load the rules of network policy: {error}"));
        view.error_count += u64::from(view.error.is_some());
        view.lacks_bridge_netfilter = !has_netfilter;
        (view.rules, view.elements) = (ruleset.rule_count(), ruleset.element_count());
        view.error.is_some() || tables.is_intact()
    }
}
