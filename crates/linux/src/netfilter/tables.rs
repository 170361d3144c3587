//! The list of all nftables tables that Weft creates on a host. `keeper` keeps them in place.

use crate::netlink::nftables::Nftables;
use crate::netlink::rule_count;

/// The host's firewall and masquerading.
pub const HOST: Table = Table::new("inet weft", Role::Plain, &["input"]);
/// Keeps containers from getting their own multicasts back.
pub(crate) const ECHO: Table = Table::new("bridge weft_echo", Role::Optional, &["forward"]);
/// Drops unencrypted VXLAN. Its family is `inet`, because the VXLAN port listens for IPv6 too.
pub(crate) const ESP_GUARD: Table =
    Table::new("inet weft_esp_guard", Role::Guard, &["input", "output"]);
/// Keeps tunnel addresses off other interfaces, and lets only VXLAN in through the kernel's WireGuard.
pub(crate) const WIREGUARD_GUARD: Table = Table::new(
    "inet weft_wireguard_guard",
    Role::Guard,
    &["input", "forward", "output"],
);
/// Counts flows.
pub const FLOWS: Table = Table::new("inet weft_flows", Role::Bridged, &["forward"]);
/// Confines the ports of containers on named networks.
pub(crate) const NETWORK_PORTS: Table = Table::new(
    "bridge weft_networks",
    Role::Plain,
    &["prerouting", "forward"],
);
/// Keeps the host from routing between named networks.
pub(crate) const NETWORK_ROUTES: Table =
    Table::new("inet weft_networks", Role::Plain, &["forward"]);
/// Publishes the ports of Podman's containers that have started without container policy.
pub const PORTS: Table = Table::new("inet weft_ports", Role::Plain, &["loopback_guard"]);
/// Leads ports of the host to services on any host.
pub const SERVICES: Table = Table::new("inet weft_services", Role::Plain, &["loopback_guard"]);
/// The tables that publish ports, apart from those of policy.
pub const PUBLISHING: [Table; 2] = [PORTS, SERVICES];
/// The two tables that enforce policy, and their copies that filter while those are replaced.
pub(crate) const POLICY: [Table; 4] = [
    Table::new("inet weft_policy", Role::Bridged, &["ingress_forward"]),
    Table::new("bridge weft_policy", Role::Bridged, &["prerouting"]),
    Table::new("inet weft_policy_spare", Role::Bridged, &[]),
    Table::new("bridge weft_policy_spare", Role::Bridged, &[]),
];
/// An empty table that exists only for a moment, to keep `nft` from reading other tables.
pub(crate) const SCRATCH: Table = Table::new("inet weft_scratch", Role::Plain, &[]);

/// Returns all of Weft's tables. Any other table belongs to another program.
pub(crate) fn all() -> impl Iterator<Item = Table> {
    // Tables are loaded in this order. The host's changes often, so with it second, `nft` lists both in a stable order.
    let single = [
        ECHO,
        HOST,
        ESP_GUARD,
        WIREGUARD_GUARD,
        FLOWS,
        NETWORK_PORTS,
        NETWORK_ROUTES,
        PORTS,
        SERVICES,
        SCRATCH,
    ];
    single.into_iter().chain(POLICY)
}

/// Returns the table `FAMILY NAME`, if it is Weft's.
pub(crate) fn find(name: &str) -> Option<Table> {
    all().find(|table| table.name == name)
}

/// One of Weft's nftables tables. Its methods look at the network namespace of the calling thread.
#[derive(Clone, Copy, Debug)]
pub struct Table {
    /// The table's name, as `FAMILY NAME`.
    pub name: &'static str,
    pub(crate) role: Role,
    /// The chains that always have rules.
    pub(crate) chains: &'static [&'static str],
}

/// What depends on a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// Weft needs the table, and reports its absence.
    Plain,
    /// Like `Plain`, but Weft does without the table on a kernel that cannot have it.
    Optional,
    /// Encryption relies on the table. Its tunnel requires it on every pass, and removes it after forwarding has stopped.
    Guard,
    /// The table must see bridged packets, so it needs `br_netfilter` and rules out the bridge bypass.
    Bridged,
}

impl Table {
    const fn new(name: &'static str, role: Role, chains: &'static [&'static str]) -> Self {
        Self { name, role, chains }
    }

    /// Returns the kernel's id of the table, which changes whenever the table is replaced. A failed query counts as no table.
    pub fn handle(self) -> Option<u64> {
        Nftables::open().ok()?.table_handle(self.name).ok()?
    }

    /// Returns whether all chains that must have rules do.
    pub fn has_rules(self) -> bool {
        self.chains.iter().all(|chain| self.has_rules_in(chain))
    }

    /// Returns whether a chain has rules. A failed query counts as none.
    pub(crate) fn has_rules_in(self, chain: &str) -> bool {
        rule_count(self.name, chain).is_ok_and(|count| count > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tables_that_the_policy_crate_renders_are_listed() {
        assert_eq!(
            FLOWS.name,
            format!("inet {}", policy::counters::FLOWS_TABLE)
        );
        for name in [policy::TABLE, policy::SPARE_TABLE] {
            for family in ["inet", "bridge"] {
                assert!(
                    find(&format!("{family} {name}")).is_some(),
                    "{family} {name}"
                );
            }
        }
    }
}
