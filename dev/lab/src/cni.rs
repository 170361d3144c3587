//! Calls CNI plugins on a host, as a runtime does.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::host::{Answer, Host};
use crate::program::search_path;
use crate::{Outcome, netns};

/// The plugins of one host.
#[derive(Clone)]
pub struct Plugins {
    namespace: String,
    run_directory: PathBuf,
    state_directory: PathBuf,
    /// The directories in which plugins are looked for.
    path: Vec<PathBuf>,
}

/// A container's interface `eth0`.
#[derive(Clone)]
pub struct Attachment {
    /// The container's id.
    pub container: String,
    /// The path of its namespace.
    pub netns: String,
}

impl Plugins {
    /// Links the host's `weft` under the names of its plugins. `others` is a directory with further plugins.
    pub fn new(host: &Host, others: Option<PathBuf>) -> Outcome<Self> {
        let directory = host.path("cni");
        let link = |name: &&str| std::os::unix::fs::symlink(host.program(), directory.join(name));
        std::fs::create_dir_all(&directory)
            .and_then(|()| {
                ["weave-net", "weave-ipam", "weft-cni"]
                    .iter()
                    .try_for_each(link)
            })
            .map_err(|error| format!("{}: {error}", directory.display()))?;

        Ok(Self {
            namespace: host.namespace.name().to_owned(),
            run_directory: host.path("run"),
            state_directory: host.path("state"),
            path: [directory].into_iter().chain(others).collect(),
        })
    }

    /// Returns the command for one operation of a plugin.
    pub fn command(
        &self,
        plugin: &str,
        operation: &str,
        attachment: Option<&Attachment>,
    ) -> Command {
        let mut files = self.path.iter().map(|directory| directory.join(plugin));
        let file = files.find(|file| file.exists());
        let mut command = netns::entered(
            &self.namespace,
            file.as_deref().unwrap_or_else(|| Path::new(plugin)),
        );

        command.env_clear().env("PATH", search_path());
        command
            .env("WEFT_RUN_DIR", &self.run_directory)
            .env("WEFT_STATE_DIR", &self.state_directory)
            .env("CNI_COMMAND", operation);
        command.env(
            "CNI_PATH",
            std::env::join_paths(&self.path).unwrap_or_default(),
        );
        if let Some(Attachment { container, netns }) = attachment {
            command.envs([("CNI_CONTAINERID", container), ("CNI_NETNS", netns)]);
            command.env("CNI_IFNAME", "eth0");
        }
        command
    }
}

/// Starts a plugin with a configuration.
pub fn start(command: &mut Command, configuration: &str) -> Outcome<Child> {
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command
        .spawn()
        .map_err(|error| format!("{command:?}: {error}"))?;

    if let Some(mut pipe) = child.stdin.take() {
        // A plugin that stops reading reports the reason itself.
        let _ = pipe.write_all(configuration.as_bytes());
    }
    Ok(child)
}

/// Runs a plugin with a configuration.
pub fn call(command: &mut Command, configuration: &str) -> Outcome<Answer> {
    let output = start(command, configuration)?.wait_with_output();
    Ok(Answer::new(&output.map_err(|error| error.to_string())?))
}
