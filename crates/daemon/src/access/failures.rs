//! Turns what stays out of order into health conditions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use api::v1::access::{Client, HostPort, Publication};
use names::networks::Network;
use platform::clock;
use report::health::{Condition, Kind};
use wire::quote::printable;

/// For how long something must be out of order before that is a condition. A service has no container for a moment when it is replaced.
const REPORT_AFTER: Duration = Duration::from_secs(10);

/// Since when each subject has been out of order.
#[derive(Default)]
pub(super) struct Failures(BTreeMap<String, Instant>);

/// A kind, its subject and the evidence.
type Failure = (Kind, String, String);

impl Failures {
    pub(super) fn of_clients(&mut self, clients: &[Client]) -> Vec<Condition> {
        let failing = clients.iter().filter(|client| !client.problems.is_empty());
        self.lasting(failing.map(|Client { name, problems, .. }| {
            let evidence = format!("the client {name} is cut off: {}", problems.join("; "));
            (Kind::AccessCutOff, format!("client {name}"), evidence)
        }))
    }

    /// `unbound` has the ports that Weft does not hold. `exposed` has each exposed network that the host does not reach, with the reason.
    pub(super) fn of_host(
        &mut self,
        ports: &[Publication],
        unbound: &BTreeMap<HostPort, String>,
        exposed: BTreeMap<&str, String>,
    ) -> Vec<Condition> {
        let is_failing =
            |own: &&Publication| own.containers.is_empty() || unbound.contains_key(&own.port);
        let ports = ports.iter().filter(is_failing).map(|own| {
            let (port, service, why) = (own.port, &own.service, own.problems.join("; "));
            let evidence = format!("the port {port} should lead to {service}, but {why}");
            (Kind::PortUnserved, port.to_string(), evidence)
        });
        let networks = exposed.into_iter().map(|(name, why)| {
            let evidence = format!("this host has exposed the network {name}, but {why}");
            (Kind::AccessCutOff, format!("network {name}"), evidence)
        });
        self.lasting(ports.chain(networks))
    }

    fn lasting(&mut self, failures: impl Iterator<Item = Failure>) -> Vec<Condition> {
        let now = clock::now();
        let mut before = std::mem::take(&mut self.0);
        let mut conditions = Vec::new();
        for (kind, subject, evidence) in failures {
            let since = before.remove(&subject).unwrap_or(now);
            if now >= since + REPORT_AFTER {
                conditions.push(Condition::new(kind, printable(&evidence)).about(&subject));
            }
            self.0.insert(subject, since);
        }
        conditions
    }
}

/// Returns why the host does not reach each of these networks, if it does not. `address_error` says why it has no address in one.
pub(super) fn unreached<'a>(
    exposed: &'a BTreeSet<String>,
    known: &[Network],
    address_error: impl Fn(&Network) -> Option<String>,
) -> BTreeMap<&'a str, String> {
    let why = |name: &'a String| {
        let mut parts = known
            .iter()
            .filter(|network| network.name == *name)
            .peekable();
        let why = match parts.peek() {
            None => Some("no host has that".to_owned()),
            Some(_) => parts.find_map(&address_error),
        };
        Some((name.as_str(), why?))
    };
    exposed.iter().filter_map(why).collect()
}
