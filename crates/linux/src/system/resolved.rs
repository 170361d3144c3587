//! The settings that systemd-resolved keeps for one link. It forgets them when the link is deleted.

use std::io;
use std::net::SocketAddr;

use crate::system::program;

const PROGRAM: &str = "resolvectl";
const DNS_PORT: u16 = 53;

/// Makes systemd-resolved send the queries for a domain, and no others, to a server on this link. It changes nothing if that
/// is so already.
pub fn route_domain(link: &str, domain: &str, server: SocketAddr) -> io::Result<()> {
    let server = match server.port() {
        DNS_PORT => server.ip().to_string(),
        _ => server.to_string(),
    };
    // The domain comes first, because a link with a server and no routing domain gets all queries.
    // A link inherits the host's requirement of DNS over TLS and DNSSEC, which Weft's server does not offer.
    let domain = format!("~{domain}");
    let settings = [
        ("domain", domain.as_str()),
        ("dnsovertls", "no"),
        ("dnssec", "no"),
        ("dns", &server),
    ];

    for (verb, value) in settings {
        let present = run(&[verb, link])?;
        if present.split_whitespace().last() != Some(value) {
            run(&[verb, link, value])?;
        }
    }
    Ok(())
}

/// Returns whether systemd-resolved runs.
pub fn is_running() -> bool {
    std::path::Path::new("/run/systemd/resolve/stub-resolv.conf").exists()
}

/// Removes the settings of a link.
pub fn revert(link: &str) -> io::Result<()> {
    run(&["revert", link]).map(drop)
}

fn run(arguments: &[&str]) -> io::Result<String> {
    let output = program::output(PROGRAM, arguments, "").map_err(|error| {
        if error.kind() == io::ErrorKind::NotFound {
            io::Error::other(format!("{PROGRAM} is not installed"))
        } else {
            error
        }
    })?;

    if !output.status.success() {
        return Err(io::Error::other(format!(
            "{PROGRAM}: {}",
            program::failure_reason(&output)
        )));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
