//! A Docker engine in the network of a host on the stage.

use std::path::PathBuf;
use std::process::Command;

use lab::dockerd::{self, Dockerd};
use lab::netns;

use crate::stage::{Outcome, Stage};

/// An image of one program that goes by many names.
pub(crate) const IMAGE: &str = "demo/busybox";

/// Where the engine of a host listens, whether it has one or not.
pub(crate) fn socket(stage: &Stage, host: &str) -> String {
    dockerd::url(&directory(stage, host))
}

fn directory(stage: &Stage, host: &str) -> PathBuf {
    stage.directory().join(host).join("docker")
}

/// A Docker engine in the network of a host.
pub(crate) struct Engine {
    netns: String,
    process: Dockerd,
}

impl Engine {
    /// Starts one whose bridge has that address and prefix, with [`IMAGE`].
    pub(crate) fn start(stage: &Stage, host: &str, bridge: &str) -> Outcome<Self> {
        let netns = stage.full(host);
        let process = Dockerd::start(&netns, &directory(stage, host), &["--bip", bridge])?;
        process.import_busybox(IMAGE)?;
        Ok(Self { netns, process })
    }

    /// A Docker command.
    pub(crate) fn client(&self, words: &[&str]) -> Command {
        self.client_at(&self.process.url(), words)
    }

    /// A Docker command to something in front of it.
    pub(crate) fn client_at(&self, address: &str, words: &[&str]) -> Command {
        // Whoever is in front of the engine may never answer.
        let mut command = netns::entered(&self.netns, "timeout");
        command.args(["-k", "5", "60", "docker", "--host", address]);
        command.args(words);
        command
    }
}
