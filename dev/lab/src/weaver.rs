//! Starts Weave Net's router, `weaver`, and attaches containers to it, for tests and benchmarks.
//!
//! `WEFT_PEER_WEAVER` names the binary. No part of it belongs to this project.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::host::Host;
use crate::polling::{LONG, try_for};
use crate::program::output;
use crate::{control, netns};

/// The environment variable with the router's path.
pub const VARIABLE: &str = "WEFT_PEER_WEAVER";
/// The flag for the address of the router's DNS server. Without it, DNS is turned off.
pub const DNS_LISTEN: &str = "--dns-listen-address";
/// The log of all the router's runs, in its directory.
pub const LOG: &str = "original.log";

/// Turns off the router's online check for a newer version.
const NO_CHECKPOINT: (&str, &str) = ("CHECKPOINT_DISABLE", "1");
/// The MTU of a container on the router's bridge.
const CONTAINER_MTU_BYTES: &str = "65535";

/// Returns the router's path, if it was given.
pub fn path() -> Option<PathBuf> {
    let path = std::env::var_os(VARIABLE)?;
    // The path must be absolute, because the router runs in another directory.
    std::path::absolute(path).ok()
}

/// The router's environment and datapath.
#[derive(Debug, Clone, Copy)]
pub enum Setting<'a> {
    /// Sleeve, without Docker.
    Alone,
    /// Sleeve, with the Docker Engine at this address.
    Engine(&'a str),
    /// The fast datapath (Open vSwitch), in an emulated machine that has only busybox.
    Emulated,
}

/// The parameters for one start of the router.
#[derive(Debug, Clone, Copy)]
pub struct Launch<'a> {
    /// The router's binary.
    pub program: &'a Path,
    /// The network namespace of its host.
    pub netns: &'a str,
    /// The directory for its state and log, which is created if necessary.
    pub directory: &'a Path,
    /// Its peer name.
    pub name: &'a str,
    /// Its nickname.
    pub nickname: &'a str,
    /// The password of its network.
    pub password: Option<&'a str>,
    /// Its environment and datapath.
    pub setting: Setting<'a>,
    /// Further options, and peers.
    pub arguments: &'a [&'a str],
}

impl Launch<'_> {
    /// Starts it and does not wait. It ends with its namespace at the latest.
    pub fn spawn(&self) -> Result<Child, String> {
        self.spawn_by(|command| command)
    }

    /// Like [`spawn`](Self::spawn), but `wrap` can wrap the command in another, for example to pin it to cores.
    pub fn spawn_by(&self, wrap: impl FnOnce(Command) -> Command) -> Result<Child, String> {
        let error = |error: std::io::Error| format!("{}: {error}", self.directory.display());
        fs::create_dir_all(self.directory).map_err(error)?;
        // If an earlier run has left this file, the router uses the peers of that run.
        let _ = fs::remove_file(self.directory.join("restart.sentinel"));

        let log = self.directory.join(LOG);
        let log = File::options().create(true).append(true).open(log);
        let log = log.map_err(error)?;

        wrap(self.command())
            .current_dir(self.directory)
            .envs([NO_CHECKPOINT])
            .env("WEAVE_PASSWORD", self.password.unwrap_or_default())
            .env_remove("DOCKER_HOST")
            .env_remove("DOCKER_BRIDGE")
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(error)?)
            .stderr(log)
            .spawn()
            .map_err(|error| format!("{}: {error}", self.program.display()))
    }

    /// Returns a shell line that `exec`s the router. Each word is in double quotes, so the fields may refer to shell variables.
    /// The script has to provide the directory, the log and the password.
    pub fn shell_line(&self) -> String {
        let command = self.command();
        let words = [command.get_program()]
            .into_iter()
            .chain(command.get_args());
        let words: Vec<_> = words
            .map(|word| format!("\"{}\"", word.display()))
            .collect();

        let directory = self.directory.display();
        let (name, value) = NO_CHECKPOINT;
        format!(
            "cd \"{directory}\" && export {name}={value} && exec {}",
            words.join(" ")
        )
    }

    fn command(&self) -> Command {
        // The router takes PID 1 for its host's init, so it runs as PID 1 of a new PID namespace. With Docker it also looks up
        // containers by their PIDs, so there it stays in this PID namespace and mounts itself over `/proc/1`.
        let pose_as_init = "mount --bind /proc/$$ /proc/1 && exec \"$0\" \"$@\"";
        let own_pids = ["unshare", "-m", "-p", "-f", "--mount-proc"];
        let (wrapper, options) = match self.setting {
            Setting::Alone => (
                [&own_pids[..], &["--kill-child"]].concat(),
                vec!["--no-fastdp", "--docker-api", ""],
            ),
            Setting::Engine(address) => (
                vec!["unshare", "-m", "sh", "-c", pose_as_init],
                vec!["--no-fastdp", "--docker-api", address],
            ),
            Setting::Emulated => (
                [&["busybox"], &own_pids[..]].concat(),
                vec!["--datapath", "datapath", "--docker-api", ""],
            ),
        };

        let mut command = netns::exec(self.netns, wrapper[0]);
        command.args(&wrapper[1..]).arg(self.program).args(options);
        if !self.arguments.contains(&DNS_LISTEN) {
            command.arg("--no-dns");
        }
        command.args(["--port", "6783", "--http-addr", control::ADDRESS]);
        command.args(["--status-addr", "127.0.0.1:6782"]);
        command.arg("--db-prefix").arg(self.directory.join("db"));
        command.args(["--name", self.name, "--nickname", self.nickname]);
        command.args(self.arguments);
        command
    }
}

/// Starts it with the names, directory and password of a host, as [`Launch::spawn_by`] does.
pub fn spawn_on(
    host: &Host,
    (program, setting): (&Path, Setting<'_>),
    arguments: &[&str],
    wrap: impl FnOnce(Command) -> Command,
) -> Result<Child, String> {
    let password = host.password();
    let launch = Launch {
        program,
        netns: host.namespace.name(),
        directory: host.directory(),
        name: &host.peer_name(),
        nickname: host.name(),
        password: password.as_deref(),
        setting,
        arguments,
    };
    launch.spawn_by(wrap)
}

/// Attaches a container's namespace to the bridge in a host's namespace, as Weave Net's own tools do.
pub fn plug(host: &str, container: &str, address: &str) -> Result<(), String> {
    try_for("the bridge of the original", LONG, || {
        netns::ip(host, &["link", "show", "dev", "weave"])
    })?;

    let ports = netns::ip(host, &["-o", "link", "show", "master", "weave"])?;
    let mut names = (1..).map(|number| format!("port{number}"));
    let port = names.find(|name| !ports.contains(&format!(" {name}@")));
    let port = port.expect("numbers do not end");

    let mtu = ["mtu", CONTAINER_MTU_BYTES];
    let veth = ["type", "veth", "peer", "name", "ethwe"];
    let netns_words = ["netns", container];
    netns::ip(
        host,
        &[&["link", "add", &port][..], &mtu, &veth, &mtu, &netns_words].concat(),
    )?;
    output(netns::exec(container, "ethtool").args(["-K", "ethwe", "tx", "off"]))?;

    netns::ip(host, &["link", "set", &port, "master", "weave", "up"])?;
    netns::ip(
        container,
        &["addr", "add", address, "brd", "+", "dev", "ethwe"],
    )?;
    netns::ip(container, &["link", "set", "ethwe", "up"])?;
    netns::ip(container, &["route", "add", "224.0.0.0/4", "dev", "ethwe"]).map(drop)
}
