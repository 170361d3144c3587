//! Keeps the tables of the ports that are published without container policy.

use host::Rules;
use linux::netfilter::tables::{PUBLISHING, Table};
use linux::netfilter::{keeper, policy_tables};
use linux::system::sysctl::set_route_localnet;

use super::Host;

impl Host {
    /// Loads one of the tables from its script, or removes it. The next reconcile pass retries and reports a failed load.
    pub(crate) fn publish_ports(&mut self, table: Table, script: Option<String>) {
        let is_kept = |table: Table| keeper::state(table) != Rules::Unseen;
        if let Some(script) = script {
            let had_ports = std::mem::replace(&mut self.kernel.has_published_ports, true);
            keeper::declare(table, script);
            if keeper::state(table) != Rules::InPlace
                && !(had_ports && keeper::load(table, "").is_ok())
            {
                self.update_firewall();
            }
            self.route_localnet_for_ports();
        } else if is_kept(table) || table.handle().is_some() {
            let mut others = PUBLISHING
                .into_iter()
                .filter(|other| other.name != table.name);
            if !others.any(Table::has_rules) {
                self.stop_routing_localnet();
            }
            if let Err(error) = keeper::remove(&[table]) {
                tracing::warn!(%error, "cannot remove the rules of published ports");
            }
            self.kernel.has_published_ports = PUBLISHING.into_iter().any(is_kept);
            self.update_firewall();
        }
    }

    /// Lets the host reach published ports at 127.0.0.1, for as long as a table keeps containers from using such addresses.
    pub(super) fn route_localnet_for_ports(&self) {
        if !self.kernel.has_published_ports {
            return;
        }
        if PUBLISHING.into_iter().any(Table::has_rules) {
            set_route_localnet(&self.desired.bridge.name, true);
        } else {
            self.stop_routing_localnet();
        }
    }

    fn stop_routing_localnet(&self) {
        if !policy_tables::has_chain("loopback_guard") {
            set_route_localnet(&self.desired.bridge.name, false);
        }
    }
}
