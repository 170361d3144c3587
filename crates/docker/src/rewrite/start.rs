//! Start requests with a body. Before API version 1.24, such a body replaces the container's host configuration, so the
//! proxy has to add its settings again.

use super::error::RewriteError;
use super::injection::{Injection, add_dns};
use super::mount;
use crate::object::Object;

/// Adds the mount and the DNS settings; `None` if the request has no host configuration.
pub fn start(json: &[u8], injection: &Injection) -> Result<Option<Vec<u8>>, RewriteError> {
    let Some(mut body) = Object::parse(json).filter(|body| !body.is_empty()) else {
        return Ok(None);
    };

    let is_inner = body.has("HostConfig");
    let mut host_config = if is_inner {
        body.object("HostConfig")?
    } else {
        body.clone()
    };

    let mode = host_config.text("NetworkMode")?;
    let has_own_network = mode != "host" && !mode.starts_with("container:");
    let directory = if has_own_network {
        &injection.program
    } else {
        &injection.idle_program
    };

    mount::remove(&mut host_config)?;
    mount::add(&mut host_config, directory, &injection.mount_options)?;
    if let Some(names) = injection.names.as_ref().filter(|_| has_own_network) {
        add_dns(&mut host_config, names, None)?;
    }

    if is_inner {
        body.set("HostConfig", &host_config);
        return Ok(Some(body.to_json()));
    }
    Ok(Some(host_config.to_json()))
}
