//! Flags of the Docker API proxy, to its configuration (spec/docker.md A2).

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use daemon::config::{DEFAULT_RUN_DIR, ProxyOptions, TlsOptions};
use docker::naming::Naming;

use crate::args::daemon::{ProxyFlags, TlsFlags};
use crate::failure::{Failure, Outcome};
use crate::variables;
use crate::variables::run_dir;

/// Clients of Docker talk TLS if it is set.
const TLS_VERIFY: &str = "DOCKER_TLS_VERIFY";
/// Where clients look for the original's proxy.
const SOCKET: &str = "/var/run/weave/weave.sock";
/// Name of the socket of a daemon that does not use the usual directories.
const SOCKET_NAME: &str = "weave.sock";
/// Docker's engine, as processes are called.
const ENGINE: &str = "dockerd";

/// The configuration of the proxy.
pub(crate) fn options(flags: &ProxyFlags, run_dir: &Path) -> Result<ProxyOptions, Failure> {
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
        tls: tls(&flags.tls),
        names: (!flags.without_dns).then_some(naming),
        gives_unasked: !flags.no_default_ipalloc,
        multicast_route: !flags.no_multicast_route,
        rewrite_hosts: !flags.no_rewrite_hosts,
        rewrite_inspect: flags.rewrite_inspect,
        wait_secs: flags.wait_timeout,
    })
}

/// Where clients find the proxy unless it is told to listen elsewhere.
fn usual_socket(run_dir: &Path) -> PathBuf {
    if run_dir == Path::new(DEFAULT_RUN_DIR) {
        PathBuf::from(SOCKET)
    } else {
        run_dir.join(SOCKET_NAME)
    }
}

/// Removes the socket that an ended daemon left.
pub(crate) fn remove_stale_socket() {
    daemon::plugin::remove_stale(&[usual_socket(&run_dir())]);
}

/// An absolute path, or `host:port`.
fn address(text: &String) -> Result<String, Failure> {
    let wrong = || Failure::exit(1, format!("Invalid protocol format: {text:?}"));
    let (path, host) = match text.split_once("://") {
        Some(("unix", path)) => (path, ""),
        Some(("tcp", host)) => ("", host),
        Some(_) => return Err(wrong()),
        None if text.starts_with('/') => (text.as_str(), ""),
        None => ("", text.as_str()),
    };
    let has_port = host
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    match (path.starts_with('/'), has_port) {
        (true, _) => Ok(path.to_owned()),
        // All addresses, as the original reads it.
        (_, true) if host.starts_with(':') => Ok(format!("0.0.0.0{host}")),
        (_, true) => Ok(host.to_owned()),
        _ => Err(wrong()),
    }
}

fn tls(flags: &TlsFlags) -> Option<TlsOptions> {
    if !flags.tls && !flags.tlsverify {
        return None;
    }
    let directory = variables::read("DOCKER_CERT_PATH").map_or_else(
        || PathBuf::from(variables::read("HOME").unwrap_or_default()).join(".docker"),
        PathBuf::from,
    );
    let file = |given: &Option<String>, name: &str| match given {
        Some(path) => std::path::absolute(path).unwrap_or_else(|_| path.into()),
        None => directory.join(name),
    };
    Some(TlsOptions {
        certificate: file(&flags.tlscert, "cert.pem"),
        key: file(&flags.tlskey, "key.pem"),
        authority: flags.tlsverify.then(|| file(&flags.tlscacert, "ca.pem")),
    })
}

/// Takes the flags about TLS from a Docker engine that runs here, if clients are to come by TCP and nothing is said
/// about it. Returns them as words.
pub(crate) fn detect_tls(flags: &mut ProxyFlags) -> Vec<String> {
    let by_tcp = |address: &String| !address.contains('/') || address.starts_with("tcp://");
    let TlsFlags {
        tls: false,
        tlsverify: false,
        tlscacert: None,
        tlscert: None,
        tlskey: None,
        no_detect_tls: false,
    } = flags.tls
    else {
        return Vec::new();
    };
    if !flags.docker_hosts.iter().any(by_tcp) {
        return Vec::new();
    }
    let Some(line) = engine_line() else {
        return Vec::new();
    };
    let found = engine_flags(&line);
    for (name, value) in &found {
        let value = value.clone();
        match name.as_str() {
            "tls" => flags.tls.tls = value != "false",
            "tlsverify" => flags.tls.tlsverify = value != "false",
            "tlscacert" => flags.tls.tlscacert = Some(value),
            "tlscert" => flags.tls.tlscert = Some(value),
            _ => flags.tls.tlskey = Some(value),
        }
    }
    let words = found
        .iter()
        .map(|(name, value)| format!("--{name}={value}"));
    words.collect()
}

/// Refuses an engine that clients reach by TLS: the daemon speaks none to it.
pub(crate) fn refuse_tls_engine(address: &str) -> Outcome {
    if variables::read(TLS_VERIFY).is_none() || !address.starts_with("tcp://") {
        return Ok(());
    }
    Err(Failure::exit(
        1,
        format!(
            "the Docker engine at {address} is behind TLS ({TLS_VERIFY} is set), which is not spoken to engines: \
             use --docker-api=unix:///var/run/docker.sock, or --docker-api= for none, or unset {TLS_VERIFY} if this \
             one speaks plain TCP"
        ),
    ))
}

/// The command line of an engine that runs here.
fn engine_line() -> Option<Vec<String>> {
    let processes = std::fs::read_dir("/proc").ok()?.flatten();
    let lines = processes.filter_map(|process| {
        let line = std::fs::read(process.path().join("cmdline")).ok()?;
        let words = line.split(|byte| *byte == 0);
        let words = words.map(|word| String::from_utf8_lossy(word).into_owned());
        Some(words.collect::<Vec<String>>())
    });
    lines.into_iter().find(|line: &Vec<String>| {
        let program = line.first().map(|program| Path::new(program).file_name());
        program.flatten() == Some(OsStr::new(ENGINE))
    })
}

/// The flags about TLS in a command line, with their values.
fn engine_flags(line: &[String]) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut words = line.iter().skip(1);
    while let Some(word) = words.next() {
        let Some(flag) = word.strip_prefix("--") else {
            continue;
        };
        let (name, value) = match flag.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (flag, None),
        };
        let value = match name {
            "tls" | "tlsverify" => value.or_else(|| Some("true".to_owned())),
            "tlscacert" | "tlscert" | "tlskey" => value.or_else(|| words.next().cloned()),
            _ => None,
        };
        found.extend(value.map(|value| (name.to_owned(), value)));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Verb;
    use crate::args::parse::{Invocation, parse};
    use crate::called::CalledAs;

    fn read(words: &[&str]) -> Result<ProxyOptions, Failure> {
        let words = [&["daemon"], words].concat();
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        match parse(CalledAs::Weave, &words, &|_| None) {
            Ok(Invocation {
                verb: Verb::Daemon(args),
                ..
            }) => options(&args.proxy, Path::new("/run/weft")),
            Ok(_) => panic!("another verb"),
            Err(wrong) => panic!("{:?}", wrong.mistake),
        }
    }

    #[test]
    fn without_a_word_there_is_the_originals_socket_and_no_port() {
        let options = read(&[]).expect("valid");
        assert_eq!(options.listen, [SOCKET]);
        assert_eq!((options.tls, options.wait_secs), (None, None));
        assert!(options.names.is_some() && options.gives_unasked && options.rewrite_hosts);
        assert!(options.multicast_route && !options.rewrite_inspect);
    }

    #[test]
    fn all_addresses_that_are_given_count() {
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

    #[test]
    fn the_flags_of_a_running_engine_are_understood() {
        let line = "dockerd -H tcp://0.0.0.0:2376 --tlsverify --tlscacert /a --tlscert=/b --bip x";
        let line: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let found = engine_flags(&line);
        let expected = [
            ("tlsverify", "true"),
            ("tlscacert", "/a"),
            ("tlscert", "/b"),
        ];
        assert_eq!(found, expected.map(|(n, v)| (n.to_owned(), v.to_owned())));
    }
}
