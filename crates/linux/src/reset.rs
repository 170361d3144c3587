//! Removes all kernel state that Weft created or Weave Net left.
//!
//! `docs/protocol/cli-api.md` sections 9 and 10. It continues after errors, and is idempotent.

use std::collections::BTreeSet;

use crate::container::attachments::find_attachments;
use crate::container::sandbox_reconcile::remove_multicast_filter;
use crate::container::{default_route, resolver, way_back};
use crate::datapath::ipsec::{self, IpsecError};
use crate::datapath::wireguard::{self, WireguardError};
use crate::firewall::{self, FirewallError};
use crate::netfilter::iptables::{self, IptablesError};
use crate::netfilter::keeper;
use crate::netfilter::tables::{self, Role};
use crate::netlink::{LinkError, Netlink};
use crate::netns::run_in;
use crate::network::forwarding::{Family, Scope};
use crate::network::subnet_routes;
use crate::weave::{self, WeaveError};

/// A part of the kernel state that [`reset`] could not remove.
#[derive(Debug, thiserror::Error)]
pub enum ResetError {
    /// The host's links could not be listed.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// A link of Weft or Weave Net, or an Open vSwitch datapath, could not be deleted.
    #[error(transparent)]
    Weave(#[from] WeaveError),
    /// One of Weft's own nftables tables could not be removed.
    #[error("cannot remove the nftables table {0}: {1}")]
    Table(&'static str, #[source] std::io::Error),
    /// Forwarding could not be turned off again.
    #[error("cannot set {0}=0: {1}")]
    Forwarding(&'static str, #[source] std::io::Error),
    /// IPsec security associations, policies or their nftables table could not be removed.
    #[error(transparent)]
    Ipsec(#[from] IpsecError),
    /// The kernel's WireGuard interface, or its routes or nftables table, could not be removed.
    #[error(transparent)]
    Wireguard(#[from] WireguardError),
    /// Weft's rules in other programs' firewall tables could not be removed.
    #[error(transparent)]
    Firewall(#[from] FirewallError),
    /// Weave Net's iptables rules could not be removed.
    #[error(transparent)]
    Iptables(#[from] IptablesError),
}

/// Removes bridge, container interfaces and firewall rules of the namespace of the calling thread.
///
/// `own_links` are further links of ours, such as the TAP. Returns what could not be removed; an
/// empty list means that nothing is left.
pub fn reset(bridge: &str, own_links: &[&str]) -> Vec<ResetError> {
    let mut errors = Vec::new();
    let mut note = |error: ResetError| errors.push(error);
    // Interfaces inside containers are deleted with their host ends, but their nftables tables are not.
    for attachment in find_attachments(bridge).unwrap_or_default() {
        let inside = run_in(&attachment.netns, || {
            remove_multicast_filter(&attachment.interface);
            if let Err(error) = resolver::remove_table() {
                tracing::warn!(%error, "cannot return a container's DNS queries to Docker");
            }
            if let Err(error) = default_route::remove() {
                tracing::warn!(%error, "cannot return a container's default route to Docker");
            }
            if let Err(error) = way_back::remove() {
                tracing::warn!(%error, "cannot remove a container's rules for published ports");
            }
        });
        if let Err(error) = inside {
            tracing::debug!(%error, "container gone before its rules were removed");
        }
    }

    match remove_links(bridge, own_links) {
        // Encryption stays as long as any link may still forward.
        Ok(failed) if failed.is_empty() => {
            ipsec::remove_all().unwrap_or_else(|error| note(error.into()));
            wireguard::remove_all().unwrap_or_else(|error| note(error.into()));
        }
        Ok(failed) => {
            for error in failed {
                note(ResetError::Weave(error));
            }
        }
        Err(error) => note(error.into()),
    }

    // Turn off the forwarding that Weft turned on: once Weft's nftables table is gone, the host would route between
    // all its networks.
    for family in Family::ALL {
        if family.scope() == Scope::Containers
            && let Err(error) = family.set_scope(Scope::Nobody)
        {
            note(ResetError::Forwarding(family.sysctl(), error));
        }
    }

    subnet_routes::reserve(&BTreeSet::new()).unwrap_or_else(|error| note(error.into()));

    // Each guard has been removed with its tunnel, or must stay.
    for table in tables::all().filter(|table| table.role != Role::Guard) {
        keeper::remove(&[table]).unwrap_or_else(|error| note(ResetError::Table(table.name, error)));
    }
    firewall::remove_rules().unwrap_or_else(|error| note(error.into()));
    iptables::remove_weave_rules(bridge, &[]).unwrap_or_else(|error| note(error.into()));
    errors
}

fn remove_links(bridge: &str, own_links: &[&str]) -> Result<Vec<WeaveError>, LinkError> {
    let mut netlink = Netlink::open()?;
    let mut failed = Vec::new();
    for link in netlink.links()? {
        let name = link.name.as_str();
        let is_ours = name == bridge || own_links.contains(&name) || is_weave_link_name(name);
        if is_ours && let Err(error) = weave::remove_link(&mut netlink, &link) {
            failed.push(error);
        }
    }
    Ok(failed)
}

/// Returns whether only Weft and Weave Net give links this name (`docs/protocol/cli-api.md` section 10), including the
/// veth pairs of both.
fn is_weave_link_name(name: &str) -> bool {
    const EXACT: [&str; 2] = ["datapath", "vxlan-6784"];
    const PREFIXES: [&str; 3] = ["vethwe", "vethwl", "vethwg"];
    EXACT.contains(&name) || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_weft_and_weave_net_are_removed() {
        for name in [
            "vethwepl1234",
            "vethwe-bridge",
            "vethwl123",
            "vethwebl1",
            "datapath",
        ] {
            assert!(is_weave_link_name(name), "{name}");
        }
        for name in ["veth0", "eth0", "docker0", "vxlan0", "vethabc", "weave1"] {
            assert!(!is_weave_link_name(name), "{name}");
        }
    }
}
