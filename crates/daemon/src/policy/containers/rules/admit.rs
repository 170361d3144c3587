//! Records a new interface and loads its rules, before it is up.

use std::net::Ipv4Addr;

use linux::netlink::conntrack::delete_udp_entries_to;
use policy::Protocol;
use policy::containers::{Options, PublishedPort};
use wire::{Cidr, Ipv4Cidr};

use super::ContainerRules;
use crate::endpoint::Candidate;
use crate::policy::containers::interfaces::{Interface, new_serial};
use crate::policy::containers::ports::{self, PortError};
use crate::policy::containers::records::Record;
use crate::policy::enforcer::{Enforcer, warn_on_failure};

/// Why an interface is not admitted.
pub(in crate::policy::containers) enum Refusal {
    /// Another attempt may succeed.
    ForNow(String),
    ForGood(String),
}

impl Enforcer<ContainerRules> {
    /// Returns the addresses whose connections began under other rules, or with another holder.
    pub(in crate::policy::containers) fn admit(
        &mut self,
        candidate: Candidate,
    ) -> Result<Vec<Ipv4Addr>, Refusal> {
        if !self.source.follow_endpoints() {
            return Err(Refusal::ForNow(
                "network policy is not ready; see 'weft status'".to_owned(),
            ));
        }
        let port = candidate.port.clone();
        let addresses = Vec::from_iter(candidate.addresses.iter().copied().filter_map(Cidr::ipv4));
        let old = self
            .source
            .interfaces
            .get(&port)
            .filter(|it| !candidate.is_new && it.id == candidate.id);
        let mut record = merged(old.map(|it| &it.record), &candidate, &addresses);
        // Connections that began under other rules, or with another holder of the address, must not count as established.
        let forgotten = record.addresses.iter().filter(|address| {
            old.is_none_or(|it| {
                it.record.keys != record.keys || !it.record.addresses.contains(address)
            })
        });
        let forgotten =
            Vec::from_iter(forgotten.filter_map(|it| Some(it.parse::<Ipv4Cidr>().ok()?.address())));
        let options = Options::parse(&record.keys, self.source.domain.as_deref())
            .map_err(Refusal::ForGood)?;
        if options.has_rules() && !linux::bridge_netfilter::is_loaded() {
            return Err(Refusal::ForGood(format!(
                "cannot enforce the container's rules, because {}",
                linux::bridge_netfilter::MISSING
            )));
        }
        let mut reservations = None;
        if record.ports.is_empty() && !candidate.confinement.ports.is_empty() {
            let chosen = self.choose_ports(&candidate)?;
            (record.ports, reservations) = (chosen.0, Some(chosen.1));
        }
        let saved = self.source.records.put(&port, &record);
        saved.map_err(|error| {
            Refusal::ForGood(format!("cannot record the container's rules: {error}"))
        })?;
        let mut interface = Interface::new(port.clone(), record, self.source.domain.as_deref());
        interface.reservations = reservations;
        let published = interface.member.published.clone();
        for (other, former) in self
            .source
            .interfaces
            .iter_mut()
            .filter(|(other, _)| **other != port)
        {
            if former.give_up(&addresses) {
                self.source.records.update([(other, Some(&former.record))]);
            }
        }
        self.load_for(interface)?;
        forget_udp_flows(&published);
        Ok(forgotten)
    }

    /// Loads the rules with a new or changed interface. After a failure, the earlier state holds again.
    fn load_for(&mut self, interface: Interface) -> Result<(), Refusal> {
        let port = interface.member.port.clone();
        let before = self.source.interfaces.insert(port.clone(), interface);
        // This names the interface and its namespace, which would otherwise cause a second load.
        self.source.follow_endpoints();
        let refusal = if !self.enforce_now() {
            Refusal::ForNow("another program keeps changing the rules of network policy".to_owned())
        } else if let Some(error) = &self.status.error
            && self.needs_tables()
        {
            Refusal::ForGood(error.clone())
        } else if self.source.view.crowded_out.contains(&port) {
            Refusal::ForGood(format!(
                "the container's rules do not fit: {}",
                policy::no_room()
            ))
        } else {
            return Ok(());
        };
        self.source
            .records
            .update([(&port, before.as_ref().map(|it| &it.record))]);
        self.source.interfaces.remove(&port);
        self.source.interfaces.extend(before.map(|it| (port, it)));
        Err(refusal)
    }

    /// Returns whether a new interface has to wait for the tables. On a host that has never been able to load them, containers
    /// start as long as none has rules or ports.
    fn needs_tables(&self) -> bool {
        let mut members = self
            .source
            .interfaces
            .values()
            .map(|interface| &interface.member);
        self.has_had_tables
            || members.any(|member| member.options.has_rules() || !member.published.is_empty())
    }

    fn choose_ports(
        &mut self,
        candidate: &Candidate,
    ) -> Result<
        (
            Vec<api::v1::endpoint::PublishedPort>,
            Vec<linux::host_ports::Reservation>,
        ),
        Refusal,
    > {
        // A restarted container takes its ports from its old interface, and Podman asks each network for the same ones.
        let container = candidate.id.managed().map(|it| it.container());
        let earlier = self
            .source
            .interfaces
            .values_mut()
            .filter(|it| it.id == candidate.id);
        earlier.for_each(Interface::unpublish);
        let others = self.source.interfaces.iter().filter(|(_, it)| {
            container.is_none() || it.id.managed().map(|it| it.container()) != container
        });
        let taken =
            others.flat_map(|(port, it)| it.member.published.iter().map(|it| (port.as_str(), it)));
        let taken = Vec::from_iter(taken);
        ports::choose(&candidate.id, &candidate.confinement.ports, &taken).map_err(|error| match error {
            // That container may just have ended.
            PortError::Published(owner, port) => Refusal::ForNow(format!(
                "cannot publish {port}: the container {} has that port of the host; stop it, or publish another port",
                self.source.interfaces[&owner].name
            )),
            PortError::Other(why) => Refusal::ForGood(why),
        })
    }
}

/// Returns the record for a request. An interface that exists keeps its MAC address, and all that the request does not name.
fn merged(old: Option<&Record>, candidate: &Candidate, addresses: &[Ipv4Cidr]) -> Record {
    let mut record = old.cloned().unwrap_or_else(|| Record {
        endpoint: candidate.id.to_string(),
        serial: new_serial(),
        mac: candidate.mac.to_string(),
        ..Record::default()
    });
    for address in addresses.iter().map(ToString::to_string) {
        if !record.addresses.contains(&address) {
            record.addresses.push(address);
        }
    }
    record.keys.extend(candidate.confinement.keys.clone());
    record.has_default_route |= candidate.has_default_route;
    record
}

fn forget_udp_flows(published: &[PublishedPort]) {
    let udp = Vec::from_iter(published.iter().filter(|it| it.protocol == Protocol::Udp));
    let has_port = |port| udp.iter().any(|it| it.host_ports.contains(&port));
    if !udp.is_empty() {
        warn_on_failure(delete_udp_entries_to(&has_port));
    }
}
