//! The rules of this host's containers. Every call blocks.

mod admit;
mod learn;
mod other_networks;
mod publish;
mod recheck;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dns_server::Dns;
use linux::netfilter::nft::NftError;
use linux::netfilter::policy_tables::{self, PolicyTables};
use linux::netfilter::tables::{PUBLISHING, Table};
use names::ZoneChange;
use platform::clock;
use platform::store::StoreError;
use policy::Ruleset;
use policy::containers::{Compiler, Learned, Member, Options, Settings};
use wire::{Ipv4Cidr, Ipv6Prefix};

use super::interfaces::Interface;
use super::records::Records;
use super::relay::Relay;
use crate::endpoint::Endpoints;
use crate::policy::enforcer::{Enforcer, IsForbidden, RuleSource};

/// The interval between searches for other interfaces by which a container could bypass its rules.
const SEARCH_PERIOD: Duration = Duration::from_secs(5);
/// The interval between renewals of learned addresses.
const RENEWAL_PERIOD: Duration = Duration::from_secs(20);

/// Why an interface is not admitted.
pub(super) enum Refusal {
    /// Another attempt may succeed.
    ForNow(String),
    /// The request may succeed once the host is repaired.
    HostFault(String),
    /// The request itself is wrong.
    ForGood(String),
}

/// The interfaces as of the last compilation.
#[derive(Debug, Clone, Default)]
pub(super) struct View {
    /// Whether this daemon has compiled the rules, and tried to load them.
    pub(super) is_compiled: bool,
    pub(super) interfaces: Vec<InterfaceView>,
    /// The options of the containers that have egress rules, by address.
    pub(super) egress: BTreeMap<Ipv4Addr, Arc<Options>>,
    /// The bridge ports whose rules exceed the host's limits on nftables rules, sets and elements.
    pub(super) crowded_out: BTreeSet<String>,
}

/// An interface as the status shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct InterfaceView {
    pub(super) name: String,
    pub(super) member: Member,
    pub(super) bypasses: Vec<String>,
    pub(super) cut_off: Vec<String>,
}

/// What the last ruleset was compiled from, apart from the names.
#[derive(Default, PartialEq, Eq)]
struct Inputs {
    members: Vec<Member>,
    dns_addresses: Vec<SocketAddr>,
}

pub(super) struct ContainerRules {
    pub(super) compiler: Compiler,
    /// The addresses that domain rules currently allow, from DNS responses.
    pub(super) learned: Learned,
    /// By their bridge ports.
    pub(super) interfaces: BTreeMap<String, Interface>,
    /// Whether `--policy` is given.
    is_on: bool,
    /// The domain of Weft's DNS, unless DNS is off.
    domain: Option<String>,
    records: Records,
    /// Absent until the daemon serves, and again once a daemon without `--policy` has removed the tables.
    endpoints: Option<Endpoints>,
    dns: Option<Dns>,
    /// Absent without `--policy`.
    relay: Option<Relay>,
    /// Absent until the first compilation.
    inputs: Option<Inputs>,
    /// The addresses that have lost a DNS name which rules mention, and whose conntrack entries are still to be
    /// deleted.
    lost_addresses: BTreeSet<Ipv4Addr>,
    /// Whether `route_localnet` may be on for the sake of published ports. The CNI plugin `portmap` sets it too.
    routes_localnet: bool,
    /// Whether this daemon has loaded the rules at least once.
    has_loaded: bool,
    /// When the next full search for containers' other interfaces is due.
    search_at: Instant,
    /// When the next renewal of learned addresses is due.
    renew_at: Instant,
    view: Arc<View>,
}

impl Enforcer<ContainerRules> {
    /// Like [`open`](Self::open), and takes over the addresses in the sets.
    pub(super) fn start(
        &mut self,
        endpoints: Endpoints,
        dns: Option<Dns>,
        relay: Relay,
    ) -> io::Result<OwnedFd> {
        let notifications = self.open()?;
        let rules = &mut self.source;
        if rules.is_on {
            rules.records.set_policy_on(true);
            rules.relay = Some(relay);
        }
        rules.inherit_sets();
        rules.endpoints = Some(endpoints);
        rules.dns = dns;
        Ok(notifications)
    }

    /// Synchronises the interfaces with the endpoint table, and then does what [`enforce`](Self::enforce) does.
    pub(super) fn reconcile(&mut self) -> bool {
        let rules = &mut self.source;
        if !rules.sync_with_endpoints() {
            return true;
        }
        if !rules.is_on && rules.interfaces.is_empty() {
            rules.turn_off();
            self.close();
            return true;
        }

        let now = clock::now();
        let is_search_due = rules.search_at <= now;
        if is_search_due {
            rules.search_at = now + SEARCH_PERIOD;
        }
        rules.find_other_links(is_search_due);
        rules.serve_ports();
        let is_settled = self.enforce();

        if self.source.renew_at <= now && self.status.error.is_none() {
            self.source.renew_at = now + RENEWAL_PERIOD;
            self.renew_used_addresses();
        }
        is_settled
    }
}

impl ContainerRules {
    pub(super) fn new(
        settings: Settings,
        domain: Option<String>,
        records: Records,
        is_on: bool,
    ) -> Result<Self, StoreError> {
        let stored = records.load()?;
        let routes_localnet = stored.values().any(|record| !record.ports.is_empty());
        let interfaces = stored.into_iter().map(|(port, record)| {
            (
                port.clone(),
                Interface::new(port, record, domain.as_deref()),
            )
        });

        let mut rules = Self {
            compiler: Compiler::new(settings),
            learned: Learned::default(),
            interfaces: interfaces.collect(),
            is_on,
            domain,
            records,
            endpoints: None,
            dns: None,
            relay: None,
            inputs: None,
            lost_addresses: BTreeSet::new(),
            routes_localnet,
            has_loaded: false,
            search_at: clock::now(),
            renew_at: clock::now(),
            view: Arc::default(),
        };
        rules.update_view();
        Ok(rules)
    }

    /// Reads the addresses that an earlier daemon has left in the sets of names and domains.
    fn inherit_sets(&mut self) {
        let now = clock::now();
        self.routes_localnet |= policy_tables::has_chain("loopback_guard");
        let read = |set: &str| policy_tables::addresses_in(set).unwrap_or_default();
        let members = self.interfaces.values().map(|interface| &interface.member);
        for (pattern, set) in BTreeMap::from_iter(members.clone().flat_map(Member::name_sets)) {
            for element in read(&set) {
                let address = wire::embedded_ipv4(element.address);
                self.compiler.names.inherit(address, pattern, now);
            }
        }

        for member in members {
            let renewal = self.learned.renewal_timeout(member, now);
            for set in member.learned_sets() {
                for element in [false, true]
                    .into_iter()
                    .flat_map(|is_ipv6| read(&set.name(is_ipv6)))
                {
                    // The first load replaces the set, which resets the counters that show which addresses were used.
                    // So those addresses are renewed now.
                    let mut left = element.expires_in.unwrap_or_default();
                    if element.was_used {
                        left = left.max(renewal);
                    }
                    self.learned
                        .insert(set.clone(), element.address, now + left);
                }
            }
        }
    }

    fn serve_ports(&mut self) {
        if let Some(relay) = &self.relay {
            for interface in self.interfaces.values_mut() {
                interface.serve_ports(relay);
            }
        }
    }

    fn members(&self) -> impl Iterator<Item = &Member> + Clone {
        self.interfaces.values().map(|interface| &interface.member)
    }

    /// Returns all addresses at which Weft's DNS server listens.
    pub(super) fn dns_servers(&self) -> Vec<SocketAddr> {
        self.dns.as_ref().map_or_default(Dns::addresses)
    }

    /// Returns the addresses at which containers may always ask Weft's DNS server.
    pub(super) fn dns_addresses(&self) -> Vec<SocketAddr> {
        let mut addresses = self.dns_servers();
        addresses.retain(|address| !address.ip().is_unspecified() && !address.ip().is_loopback());
        addresses.sort();
        addresses.dedup();
        addresses
    }

    /// Returns the interface that has an address.
    pub(super) fn holder_of(&self, address: IpAddr) -> Option<&Interface> {
        let address = self.compiler.settings().families.allocation_of(address)?;
        self.interfaces.values().find(|interface| {
            let addresses = &interface.member.addresses;
            addresses.iter().any(|cidr| cidr.address() == address)
        })
    }

    /// Drops the interfaces that have ended, and adopts those that were not admitted. Returns whether the table could be read.
    fn sync_with_endpoints(&mut self) -> bool {
        let Some(entries) = self.endpoints.as_ref().and_then(Endpoints::entries) else {
            return false;
        };
        let mut changed = BTreeSet::new();

        let addresses = self.members().flat_map(|member| &member.addresses);
        let taken = BTreeSet::from_iter(addresses.map(Ipv4Cidr::address));
        for entry in entries.values().filter(|_| self.is_on) {
            for port in entry.ports.values() {
                if !self.interfaces.contains_key(&port.name)
                    && let Some(interface) = Interface::adopt(entry, port, &taken, !self.has_loaded)
                {
                    self.interfaces.insert(port.name.clone(), interface);
                    changed.insert(port.name.clone());
                }
            }
        }

        self.interfaces.retain(|port, interface| {
            let size = |interface: &Interface| {
                interface.record.addresses.len() + interface.record.ports.len()
            };
            let size_before = size(interface);
            let exists = interface.sync_with_entry(entries.get(&interface.id));
            let is_kept = exists && (self.is_on || interface.member.options.has_rules());
            if !is_kept || size(interface) != size_before {
                changed.insert(port.clone());
            }
            is_kept
        });

        if !changed.is_empty() {
            let record = |port| {
                self.interfaces
                    .get(port)
                    .map(|interface: &Interface| &interface.record)
            };
            self.records
                .update(changed.iter().map(|port| (port, record(port))));
            self.learned
                .retain(self.interfaces.values().map(|interface| &interface.member));
        }
        true
    }

    /// Removes all that `--policy` has changed on the host.
    fn turn_off(&mut self) {
        self.set_route_localnet(false);
        match policy_tables::remove() {
            Ok(()) => self.records.set_policy_on(false),
            Err(error) => tracing::warn!(%error, "cannot remove the rules of network policy"),
        }
        self.endpoints = None;
        self.view = Arc::default();
    }

    fn set_route_localnet(&mut self, is_on: bool) {
        // Containers that have started before `--policy` was given may still need it.
        if is_on || self.routes_localnet && !PUBLISHING.into_iter().any(Table::has_rules) {
            linux::system::sysctl::set_route_localnet(&self.compiler.settings().bridge, is_on);
        }
        self.routes_localnet = is_on;
    }

    /// Brings the view's interfaces up to date.
    fn update_view(&mut self) {
        let shown = self.interfaces.values().map(|interface| InterfaceView {
            name: interface.name.clone(),
            member: interface.member.clone(),
            bypasses: interface.bypasses.clone(),
            cut_off: interface.cut_off.clone(),
        });
        let shown = Vec::from_iter(shown);
        if shown != self.view.interfaces {
            let view = Arc::make_mut(&mut self.view);
            let members = shown.iter().map(|interface| &interface.member);
            let isolated =
                members.filter(|member| member.options.rules(policy::Direction::Egress).is_some());
            let egress = isolated.flat_map(|member| {
                member
                    .addresses
                    .iter()
                    .map(|cidr| (cidr.address(), Arc::clone(&member.options)))
            });
            view.egress = egress.collect();
            view.interfaces = shown;
        }
    }
}

impl RuleSource for ContainerRules {
    /// The changes of names.
    type Inbox = Vec<ZoneChange>;
    type Mail = Vec<ZoneChange>;
    type View = View;

    const CHECK_PERIOD: Duration = Duration::from_secs(1);

    fn take_mail(inbox: &mut Vec<ZoneChange>) -> Vec<ZoneChange> {
        std::mem::take(inbox)
    }

    fn apply(&mut self, changes: Vec<ZoneChange>) {
        let names = &mut self.compiler.names;
        let now = clock::now();
        for change in changes.iter().filter(|_| self.is_on) {
            let Some(record) = change.live_record() else {
                continue;
            };
            let (address, Some(name)) = (record.address, record.policy_name()) else {
                continue;
            };
            match change {
                ZoneChange::Added(_) => names.add(address, name.to_owned(), now),
                ZoneChange::Removed(_) => names.remove(address, name),
                ZoneChange::Hidden(_) => names.hide(address, name, now),
                ZoneChange::Remembered(_) | ZoneChange::Outlook(_) => {}
            }
        }
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&self.view)
    }

    fn compile(&mut self, has_bridge_netfilter: bool, lacks_rules: bool) -> Option<Ruleset> {
        self.compiler.names.handle_timeout(clock::now());
        let members = self.interfaces.values().map(|interface| &interface.member);
        let (have_names_changed, lost_addresses) = self.compiler.follow_names(members);
        self.lost_addresses.extend(lost_addresses);
        self.classify_other_links();
        self.update_view();

        let mut inputs = Inputs {
            members: self.members().cloned().collect(),
            dns_addresses: self.dns_addresses(),
        };
        if !self.is_on {
            for member in &mut inputs.members {
                member.published.clear();
            }
        }
        if !lacks_rules && !have_names_changed && self.inputs.as_ref() == Some(&inputs) {
            return None;
        }

        let compiled = self.compiler.compile(
            &Vec::from_iter(&inputs.members),
            &inputs.dns_addresses,
            self.is_on && has_bridge_netfilter,
        );
        let view = Arc::make_mut(&mut self.view);
        view.crowded_out = compiled.crowded_out;
        view.is_compiled = true;
        self.inputs = Some(inputs);
        Some(compiled.ruleset)
    }

    fn load(&mut self, tables: &mut PolicyTables, ruleset: &Ruleset) -> Result<(), NftError> {
        // `route_localnet` is on only while the rules that guard it are loaded.
        let publishes = self.is_on
            && self
                .members()
                .any(|member| !member.published.is_empty() && !member.addresses.is_empty());
        if !publishes {
            self.set_route_localnet(false);
        }
        let loaded = tables.load_with(ruleset, || self.learned.elements(clock::now()));
        if publishes {
            self.set_route_localnet(loaded.is_ok());
        }

        self.has_loaded |= loaded.is_ok();
        loaded
    }

    fn forbidden_connections(&self) -> Option<IsForbidden<'_>> {
        Some(self.forbidden_connection_test())
    }

    fn isolated_addresses(&self) -> BTreeSet<Ipv4Addr> {
        self.members()
            .filter(|member| member.options.has_rules())
            .flat_map(|member| &member.addresses)
            .map(Ipv4Cidr::address)
            .collect()
    }

    fn take_lost_addresses(&mut self) -> BTreeSet<Ipv4Addr> {
        std::mem::take(&mut self.lost_addresses)
    }

    fn ipv6_prefix(&self) -> Option<Ipv6Prefix> {
        self.compiler.settings().families.prefix()
    }
}
