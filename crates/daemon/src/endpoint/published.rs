//! Publishes the ports of Podman's containers without container policy, which otherwise does that.
//!
//! The ports are in the endpoint's record, and are published for as long as the endpoint has an address.

use api::v1::endpoint::PublishedPort as Requested;
use host::{EndpointId, Placement};
use linux::netfilter::tables::PORTS;
use linux::netlink::conntrack::delete_udp_entries_to;
use policy::Protocol;
use policy::containers::{PublishedPort, Publisher, check_published, render_published};
use report::health::advice::Advice;
use wire::Cidr;

use super::addresses::AddressError;
use super::request::{Request, Target};
use super::steps::Steps;

/// Podman binds the ports of its containers itself, and reports one that is taken.
pub(crate) const PODMAN: &str = "podman";
pub(crate) const INVALID_PORT: &str =
    "a published port must be tcp, udp or sctp, and at most 65535";

/// Moves the ports of a Podman container from its request to its record. Those of any other container are an error.
pub(super) fn record_ports(target: &Target, request: &mut Request) -> Result<(), AddressError> {
    let is_of_podman = target
        .container
        .as_ref()
        .is_some_and(|container| container.runtime == PODMAN);
    let Some(record) = request.record.as_mut().filter(|_| is_of_podman) else {
        if request.confinement.ports.is_empty() {
            return Ok(());
        }
        return Err(AddressError::InvalidPolicy(format!(
            "without policy, Weft publishes only the ports of Podman's containers: leave the ports out, or {}",
            Advice::Set("policy", "true")
        )));
    };

    record.ports = std::mem::take(&mut request.confinement.ports);
    let converted = published(&record.ports);
    if converted.len() < record.ports.len() {
        return Err(AddressError::InvalidPolicy(INVALID_PORT.to_owned()));
    }
    check_published(&converted).map_err(AddressError::InvalidPolicy)
}

impl Steps {
    /// Follows the records and the addresses until the daemon stops. Start it after the table has been rebuilt.
    pub(super) async fn keep_ports_published(self) {
        let mut records = self.records.with_ports.subscribe();
        loop {
            let mut addresses = self.table.subscribe();
            let has_ports = !records.borrow_and_update().is_empty();
            self.publish_ports().await;
            tokio::select! {
                _ = records.changed() => {}
                _ = addresses.next_of_addresses(), if has_ports => {}
            }
        }
    }

    /// Returns once the ports of a new endpoint, if it has any, lead to it.
    pub(super) async fn publish_ports_of(&self, id: &EndpointId) {
        let ports = self
            .records
            .with_ports
            .borrow()
            .get(id)
            .map(|record| published(&record.ports));
        if let Some(ports) = ports {
            self.publish_ports().await;
            platform::task::run_blocking(move || forget_udp_flows(&ports)).await;
        }
    }

    async fn publish_ports(&self) {
        let this = self.clone();
        // The script is rendered on the host's thread, so that an older one cannot replace a newer one.
        let loaded = self.host.call(move |host| {
            host.publish_ports(PORTS, this.render_ports());
            Ok(())
        });
        // It fails only if the daemon is stopping.
        let _ = loaded.await;
    }

    /// Returns the script of the table, unless no port is published.
    fn render_ports(&self) -> Option<String> {
        let records = self.records.with_ports.borrow().clone();
        let ports = Vec::from_iter(records.values().map(|record| published(&record.ports)));
        let containers = Vec::from_iter(
            records
                .keys()
                .map(|id| id.managed().map(|id| id.container())),
        );

        let mut publishers = Vec::new();
        for (index, (id, record)) in records.iter().enumerate() {
            let entry = self.table.get(id);
            let mut addresses = entry
                .iter()
                .flat_map(|entry| entry.placed(Placement::Interface));
            let Some(cidr) = addresses.find_map(Cidr::ipv4) else {
                continue;
            };
            // A container on several networks might send its replies through another interface.
            let interfaces = containers
                .iter()
                .filter(|other| **other == containers[index]);
            publishers.push(Publisher {
                address: cidr.address(),
                ports: &ports[index],
                has_default_route: record.is_routed_by_host() && interfaces.count() == 1,
            });
        }

        let prefix = self.host.families.configured.prefix();
        (!publishers.is_empty())
            .then(|| render_published(PORTS.name, self.host.bridge(), prefix, &publishers))
    }
}

/// Converts ports whose host port has been chosen, and leaves out those with an unknown protocol.
pub(crate) fn published(chosen: &[Requested]) -> Vec<PublishedPort> {
    chosen
        .iter()
        .filter_map(|port| convert(port, port.host_port))
        .collect()
}

/// Converts a port, unless its protocol is unknown or its range too long.
pub(crate) fn convert(port: &Requested, host_port: u16) -> Option<PublishedPort> {
    Some(PublishedPort {
        protocol: Protocol::named(&port.protocol)?,
        host_address: port.host_address,
        host_ports: host_port..=host_port.checked_add(port.more)?,
        port: port.port,
    })
}

/// Deletes the conntrack entries of UDP flows that began before their port was published, and so would bypass DNAT.
pub(crate) fn forget_udp_flows(published: &[PublishedPort]) {
    let udp = Vec::from_iter(
        published
            .iter()
            .filter(|entry| entry.protocol == Protocol::Udp),
    );
    let has_port = |port| udp.iter().any(|entry| entry.host_ports.contains(&port));
    if !udp.is_empty()
        && let Err(error) = delete_udp_entries_to(&has_port)
    {
        tracing::warn!(%error, "cannot delete the conntrack entries of a published UDP port");
    }
}
