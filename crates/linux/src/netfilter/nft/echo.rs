//! Keeps a container from getting its own multicasts and broadcasts back.
//!
//! A port needs hairpin mode so that its container can reach itself through a Service or a published port, and the bridge then
//! floods to that port too. The kernel has no setting that separates the two.

use super::{NftError, begin_replacement, load, removing};
use crate::netlink::{rule_count, tables};

/// The table of the filter. It is separate from Weft's main table, because Weft works on kernels that cannot filter
/// bridges.
pub(crate) const ECHO_TABLE: &str = "bridge weft_echo";

/// nftables cannot compare two fields, so the rule adds the pair (input port, input port) to a set, and then looks up
/// (input port, output port). That matches only if the two ports are the same. The entries are names and expire at
/// once, so that a saved ruleset neither keeps changing nor fails to load at boot.
const CONTENT: &str = "\
\tset ports { typeof iifname . oifname; flags dynamic, timeout; timeout 50ms; size 65535; }
\tchain forward {
\t\ttype filter hook forward priority 0; policy accept;
\t\tmeta pkttype { broadcast, multicast } iifname \"vethw*\" \
update @ports { iifname . iifname } iifname . oifname @ports drop
\t}
}
";

/// Returns whether the table has its rule.
pub(crate) fn has_echo_filter() -> bool {
    rule_count(ECHO_TABLE, "forward").is_ok_and(|rules| rules > 0)
}

pub(crate) fn load_echo_filter() -> Result<(), NftError> {
    load(&(begin_replacement(ECHO_TABLE) + CONTENT))
}

pub(super) fn remove_echo_filter() -> Result<(), NftError> {
    if tables()
        .unwrap_or_default()
        .iter()
        .any(|table| table == ECHO_TABLE)
    {
        load(&removing(ECHO_TABLE))?;
    }
    Ok(())
}
