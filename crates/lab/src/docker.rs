//! A Docker engine of one host's own, and containers in it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::rc::Rc;

use rustix::process::Signal;

use crate::host::{Answer, Host};
use crate::namespace::{is_installed, run, signal, text};
use crate::patience::{LONG, Stopwatch, wait_for};
use crate::{Lab, skip};

/// The image every container is made of: busybox and nothing else.
pub const IMAGE: &str = "lab/busybox";

/// What containers can run.
const PROGRAMS: [&str; 18] = [
    "cat", "date", "echo", "env", "grep", "head", "hostname", "id", "ip", "nslookup", "ping", "sh",
    "sleep", "touch", "tr", "wc", "md5sum", "kill",
];

/// A running engine whose network is that of a host.
pub struct Engine {
    host: Rc<Host>,
    /// Flags that are its own.
    flags: Vec<String>,
    process: Child,
    directory: PathBuf,
}

impl Engine {
    /// Starts an engine on a host; `None`, loudly, where that cannot be. `number` keeps the engines'
    /// own bridges apart.
    pub fn start(host: &Rc<Host>, number: u8) -> Option<Self> {
        Self::start_with(host, &["--bip", &format!("172.21.{number}.1/24")])
    }

    /// Starts an engine with flags that say how its bridge is made, and what else is its own.
    pub fn start_with(host: &Rc<Host>, flags: &[&str]) -> Option<Self> {
        if let Some(missing) = ["dockerd", "docker", "busybox", "tar"]
            .into_iter()
            .find(|program| !is_installed(program))
        {
            skip(&format!("needs the program {missing}"));
            return None;
        }
        let directory = host.path("docker");
        std::fs::create_dir_all(&directory).expect("the lab's directory is writable");
        let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let process = start_process(host, &directory, &flags);
        let mut engine = Self {
            host: Rc::clone(host),
            flags,
            process,
            directory,
        };
        if !engine.is_ready() {
            let log = std::fs::read_to_string(engine.directory.join("engine.log"));
            let log = log.unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(3)..].join(" | ");
            skip(&format!("the Docker engine does not start here: {tail}"));
            return None;
        }
        engine.import_image();
        host.set_environment("DOCKER_HOST", &engine.url());
        Some(engine)
    }

    /// Waits until the engine answers; false if it ends instead.
    fn is_ready(&mut self) -> bool {
        let watch = Stopwatch::start();
        while watch.elapsed() < LONG {
            if run(self.command().arg("version")).status.success() {
                return true;
            }
            if !matches!(self.process.try_wait(), Ok(None)) {
                return false;
            }
            std::thread::sleep(std::time::Duration::from_millis(200));
        }
        false
    }

    fn import_image(&self) {
        let root = self.directory.join("root");
        let bin = root.join("bin");
        std::fs::create_dir_all(&bin).expect("the lab's directory is writable");
        let path = std::env::var("PATH").unwrap_or_default();
        let busybox = path
            .split(':')
            .map(|directory| PathBuf::from(directory).join("busybox"))
            .find(|path| path.is_file())
            .expect("busybox is installed");
        std::fs::copy(&busybox, bin.join("busybox")).expect("busybox can be copied");
        // The busybox that most machines have for their boot is not a static one.
        for library in libraries(&busybox) {
            let copied = run(Command::new("cp").args(["--parents", &library]).arg(&root));
            assert!(copied.status.success(), "{}", text(&copied.stderr));
        }
        for name in PROGRAMS {
            std::os::unix::fs::symlink("busybox", bin.join(name)).expect("a new name");
        }
        let archive = self.directory.join("image.tar");
        let mut tar = Command::new("tar");
        let packed = run(tar.arg("-C").arg(&root).arg("-cf").arg(&archive).arg("."));
        assert!(packed.status.success(), "{}", text(&packed.stderr));
        self.import(&archive, IMAGE, &[]);
    }

    /// The address of the engine, as Docker's tools write it.
    pub fn url(&self) -> String {
        Self::url_on(&self.host)
    }

    /// The address that the engine of a host will have.
    pub fn url_on(host: &Host) -> String {
        format!("unix://{}", host.path("docker/sock").display())
    }

    fn command(&self) -> Command {
        let mut command = self.host.namespace.entered("docker");
        command.args(["-H", &self.url()]);
        command
    }

    /// Runs a Docker command that has to succeed, and returns what it printed.
    pub fn docker(&self, arguments: &[&str]) -> String {
        let output = run(self.command().args(arguments));
        assert!(
            output.status.success(),
            "docker {arguments:?}: {}",
            text(&output.stderr)
        );
        text(&output.stdout).trim().to_owned()
    }

    /// Where clients find the proxy of the host's daemon.
    pub fn proxy_url(&self) -> String {
        format!(
            "unix://{}",
            self.host.path("run").join("weave.sock").display()
        )
    }

    /// A Docker command, through the proxy.
    pub fn proxied(&self, arguments: &[&str]) -> Command {
        let mut command = self.host.namespace.entered("docker");
        command.args(["-H", &self.proxy_url()]).args(arguments);
        command
    }

    /// A Docker command, to the engine itself.
    pub fn direct(&self, arguments: &[&str]) -> Command {
        let mut command = self.command();
        command.args(arguments);
        command
    }

    /// Runs a Docker command at any address.
    pub fn at(&self, url: &str, arguments: &[&str]) -> Answer {
        let mut command = self.host.namespace.entered("docker");
        Answer::new(&run(command.args(["-H", url]).args(arguments)))
    }

    /// Asks by the proxy for something that no client of today would; returns status and body.
    pub fn request(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let socket = self.host.path("run").join("weave.sock");
        let mut command = self.host.namespace.entered("curl");
        command.args(["-s", "-w", "\\n%{http_code}", "-X", method, "--unix-socket"]);
        command.arg(socket).arg(format!("http://docker{path}"));
        command.args(["-H", "Content-Type: application/json", "-d", body]);
        let said = text(&run(&mut command).stdout);
        let (body, status) = said.rsplit_once('\n').unwrap_or_default();
        (status.parse().unwrap_or_default(), body.to_owned())
    }

    /// Runs a Docker command through the proxy.
    pub fn try_through(&self, arguments: &[&str]) -> Answer {
        Answer::new(&run(&mut self.proxied(arguments)))
    }

    /// Runs a Docker command through the proxy that has to succeed, and returns what it printed.
    pub fn through(&self, arguments: &[&str]) -> String {
        self.try_through(arguments).ok().trim_end().to_owned()
    }

    /// Runs something in a new container, through the proxy.
    pub fn run_through(&self, options: &[&str], words: &[&str]) -> String {
        self.through(&[&["run", "--rm"], options, &[IMAGE], words].concat())
    }

    /// Starts a container that does nothing, through the proxy, and returns its id.
    pub fn idle_through(&self, name: &str, options: &[&str]) -> String {
        let what = ["run", "-d", "--name", name];
        self.through(&[&what[..], options, &[IMAGE, "sleep", "100000"]].concat())
    }

    /// Starts a container that does nothing, and returns its id.
    pub fn run_idle(&self, name: &str, options: &[&str]) -> String {
        let what = ["run", "-d", "--name", name];
        self.docker(&[&what[..], options, &[IMAGE, "sleep", "100000"]].concat())
    }

    /// Pings from inside a container until there is an answer.
    pub fn wait_ping(&self, container: &str, address: &str) {
        wait_for(&format!("a ping from {container} to {address}"), || {
            let ping = ["exec", container, "ping", "-c", "1", "-W", "1", address];
            let output = run(self.command().args(ping));
            if output.status.success() {
                Ok(())
            } else {
                Err(text(&output.stdout))
            }
        });
    }
}

/// One host with an engine and a daemon.
pub struct Place {
    /// The engine.
    pub engine: Engine,
    /// The host, whose daemon runs.
    pub host: Rc<Host>,
    lab: Lab,
}

impl Place {
    /// With a daemon launched like that; `None`, loudly, where that cannot be.
    pub fn new(number: u8, flags: &[&str]) -> Option<Self> {
        let lab = Lab::plain()?;
        let [host] = lab.hosts(["a"]);
        let engine = Engine::start(&host, number)?;
        host.launch(flags);
        Some(Self { engine, host, lab })
    }

    /// Where files may be put.
    pub fn directory(&self) -> &Path {
        self.lab.directory()
    }
}

/// An engine that sees other ranges of users than the machine has.
fn with_other_users(host: &Host, directory: &Path) -> Command {
    let ranges = directory.join("users");
    std::fs::write(&ranges, "nobody:100000:65536\nnogroup:100000:65536\n")
        .expect("the lab's directory is writable");
    let script = "for file in /etc/subuid /etc/subgid; do mount --bind \"$0\" $file || exit; done; exec dockerd \"$@\"";
    let mut command = host.namespace.entered("unshare");
    command.args(["--mount", "sh", "-c", script]).arg(ranges);
    command
}

/// Starts the engine's process, with everything of its own but the programs.
fn start_process(host: &Host, directory: &Path, flags: &[String]) -> Child {
    let part = |name: &str| directory.join(name).to_string_lossy().into_owned();
    let log = File::options()
        .append(true)
        .create(true)
        .open(directory.join("engine.log"))
        .expect("the lab's directory is writable");
    let mut command = if flags.iter().any(|flag| flag == "--userns-remap") {
        with_other_users(host, directory)
    } else {
        host.namespace.entered("dockerd")
    };
    command
        .args(["--data-root", &part("data"), "--exec-root", &part("exec")])
        .args([
            "-p",
            &part("pid"),
            "-H",
            &format!("unix://{}", part("sock")),
        ])
        .args(["--storage-driver", "vfs"])
        .args(flags)
        .stdin(Stdio::null())
        .stdout(log.try_clone().expect("a file can be shared"))
        .stderr(log)
        .spawn()
        .expect("dockerd starts")
}

impl Drop for Engine {
    fn drop(&mut self) {
        let ids = run(self.command().args(["ps", "-aq"]));
        for id in text(&ids.stdout).split_whitespace() {
            run(self.command().args(["rm", "-f", id]));
        }
        self.stop();
        // Network namespaces the engine keeps by a mount; gone already if it could tidy up.
        let kept = std::fs::read_dir(self.directory.join("exec/netns"));
        for entry in kept.into_iter().flatten().flatten() {
            run(Command::new("umount").arg(entry.path()));
        }
    }
}

impl Engine {
    /// Stops the engine, and with it its containers.
    pub fn stop(&mut self) {
        let pid = i32::try_from(self.process.id()).expect("a pid fits");
        signal(pid, Signal::TERM);
        let watch = Stopwatch::start();
        while matches!(self.process.try_wait(), Ok(None)) && watch.elapsed() < LONG / 4 {
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
        // It has ended, or is too stuck to end by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }

    /// Starts the engine again after a stop; it starts the containers that are to run always.
    pub fn start_again(&mut self) {
        self.process = start_process(&self.host, &self.directory, &self.flags);
        assert!(self.is_ready(), "the engine does not start again");
    }

    /// Makes an image of one program, `/busybox`, which is its entry point. If it needs libraries they lie beside it, where
    /// no other program looks for them.
    pub fn bare_image(&self, name: &str) {
        let busybox = self.directory.join("root/bin/busybox");
        let libraries = libraries(&busybox);
        let archive = self.directory.join("bare.tar");
        let mut tar = Command::new("tar");
        tar.args(["--dereference", "--transform=s|.*/||", "-cf"]);
        let packed = run(tar.args([&archive, &busybox]).args(&libraries));
        assert!(packed.status.success(), "{}", text(&packed.stderr));
        let loader = libraries
            .iter()
            .find_map(|path| path.get(path.find("/ld-")?..));
        let mut entry = loader.map_or_else(Vec::new, |loader| vec![loader, "--library-path", "/"]);
        entry.push("/busybox");
        self.import(&archive, name, &[&format!("ENTRYPOINT {entry:?}")]);
    }

    /// Makes an image of the usual one with changes in the words of a Dockerfile.
    pub fn image(&self, name: &str, changes: &[&str]) {
        self.import(&self.directory.join("image.tar"), name, changes);
    }

    fn import(&self, archive: &Path, name: &str, changes: &[&str]) {
        let mut words = vec!["import"];
        changes
            .iter()
            .for_each(|change| words.extend(["-c", change]));
        let archive = archive.to_string_lossy();
        self.docker(&[&words[..], &[&archive, name]].concat());
    }
}

/// The paths of the shared libraries of a program, its loader among them.
fn libraries(program: &Path) -> Vec<String> {
    let listed = text(&run(Command::new("ldd").arg(program)).stdout);
    let paths = listed
        .split_whitespace()
        .filter(|word| word.starts_with('/'));
    paths.map(str::to_owned).collect()
}
