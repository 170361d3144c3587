//! The interfaces that have chains in the kernel, and how they follow the endpoint table. Every call blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use host::{EndpointId, Entry, Placement, Port, display_name};
use linux::host_ports::Reservation;
use linux::netlink::Netlink;
use policy::Direction;
use policy::containers::{EGRESS, INGRESS, Member, Options, isolation_chain};
use wire::{Cidr, Ipv4Cidr};

use super::ports;
use super::records::Record;
use crate::base::random;

/// The interface of a container.
#[derive(Debug)]
pub(super) struct Interface {
    pub(super) record: Record,
    /// What the compiler gets.
    pub(super) member: Member,
    pub(super) id: EndpointId,
    /// The name that users know it by.
    pub(super) name: String,
    /// The sockets of its published ports, unless they are still to be bound.
    pub(super) reservations: Option<Vec<Reservation>>,
    /// The other interfaces in its namespace that lead past its rules.
    pub(super) bypasses: Vec<String>,
    /// Whether `bypasses` was determined after its last admission.
    pub(super) is_examined: bool,
    /// The MAC address that it has now, which the container may have changed.
    pub(super) current_mac: Option<wire::ethernet::MacAddr>,
}

impl Interface {
    /// Creates the interface of a record. One whose options cannot be read is closed.
    pub(super) fn new(port: String, record: Record, domain: Option<&str>) -> Self {
        let options = Options::parse(&record.keys, domain).unwrap_or_else(|why| {
            tracing::warn!(
                port,
                "a container is cut off, because its rules are no longer valid: {why}"
            );
            Options::closed()
        });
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
                    .filter_map(|it| it.parse().ok())
                    .collect(),
                netns_id: None,
                options: Arc::new(options),
                published: ports::published(&record.ports),
                has_default_route: record.has_default_route,
                port: port.clone(),
            },
            id: EndpointId::parse(&record.endpoint),
            name: port,
            reservations: None,
            bypasses: Vec::new(),
            is_examined: false,
            current_mac: None,
            record,
        }
    }

    /// Creates the interface for a port that was attached before policy was turned on, or by another program. Returns `None`
    /// while it is not in use. If the kernel still isolates it, its record was lost, and it is closed.
    pub(super) fn adopt(
        entry: &Entry,
        port: &Port,
        taken: &BTreeSet<Ipv4Addr>,
        is_first: bool,
    ) -> Option<Self> {
        let peer = port.peer.as_ref().filter(|_| port.is_on_bridge)?;
        let addresses = entry
            .placed(Placement::Interface)
            .filter(|it| peer.addresses.contains(it));
        let addresses = addresses
            .filter_map(Cidr::ipv4)
            .filter(|it| !taken.contains(&it.address()));
        let addresses = Vec::from_iter(addresses.map(|it| it.to_string()));
        let directions = [(INGRESS, Direction::Ingress), (EGRESS, Direction::Egress)].into_iter();
        let closed = directions.filter(|(_, direction)| {
            is_first && linux::policy_tables::has_chain(&isolation_chain(&port.name, *direction))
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

    /// Takes addresses away that another interface gets.
    pub(super) fn give_up(&mut self, addresses: &[Ipv4Cidr]) -> bool {
        let is_kept = |cidr: &Ipv4Cidr| addresses.iter().all(|it| it.address() != cidr.address());
        let before = self.record.addresses.len();
        self.record
            .addresses
            .retain(|it| it.parse().is_ok_and(|it| is_kept(&it)));
        self.member.addresses.retain(is_kept);
        self.record.addresses.len() < before
    }

    /// Follows the entry of its endpoint. Returns `false` if the interface has ended. One that was deleted while its
    /// container lives has not, because it is created again.
    pub(super) fn follow(&mut self, entry: Option<&Entry>) -> bool {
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
        self.member.netns_id = peer.map(|peer| peer.netns_id);
        self.current_mac = peer.map(|peer| peer.mac);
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
    }

    /// Binds the published ports again after a start of the daemon. Its predecessor may still hold them.
    pub(super) fn reserve_ports(&mut self) {
        if self.reservations.is_none() && ports::is_held_by_daemon(&self.id) {
            let all = self.member.published.iter().map(ports::bind);
            let all = all.collect::<Result<Vec<_>, _>>().ok();
            self.reservations = all.map(|it| it.into_iter().flatten().collect());
        }
    }

    /// Looks for other interfaces that leave its namespace. `isolated` has the MAC addresses of all that have rules.
    pub(super) fn find_bypasses(&mut self, netlink: &mut Netlink, isolated: &BTreeSet<[u8; 6]>) {
        let netns_id = self
            .member
            .netns_id
            .filter(|_| self.member.options.has_rules());
        let links = netns_id
            .and_then(|id| netlink.links_in(id).ok())
            .unwrap_or_default();
        let leaving = links
            .into_iter()
            .filter(|it| it.up && it.peer_netns_id.is_some());
        let leaving = leaving.filter(|it| it.mac.is_none_or(|mac| !isolated.contains(&mac.0)));
        self.is_examined = true;
        self.bypasses = leaving.map(|it| it.name).collect();
    }
}

/// Returns a number for [`Record::serial`].
pub(super) fn new_serial() -> u64 {
    random::bytes().map(u64::from_le_bytes).unwrap_or_default()
}
