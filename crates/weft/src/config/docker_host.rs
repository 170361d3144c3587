//! The choice of Docker Engine from the variables of Docker's client, and the defaults of `weave launch` that follow from it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, anyhow};
use daemon::base::config::{Config, DEFAULT_DOCKER_ADDRESS};
use docker::options::ProxyOptions;
use docker_proxy::local_engine_tls;
use linux::netlink::Netlink;

use crate::base::argv0::CalledAs;
use crate::base::error::{Failure, Outcome};
use crate::base::variables::{self, CLIENT_ARGS, KEEP_ENTRYPOINT, run_dir};
use crate::cli::args::DaemonArgs;
use crate::cli::args::parse::Given;
use crate::config::{Options, proxy};

/// The address that Docker clients use.
pub(crate) const HOST: &str = "DOCKER_HOST";
/// The value of `DOCKER_HOST` that `weft env` has replaced; empty for the default.
pub(crate) const HOST_BEFORE: &str = "ORIG_DOCKER_HOST";
/// Docker clients use TLS if this is set.
const TLS_VERIFY: &str = "DOCKER_TLS_VERIFY";
/// The default port of Docker Engine for TCP without TLS.
const ENGINE_PORT: u16 = 2375;
/// The TCP port of Weave Net's proxy.
const PROXY_PORT: u16 = 12375;

/// The flags in `DOCKER_CLIENT_ARGS` that concern Weft.
#[derive(Debug, Default, PartialEq, Eq)]
struct ClientArgs {
    host: Option<String>,
    uses_tls: bool,
    /// The other flags, without their values.
    ignored: Vec<String>,
}

impl ClientArgs {
    fn read() -> Self {
        Self::parse(&CLIENT_ARGS.read().unwrap_or_default())
    }

    fn parse(text: &str) -> Self {
        let mut args = Self::default();
        let mut words = text.split_whitespace();
        while let Some(word) = words.next() {
            let (flag, value) = match word.split_once('=') {
                Some((flag, value)) => (flag, Some(value)),
                None => (word, None),
            };
            match flag {
                "-H" | "--host" => args.host = value.or_else(|| words.next()).map(with_scheme),
                "--tls" => {
                    args.uses_tls |= !value.is_some_and(|value| value.starts_with(['0', 'f', 'F']))
                }
                // Either value turns TLS on.
                "--tlsverify" => args.uses_tls = true,
                _ if flag.starts_with("-H") => args.host = Some(with_scheme(&word[2..])),
                _ if flag.starts_with('-') => args.ignored.push(flag.to_owned()),
                _ => {}
            }
        }
        args
    }
}

/// Docker's client takes `host:port` for a TCP address.
fn with_scheme(address: &str) -> String {
    if address.contains("://") || address.starts_with('/') {
        address.to_owned()
    } else {
        format!("tcp://{address}")
    }
}

/// Returns the address at which this shell's Docker commands reach the Engine or the proxy, unless it is the default.
pub(crate) fn of_client() -> Option<String> {
    ClientArgs::read()
        .host
        .or_else(|| variables::read(HOST).as_deref().map(with_scheme))
}

/// Makes `DOCKER_HOST` name the Engine, and applies the defaults of `weave launch`. If that changes
/// anything, this program is executed again, so that the settings file, the supervisor and every
/// later daemon see the same environment and flags.
pub(crate) fn settle(program: CalledAs, verb: &str, args: &DaemonArgs, given: &Given) -> Outcome {
    // The caller reports wrong settings.
    let Ok(Config { proxy, .. }) = Options::new(args, given).config_without_password() else {
        return Ok(());
    };

    // If the client's address leads to a proxy, use the address that `env` has replaced.
    let listen = proxy.as_ref().map_or(&[][..], |proxy| &proxy.listen);
    let is_weave_launch = program == CalledAs::Weave && verb == "launch";
    let usual = [
        proxy::usual_socket(&run_dir()).display().to_string(),
        format!("0.0.0.0:{PROXY_PORT}"),
    ];
    let may_be_weave_port = is_weave_launch || std::env::var_os(HOST_BEFORE).is_some();
    let usual = if may_be_weave_port {
        &usual[..]
    } else {
        &usual[..1]
    };
    let is_proxy = |host: &str| leads_to(host, listen) || leads_to(host, usual);
    let host = match of_client() {
        Some(host) if is_proxy(&host) => variables::read(HOST_BEFORE)
            .as_deref()
            .map(with_scheme)
            .filter(|host| !is_proxy(host)),
        host => host,
    };

    let mut command = Command::new(std::env::current_exe().context("locating the weft binary")?);
    command
        .arg0(std::env::args_os().next().unwrap_or_default())
        .arg(verb);
    let mut flags = Vec::new();
    if host != variables::read(HOST) {
        command.env(HOST, host.unwrap_or_default());
    } else if leads_to(&args.host.docker_api, listen) {
        let engine = &args.host.docker_api;
        return Err(anyhow!("{engine} is the address of Weft's own Docker proxy: set --docker-api to the address of Docker Engine").into());
    } else if is_weave_launch && proxy.is_some() && !given.has("H") {
        flags = tcp_proxy_flags(&host.unwrap_or_default(), args, given);
    }
    if is_weave_launch
        && !flags.iter().any(|flag| flag == "--tlsverify")
        && copies_engine_tls(given)
    {
        let has_tcp_port =
            !flags.is_empty() || proxy.as_ref().is_some_and(ProxyOptions::has_tcp_port);
        flags.extend(has_tcp_port.then(|| "--tlsverify=false".to_owned()));
    }
    if is_weave_launch && std::env::var_os(KEEP_ENTRYPOINT.name).is_none() {
        command.env(KEEP_ENTRYPOINT.name, "1");
    }

    if flags.is_empty() && command.get_envs().len() == 0 {
        return Ok(());
    }
    let error = command
        .args(flags)
        .args(given.without(&[], &args.peers))
        .exec();
    Err(anyhow::Error::from(error)
        .context("re-executing with the address of Docker Engine")
        .into())
}

/// Returns whether no flag decides about TLS on the proxy's TCP port. Weave Net then opens the port even if Docker
/// Engine verifies no clients, for which Weft needs `--tlsverify=false`.
pub(crate) fn copies_engine_tls(given: &Given) -> bool {
    !given.has("tlsverify") && !given.is_on("tls") && !given.is_on("no-detect-tls")
}

/// Returns the flags that make the proxy listen on TCP too, at the IP address of the Engine's TCP
/// address `host`. The proxy's port must not grant more access than the Engine's does. So the proxy
/// either forwards to that same TCP address, or verifies client certificates.
fn tcp_proxy_flags(host: &str, args: &DaemonArgs, given: &Given) -> Vec<String> {
    let Some(engine) = host.strip_prefix("tcp://").and_then(local_address) else {
        return Vec::new();
    };

    let listen = format!("-H=tcp://{}", SocketAddr::new(engine.ip(), PROXY_PORT));
    let tls = &args.proxy.tls;
    let mut flags = vec![listen];
    if args.host.docker_api == host && tls_variable().is_none() {
        return flags;
    }

    if !tls.tlsverify {
        // The files are named, so that the port keeps verifying clients if the Engine restarts without TLS.
        let Some([certificate, key, authority]) = local_engine_tls()
            .filter(|_| !tls.tls && !tls.no_detect_tls && !given.has("tlsverify"))
        else {
            return Vec::new();
        };
        let files = [("cert", certificate), ("key", key), ("cacert", authority)];
        flags.push("--tlsverify".to_owned());
        flags.extend(files.map(|(flag, file)| format!("--tls{flag}={}", file.display())));
    }

    if !given.has("docker-api") {
        // The daemon itself speaks no TLS to the Engine.
        flags.push(format!("--docker-api={DEFAULT_DOCKER_ADDRESS}"));
    }
    flags
}

/// Returns the variable that makes Docker's client use TLS, if one does.
fn tls_variable() -> Option<&'static str> {
    let by_flag = ClientArgs::read().uses_tls.then_some(CLIENT_ARGS.name);
    variables::read(TLS_VERIFY).map(|_| TLS_VERIFY).or(by_flag)
}

/// Refuses an Engine that the daemon cannot use, and warns of client flags without effect.
pub(crate) fn check(program: CalledAs, engine: &str) -> Outcome {
    let client = ClientArgs::read();
    let alternatives =
        "use --docker-api=unix:///var/run/docker.sock, or --docker-api= to run without Docker";
    let tcp = engine.strip_prefix("tcp://");
    if let Some(variable) = tls_variable().filter(|_| tcp.is_some()) {
        return Err(Failure::exit(
            1,
            format!(
                "Docker Engine at {engine} uses TLS ({variable} is set), which Weft does not support: {alternatives}, \
             or unset {variable} if that address accepts plain TCP"
            ),
        ));
    }
    if engine.starts_with("ssh://") || tcp.is_some_and(|address| local_address(address).is_none()) {
        return Err(anyhow!(
            "Docker Engine at {engine} is not on this host, and Weft can attach only local containers: \
             run '{program} launch' on that machine, or unset {HOST}, or {alternatives}"
        ).into());
    }

    crate::base::hints::warn(
        client
            .ignored
            .iter()
            .map(|flag| format!("{flag} in {} has no effect", CLIENT_ARGS.name)),
    );
    Ok(())
}

/// Returns whether a connection to a Docker address would arrive at one of these listen addresses.
fn leads_to(address: &str, listen: &[String]) -> bool {
    let Some(address) = address.strip_prefix("tcp://") else {
        let path = resolved(Path::new(address.trim_prefix("unix://")));
        return listen.iter().any(|own| resolved(Path::new(own)) == path);
    };

    let mut listeners = listen
        .iter()
        .filter(|own| !own.starts_with('/'))
        .flat_map(|own| resolve(own));
    listeners.any(|own| {
        local_address(address).is_some_and(|target| {
            target == own || own.ip().is_unspecified() && own.port() == target.port()
        })
    })
}

/// Resolves the symbolic links in a path whose end may not exist, such as `/var/run/weave/weave.sock`.
fn resolved(path: &Path) -> PathBuf {
    let path = std::fs::read_link(path)
        .map_or_else(|_| path.to_owned(), |target| path.with_file_name(target));
    let found = path.ancestors().find_map(|start| {
        Some(
            start
                .canonicalize()
                .ok()?
                .join(path.strip_prefix(start).ok()?),
        )
    });
    found.unwrap_or(path)
}

/// Resolves `host[:port]` to an address of this host, preferably IPv4.
fn local_address(address: &str) -> Option<SocketAddr> {
    let own = Netlink::open()
        .and_then(|mut netlink| netlink.all_addresses())
        .unwrap_or_default();
    let local = resolve(address).filter_map(|address| {
        let ip = match address.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            ip @ (IpAddr::V4(_) | IpAddr::V6(_)) => ip,
        };
        let is_local = ip.is_loopback() || own.iter().any(|(_, cidr)| cidr.address() == ip);
        is_local.then(|| SocketAddr::new(ip, address.port()))
    });
    local.min_by_key(SocketAddr::is_ipv6)
}

fn resolve(address: &str) -> impl Iterator<Item = SocketAddr> + use<> {
    let address = address.trim_end_matches('/');
    let found = if address.contains(':') {
        address.to_socket_addrs()
    } else {
        (address, ENGINE_PORT).to_socket_addrs()
    };
    found.into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_flags_are_read_in_every_spelling() {
        for text in [
            "-H tcp://a:1",
            "-H=a:1",
            "-Htcp://a:1",
            "--tls=false --host a:1",
            "--host=tcp://a:1",
        ] {
            let host = Some("tcp://a:1".to_owned());
            assert_eq!(
                ClientArgs::parse(text),
                ClientArgs {
                    host,
                    ..ClientArgs::default()
                },
                "{text}"
            );
        }
        let args = ClientArgs::parse("--tls --context prod");
        assert_eq!(
            (args.uses_tls, args.ignored),
            (true, vec!["--context".to_owned()])
        );
    }

    #[test]
    fn the_proxy_is_recognised_under_other_spellings_of_its_address() {
        let listen = ["/nonexistent/a.sock", "0.0.0.0:12375", "127.0.0.2:1"].map(str::to_owned);
        for (address, expected) in [
            ("unix:///proc/self/root/nonexistent//a.sock", true),
            ("tcp://127.0.0.1:12375", true),
            ("tcp://127.0.0.2:1/", true),
            ("tcp://127.0.0.1:1", false),
            ("tcp://127.0.0.1", false),
            ("unix:///nonexistent/b.sock", false),
            ("", false),
        ] {
            assert_eq!(leads_to(address, &listen), expected, "{address}");
        }
    }
}
