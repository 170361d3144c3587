//! Hosts and containers as network namespaces, for `demo` and `race`.
//!
//! Everything is called after the stage and lives in namespaces of its own, so that taking the stage
//! down is deleting them.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

pub(crate) use lab::Outcome;
use lab::netns;
pub(crate) use lab::patience::try_for as wait_for;
use lab::program::words;
pub(crate) use lab::program::{output as run, text};

use lab::setup;

/// A set of namespaces and a directory with one name in common.
pub(crate) struct Stage {
    name: String,
    directory: PathBuf,
    keep: bool,
}

impl Stage {
    /// An empty stage; what an earlier one of the same name left is removed first.
    pub(crate) fn new(name: &str) -> Outcome<Self> {
        if !setup::is_root() {
            return Err("network namespaces need root; please run it with sudo".to_owned());
        }
        let directory = std::env::temp_dir().join(name);
        let stage = Self {
            name: name.to_owned(),
            directory,
            keep: false,
        };
        stage.take_down();
        claim(&stage.directory)?;
        Ok(stage)
    }

    /// Leave everything standing when dropped.
    pub(crate) fn keep(&mut self) {
        self.keep = true;
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// The full name of a namespace.
    pub(crate) fn full(&self, space: &str) -> String {
        format!("{}-{space}", self.name)
    }

    /// Makes a namespace.
    pub(crate) fn add(&self, space: &str) -> Outcome<()> {
        netns::add(&self.full(space))
    }

    /// Runs `ip` on a namespace.
    pub(crate) fn ip(&self, space: &str, arguments: &[&str]) -> Outcome<()> {
        netns::ip(&self.full(space), arguments).map(drop)
    }

    /// Joins two namespaces by a cable with an address at each end.
    pub(crate) fn cable(
        &self,
        (left, left_interface, left_address): (&str, &str, &str),
        (right, right_interface, right_address): (&str, &str, &str),
    ) -> Outcome<()> {
        self.plug((left, left_interface), (right, right_interface))?;
        for (space, interface, address) in [
            (left, left_interface, left_address),
            (right, right_interface, right_address),
        ] {
            self.ip(space, &["addr", "add", address, "dev", interface])?;
        }
        Ok(())
    }

    /// Joins two namespaces by a cable without addresses.
    pub(crate) fn plug(
        &self,
        (left, left_interface): (&str, &str),
        (right, right_interface): (&str, &str),
    ) -> Outcome<()> {
        let far = self.full(right);
        let near = ["link", "add", left_interface, "type", "veth"];
        let other = ["peer", "name", right_interface, "netns", &far];
        self.ip(left, &[near, other].concat())?;
        self.ip(left, &["link", "set", left_interface, "up"])?;
        self.ip(right, &["link", "set", right_interface, "up"])
    }

    /// A command that will run inside a namespace.
    pub(crate) fn command(&self, space: &str, program: impl AsRef<Path>) -> Command {
        netns::exec(&self.full(space), program.as_ref())
    }

    /// The processes that run in a namespace.
    pub(crate) fn pids(&self, space: &str) -> Vec<u32> {
        netns::pids(&self.full(space))
    }

    /// A command of this tool itself that will run inside a namespace.
    pub(crate) fn traffic(&self, space: &str, arguments: &[&str]) -> Command {
        let mut command = self.command(space, own_program());
        command.arg("traffic").args(arguments);
        command
    }

    /// Directories of the daemon of a host, as environment.
    pub(crate) fn environment(&self, host: &str) -> [(&'static str, PathBuf); 2] {
        let base = self.directory.join(host);
        [
            ("WEFT_STATE_DIR", base.join("state")),
            ("WEFT_RUN_DIR", base.join("run")),
        ]
    }

    /// The command line of Weft on a host.
    pub(crate) fn weft(&self, host: &str, weft: &Path, arguments: &[&str]) -> Command {
        let mut command = self.command(host, weft);
        command.envs(self.environment(host)).args(arguments);
        command
    }

    /// Ends what runs on the stage and removes every trace.
    fn take_down(&self) {
        if let Err(error) = netns::remove(&netns::list(&self.full(""))) {
            // Whoever listened may be gone, and the rest is to be removed all the same.
            let _ = writeln!(std::io::stderr(), "{error}");
        }
        // Nothing to remove is the usual case.
        let _ = fs::remove_dir_all(&self.directory);
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        if !self.keep {
            self.take_down();
        }
    }
}

/// Makes a directory where anybody can make one. What is there already is refused, unless it is a directory that only
/// root can write: root runs, unmounts and kills by what it finds in there.
pub(crate) fn claim(directory: &Path) -> Outcome<()> {
    let explain = |error| format!("{}: {error}", directory.display());
    match fs::DirBuilder::new().mode(0o755).create(directory) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        made => return made.map_err(explain),
    }
    let found = directory.symlink_metadata().map_err(explain)?;
    if found.is_dir() && found.uid() == 0 && found.mode() & 0o022 == 0 {
        return Ok(());
    }
    Err(format!(
        "{} is not a directory that only root can write; please remove it",
        directory.display()
    ))
}

/// This program, to be started or copied while this process lives. Cargo may replace its file at any time.
pub(crate) fn own_program() -> String {
    format!("/proc/{}/exe", std::process::id())
}

/// A command that runs on while we do other things.
pub(crate) fn start(command: &mut Command) -> Outcome<Child> {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
        .spawn()
        .map_err(|error| format!("{}: {error}", words(command)))
}

/// Waits for a command that was started; `what` names it in errors.
pub(crate) fn finish_started(child: Child, what: &str) -> Outcome<String> {
    let output = child
        .wait_with_output()
        .map_err(|error| format!("{what}: {error}"))?;
    if output.status.success() {
        return Ok(text(&output.stdout));
    }
    Err(format!("{what}: {}", text(&output.stderr).trim()))
}
