//! Builds the command line that joins another host to this one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use api::v1::Status;
use linux::bridge::DEFAULT_BRIDGE;
use linux::netlink::Netlink;

use crate::base::argv0::CalledAs;
use crate::cli::args::daemon::DEFAULT_DOCKER_BRIDGE;
use crate::cli::args::parse::PEERS;
use crate::config::settings::Draft;

/// The settings that should be the same on all hosts.
const SHARED: [&str; 13] = [
    "ipalloc-range",
    "ipalloc-default-subnet",
    "ipalloc-init",
    "ipv6-prefix",
    "dns-domain",
    "no-dns",
    "mtu",
    "no-fastdp",
    "port",
    "tunnel-range",
    "trusted-subnets",
    "min-protocol-version",
    "no-encryption",
];
/// How many of this host's peers the next host gets too, so that it finds the network while this one is down.
const FURTHER_PEERS: usize = 2;
/// Documentation addresses, for which the kernel picks the default route. Nothing is sent to them.
const OUTSIDE: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1)),
];

pub(super) fn line(program: CalledAs, draft: &Draft, status: &Status) -> String {
    let address =
        own_address(draft, status).map_or_else(|| status.nickname.clone(), |it| it.to_string());
    let command = if status.encryption {
        copy_passphrase(
            program,
            &address,
            &super::passphrase::file(draft).to_string_lossy(),
        )
    } else {
        format!("{program} init")
    };
    let flags = SHARED
        .iter()
        .filter_map(|flag| match draft.value(flag)?.as_str() {
            // An observer never divides the range, which says nothing about the next host.
            "false" | "observer" => None,
            "true" => Some(format!("--{flag}")),
            value => Some(format!("--{flag}={}", quote(value))),
        });
    let mut peers = draft.values(PEERS).unwrap_or_default();
    peers.retain(|peer| *peer != address);
    peers.truncate(FURTHER_PEERS);
    let peers = [&address].into_iter().chain(&peers).map(|peer| quote(peer));
    let words = Vec::from_iter([command].into_iter().chain(flags).chain(peers));
    words.join(" ")
}

/// Returns the command that gives a host the passphrase in a `file` of another `host`, without showing it on a command line.
pub(crate) fn copy_passphrase(program: CalledAs, host: &str, file: &str) -> String {
    // The shell of the other host reads the path too.
    let (host, file) = (quote(host), quote(&quote(file)));
    format!("ssh {host} cat {file} | {program} init --password-file -")
}

fn quote(word: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_./:,@=".contains(it);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    let word = wire::quote::printable(word);
    shlex::try_quote(&word).unwrap_or_default().into_owned()
}

/// Returns the address at which other hosts most likely reach this one.
fn own_address(draft: &Draft, status: &Status) -> Option<IpAddr> {
    let listening = draft.value("host").and_then(|it| it.parse::<IpAddr>().ok());
    let connected = status.connections.iter().filter(|it| it.error.is_none());
    let peers = connected.filter_map(|it| it.address.as_ref()?.parse::<SocketAddr>().ok());
    listening
        .filter(|it| !it.is_unspecified())
        .or_else(|| peers.map(|it| it.ip()).chain(OUTSIDE).find_map(source_for))
        .or_else(|| first_address(draft))
}

/// Returns the source address of the route to an address.
fn source_for(remote: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = match remote {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket
        .connect((remote, daemon::base::config::DEFAULT_PORT))
        .ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|it| !it.is_loopback())
}

/// Returns the first address that does not belong to a container network, for a host without a default route.
fn first_address(draft: &Draft) -> Option<IpAddr> {
    let bridge = draft.value("weave-bridge");
    let bridges = [
        bridge.as_deref().unwrap_or(DEFAULT_BRIDGE),
        DEFAULT_DOCKER_BRIDGE,
    ];
    let mut netlink = Netlink::open().ok()?;
    let links = netlink.links().ok()?.into_iter();
    let links =
        links.filter(|it| !bridges.contains(&it.name.as_str()) && !it.name.starts_with("weft-"));
    let addresses = links.flat_map(|link| netlink.addresses(&link).unwrap_or_default());
    addresses
        .map(|it| it.address())
        .find(|it| !it.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_each_word_as_it_was() {
        for word in [
            "10.0.0.0/8",
            "",
            "a b",
            "$(reboot)",
            "it's",
            "[fd00::1]:6783",
            "~root",
        ] {
            let script = format!("printf %s {}", quote(word));
            let printed = std::process::Command::new("sh")
                .args(["-c", &script])
                .output();
            assert_eq!(printed.unwrap().stdout, word.as_bytes());
        }
    }
}
