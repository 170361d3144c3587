//! Rewrites descriptions of containers to show their address in Weft's network instead of Docker's.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::Serialize;

use super::create::Creation;
use crate::call::{INSPECT_NETWORK, Version};
use crate::object::{Object, WrongType};

/// From this API version on, addresses appear only under `Networks`.
const WITHOUT_OWN_ADDRESS: Version = (1, 52);
/// The driver option that marks the entry which the proxy adds to a container's networks in an inspect response. Tools
/// that recreate containers copy those entries into their create request. The mark lets the proxy remove its entry
/// again, so that the new container does not also join the Docker network of that name.
const MARK: &str = "weft.attached-by-proxy";

/// A container's address in Weft's network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    /// Hardware address.
    pub mac: String,
    /// Its first address.
    pub ip: Ipv4Addr,
    /// The prefix length of its subnet, in bits.
    pub prefix_len: u8,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Endpoint<'a> {
    #[serde(rename = "IPAddress")]
    ip_address: String,
    #[serde(rename = "IPPrefixLen")]
    ip_prefix_len: u8,
    mac_address: &'a str,
    driver_opts: BTreeMap<&'a str, &'a str>,
}

/// Puts the address into Docker Engine's description of a container. Returns `None` if that is not a JSON object.
pub fn inspect(
    json: &[u8],
    address: &Address,
    version: Version,
) -> Result<Option<Vec<u8>>, WrongType> {
    let Some(mut container) = Object::parse(json) else {
        return Ok(None);
    };
    describe(&mut container, address, version)?;
    Ok(Some(container.to_json()))
}

/// Like [`inspect`], for the description of an `exec` process. Only old versions of Docker Engine include the container
/// there.
pub fn inspect_exec(
    json: &[u8],
    address: &Address,
    version: Version,
) -> Result<Option<Vec<u8>>, WrongType> {
    let Some(mut process) = Object::parse(json) else {
        return Ok(None);
    };
    let mut container = process.object("Container")?;
    if container.is_empty() {
        return Ok(None);
    }
    describe(&mut container, address, version)?;
    process.set("Container", &container);
    Ok(Some(process.to_json()))
}

fn describe(container: &mut Object, address: &Address, version: Version) -> Result<(), WrongType> {
    let mut settings = container.object("NetworkSettings")?;
    let endpoint = Endpoint {
        ip_address: address.ip.to_string(),
        ip_prefix_len: address.prefix_len,
        mac_address: &address.mac,
        driver_opts: BTreeMap::from([(MARK, "true")]),
    };

    if version < WITHOUT_OWN_ADDRESS {
        settings.set("MacAddress", &endpoint.mac_address);
        settings.set("IPAddress", &endpoint.ip_address);
        settings.set("IPPrefixLen", &endpoint.ip_prefix_len);
    } else {
        let mut networks = settings.object("Networks")?;
        // A container on that Docker network has its true entry.
        if !networks.has(INSPECT_NETWORK) {
            networks.set(INSPECT_NETWORK, &endpoint);
        }
        settings.set("Networks", &networks);
    }
    container.set("NetworkSettings", &settings);
    Ok(())
}

fn is_marked(endpoint: &Object) -> bool {
    endpoint
        .object("DriverOpts")
        .is_ok_and(|options| options.has(MARK))
}

/// Returns whether a request connects a container with the entry that [`inspect`] has added to another one's
/// description.
pub fn connects_copied_entry(json: &[u8]) -> bool {
    let endpoint = Object::parse(json).and_then(|request| request.object("EndpointConfig").ok());
    endpoint.as_ref().is_some_and(is_marked)
}

impl Creation {
    /// Removes the entry that [`inspect`] has added to the description which this request copies.
    pub fn remove_copied_entry(&mut self) -> Result<(), WrongType> {
        let mut networking = self.body.object("NetworkingConfig")?;
        let mut endpoints = networking.object("EndpointsConfig")?;
        if is_marked(&endpoints.object(INSPECT_NETWORK)?) {
            endpoints.remove(INSPECT_NETWORK);
            networking.set("EndpointsConfig", &endpoints);
            self.body.set("NetworkingConfig", &networking);
            self.is_changed = true;
        }
        Ok(())
    }
}
