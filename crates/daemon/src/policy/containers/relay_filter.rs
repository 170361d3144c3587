//! Applies the ingress rules of containers to the clients of the relay, and logs and counts them as the kernel's rules would.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use api::v1::flows::Tuple;
use policy::Direction;
use policy::blocked::Blocked;
use policy::containers::Outcome;

use super::ContainerPolicy;
use super::relay::{Filter, Target};
use crate::flows::Flows;

pub(super) struct RelayFilter {
    pub(super) policy: Weak<ContainerPolicy>,
    pub(super) flows: Option<Arc<Flows>>,
}

impl Filter for RelayFilter {
    fn server_for(
        &self,
        target: &Target,
        outside_client: Option<SocketAddr>,
    ) -> Option<SocketAddr> {
        let policy = self.policy.upgrade()?;
        let view = policy.service.view();
        let mut members = view.interfaces.iter().map(|interface| &interface.member);
        let member = members.find(|member| member.port == target.bridge_port)?;
        let server = SocketAddr::from((member.addresses.first()?.address(), target.container_port));
        let Some(client) = outside_client else {
            return Some(server);
        };

        let protocol_number = target.protocol.number();
        let verdict = member.options.verdict_for_outside_client(client.ip());
        let outcome = verdict.outcome(protocol_number, server.port());

        if let Some(flows) = &self.flows {
            let tuple = Tuple(client.ip(), server.ip(), protocol_number, server.port());
            flows.note_connection(tuple, outcome);
        }
        if outcome != Outcome::Allowed {
            policy.report(&Blocked::Connection {
                direction: Direction::Ingress,
                is_audited: outcome == Outcome::WouldBlock,
                protocol: target.protocol,
                from: client,
                to: server,
            });
        }
        (outcome != Outcome::Blocked).then_some(server)
    }
}
