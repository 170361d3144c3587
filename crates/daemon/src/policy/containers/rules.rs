//! Keeps the containers' interfaces, compiles their rules and loads them. Every call blocks.

mod admit;
mod learn;
mod recheck;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use linux::netlink::Netlink;
use linux::netlink::conntrack::delete_entries_between;
use linux::policy_tables::{self, PolicyTables};
use names::ZoneChange;
use policy::containers::{Compiler, Learned, Member, Options, Settings};
use wire::Ipv4Cidr;

use super::interfaces::Interface;
use super::records::Records;
use crate::base::clock;
use crate::base::store::StoreError;
use crate::dns::Dns;
use crate::endpoint::Endpoints;
pub(super) use admit::Refusal;

/// The interval between searches for interfaces that lead past the rules, and between attempts to load after a failure.
const SLOW_PERIOD: Duration = Duration::from_secs(5);

/// What the enforcer has done last.
#[derive(Debug, Clone, Default)]
pub(super) struct View {
    pub(super) interfaces: Vec<Shown>,
    /// The options of the containers that have egress rules, by address.
    pub(super) egress: BTreeMap<Ipv4Addr, Arc<Options>>,
    pub(super) rules: usize,
    pub(super) elements: usize,
    /// Why the kernel does not have the rules.
    pub(super) error: Option<String>,
    pub(super) error_count: u64,
    pub(super) lacks_bridge_netfilter: bool,
    /// The bridge ports whose rules do not fit.
    pub(super) crowded_out: BTreeSet<String>,
}

/// An interface as the status shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Shown {
    pub(super) name: String,
    pub(super) member: Member,
    pub(super) bypasses: Vec<String>,
}

/// What the enforcer needs of a running daemon.
struct Opened {
    tables: PolicyTables,
    endpoints: Endpoints,
    dns: Option<Dns>,
}

/// What the last ruleset was compiled from, apart from the names.
#[derive(Default, PartialEq, Eq)]
struct Inputs {
    members: Vec<Member>,
    dns_addresses: Vec<SocketAddr>,
    can_enforce: bool,
}

pub(super) struct Enforcer {
    pub(super) compiler: Compiler,
    pub(super) learned: Learned,
    /// By their bridge ports.
    pub(super) interfaces: BTreeMap<String, Interface>,
    is_on: bool,
    domain: Option<String>,
    records: Records,
    /// Absent until the daemon serves, and again once a daemon without `--policy` has removed the tables.
    opened: Option<Opened>,
    /// Absent if the ruleset must be compiled again.
    inputs: Option<Inputs>,
    /// The addresses that have lost a name which rules mention, until their connections are forgotten.
    vacated: BTreeSet<Ipv4Addr>,
    has_loaded: bool,
    /// Whether an earlier daemon has left its tables, which shows that this host can load them.
    has_inherited: bool,
    slow_at: Instant,
    view: Arc<View>,
}

impl Enforcer {
    pub(super) fn new(
        settings: Settings,
        domain: Option<String>,
        records: Records,
        is_on: bool,
    ) -> Result<Self, StoreError> {
        let stored = records.load()?.into_iter();
        let interfaces = stored.map(|(port, record)| {
            (
                port.clone(),
                Interface::new(port, record, domain.as_deref()),
            )
        });
        let mut enforcer = Self {
            compiler: Compiler::new(settings),
            learned: Learned::default(),
            interfaces: interfaces.collect(),
            is_on,
            domain,
            records,
            opened: None,
            inputs: None,
            vacated: BTreeSet::new(),
            has_loaded: false,
            has_inherited: false,
            slow_at: clock::now(),
            view: Arc::default(),
        };
        enforcer.show();
        Ok(enforcer)
    }

    /// Takes over the tables of an earlier daemon, with the addresses in their sets. Returns a descriptor that signals changes
    /// of any table.
    pub(super) fn open(&mut self, endpoints: Endpoints, dns: Option<Dns>) -> io::Result<OwnedFd> {
        let (mut tables, now) = (PolicyTables::open()?, clock::now());
        self.has_inherited = tables.is_intact();
        if self.is_on {
            self.records.set_on(true);
            linux::bridge_netfilter::load();
        }
        let read = |set: &str| policy_tables::addresses_in(set).unwrap_or_default();
        let members = self.interfaces.values().map(|it| &it.member);
        for (pattern, set) in BTreeMap::from_iter(members.clone().flat_map(Member::name_sets)) {
            for (address, _) in read(&set) {
                self.compiler
                    .names
                    .inherit(wire::embedded_ipv4(address), pattern, now);
            }
        }
        for set in members.flat_map(Member::learned_sets) {
            for (address, left) in [false, true].into_iter().flat_map(|it| read(&set.name(it))) {
                self.learned
                    .insert(set.clone(), address, now + left.unwrap_or_default());
            }
        }
        let notifications = tables.notifications();
        self.opened = Some(Opened {
            tables,
            endpoints,
            dns,
        });
        notifications
    }

    pub(super) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view)
    }

    /// Returns the addresses at which containers may always ask Weft's DNS server.
    pub(super) fn dns_addresses(&self) -> Vec<SocketAddr> {
        let dns = self.opened.as_ref().and_then(|it| it.dns.as_ref());
        let mut addresses = dns.map(Dns::addresses).unwrap_or_default();
        addresses.retain(|it| !it.ip().is_unspecified() && !it.ip().is_loopback());
        addresses.sort();
        addresses.dedup();
        addresses
    }

    /// Returns the interface that has an address.
    pub(super) fn holder_of(&self, address: IpAddr) -> Option<&Interface> {
        let address = self.compiler.settings().families.allocation_of(address)?;
        let mut all = self.interfaces.values();
        all.find(|it| it.member.addresses.iter().any(|it| it.address() == address))
    }

    pub(super) fn apply(&mut self, changes: Vec<ZoneChange>) {
        let (names, now) = (&mut self.compiler.names, clock::now());
        for change in changes.iter().filter(|_| self.is_on) {
            let (ZoneChange::Added(record)
            | ZoneChange::Removed(record)
            | ZoneChange::Hidden(record)) = change;
            let (address, Some(name)) = (record.address, record.policy_name()) else {
                continue;
            };
            match change {
                ZoneChange::Added(_) => names.add(address, name.to_owned(), now),
                ZoneChange::Removed(_) => names.remove(address, name),
                ZoneChange::Hidden(_) => names.hide(address, name, now),
            }
        }
    }

    /// Follows the endpoint table, and makes the kernel have the right rules. Returns `false` if another program changed them
    /// meanwhile.
    pub(super) fn reconcile(&mut self) -> bool {
        if !self.follow_endpoints() {
            return true;
        }
        if self.slow_at <= clock::now() {
            self.slow_at = clock::now() + SLOW_PERIOD;
            self.inputs.take_if(|_| self.view.error.is_some());
            self.find_bypasses(true);
        }
        if self.is_on {
            self.interfaces
                .values_mut()
                .for_each(Interface::reserve_ports);
        } else if self.interfaces.is_empty() {
            self.turn_off();
        }
        self.enforce()
    }

    /// Drops the interfaces that have ended, and adopts those that were not admitted. Returns whether the table could be read.
    fn follow_endpoints(&mut self) -> bool {
        let Some(entries) = self.opened.as_ref().and_then(|it| it.endpoints.entries()) else {
            return false;
        };
        let (now, mut changed) = (clock::now(), BTreeSet::new());
        let addresses = self.interfaces.values().flat_map(|it| &it.member.addresses);
        let taken = BTreeSet::from_iter(addresses.map(Ipv4Cidr::address));
        for (entry, port) in entries
            .values()
            .flat_map(|it| it.ports.values().map(move |port| (it, port)))
        {
            if self.is_on
                && !self.interfaces.contains_key(&port.name)
                && let Some(interface) = Interface::adopt(entry, port, &taken, !self.has_loaded)
            {
                self.interfaces.insert(port.name.clone(), interface);
                changed.insert(port.name.clone());
            }
        }
        self.interfaces.retain(|port, interface| {
            let before = (
                interface.record.addresses.len(),
                interface.record.ports.len(),
            );
            let is_kept = interface.follow(entries.get(&interface.id).map(|it| &**it), now)
                && (self.is_on || interface.member.options.has_rules());
            if !is_kept
                || before
                    != (
                        interface.record.addresses.len(),
                        interface.record.ports.len(),
                    )
            {
                changed.insert(port.clone());
            }
            is_kept
        });
        if !changed.is_empty() {
            let record = |port| self.interfaces.get(port).map(|it: &Interface| &it.record);
            self.records
                .update(changed.iter().map(|port| (port, record(port))));
            self.learned
                .retain(self.interfaces.values().map(|it| &it.member));
        }
        true
    }

    /// Looks for ways past the rules of all containers, or only of those that were admitted since the last search.
    pub(super) fn find_bypasses(&mut self, of_all: bool) {
        let all = self.interfaces.values();
        let isolated = all.filter(|it| it.member.options.has_rules());
        let isolated = isolated.map(|it| it.current_mac.unwrap_or(it.member.mac).0);
        let isolated = BTreeSet::from_iter(isolated);
        if let Ok(mut netlink) = Netlink::open() {
            self.interfaces
                .values_mut()
                .filter(|it| of_all || !it.is_examined)
                .for_each(|it| it.find_bypasses(&mut netlink, &isolated));
        }
    }

    /// Removes all that `--policy` has changed on the host.
    fn turn_off(&mut self) {
        let bridge = &self.compiler.settings().bridge;
        linux::sysctl::set_route_localnet(bridge, false);
        let removed = policy_tables::remove()
            .map_err(anyhow::Error::from)
            .and_then(|()| {
                let mut netlink = Netlink::open()?;
                let bridge = netlink.require_link(bridge)?;
                Ok(netlink.clear_netfilter_calls(&bridge)?)
            });
        match removed {
            Ok(()) => self.records.set_on(false),
            Err(error) => tracing::warn!(%error, "cannot remove the rules of network policy"),
        }
        (self.opened, self.view) = (None, Arc::default());
    }

    /// Compiles and loads the rules, if anything has changed. Returns `false` if another program changed them meanwhile.
    fn enforce(&mut self) -> bool {
        let Some(is_intact) = self.opened.as_mut().map(|it| it.tables.is_intact()) else {
            return true;
        };
        self.compiler.names.handle_timeout(clock::now());
        let members = self.interfaces.values().map(|it| &it.member);
        let (is_renamed, vacated) = self.compiler.follow_names(members.clone());
        self.vacated.extend(vacated);
        let mut inputs = Inputs {
            members: members.cloned().collect(),
            dns_addresses: self.dns_addresses(),
            can_enforce: self.is_on && linux::bridge_netfilter::is_loaded(),
        };
        inputs
            .members
            .iter_mut()
            .filter(|_| !self.is_on)
            .for_each(|it| it.published.clear());
        let is_lost = !is_intact && self.has_loaded && self.view.error.is_none();
        if is_lost {
            tracing::warn!("another program changed the rules of network policy; restoring them");
        }
        let is_stale = is_lost || is_renamed || self.inputs.as_ref() != Some(&inputs);
        let is_settled = !is_stale || self.load(inputs);
        if is_stale && !is_intact && self.view.error.is_none() {
            self.recheck_connections();
        }
        self.show();
        self.forget_vacated();
        is_settled
    }

    fn load(&mut self, inputs: Inputs) -> bool {
        let Some(Opened { tables, .. }) = &mut self.opened else {
            return true;
        };
        let members = Vec::from_iter(&inputs.members);
        let compiled = self
            .compiler
            .compile(&members, &inputs.dns_addresses, inputs.can_enforce);
        // `route_localnet` is on only while the rules that guard it are loaded.
        let bridge = &self.compiler.settings().bridge;
        let publishes = members
            .iter()
            .any(|it| !it.published.is_empty() && !it.addresses.is_empty());
        if !publishes {
            linux::sysctl::set_route_localnet(bridge, false);
        }
        let loaded = tables.load_with(&compiled.ruleset, || self.learned.elements(clock::now()));
        if publishes {
            linux::sysctl::set_route_localnet(bridge, loaded.is_ok());
        }
        let view = Arc::make_mut(&mut self.view);
        view.error = loaded
            .err()
            .map(|error| format!("cannot load the rules of network policy: {error}"));
        view.error_count += u64::from(view.error.is_some());
        view.lacks_bridge_netfilter = self.is_on && !inputs.can_enforce;
        (view.rules, view.elements) = (
            compiled.ruleset.rule_count(),
            compiled.ruleset.element_count(),
        );
        view.crowded_out = compiled.crowded_out;
        self.has_loaded |= view.error.is_none();
        self.inputs = Some(inputs);
        view.error.is_some() || tables.is_intact()
    }

    /// Brings the view's interfaces up to date.
    fn show(&mut self) {
        let shown = self.interfaces.values().map(|it| Shown {
            name: it.name.clone(),
            member: it.member.clone(),
            bypasses: it.bypasses.clone(),
        });
        let shown = Vec::from_iter(shown);
        if shown != self.view.interfaces {
            let view = Arc::make_mut(&mut self.view);
            let members = shown.iter().map(|it| &it.member);
            let isolated =
                members.filter(|it| it.options.rules(policy::Direction::Egress).is_some());
            let egress = isolated.flat_map(|it| {
                it.addresses
                    .iter()
                    .map(|cidr| (cidr.address(), Arc::clone(&it.options)))
            });
            (view.egress, view.interfaces) = (egress.collect(), shown);
        }
    }

    /// Keeps the next holder of an address from continuing the connections that the last one had with isolated containers.
    fn forget_vacated(&mut self) {
        let members = self.interfaces.values().map(|it| &it.member);
        let isolated = members
            .filter(|it| it.options.has_rules())
            .flat_map(|it| &it.addresses);
        let (isolated, vacated) = (
            isolated.map(Ipv4Cidr::address),
            std::mem::take(&mut self.vacated),
        );
        let prefix = self.compiler.settings().families.prefix();
        if let Err(error) = delete_entries_between(&isolated.collect(), &vacated, prefix) {
            tracing::warn!(%error, "cannot delete connection-tracking entries");
        }
    }
}
