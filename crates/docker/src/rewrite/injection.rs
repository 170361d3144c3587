//! The settings that the proxy injects into containers.

use std::net::IpAddr;

use crate::naming::Naming;
use crate::object::{Object, WrongType};

/// The settings that the proxy injects into containers.
#[derive(Debug, Clone)]
pub struct Injection {
    /// The host's directory with the wait program.
    pub program: String,
    /// The host's directory with the variant that does not wait.
    pub idle_program: String,
    /// Further options of those mounts, after `ro`; may be empty.
    pub mount_options: String,
    /// How long a container waits without an interface, in seconds, if that is not the default.
    pub wait_secs: Option<u32>,
    /// Whether a container that asks for no address gets one.
    pub gives_unasked: bool,
    /// The DNS settings, unless containers get none.
    pub names: Option<Names>,
}

/// The DNS settings of containers.
#[derive(Debug, Clone)]
pub struct Names {
    /// The DNS server, if containers can reach it.
    pub server: Option<IpAddr>,
    /// The domain of containers.
    pub domain: String,
    /// The host's search domains, which Docker Engine leaves out if a request names any.
    pub host_search: Vec<String>,
    /// How host names are derived.
    pub naming: Naming,
    /// Whether containers have a user namespace by default. They cannot set a domain name then, so the host name has to
    /// include it.
    pub maps_users: bool,
}

/// Appends Weft's DNS server to the container's, and sets the search domains unless the user has.
///
/// `own_domain` is the domain part of the container's host name, which resolvers search if no other domain is set.
pub(super) fn add_dns(
    host_config: &mut Object,
    names: &Names,
    own_domain: Option<&str>,
) -> Result<(), WrongType> {
    let Some(server) = names.server else {
        return Ok(());
    };

    let mut servers = host_config.texts("Dns")?.unwrap_or_default();
    let server = server.to_string();
    if !servers.contains(&server) {
        servers.push(server);
    }

    host_config.set("Dns", &servers);

    if !host_config
        .texts("DnsSearch")?
        .unwrap_or_default()
        .is_empty()
    {
        return Ok(());
    }

    let mut search: Vec<&str> = Vec::new();
    if own_domain.is_some() && names.host_search.is_empty() {
        // For Docker Engine, this means no search line.
        search.push(".");
    } else {
        let first = own_domain.into_iter().chain([names.domain.as_str()]);
        for domain in first.chain(names.host_search.iter().map(String::as_str)) {
            let bare = domain.trim_end_matches('.');
            if !bare.is_empty()
                && search
                    .iter()
                    .all(|known| known.trim_end_matches('.') != bare)
            {
                search.push(domain);
            }
        }
    }
    host_config.set("DnsSearch", &search);
    Ok(())
}
