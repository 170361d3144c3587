//! How the original router's daemon, `weaver`, is started and given a container: for every test and trial.
//!
//! Where it is, `WEFT_PEER_WEAVER` says. Nothing of it is part of this project.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::host::Host;
use crate::polling::{LONG, try_for};
use crate::program::output;
use crate::{control, netns};

/// Environment variable with its path.
pub const VARIABLE: &str = "WEFT_PEER_WEAVER";
/// The option that says where to answer questions for names. Without it there are no names.
pub const DNS_LISTEN: &str = "--dns-listen-address";
/// What it says in all its runs, in its directory.
pub const LOG: &str = "original.log";

/// Keeps it from asking its makers for a newer version.
const NO_CHECKPOINT: (&str, &str) = ("CHECKPOINT_DISABLE", "1");
/// Largest packet of a container on its bridge, bytes.
const CONTAINER_MTU_BYTES: &str = "65535";

/// Where it is, if somebody said so.
pub fn path() -> Option<PathBuf> {
    let path = std::env::var_os(VARIABLE)?;
    // It is started in a directory of its own.
    std::path::absolute(path).ok()
}

/// What it finds around itself, and forwards by.
#[derive(Debug, Clone, Copy)]
pub enum Setting<'a> {
    /// By sleeve, without Docker.
    Alone,
    /// By sleeve, beside the engine at this address.
    Engine(&'a str),
    /// By Open vSwitch, in an emulated machine that has only busybox.
    Emulated,
}

/// One start of it.
#[derive(Debug, Clone, Copy)]
pub struct Launch<'a> {
    /// The daemon.
    pub program: &'a Path,
    /// The network namespace of its host.
    pub netns: &'a str,
    /// Where it keeps state and log; made if need be.
    pub directory: &'a Path,
    /// Its peer name.
    pub name: &'a str,
    /// Its nickname.
    pub nickname: &'a str,
    /// The password of its network.
    pub password: Option<&'a str>,
    /// What is around it.
    pub setting: Setting<'a>,
    /// Further options, and peers.
    pub arguments: &'a [&'a str],
}

impl Launch<'_> {
    /// Starts it and does not wait. It ends with its namespace at the latest.
    pub fn spawn(&self) -> Result<Child, String> {
        self.spawn_by(|command| command)
    }

    /// As `spawn`, by a command that is put around its own: one that chooses its cores, say.
    pub fn spawn_by(&self, around: impl FnOnce(Command) -> Command) -> Result<Child, String> {
        let error = |error: std::io::Error| format!("{}: {error}", self.directory.display());
        fs::create_dir_all(self.directory).map_err(error)?;
        // Left by a run before, it makes the router use the peers of that run.
        let _ = fs::remove_file(self.directory.join("restart.sentinel"));
        let log = self.directory.join(LOG);
        let log = File::options().create(true).append(true).open(log);
        let log = log.map_err(error)?;
        around(self.command())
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

    /// The start as a line that a shell becomes it by. Each word stands in double quotes, so the fields may name
    /// the shell's variables; directory, log and password are the script's to provide.
    pub fn shell_line(&self) -> String {
        let command = self.command();
        let words = [command.get_program()]
            .into_iter()
            .chain(command.get_args());
        let words: Vec<_> = words
            .map(|word| format!("\"{}\"", word.display()))
            .collect();
        let (directory, (name, value)) = (self.directory.display(), NO_CHECKPOINT);
        format!(
            "cd \"{directory}\" && export {name}={value} && exec {}",
            words.join(" ")
        )
    }

    fn command(&self) -> Command {
        // It takes process 1 for the first of its host, so it gets to be that itself. Beside an engine it looks for
        // containers by their process numbers as well, and only seems to be.
        let seem = "mount --bind /proc/$$ /proc/1 && exec \"$0\" \"$@\"";
        let own_pids = ["unshare", "-m", "-p", "-f", "--mount-proc"];
        let (front, options) = match self.setting {
            Setting::Alone => (
                [&own_pids[..], &["--kill-child"]].concat(),
                vec!["--no-fastdp", "--docker-api", ""],
            ),
            Setting::Engine(address) => (
                vec!["unshare", "-m", "sh", "-c", seem],
                vec!["--no-fastdp", "--docker-api", address],
            ),
            Setting::Emulated => (
                [&["busybox"], &own_pids[..]].concat(),
                vec!["--datapath", "datapath", "--docker-api", ""],
            ),
        };
        let mut command = netns::exec(self.netns, front[0]);
        command.args(&front[1..]).arg(self.program).args(options);
        command.args((!self.arguments.contains(&DNS_LISTEN)).then_some("--no-dns"));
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
    around: impl FnOnce(Command) -> Command,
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
    launch.spawn_by(around)
}

/// Plugs the namespace of a container into the bridge in that of a host, as the original's own tools do.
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
    let place = ["netns", container];
    netns::ip(
        host,
        &[&["link", "add", &port][..], &mtu, &veth, &mtu, &place].concat(),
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
