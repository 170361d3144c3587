//! The pod's settings, and the node's directories as the pod sees them.

use std::ffi::{OsStr, OsString};
use std::net::Ipv6Addr;
use std::path::PathBuf;

use anyhow::{Context, anyhow, bail, ensure};

use crate::base::argv0::CalledAs;
use crate::base::variables;
use crate::cli::args::Verb;
use crate::cli::args::parse::{Invocation, parse};
use crate::plugin::uninstall::Directories;

const HTTPS_PORT: u16 = 443;

/// Parses the arguments of `weft daemon`.
pub(super) fn parse_daemon(
    arguments: Vec<String>,
    environment: &dyn Fn(&OsStr) -> Option<OsString>,
) -> anyhow::Result<Invocation> {
    let words = Vec::from_iter(["daemon".to_owned()].into_iter().chain(arguments));
    let invocation = parse(CalledAs::Weft, &words, environment).map_err(|error| {
        anyhow!(
            "invalid setting in the DaemonSet's variables or arguments: {}",
            error.mistake.message(CalledAs::Weft)
        )
    })?;
    ensure!(
        !invocation.given.has("password"),
        "the DaemonSet gives the passphrase as a flag: put it in a Secret, and set WEAVE_PASSWORD from that"
    );
    if let Verb::Daemon(args) = &invocation.verb
        && let Some(word) = args
            .peers
            .iter()
            .find(|peer| ["true", "false"].contains(&peer.as_str()))
    {
        bail!("the DaemonSet has {word:?} as a peer: give the value of a switch as --FLAG={word}");
    }
    Ok(invocation)
}

/// Parses the address of the API server.
pub(super) fn parse_server(text: &str) -> anyhow::Result<(String, u16)> {
    let parse = || {
        let rest = text
            .strip_prefix("https://")
            .unwrap_or(text)
            .trim_end_matches('/');
        let (host, port) = match rest.rsplit_once(':').filter(|_| !rest.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok().filter(|port| *port != 0)?),
            None => (rest, HTTPS_PORT),
        };

        let ipv6 = host
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']')?.parse::<Ipv6Addr>().ok());
        let name = || Some(host.to_ascii_lowercase()).filter(|name| kube::node::is_name(name));
        Some((ipv6.map(|address| address.to_string()).or_else(name)?, port))
    };
    parse().with_context(|| {
        format!("invalid address of the API server {text:?}: use HOST:PORT or https://HOST:PORT")
    })
}

/// Returns the address of the Service `kubernetes`, which the kubelet gives to every container.
pub(super) fn server_of_service() -> anyhow::Result<(String, u16)> {
    let read = |name| variables::read(name).with_context(|| format!("{name} is not set"));
    let port = read("KUBERNETES_SERVICE_PORT")?
        .parse()
        .context("invalid KUBERNETES_SERVICE_PORT")?;
    Ok((read("KUBERNETES_SERVICE_HOST")?, port))
}

/// Returns the directories of CNI plugins and of their configurations.
pub(super) fn cni_directories() -> Directories {
    Directories {
        bin_dir: root().join("opt/cni/bin"),
        conf_dir: root().join("etc/cni/net.d"),
    }
}

/// Returns where the node's root directory is mounted in the pod.
pub(super) fn root() -> PathBuf {
    variables::read("HOST_ROOT").map_or_else(|| kube::settings::HOST_ROOT.into(), PathBuf::from)
}

/// Returns where the node's files are, if this process runs in Weft's pod.
pub(crate) fn node_root() -> Option<PathBuf> {
    let is_pod = variables::read("KUBERNETES_SERVICE_HOST").is_some();
    (is_pod && cni_directories().conf_dir.is_dir()).then(root)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_api_server_has_a_host_and_perhaps_a_port() {
        for (text, host, port) in [
            ("10.0.0.1:6443", "10.0.0.1", 6443),
            ("https://API.example/", "api.example", 443),
            ("https://[fd00::1]:6443", "fd00::1", 6443),
            ("[fd00::1]", "fd00::1", 443),
        ] {
            assert_eq!(parse_server(text).unwrap(), (host.to_owned(), port));
        }
        for text in [
            "",
            "http://a:80",
            "a:0",
            "a:b",
            "fd00::1",
            "a/path",
            "u@a:1",
        ] {
            assert!(parse_server(text).is_err(), "{text}");
        }
    }
}
