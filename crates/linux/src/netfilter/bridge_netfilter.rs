//! The kernel module `br_netfilter`, which passes bridged packets to netfilter. Only policy and flows need it.

use std::path::Path;

use crate::netfilter::{flow_table, policy_tables};
use crate::netlink::{self, LinkError, Netlink};
use crate::system::{program, systemd};

const MODULE: &str = "br_netfilter";

/// The error message for a missing module, with the remedy.
pub const MISSING: &str = "the kernel module br_netfilter is not loaded (run 'modprobe br_netfilter'; RHEL 10 has it in the \
    package kernel-modules-extra)";

/// Returns whether the module is loaded.
pub fn is_loaded() -> bool {
    Path::new("/proc/sys/net/bridge/bridge-nf-call-iptables").exists()
}

/// Loads the module if it is missing, and returns whether it is loaded now. This call blocks.
pub fn load() -> bool {
    if is_loaded() {
        return true;
    }

    // Either method may be denied, so errors are ignored and only the final state counts.
    let _ = program::output("modprobe", &[MODULE], "");
    if !is_loaded() && systemd::is_running() {
        // Weft's own unit may not load modules.
        let _ = systemd::load_module(MODULE);
    }
    is_loaded()
}

/// Lets the packets of a bridge bypass netfilter again, if an earlier daemon has left the tables of policy or flows. Otherwise
/// Weft did not turn the setting on, and leaves it alone.
pub fn turn_off(bridge: &str) -> Result<(), LinkError> {
    let tables = netlink::tables().unwrap_or_default();
    let needs_netfilter =
        |table: &String| policy_tables::is_policy_table(table) || *table == flow_table::name();
    if !tables.iter().any(needs_netfilter) {
        return Ok(());
    }

    let mut netlink = Netlink::open()?;
    let bridge = netlink.require_link(bridge)?;
    netlink.clear_netfilter_calls(&bridge)
}
