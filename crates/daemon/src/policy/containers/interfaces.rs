//! The container interfaces that have nftables chains, and how they are synchronised with the endpoint table. Every
//! call blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use host::{EndpointId, Entry, Placement, Port, display_name};
use linux::socket::host_ports::Reservation;
use platform::random;
use platform::task::Task;
use policy::Direction;
use policy::containers::{EGRESS, INGRESS, Member, Options, isolation_chain};
use wire::{Cidr, Ipv4Cidr};

use super::ports;
use super::records::Record;
use super::relay::Relay;
use crate::endpoint::published::published;

/// The interface of a container.
#[derive(Debug)]
pub(super) struct Interface {
    pub(super) record: Record,
    /// The interface as the rule compiler sees it.
    pub(super) member: Member,
    pub(super) id: EndpointId,
    /// The name that users know it by.
    pub(super) name: String,
    /// The sockets of its published ports, unless they are still to be bound.
    pub(super) reservations: Option<Vec<Reservation>>,
    /// The tasks that serve IPv6 clients on those sockets, once they are started.
    pub(super) relays: Option<Vec<Task>>,
    /// Docker's key of its container's sandbox, if it has joined that under this daemon.
    pub(super) sandbox: Option<String>,
    /// The indexes of the host's links into its namespace when `other_links` was read.
    pub(super) host_ends: Vec<u32>,
    /// The other links in the container's network namespace.
    pub(super) other_links: Vec<OtherLink>,
    /// The names of the other links that bypass its rules.
    pub(super) bypasses: Vec<String>,
    /// The names of the other links that would bypass its rules, but are cut off.
    pub(super) cut_off: Vec<String>,
    /// The entry of the endpoint table at the last synchronisation. The table replaces an entry when it changes, so
    /// an equal pointer means that nothing has changed.
    synced_entry: Option<Arc<Entry>>,
}

/// Another link in the namespace of an interface with rules.
#[derive(Debug)]
pub(super) struct OtherLink {
    pub(super) name: String,
    pub(super) is_up: bool,
    /// The index and the name of its other end, if that is on the host.
    pub(super) host_end: Option<(u32, String)>,
    /// Whether it certainly leads out of the container. A veth to any other namespace may lead to a nested container.
    pub(super) leaves_container: bool,
}

impl Interface {
    /// Creates the interface of a record. If the record's options cannot be parsed, the interface gets rules that
    /// allow nothing.
    pub(super) fn new(port: String, record: Record, domain: Option<&str>) -> Self {
        let options = Options::parse(&record.keys, domain).unwrap_or_else(|why| {
            tracing::warn!(
                port,
                "a container is cut off, because its rules are no longer valid: {why}"
            );
            Options::closed()
        });
        let id = EndpointId::parse(&record.endpoint);
        Self {
            member: Member {
                serial: record.serial,
                mac: record
                    .mac
                    .parse()
                    .unwrap_or(wire::ethernet::MacAddr([0; 6])),
                addresses: record
                    .addresses
                    .iter()
                    .filter_map(|text| text.parse().ok())
                    .collect(),
                netns_id: None,
                options: Arc::new(options),
                published: published(&record.ports),
                has_default_route: record.has_default_route,
                // A runtime that adds endpoints gives them their gateway, with or without rules.
                has_gateway_for_rules: record.has_default_route && id.managed().is_none(),
                cut_off_links: Vec::new(),
                port: port.clone(),
            },
            id,
            name: port,
            reservations: None,
            bypasses: Vec::new(),
            cut_off: Vec::new(),
            synced_entry: None,
            relays: None,
            sandbox: None,
            host_ends: Vec::new(),
            other_links: Vec::new(),
            record,
        }
    }

    /// Creates the interface for a bridge port that was attached before policy was turned on, or by another program.
    /// Returns `None` while the port is not in use. Before this daemon's first load (`is_first_load`), nftables may still
    /// have isolation chains for the port. Then its record was lost, and those directions allow nothing.
    pub(super) fn adopt(
        entry: &Entry,
        port: &Port,
        taken: &BTreeSet<Ipv4Addr>,
        is_first_load: bool,
    ) -> Option<Self> {
        let peer = port.peer.as_ref().filter(|_| port.is_on_bridge)?;
        let addresses = entry
            .placed(Placement::Interface)
            .filter(|cidr| peer.addresses.contains(cidr));
        let addresses = addresses
            .filter_map(Cidr::ipv4)
            .filter(|cidr| !taken.contains(&cidr.address()));
        let addresses = Vec::from_iter(addresses.map(|cidr| cidr.to_string()));

        let directions = [(INGRESS, Direction::Ingress), (EGRESS, Direction::Egress)].into_iter();
        let closed = directions.filter(|(_, direction)| {
            is_first_load
                && linux::netfilter::policy_tables::has_chain(&isolation_chain(
                    &port.name, *direction,
                ))
        });
        let keys = BTreeMap::from_iter(closed.map(|(key, _)| (key.to_owned(), "none".to_owned())));
        if !keys.is_empty() {
            let container = display_name(&port.tag);
            tracing::warn!(
                container,
                "the rules of the container are lost, so they allow nothing: start it again"
            );
        } else if addresses.is_empty() {
            return None;
        }

        let record = Record {
            endpoint: entry.id.to_string(),
            serial: new_serial(),
            mac: peer.mac.to_string(),
            addresses,
            keys,
            ..Record::default()
        };
        Some(Self::new(port.name.clone(), record, None))
    }

    /// Removes addresses that another interface gets. Returns whether its record has changed.
    pub(super) fn remove_addresses(&mut self, addresses: &[Ipv4Cidr]) -> bool {
        let is_kept = |cidr: &Ipv4Cidr| {
            addresses
                .iter()
                .all(|other| other.address() != cidr.address())
        };
        let before = self.record.addresses.len();
        self.record
            .addresses
            .retain(|text| text.parse().is_ok_and(|cidr| is_kept(&cidr)));
        self.member.addresses.retain(is_kept);

        let has_changed = self.record.addresses.len() < before;
        if has_changed {
            self.synced_entry = None;
        }
        has_changed
    }

    /// Updates the interface from its entry in the endpoint table. Returns `false` if the interface is gone for good.
    /// A veth that was deleted while its container still runs does not count as gone, because it is created again.
    pub(super) fn sync_with_entry(&mut self, entry: Option<&Arc<Entry>>) -> bool {
        if let (Some(entry), Some(synced_entry)) = (entry, &self.synced_entry)
            && Arc::ptr_eq(entry, synced_entry)
        {
            return true;
        }
        self.synced_entry = entry.cloned();

        let entry = entry.map(Arc::as_ref);
        let port = entry.and_then(|entry| {
            entry
                .ports
                .values()
                .find(|port| port.name == self.member.port)
        });

        // An address counts while both the record and the table have it.
        self.member.addresses.clear();
        self.record.addresses.retain(|text| {
            let (Ok(cidr), Some(entry)) = (text.parse::<Ipv4Cidr>(), entry) else {
                return false;
            };
            let address = cidr.address().into();
            let counts = entry
                .interface_addresses()
                .any(|known| known.address() == address);
            self.member.addresses.extend(counts.then_some(cidr));
            counts || entry.was_admitted_with(address)
        });
        if self.record.addresses.is_empty() {
            self.unpublish();
        }

        let peer = port.and_then(|port| port.peer.as_ref());
        let is_client = entry.is_some_and(|entry| entry.id.is_client());
        self.member.netns_id = peer.filter(|_| !is_client).map(|peer| peer.netns_id);
        if let Some(name) = entry.and_then(Entry::name) {
            self.name = name;
        }
        port.is_some() || !self.member.addresses.is_empty()
    }

    /// Releases its published ports.
    pub(super) fn unpublish(&mut self) {
        self.record.ports.clear();
        self.member.published.clear();
        self.reservations = None;
        self.relays = None;
    }

    /// Binds the published ports if they are not bound, and starts their relays. After a restart the previous daemon
    /// may still hold the ports, in which case a later call tries again.
    pub(super) fn serve_ports(&mut self, relay: &Relay) {
        if self.reservations.is_none() && ports::is_held_by_daemon(&self.id) {
            self.reservations = ports::bind_held(&self.member.published).ok();
        }
        if self.relays.is_none()
            && let Some(reservations) = &self.reservations
        {
            self.relays = Some(relay.start(&self.member, reservations));
        }
    }
}

/// Returns a number for [`Record::serial`].
pub(super) fn new_serial() -> u64 {
    random::bytes().map_or_default(u64::from_le_bytes)
}
