//! A Docker engine in the network of a host on the stage.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use crate::setup;
use crate::stage::{Outcome, Stage, run, start, wait_for};

/// An image of one program that goes by many names.
pub(crate) const IMAGE: &str = "demo/busybox";
const PROGRAMS: [&str; 5] = ["sh", "sleep", "ping", "hostname", "echo"];
/// How long an engine may take to answer.
const LIMIT: Duration = Duration::from_secs(60);

/// Where the engine of a host listens, whether it has one or not.
pub(crate) fn socket(stage: &Stage, host: &str) -> String {
    let socket = stage.directory().join(host).join("docker.sock");
    format!("unix://{}", socket.display())
}

/// A Docker engine in the network of a host.
pub(crate) struct Engine {
    netns: String,
    directory: PathBuf,
    socket: String,
    process: Child,
}

impl Engine {
    /// Starts one whose bridge has that address and prefix, with [`IMAGE`].
    pub(crate) fn start(stage: &Stage, host: &'static str, bridge: &str) -> Outcome<Self> {
        let directory = stage.directory().join(host).join("docker");
        fs::create_dir_all(&directory).map_err(|error| error.to_string())?;
        let part = |name: &str| directory.join(name).to_string_lossy().into_owned();
        let socket = socket(stage, host);
        // Not `ip netns exec`: it hides the control groups.
        let mut command = Command::new("nsenter");
        let netns = format!("/run/netns/{}", stage.full(host));
        command.arg(format!("--net={netns}"));
        command.args(["dockerd", "--host", &socket, "--bip", bridge]);
        command.args(["--data-root", &part("data"), "--exec-root", &part("exec")]);
        command.args(["--pidfile", &part("pid"), "--storage-driver", "vfs"]);
        let log = fs::File::create(directory.join("log")).map_err(|error| error.to_string())?;
        command.env("PATH", setup::search_path());
        let process = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        let process = process.spawn().map_err(|error| error.to_string())?;
        let mut engine = Self {
            netns,
            directory,
            socket,
            process,
        };
        wait_for("an answer of the engine", LIMIT, || {
            if let Ok(Some(status)) = engine.process.try_wait() {
                return Ok(Err(format!("it ended with {status}")));
            }
            run(&mut engine.client(&["version"])).map(|_| Ok(()))
        })??;
        engine.import_image()?;
        Ok(engine)
    }

    /// A Docker command.
    pub(crate) fn client(&self, words: &[&str]) -> Command {
        self.client_at(&self.socket, words)
    }

    /// A Docker command to something in front of it.
    pub(crate) fn client_at(&self, address: &str, words: &[&str]) -> Command {
        let mut command = Command::new("nsenter");
        command.env("PATH", setup::search_path());
        command.arg(format!("--net={}", self.netns));
        // Whoever is in front of the engine may never answer.
        command.args(["timeout", "-k", "5", "60", "docker", "--host", address]);
        command.args(words);
        command
    }

    /// No registry is needed for an image of one program.
    fn import_image(&self) -> Outcome<()> {
        let bin = self.directory.join("root/bin");
        let busybox = setup::find("busybox").unwrap_or_default();
        let made = || -> std::io::Result<()> {
            fs::create_dir_all(&bin)?;
            fs::copy(&busybox, bin.join("busybox"))?;
            PROGRAMS
                .iter()
                .try_for_each(|name| symlink("busybox", bin.join(name)))
        };
        made().map_err(|error| format!("{}: {error}", bin.display()))?;
        // The busybox that most machines have for their boot is not a static one.
        for library in setup::libraries(&busybox) {
            run(Command::new("cp")
                .arg("--parents")
                .args([library, self.directory.join("root")]))?;
        }
        let mut tar = Command::new("tar");
        tar.arg("-C").arg(self.directory.join("root"));
        let mut tar = start(tar.args(["-c", "."]))?;
        let archive = tar.stdout.take().ok_or("tar has no output")?;
        let mut import = self.client(&["import", "-", IMAGE]);
        run(import.stdin(archive))?;
        // The engine has read all it said.
        let _ = tar.wait();
        Ok(())
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        let containers = run(&mut self.client(&["ps", "-aq"])).unwrap_or_default();
        for id in containers.split_whitespace() {
            // It may have ended by itself.
            let _ = run(&mut self.client(&["rm", "-f", id]));
        }
        let _ = run(Command::new("kill").arg(self.process.id().to_string()));
        for _ in 0..100 {
            if matches!(self.process.try_wait(), Ok(Some(_))) {
                return;
            }
            thread::sleep(Duration::from_millis(100));
        }
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
