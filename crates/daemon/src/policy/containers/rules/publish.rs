//! Publishes the ports of an interface.

use api::v1::endpoint::PublishedPort as Requested;
use host::EndpointId;
use linux::socket::host_ports::Reservation;

use super::other_networks::are_siblings;
use super::{ContainerRules, Refusal};
use crate::endpoint::Handover;
use crate::policy::containers::ports::{self, PortError};
use crate::policy::enforcer::Enforcer;

impl Enforcer<ContainerRules> {
    /// Publishes ports for an admitted interface whose gateway is this host, unless it already has published ports.
    /// An empty list withdraws its ports.
    pub(in crate::policy::containers) fn publish(
        &mut self,
        port: &str,
        requested: &[Requested],
    ) -> Result<(), Refusal> {
        self.source.require_endpoints()?;
        let Some(interface) = self.source.interfaces.get(port) else {
            return Ok(());
        };
        let mut record = interface.record.clone();
        if !record.has_default_route || record.ports.is_empty() == requested.is_empty() {
            return Ok(());
        }

        let (chosen, reservations) =
            self.source
                .choose_ports(port, &interface.id.clone(), requested)?;
        record.ports = chosen;
        // The check for other networks is skipped. Docker withdraws the ports when it connects the container to a
        // second network, and it cannot undo that step if the withdrawal is refused.
        self.replace_interface(port, record, Some(reservations), |_| Ok(()))
    }

    /// Withdraws the ports of an interface that leaves its container. Returns them if one other interface must now
    /// have the container's default route.
    pub(in crate::policy::containers) fn leave(
        &mut self,
        port: &str,
    ) -> Result<Option<Handover>, Refusal> {
        let interfaces = &self.source.interfaces;
        let leaving = interfaces.get(port);
        let Some(leaving) = leaving.filter(|leaving| !leaving.record.ports.is_empty()) else {
            return Ok(None);
        };

        let routed = interfaces
            .iter()
            .filter(|(_, other)| other.record.has_default_route && are_siblings(leaving, other));
        let handover = match Vec::from_iter(routed).as_slice() {
            [(successor, _)] => Some(Handover {
                successor: (*successor).clone(),
                ports: leaving.record.ports.clone(),
            }),
            _ => None,
        };
        self.publish(port, &[]).map(|()| handover)
    }
}

impl ContainerRules {
    /// Chooses and binds the host's ports for the interface at a bridge port.
    pub(super) fn choose_ports(
        &mut self,
        own_port: &str,
        id: &EndpointId,
        requested: &[Requested],
    ) -> Result<(Vec<Requested>, Vec<Reservation>), Refusal> {
        // A restarted container takes its ports from its old interface.
        for interface in self.interfaces.values_mut() {
            if interface.id == *id {
                interface.unpublish();
            }
        }

        // Podman asks each of a container's networks for the same ports.
        let container = id.managed().map(|id| id.container());
        let mut taken = Vec::new();
        for (port, interface) in self.interfaces.iter().filter(|(port, _)| *port != own_port) {
            if container.is_none() || interface.id.managed().map(|id| id.container()) != container {
                taken.extend(
                    interface
                        .member
                        .published
                        .iter()
                        .map(|published| (port.as_str(), published)),
                );
            }
        }

        // A conflict may be temporary: the container that had the port may just have exited, and its relay closes the
        // socket a moment later.
        ports::choose(id, requested, &taken).map_err(|error| match error {
            PortError::Published(owner, port) => Refusal::ForNow(format!(
                "cannot publish {port}: the container {} has that port of the host; stop it, or publish another port",
                self.interfaces[&owner].name
            )),
            PortError::InUse(why) => Refusal::ForNow(why),
            PortError::Invalid(why) => Refusal::ForGood(why),
            PortError::Other(why) => Refusal::HostFault(why),
        })
    }
}
