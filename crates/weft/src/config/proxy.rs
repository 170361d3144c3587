//! Converts the flags of the Docker API proxy to its configuration (docs/protocol/docker.md A2).

use std::path::{Path, PathBuf};

use daemon::base::config::DEFAULT_RUN_DIR;
use docker::naming::Naming;
use docker::options::{ProxyOptions, ProxyTls, TlsOptions};

use crate::base::error::Failure;
use crate::base::variables::{self, run_dir};
use crate::cli::args::daemon::{ProxyFlags, TlsFlags};
use crate::cli::args::parse::Given;

/// Where clients look for Weave Net's proxy.
const SOCKET: &str = "/var/run/weave/weave.sock";
/// Name of the socket of a daemon that does not use the usual directories.
const SOCKET_NAME: &str = "weave.sock";

/// Returns the configuration of the proxy.
pub(crate) fn options(
    flags: &ProxyFlags,
    given: &Given,
    run_dir: &Path,
) -> Result<ProxyOptions, Failure> {
    let listen: Result<Vec<String>, Failure> = flags.docker_hosts.iter().map(address).collect();
    let mut listen = listen?;
    if listen.is_empty() {
        listen.push(usual_socket(run_dir).to_string_lossy().into_owned());
    }

    let naming = Naming::new(
        flags.hostname_from_label.clone(),
        &flags.hostname_match,
        flags.hostname_replacement.clone(),
    );
    let naming = naming.map_err(|error| Failure::exit(1, error.to_string()))?;

    Ok(ProxyOptions {
        listen,
        tls: tls(&flags.tls, given),
        names: (!flags.without_dns).then_some(naming),
        gives_unasked: !flags.no_default_ipalloc,
        multicast_route: !flags.no_multicast_route,
        rewrite_hosts: !flags.no_rewrite_hosts,
        rewrite_inspect: flags.rewrite_inspect,
        rewrite_commit: variables::KEEP_ENTRYPOINT.read().is_none(),
        wait_secs: flags.wait_timeout,
    })
}

/// Returns the default socket of the proxy.
pub(crate) fn usual_socket(run_dir: &Path) -> PathBuf {
    if run_dir == Path::new(DEFAULT_RUN_DIR) {
        PathBuf::from(SOCKET)
    } else {
        run_dir.join(SOCKET_NAME)
    }
}

/// Removes the socket that a stopped daemon has left.
pub(crate) fn remove_stale_socket() {
    docker_runtime::remove_stale(&[usual_socket(&run_dir())]);
}

/// Converts a value of `-H` to an absolute path or `host:port`.
fn address(text: &String) -> Result<String, Failure> {
    let invalid = || Failure::exit(1, format!("Invalid protocol format: {text:?}"));
    let (path, host) = match text.split_once("://") {
        Some(("unix", path)) => (path, ""),
        Some(("tcp", host)) => ("", host),
        Some(_) => return Err(invalid()),
        None if text.starts_with('/') => (text.as_str(), ""),
        None => ("", text.as_str()),
    };

    let has_port = host
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    match (path.starts_with('/'), has_port) {
        (true, _) => Ok(path.to_owned()),
        // As in Weave Net, a missing host means all addresses.
        (_, true) if host.starts_with(':') => Ok(format!("0.0.0.0{host}")),
        (_, true) => Ok(host.to_owned()),
        _ => Err(invalid()),
    }
}

/// Returns the TLS mode of the proxy. Without TLS flags it copies that of Docker Engine, unless
/// `--no-detect-tls` is set. It copies a lack of verification only with `--tlsverify=false`.
fn tls(flags: &TlsFlags, given: &Given) -> ProxyTls {
    if !flags.tls && !flags.tlsverify {
        return if flags.no_detect_tls {
            ProxyTls::Off
        } else if given.has("tlsverify") {
            ProxyTls::LikeEngine
        } else {
            ProxyTls::LikeVerifyingEngine
        };
    }

    let directory = variables::read("DOCKER_CERT_PATH").map_or_else(
        || PathBuf::from(variables::read("HOME").unwrap_or_default()).join(".docker"),
        PathBuf::from,
    );
    let file = |given: &Option<String>, name: &str| match given {
        Some(path) => std::path::absolute(path).unwrap_or_else(|_| path.into()),
        None => directory.join(name),
    };

    // A CA certificate has no use except to verify clients. For Docker Engine, `--tls --tlscacert`
    // also means that clients are verified, and release 0.1.0 copied those flags from it.
    let verifies = flags.tlsverify || flags.tlscacert.is_some() && !given.has("tlsverify");
    ProxyTls::On(TlsOptions {
        certificate: file(&flags.tlscert, "cert.pem"),
        key: file(&flags.tlskey, "key.pem"),
        authority: verifies.then(|| file(&flags.tlscacert, "ca.pem")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::argv0::CalledAs;
    use crate::cli::args::Verb;
    use crate::cli::args::parse::{Invocation, parse};

    fn read(words: &[&str]) -> Result<ProxyOptions, Failure> {
        let words = [&["daemon"], words].concat();
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        match parse(CalledAs::Weave, &words, &|_| None) {
            Ok(Invocation {
                verb: Verb::Daemon(args),
                given,
                ..
            }) => options(&args.proxy, &given, Path::new("/run/weft")),
            Ok(_) => panic!("another verb"),
            Err(invalid) => panic!("{:?}", invalid.mistake),
        }
    }

    #[test]
    fn the_default_is_weave_nets_socket_and_no_tcp_port() {
        let options = read(&[]).expect("valid");
        assert_eq!(options.listen, [SOCKET]);
        assert_eq!(
            (options.tls, options.wait_secs),
            (ProxyTls::LikeVerifyingEngine, None)
        );
        assert!(options.names.is_some() && options.gives_unasked && options.rewrite_hosts);
        assert!(options.multicast_route && !options.rewrite_inspect);
    }

    #[test]
    fn clients_are_verified_with_tlsverify_or_with_an_authority() {
        let verifies = |words: &[&str]| match read(words).expect("valid").tls {
            ProxyTls::On(options) => options.authority.is_some(),
            ProxyTls::LikeVerifyingEngine | ProxyTls::LikeEngine | ProxyTls::Off => {
                panic!("{words:?} turn TLS on")
            }
        };
        assert!(verifies(&["--tlsverify"]) && verifies(&["--tls", "--tlscacert=/a"]));
        assert!(
            !verifies(&["--tls"]) && !verifies(&["--tls", "--tlscacert=/a", "--tlsverify=false"])
        );
        assert_eq!(
            read(&["--no-detect-tls"]).expect("valid").tls,
            ProxyTls::Off
        );
    }

    #[test]
    fn every_listen_address_form_is_parsed() {
        let listen = |address: &str| read(&["-H", address]).map(|options| options.listen);
        for (address, expected) in [
            ("tcp://0.0.0.0:12375", "0.0.0.0:12375"),
            (":12375", "0.0.0.0:12375"),
            ("[::1]:12375", "[::1]:12375"),
            ("unix:///a/b", "/a/b"),
            ("/a/b", "/a/b"),
        ] {
            assert_eq!(listen(address).expect(address), [expected]);
        }
        for address in ["npipe:////./x", "unix://a", "tcp://a", "a", ""] {
            let error = listen(address).expect_err(address).to_string();
            assert_eq!(error, format!("Invalid protocol format: {address:?}"));
        }
        let both = read(&["-H", "/a", "peer", "-H=tcp://a:1"]).expect("valid");
        assert_eq!(both.listen, ["/a", "a:1"]);
    }
}
