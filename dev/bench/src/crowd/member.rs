//! One host of the crowd, with its daemon and its container.

use std::cell::{Cell, OnceCell};
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lab::host::{Host, count_established};
use lab::namespace::Namespace;
use lab::polling::{LONG, Stopwatch, try_for};
use lab::program::{Running, output};
use lab::testbed::Testbed;
use lab::weaver::{self, Setting};
use lab::{Outcome, control};

use crate::figures::resident_mb;

pub(super) struct Member {
    pub(super) host: Host,
    pub(super) container: Namespace,
    /// Weave Net's program, if the host runs that.
    weaver: Option<PathBuf>,
    weaver_process: OnceCell<Running>,
    pid: Cell<Option<u32>>,
    address: Cell<Option<Ipv4Addr>>,
}

impl Member {
    pub(super) fn new(testbed: &Testbed, index: usize, weaver: Option<PathBuf>) -> Outcome<Self> {
        Ok(Self {
            host: testbed.host(&format!("h{index}"), index + 1)?,
            container: testbed.namespace(&format!("c{index}"))?,
            weaver,
            weaver_process: OnceCell::new(),
            pid: Cell::new(None),
            address: Cell::new(None),
        })
    }

    pub(super) const fn is_weft(&self) -> bool {
        self.weaver.is_none()
    }

    pub(super) const fn pid(&self) -> u32 {
        self.pid.get().expect("the daemon was launched")
    }

    /// Returns the address of the container.
    pub(super) const fn address(&self) -> Ipv4Addr {
        self.address.get().expect("the container was attached")
    }

    /// Starts the daemon with `first` as its only peer, and waits until it serves requests.
    pub(super) fn launch(&self, first: &Host, is_full_mesh: bool) -> Outcome<()> {
        let (seed, peer) = (
            format!("--ipalloc-init=seed={}", first.peer_name()),
            first.address(0),
        );
        let mut arguments = vec![
            seed.as_str(),
            "--ipalloc-range=10.32.0.0/12",
            "--resolv-conf=/dev/null",
        ];
        if let Some(program) = &self.weaver {
            arguments.extend([weaver::DNS_LISTEN, "127.0.0.1:53", &peer]);
            let child = weaver::spawn_on(
                &self.host,
                (program, Setting::Alone),
                &arguments,
                |command| command,
            )?;
            self.pid.set(Some(child.id()));
            self.weaver_process.get_or_init(|| Running(child));
            return try_for("Weave Net to start", LONG, || self.get("/status")).map(drop);
        }
        arguments.extend(["--plugin=false", "--proxy=false", "--docker-api="]);
        arguments.extend(is_full_mesh.then_some("--full-mesh"));
        arguments.extend((first.name() != self.host.name()).then_some(peer.as_str()));
        output(&mut self.host.launch_command(&arguments))?;
        let pid = self.host.daemon_pid().ok_or_else(|| self.death())?;
        self.pid.set(Some(pid.cast_unsigned()));
        Ok(())
    }

    /// Stops the daemon, and launches it as [`Self::launch`] does.
    pub(super) fn relaunch(&self, first: &Host, is_full_mesh: bool) -> Outcome<()> {
        self.check_alive()?;
        self.host.try_weft(&["stop"])?;
        self.launch(first, is_full_mesh)
    }

    /// Replaces the daemon, and returns how long that took.
    pub(super) fn upgrade(&self, weft: &Path) -> Outcome<Duration> {
        self.check_alive()?;
        self.host.set_program(weft);
        let watch = Stopwatch::start();
        let printed = self.host.try_weft(&["upgrade", "--json"])?;
        let json: serde_json::Value = serde_json::from_str(&printed).unwrap_or_default();
        let pid = json["pid"].as_u64().ok_or_else(|| self.death())?;
        self.pid.set(Some(pid as u32));
        Ok(watch.elapsed())
    }

    /// Fails if the daemon has ended, even if its supervisor has started another.
    pub(super) fn check_alive(&self) -> Outcome<()> {
        // A zombie has no memory.
        match self.pid.get().map(resident_mb) {
            Some(Err(_)) => Err(self.death()),
            Some(Ok(_)) | None => Ok(()),
        }
    }

    fn death(&self) -> String {
        format!("the daemon of {} has died", self.host.name())
    }

    /// Fails unless this host has an established connection to the other.
    pub(super) fn check_connected(&self, other: &Self) -> Outcome<()> {
        // The blank excludes `relay=NAME`.
        let name = format!(" {}(", other.host.peer_name());
        let connections = self.get("/status/connections")?;
        let is_connected = connections
            .lines()
            .any(|line| line.contains(&name) && count_established(line) == 1);
        is_connected
            .then_some(())
            .ok_or_else(|| format!("{} has none to {}", self.host.name(), other.host.name()))
    }

    /// Attaches the container with an allocated address.
    pub(super) fn attach(&self) -> Outcome<()> {
        let container = self.container.name();
        let address = if self.is_weft() {
            self.host.try_weft(&["attach", "--netns", container])?
        } else {
            let cidr = self.request("POST", "/ip/container")?;
            weaver::plug(self.host.namespace.name(), container, &cidr)?;
            cidr
        };
        self.address.set(Some(parse_address(&address)?));
        Ok(())
    }

    pub(super) fn get(&self, path: &str) -> Outcome<String> {
        self.request("GET", path)
    }

    /// Sends a request to the daemon's HTTP interface, and returns the body of a successful response.
    pub(super) fn request(&self, method: &str, path: &str) -> Outcome<String> {
        let name = self.host.name();
        match self
            .host
            .namespace
            .within(|| control::request(method, path))
        {
            Ok(said) if (200..300).contains(&said.status) => Ok(said.body),
            Ok(said) => Err(format!("{name}: {method} {path}: {}", said.body.trim())),
            Err(error) => Err(format!("{name}: {error}")),
        }
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.host.path(weaver::LOG)).unwrap_or_else(|_| self.host.log())
    }
}

/// Parses an address that may have a prefix length.
pub(super) fn parse_address(text: &str) -> Outcome<Ipv4Addr> {
    let address = text
        .trim()
        .split('/')
        .next()
        .and_then(|address| address.parse().ok());
    address.ok_or_else(|| format!("expected an address, but got {text:?}"))
}
