//! TLS discovery: reads Docker Engine's TLS settings from its command line and `daemon.json`, as its API omits them.

use std::fs::File;
use std::io::ErrorKind;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, bail};
use docker::options::TlsOptions;
use linux::netns::Netns;
use platform::{clock, task};
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use rustix::time::{ClockId, clock_gettime};
use serde_json::Value;

use docker_engine::activation::EngineSocket;

const PROGRAM: &str = "dockerd";
const USUAL_CONFIG_FILE: &str = "/etc/docker/daemon.json";
/// Size limit of `daemon.json`.
const CONFIG_BYTES_MAX: usize = 1 << 20;

/// The start time of a process is rounded down to a clock tick.
const START_TIME_ERROR: Duration = Duration::from_millis(50);

/// A running Docker Engine.
pub(super) struct Engine {
    /// A pidfd, which becomes readable when the process exits. `None` for an Engine on another host.
    pub(super) process: Option<OwnedFd>,
    /// `None` if it does not use TLS.
    pub(super) tls: Option<TlsOptions>,
}

/// Inspects the Docker Engine behind a Unix socket, or, without one, the Engine that Weft reaches by TCP.
pub(super) async fn inspect(socket: Option<EngineSocket>) -> anyhow::Result<Engine> {
    let Some(socket) = socket else {
        return task::run_blocking(behind_tcp).await;
    };
    let connected = socket.connect().await.and_then(|stream| stream.peer_cred());
    let credentials =
        connected.with_context(|| format!("connecting to {}", socket.path().display()))?;
    // A process outside our PID namespace appears as 0.
    let listener = credentials.pid().unwrap_or(0).cast_unsigned();
    task::run_blocking(move || behind_socket(socket.path(), listener)).await
}

/// Inspects an Engine reached by TCP. That connection has no TLS, because Weft's client does not support it. If an
/// Engine on this host uses TLS, its settings still apply, as they show what this host requires.
fn behind_tcp() -> anyhow::Result<Engine> {
    let local: anyhow::Result<Vec<_>> = local_engines().into_iter().map(inspect_process).collect();
    let remote = Engine {
        process: None,
        tls: None,
    };
    Ok(local?
        .into_iter()
        .find(|engine| engine.tls.is_some())
        .unwrap_or(remote))
}

/// Returns the certificate, key and authority of a Docker Engine on this host that verifies clients, by paths that
/// outlast its process.
pub fn local_engine_tls() -> Option<[PathBuf; 3]> {
    let tls = behind_tcp().ok()?.tls?;
    let identity = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    let lasting = |path: PathBuf| {
        path.canonicalize()
            .ok()
            .filter(|own| identity(own) == identity(&path))
    };
    Some([
        lasting(tls.certificate)?,
        lasting(tls.key)?,
        lasting(tls.authority?)?,
    ])
}

/// Inspects the Engine behind a Unix socket. `listener` is the process that created the socket.
fn behind_socket(socket: &Path, listener: u32) -> anyhow::Result<Engine> {
    let shown = socket.display();
    if is_engine(listener) {
        return inspect_process(listener);
    }
    // With socket activation, systemd is the listener.
    let mut activated = local_engines();
    activated.retain(|pid| variable(*pid, "LISTEN_FDS").is_some());
    match activated[..] {
        [pid] => inspect_process(pid),
        [] => bail!("no {PROGRAM} process was found behind {shown}"),
        _ => bail!("several {PROGRAM} processes may be behind {shown}"),
    }
}

fn is_engine(pid: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/comm"))
        .is_ok_and(|name| name.trim_end() == PROGRAM)
}

/// Returns the PIDs of the Engines in our network namespace, which excludes those inside containers.
fn local_engines() -> Vec<u32> {
    let identity = |netns: Result<Netns, _>| netns.ok().map(|netns| netns.identity());
    let ours = identity(Netns::current());
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| is_engine(*pid) && identity(Netns::of_process(*pid)) == ours)
        .collect()
}

/// Reads the command line or the environment of a process.
fn strings(pid: u32, file: &str) -> anyhow::Result<Vec<String>> {
    let path = format!("/proc/{pid}/{file}");
    let bytes = std::fs::read(&path).with_context(|| format!("reading {path}"))?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.split_terminator('\0').map(str::to_owned).collect())
}

/// Returns an environment variable of a process, unless it is empty.
fn variable(pid: u32, name: &str) -> Option<String> {
    let value = |entry: &String| Some(entry.strip_prefix(name)?.strip_prefix('=')?.to_owned());
    strings(pid, "environ")
        .ok()?
        .iter()
        .find_map(value)
        .filter(|value| !value.is_empty())
}

/// Reads the TLS settings of a `dockerd` process from its command line, environment and `daemon.json`.
fn inspect_process(pid: u32) -> anyhow::Result<Engine> {
    let id = Pid::from_raw(pid.cast_signed()).context("the process has no ID")?;
    // Opened first, so that the caller notices if the process ends while it is read.
    let process = Some(pidfd_open(id, PidfdFlags::empty()).context("Docker Engine has exited")?);
    let words = strings(pid, "cmdline")?;
    if words.is_empty() {
        bail!("Docker Engine is shutting down");
    }

    // The Engine may be in another mount namespace.
    let our_path = |path: &Path| match path.strip_prefix("/") {
        Ok(rest) => PathBuf::from(format!("/proc/{pid}/root")).join(rest),
        Err(_) => PathBuf::from(format!("/proc/{pid}/cwd")).join(path),
    };

    let home = PathBuf::from(variable(pid, "HOME").unwrap_or_else(|| "/root".to_owned()));
    let named = flag(&words, "config-file", None).map(PathBuf::from);
    let usual = || match variable(pid, "ROOTLESSKIT_STATE_DIR") {
        Some(_) => {
            let directory = variable(pid, "XDG_CONFIG_HOME").map(PathBuf::from);
            directory
                .unwrap_or_else(|| home.join(".config"))
                .join("docker/daemon.json")
        }
        None => USUAL_CONFIG_FILE.into(),
    };
    let path = named.clone().unwrap_or_else(usual);
    let config = match read_as(pid, &path) {
        Err(error) if error.kind() == ErrorKind::NotFound && named.is_none() => {
            Ok((Value::Null, Duration::ZERO))
        }
        Err(error) => Err(error.into()),
        Ok((bytes, changed_at)) => parse_config(&bytes).map(|config| (config, changed_at)),
    };
    let (config, changed_at) = config.with_context(|| format!("reading {}", path.display()))?;

    let directory = variable(pid, "DOCKER_CERT_PATH").or_else(|| variable(pid, "DOCKER_CONFIG"));
    let directory = directory.map_or_else(|| home.join(".docker"), PathBuf::from);
    let tls = tls_of(&words, &config, |path, usual| {
        our_path(&path.map_or_else(|| directory.join(usual), PathBuf::from))
    });

    let verifies = tls.as_ref().is_some_and(|tls| tls.authority.is_some());
    if !verifies
        && changed_at > started_at(pid).context("Docker Engine has exited")? + START_TIME_ERROR
    {
        bail!(
            "{} has changed since Docker started, and Docker may still verify clients",
            path.display()
        );
    }
    Ok(Engine { process, tls })
}

/// Reads `daemon.json` as a process sees it, also through absolute symbolic links. Also returns the Unix time of its
/// last change.
fn read_as(pid: u32, path: &Path) -> std::io::Result<(Vec<u8>, Duration)> {
    let root = File::open(format!("/proc/{pid}/root")).map_err(std::io::Error::other)?;
    let directory =
        std::fs::read_link(format!("/proc/{pid}/cwd")).map_err(std::io::Error::other)?;
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
    let file = openat2(
        root,
        directory.join(path),
        flags,
        Mode::empty(),
        ResolveFlags::IN_ROOT,
    )?;

    let file = File::from(file);
    let mut bytes = Vec::new();
    linux::system::file::read_into(&file, CONFIG_BYTES_MAX, &mut bytes)?;
    let changed_at = file.metadata()?.modified()?.duration_since(UNIX_EPOCH);
    Ok((bytes, changed_at.unwrap_or_default()))
}

/// Returns the Unix time at which a process started.
fn started_at(pid: u32) -> Option<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Field 22 of proc_pid_stat(5), in clock ticks since the boot. The name before it may contain anything.
    let (_, after_name) = stat.rsplit_once(") ")?;
    let ticks: u64 = after_name.split(' ').nth(19)?.parse().ok()?;
    let after_boot = Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second());
    let uptime = Duration::try_from(clock_gettime(ClockId::Boottime)).ok()?;
    Some(clock::unix_time().saturating_sub(uptime) + after_boot)
}

fn parse_config(bytes: &[u8]) -> anyhow::Result<Value> {
    match platform::text::decode_lossy(bytes).trim() {
        "" => Ok(Value::Null),
        text => Ok(serde_json::from_str(text)?),
    }
}

/// Returns the last value of a flag. A switch without a value has the value `alone`; other flags take the next word.
fn flag<'a>(words: &'a [String], name: &str, alone: Option<&'a str>) -> Option<&'a str> {
    words.iter().enumerate().rev().find_map(|(at, word)| {
        match word.strip_prefix("--")?.strip_prefix(name)? {
            "" => alone.or_else(|| words.get(at + 1).map(String::as_str)),
            rest => rest.strip_prefix('='),
        }
    })
}

/// Applies Docker's rules: `tlsverify` with either value turns TLS on, and `tls` alone verifies clients.
/// `locate` gets the configured path of a file and its usual name.
fn tls_of(
    words: &[String],
    config: &Value,
    locate: impl Fn(Option<&str>, &str) -> PathBuf,
) -> Option<TlsOptions> {
    let switch = |name| {
        let typed =
            flag(words, name, Some("true")).map(|value| !value.starts_with(['0', 'f', 'F']));
        typed.or_else(|| config[name].as_bool())
    };
    let verifies = switch("tlsverify").or_else(|| switch("tls").filter(|is_on| *is_on))?;
    let file = |name, usual| {
        locate(
            flag(words, name, None).or_else(|| config[name].as_str()),
            usual,
        )
    };
    Some(TlsOptions {
        certificate: file("tlscert", "cert.pem"),
        key: file("tlskey", "key.pem"),
        authority: verifies.then(|| file("tlscacert", "ca.pem")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the CA, certificate and key files that an Engine uses.
    fn files(line: &str, config: &str) -> Option<String> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let config = parse_config(config.as_bytes()).expect("valid");
        let tls = tls_of(&words, &config, |path, usual| path.unwrap_or(usual).into())?;
        let files = tls.authority.iter().chain([&tls.certificate, &tls.key]);
        Some(Vec::from_iter(files.map(|path| path.display().to_string())).join(" "))
    }

    #[test]
    fn flags_and_settings_mean_what_they_mean_to_docker() {
        let verifying = Some("ca.pem cert.pem key.pem");
        let anonymous = Some("cert.pem key.pem");
        for (line, config, expected) in [
            ("dockerd -H fd://", " \n", None),
            ("dockerd --tls=false --tlscert /b", "{}", None),
            ("dockerd --tls", "", verifying),
            ("dockerd --tls=false --tlsverify", "", verifying),
            ("dockerd --tlsverify=false", "", anonymous),
            ("dockerd --tls", r#"{"tlsverify": false}"#, anonymous),
            ("dockerd", "\u{feff}{\"tls\": true}", verifying),
            (
                "dockerd --tlsverify --tlscacert /a --tlscert=/b",
                r#"{"tlskey": "/c"}"#,
                Some("/a /b /c"),
            ),
        ] {
            assert_eq!(
                files(line, config).as_deref(),
                expected,
                "{line} with {config}"
            );
        }
        assert!(parse_config(b"{\"tls\": true,}").is_err());
    }
}
