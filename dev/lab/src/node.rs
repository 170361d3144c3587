//! A host with processes and files of its own, on which container runtimes and Weft use their default paths.
//!
//! Its `/run/weft` and `/var/lib/weft` are the directories of its [`Host`]. A daemon that the host launches therefore serves
//! the node's plugins as one in a container does: without seeing the node's processes or namespaces.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::bundle::CNI_PLUGINS;
use crate::host::{Answer, Host};
use crate::namespace::{next_id, run};
use crate::polling::{LONG, try_for};
use crate::program::{command, output, search_path, signal, text};
use crate::{Outcome, netns};

const SCRIPT: &str = concat!(include_str!("cgroups.sh"), include_str!("node.sh"));

/// Added between two polls. `kubectl` and `ctr` are slow to start, and would otherwise use half a core.
const PAUSE: Duration = Duration::from_millis(400);

/// containerd in a container: it may neither lower its OOM score nor load AppArmor profiles.
const CONTAINERD: &str = r#"version = 3
disabled_plugins = ["io.containerd.nri.v1.nri"]
[plugins."io.containerd.cri.v1.images".pinned_images]
sandbox = "localhost/pause:latest"
[plugins."io.containerd.cri.v1.runtime"]
restrict_oom_score_adj = true
disable_apparmor = true
cni.bin_dirs = ["/opt/cni/bin"]
"#;

/// Podman without systemd, cgroup controllers or the right to raise its limits. `PREFIX` stands for its directory.
const PODMAN: &str = r#"[containers]
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
pids_limit = 0
[engine]
helper_binaries_dir = ["PREFIX/lib/podman", "PREFIX/bin"]
conmon_path = ["PREFIX/bin/conmon"]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
stop_timeout = 0
[network]
network_backend = "netavark"
"#;

/// Podman 6 needs cgroup v2. On a machine with v1, the node gets a v2 hierarchy that lacks the controllers which v1 holds.
const MOUNT_CGROUP_V2: &str =
    "[ -e /sys/fs/cgroup/cgroup.controllers ] || mount -t cgroup2 cgroup2 /sys/fs/cgroup";

/// A running node. Everything on it ends with this value.
pub struct Node {
    /// The name of its control groups.
    name: String,
    directory: PathBuf,
    /// The process that waits for its first process.
    outer: Child,
}

impl Node {
    /// Starts the node of a host, with that host's `weft` in its search path.
    pub fn boot(host: &Host) -> Outcome<Self> {
        let name = next_id();
        let directory = host.directory().to_owned();
        let console = directory.join("console.log");
        let spawned = fs::create_dir_all(&directory).and_then(|()| {
            let log = File::create(&console)?;
            let mut boot = step("boot", &name, &directory);
            boot.args([&netns::path(host.namespace.name()), host.name()]);
            boot.stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log)
                .spawn()
        });
        let outer = spawned.map_err(|error| format!("starting a node: {error}"))?;
        let mut node = Self {
            name,
            directory,
            outer,
        };

        // `false` means that the node has exited.
        let booted = try_for("the node's boot", LONG, || {
            let is_booted = |pid| Path::new(&format!("/proc/{pid}/root/run/booted")).exists();
            match node.outer.try_wait() {
                Ok(None) if node.first_process().is_some_and(is_booted) => Ok(true),
                Ok(None) => Err(String::new()),
                Ok(Some(_)) | Err(_) => Ok(false),
            }
        });
        if !booted? {
            return Err(format!(
                "the node does not boot: {}",
                text(&fs::read(console).unwrap_or_default())
            ));
        }

        node.link(&[host.program()])?;
        Ok(node)
    }

    /// Returns a command that runs shell lines on the node.
    pub fn command(&self, script: &str) -> Command {
        let first = self.first_process().unwrap_or_default().to_string();
        let mut enter = step("enter", &self.name, &self.directory);
        enter.args([&first, script]).env_clear();
        enter.env("PATH", format!("/usr/local/bin:{}", search_path()));
        enter
            .env("HOME", &self.directory)
            .env("WEFT_WIREGUARD", "userspace");
        enter
    }

    /// Runs shell lines on the node.
    pub fn answer(&self, script: &str) -> Answer {
        Answer::new(&run(&mut self.command(script)))
    }

    /// Runs shell lines on the node, and returns what they printed.
    pub fn try_run(&self, script: &str) -> Outcome<String> {
        let Answer { code, out, err } = self.answer(script);
        if code == 0 {
            Ok(out)
        } else {
            Err(format!("{script}\nexit status {code}\n{out}{err}"))
        }
    }

    /// Like [`try_run`](Self::try_run), but fails the test unless they succeed.
    pub fn run(&self, script: &str) -> String {
        self.try_run(script)
            .unwrap_or_else(|error| panic!("{error}"))
    }

    /// Runs shell lines until they succeed.
    pub fn wait(&self, script: &str) -> Outcome<String> {
        try_for(script, LONG, || {
            self.try_run(script)
                .inspect_err(|_| std::thread::sleep(PAUSE))
        })
    }

    /// Starts a program in the background, with its output in `NAME.log` in the host's directory.
    pub fn start(&self, name: &str, command_line: &str) -> Outcome<()> {
        let log = self.directory.join(name).with_extension("log");
        self.try_run(&format!(
            "setsid -f {command_line} </dev/null >>{log:?} 2>&1"
        ))
        .map(drop)
    }

    /// Writes a file on the node.
    pub fn write(&self, path: &str, content: &str) -> Outcome<()> {
        let mut write = self.command(&format!(
            "mkdir -p \"$(dirname {path})\"; printf %s \"$CONTENT\" >{path}"
        ));
        output(write.env("CONTENT", content)).map(drop)
    }

    /// Puts programs into the node's search path.
    pub fn link(&self, programs: &[PathBuf]) -> Outcome<()> {
        let paths = String::from_iter(programs.iter().map(|path| format!("{path:?} ")));
        self.try_run(&format!("ln -sf {paths}/usr/local/bin/"))
            .map(drop)
    }

    /// Launches the host's daemon on the node itself.
    pub fn launch(&self, host: &Host, arguments: &[&str]) -> Outcome<()> {
        let nickname = host.name();
        let name = host.peer_name();
        let encryption = host.encryption_flag(arguments).unwrap_or_default();
        let arguments = arguments.join(" ");
        let mut launch = self.command(&format!(
            "weft launch --nickname {nickname} --name {name} {encryption} {arguments}"
        ));
        if let Some(password) = host.password() {
            launch.env("WEAVE_PASSWORD", password);
        }
        output(&mut launch).map(drop)
    }

    /// Installs the reference plugins and containerd of a bundle, and starts it.
    pub fn install_containerd(&self, bundle: &Path) -> Outcome<()> {
        self.link(
            &["containerd", "containerd-shim-runc-v2", "ctr"]
                .map(|name| bundle.join("usr/bin").join(name)),
        )?;
        let plugins = bundle.join(CNI_PLUGINS);
        self.try_run(&format!(
            "mkdir -p /opt/cni/bin /etc/cni/net.d; ln -sf {plugins:?}/* /opt/cni/bin/"
        ))?;

        self.write("/etc/containerd/config.toml", CONTAINERD)?;
        self.start_containerd()
    }

    /// Starts containerd, and waits until it answers.
    pub fn start_containerd(&self) -> Outcome<()> {
        self.start("containerd", "containerd")?;
        self.wait("ctr --connect-timeout 1s version").map(drop)
    }

    /// Installs Podman from the directory of [`PODMAN`](crate::bundle::PODMAN).
    pub fn install_podman(&self, bundle: &Path) -> Outcome<()> {
        self.try_run(MOUNT_CGROUP_V2)?;

        let prefix = bundle.join("usr");
        self.link(&[prefix.join("bin/podman")])?;
        podman_files(&prefix)
            .iter()
            .try_for_each(|(path, content)| self.write(path, content))
    }

    fn first_process(&self) -> Option<u32> {
        let outer = self.outer.id();
        let children = fs::read_to_string(format!("/proc/{outer}/task/{outer}/children")).ok()?;
        children.split(' ').next()?.parse().ok()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        signal(self.first_process().as_slice(), "KILL");
        let _ = self.outer.kill();
        let _ = self.outer.wait();
        let _ = try_for("its control groups to be empty", LONG, || {
            output(&mut step("remove", &self.name, &self.directory))
        });
    }
}

/// Returns the path and content of each configuration file for the Podman in `PREFIX/bin`.
pub fn podman_files(prefix: &Path) -> [(&'static str, String); 3] {
    let storage = "[storage]\ndriver = \"vfs\"\nrunroot = \"/run/containers/storage\"\ngraphroot = \"/var/lib/containers/storage\"\n";
    let policy = r#"{"default": [{"type": "insecureAcceptAnything"}]}"#;
    [
        (
            "/etc/containers/containers.conf",
            PODMAN.replace("PREFIX", &prefix.to_string_lossy()),
        ),
        ("/etc/containers/storage.conf", storage.to_owned()),
        ("/etc/containers/policy.json", policy.to_owned()),
    ]
}

fn step(step: &str, name: &str, directory: &Path) -> Command {
    let mut shell = command("sh");
    shell
        .args(["-ec", SCRIPT, SCRIPT, step, name])
        .arg(directory);
    shell
}
