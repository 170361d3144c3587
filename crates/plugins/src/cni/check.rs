//! CHECK: compares an endpoint with the result of its ADD.

use api::v1::endpoint::{Checked, Id, Interface};
use wire::Cidr;

use super::input::{Input, check_id, key, required};
use super::result::{CniResult, CniRoute};
use super::{Code, Environment, Error, Role};
use crate::addresses::is_ipv6;

/// The parameters of CHECK.
#[derive(Debug)]
pub struct Check {
    /// The endpoint.
    pub id: Id,
    /// The path of the container's network namespace.
    pub netns: String,
    role: Role,
    /// The MTU of the configuration. That of the result is not compared, because `tuning` changes it without saying so.
    mtu_bytes: Option<u32>,
    previous: CniResult,
}

impl Check {
    pub(super) fn new(given: Input, environment: Environment<'_>) -> Result<Self, Error> {
        let id = given.id(environment)?;
        check_id(&id)?;
        let previous = key::<Option<CniResult>>(&given.json, "prevResult")?;
        Ok(Self {
            id,
            netns: required(environment, "CNI_NETNS")?,
            role: given.role,
            mtu_bytes: key::<Option<u32>>(&given.json, "mtu")?.filter(|bytes| *bytes > 0),
            previous: previous.ok_or_else(|| {
                Error::new(
                    Code::InvalidConfig,
                    "CHECK needs prevResult in the configuration",
                )
            })?,
        })
    }

    /// Fails with everything that the daemon has found wrong, or that differs from `prevResult`.
    pub fn compare(&self, checked: &Checked) -> Result<(), Error> {
        let mut problems = checked.problems.clone();
        match (self.role, &checked.endpoint.interface) {
            (Role::Network, Some(interface)) => {
                for problem in self.differences(interface, checked) {
                    if !problems.contains(&problem) {
                        problems.push(problem);
                    }
                }
            }
            (Role::Network, None) if problems.is_empty() => {
                problems.push(format!("interface {} is missing", self.id.interface));
            }
            (Role::Network, None) => {}
            (Role::Ipam, _) => {
                let is_listed =
                    |address: &&String| self.previous.ips.iter().any(|ip| ip.address == **address);
                let unlisted = checked
                    .endpoint
                    .addresses
                    .iter()
                    .filter(|address| !is_listed(address));
                problems.extend(unlisted.map(|address| {
                    format!("the allocated address {address} is not in prevResult")
                }));
            }
        }

        if problems.is_empty() {
            return Ok(());
        }
        problems.truncate(PROBLEMS_MAX);
        Err(Error::new(Code::Other, problems.join("; ")))
    }

    fn differences(&self, actual: &Interface, checked: &Checked) -> Vec<String> {
        let name = &self.id.interface;
        let interfaces = &self.previous.interfaces;
        let Some(index) = interfaces
            .iter()
            .position(|listed| listed.name == *name && !listed.sandbox.is_empty())
        else {
            return vec![format!(
                "prevResult has no interface {name} in the container"
            )];
        };

        let mut found = Vec::new();
        let expected = &interfaces[index];
        if !expected.mac.is_empty() && !expected.mac.eq_ignore_ascii_case(&actual.mac) {
            found.push(format!(
                "interface {name} has the MAC address {} instead of {}",
                actual.mac, expected.mac
            ));
        }
        if let Some(bytes) = self.mtu_bytes.filter(|bytes| *bytes < actual.mtu_bytes) {
            found.push(format!(
                "interface {name} has the MTU {} instead of {bytes}",
                actual.mtu_bytes
            ));
        }

        // An interface without a sandbox is on the host.
        let has_host_end = |name: &String| {
            interfaces
                .iter()
                .any(|listed| listed.name == *name && listed.sandbox.is_empty())
        };
        if interfaces.iter().any(|listed| listed.sandbox.is_empty())
            && !has_host_end(&actual.host_name)
        {
            found.push(format!(
                "the host end of {name} is {}, which prevResult does not list",
                actual.host_name
            ));
        }

        let own = self.previous.ips.iter().filter(|ip| {
            ip.interface
                .is_none_or(|owner| usize::try_from(owner) == Ok(index))
        });
        let lost = own.filter(|ip| !checked.endpoint.addresses.contains(&ip.address));
        found.extend(lost.map(|ip| format!("interface {name} lacks the address {}", ip.address)));

        let missing = self
            .previous
            .routes
            .iter()
            .filter(|route| is_missing(route, checked));
        found.extend(missing.map(|route| match route.gw.as_str() {
            "" => format!("the route to {} is missing", route.dst),
            gateway => format!("the route to {} via {gateway} is missing", route.dst),
        }));
        found
    }
}

/// The most problems that one error lists.
const PROBLEMS_MAX: usize = 20;

/// Returns whether the namespace lacks a route of a family that the daemon lists. A chained plugin may have moved it to another table.
fn is_missing(route: &CniRoute, checked: &Checked) -> bool {
    let Ok(destination) = route.dst.parse().map(|cidr: Cidr| cidr.network()) else {
        return false;
    };
    if destination.is_ipv6()
        && !checked
            .endpoint
            .addresses
            .iter()
            .any(|address| is_ipv6(address))
    {
        return false;
    }

    !checked.routes.iter().any(|actual| {
        actual.destination.parse::<Cidr>() == Ok(destination)
            && (route.gw.is_empty() || actual.gateway.as_ref() == Some(&route.gw))
    })
}
