//! What a start does with the bridge of the previous daemon after `weave-bridge` has changed.

use anyhow::bail;
use linux::netlink::{Link, Netlink};
use linux::network::bridge::{bridge_state, existing_mac};
use platform::store::Store;
use report::health::advice::Advice;
use report::hosts::some_of;
use wire::PeerName;
use wire::ethernet::MacAddr;
use wire::quote::printable;

use crate::base::config::HostOptions;
use crate::host::stranded::container_name;
use crate::state::reset::BRIDGE;

/// The name prefixes of the ports that the daemon moves to the new bridge: those of the data plane and of `attach-bridge`.
const MOVABLE_PORTS: [&str; 3] = ["weft-", "vethwe-", host::BRIDGE_LINK_PREFIX];

/// Deletes that bridge, whose addresses would otherwise keep their routes. Fails if that would cut anything off.
pub(super) fn remove(options: &HostOptions, name: PeerName, store: &Store) -> anyhow::Result<()> {
    let Some(former) = store.get::<String>(BRIDGE)? else {
        return Ok(());
    };
    let is_in_use = former == options.bridge || former == options.docker_bridge;
    if is_in_use || existing_mac(&former)? != Some(MacAddr(name.to_bytes())) {
        return Ok(());
    }
    let Some(bridge) = bridge_state(&former)? else {
        return Ok(());
    };

    let is_movable = |port: &Link| {
        MOVABLE_PORTS
            .iter()
            .any(|prefix| port.name.starts_with(prefix))
    };
    let users = bridge.ports.iter().filter(|port| !is_movable(port));
    let users = Vec::from_iter(users.map(|port| {
        let tag = port.label.as_ref();
        tag.map_or_else(|| port.name.clone(), container_name)
    }));
    if !users.is_empty() {
        let users = printable(&some_of(&Vec::from_iter(users.iter().map(String::as_str))));
        let new = &options.bridge;
        let keep = Advice::Set("weave-bridge", &former);
        bail!(
            "the change from the bridge {former} to {new} would cut off {users}: stop or detach them first, or {keep}"
        );
    }

    Netlink::open()?.delete_link(&bridge.link)?;
    tracing::info!(bridge = former, "removed the former bridge");
    Ok(())
}
