//! Paths that begin outside the network: at a published port, at a WireGuard client, or at this host's programs.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use api::v1::access::{Client, HostPort};
use api::v1::explain::{Explanation, INTERNET, Port, Verdict};
use futures_util::future::join_all;
use report::explain::access::{through_port, unserved};
use wire::quote::printable;

use super::{ExplainError, Inquiry, label, pair};

/// An address that rules count as the internet's (RFC 5737).
const SOME_CLIENT: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);
/// The most containers of a port that are probed.
const CONTAINERS_MAX: usize = 4;

impl Inquiry<'_> {
    /// Returns the WireGuard client that a word names. A container of the same name comes first.
    pub(super) fn client(&self, word: &str) -> Option<&Client> {
        let name = word
            .trim_prefix(host::CLIENT_PREFIX)
            .trim_prefix(policy::containers::CLIENT_MARK);
        self.access
            .clients
            .iter()
            .find(|client| client.name == name)
    }

    pub(super) fn client_at(&self, address: Ipv4Addr) -> Option<&Client> {
        let mut clients = self.access.clients.iter();
        clients.find(|client| client.addresses.contains(&address))
    }

    /// Returns the addresses that a client, or this host under its nickname, has in named networks.
    pub(super) fn outside_source(&self, word: &str) -> Option<Vec<Ipv4Addr>> {
        let is_host = word == label(self.node, self.peers.us, "");
        let of_host = is_host.then_some(&self.access.addresses);
        let addresses = self
            .client(word)
            .map(|client| &client.addresses)
            .or(of_host);
        addresses.filter(|all| !all.is_empty()).cloned()
    }

    /// Explains the way of a client through a published port: to a container that fails, if there is one.
    pub(super) async fn through_port(
        &self,
        client: &str,
        port: HostPort,
    ) -> Result<Explanation, ExplainError> {
        let mut ports = self.access.ports.iter();
        let own = ports.find(|own| own.port == port);
        let own = own.ok_or(ExplainError::NotPublished(port))?;
        let address = match client {
            INTERNET => IpAddr::V4(SOME_CLIENT),
            other => other
                .parse()
                .map_err(|_| ExplainError::NoClient(printable(other)))?,
        };
        let client = if port.is_loopback() {
            "this host"
        } else {
            client
        };

        let service_port = Port {
            number: own.service.port,
            ..port.port
        };
        let containers = own.containers.iter().map(|one| wire::embedded_ipv4(*one));
        let containers = BTreeSet::from_iter(containers);
        let probe = async |container| {
            let own_addresses = Some(&self.access.addresses).filter(|all| !all.is_empty())?;
            let found = self.locate(pair(own_addresses, &[container]).ok()?).await;
            Some(self.path(&found, Some(service_port)).await)
        };
        let paths = join_all(containers.into_iter().take(CONTAINERS_MAX).map(probe)).await;
        let worst = paths
            .into_iter()
            .flatten()
            .min_by_key(|path| path.result == Verdict::Passed);
        let Some(path) = worst else {
            return Ok(unserved(client, own));
        };

        let mut rules = None;
        if !port.is_loopback() {
            // Rules know a container by its address in the client's family.
            let prefix = self.services.endpoints.families().configured.prefix();
            let target = path
                .to
                .parse()
                .ok()
                .map(|own| wire::in_family(own, prefix.filter(|_| address.is_ipv6())));
            let [source, target] = [
                address.to_string(),
                target.map_or_default(|own| own.to_string()),
            ];
            let status = &self.peers.status;
            rules = status
                .explain_policy([&source, &target], Some(service_port.into()))
                .await;
        }
        Ok(through_port(client, own, path, rules.as_ref()))
    }
}
