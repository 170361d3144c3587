//! How the pools of the driver `weft` lead to their networks.
//!
//! Docker Engine tells a driver no network's name, and asks for the subnet before the network exists. So the pool is
//! Weft's whole range, and a random gateway in 0.0.0.0/8 identifies it. The Engine's list of networks leads from that to the
//! name, and the name to the subnet.

use std::net::Ipv4Addr;

use daemon::runtime::WantedNetwork;
use host::DOCKER;
use platform::random;
use serde_json::{Value, json};
use wire::Ipv4Cidr;

use crate::view::{NamedPool, NetworkRecord};

/// The address space of this driver's pools.
pub(super) const ADDRESS_SPACE: &str = "weftlocal";
/// What precedes the gateway in the id of a pool whose subnet Weft chooses.
const POOL_PREFIX: &str = "weft-";
/// The first Engine that is known to accept the range although the host has routes into it. An older one would ask again
/// without end, unless the pool is `0.0.0.0/0`.
pub(super) const ACCEPTS_RANGE: (u32, u32) = (28, 0);

/// Returns what this host wants of a network, if that has the driver `weft`.
pub(super) fn wanted(record: &NetworkRecord) -> Option<WantedNetwork<'_>> {
    let NamedPool {
        pool,
        gateway,
        settings,
    } = record.pool.as_ref()?;
    let is_chosen = gateway.is_some_and(|gateway| gateway.octets()[0] == 0);
    Some(WantedNetwork {
        runtime: DOCKER,
        name: &record.name,
        subnet: pool.parse().ok().filter(|_| !is_chosen),
        settings: *settings,
    })
}

/// Returns the response to a request for a pool without a subnet.
pub(super) fn any_pool(range: Option<Ipv4Cidr>) -> std::io::Result<Value> {
    let [a, b, c] = random::bytes()?;
    let gateway = Ipv4Addr::new(0, a | 1, b, c);
    Ok(json!({
        "PoolID": format!("{POOL_PREFIX}{gateway}"),
        "Pool": range.map_or_else(|| "0.0.0.0/0".to_owned(), |range| range.to_string()),
        "Data": { "com.docker.network.gateway": format!("{gateway}/0") }
    }))
}

/// Returns the gateway that identifies a pool, if Weft chooses its subnet.
pub(super) fn gateway_of_pool(id: &str) -> Option<Ipv4Addr> {
    id.strip_prefix(POOL_PREFIX)?.parse().ok()
}
