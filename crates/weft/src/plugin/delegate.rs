//! Runs another CNI plugin.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use plugins::cni::{Code, Error};

use super::stdio;

/// An IPAM plugin that gets this plugin's environment and configuration.
pub(super) struct Delegate<'a> {
    pub(super) name: &'a str,
    pub(super) input: &'a [u8],
}

impl Delegate<'_> {
    /// Runs an operation, and returns what the plugin printed.
    pub(super) fn run(&self, command: &str) -> Result<Vec<u8>, Error> {
        run(&self.find()?, command, self.input)
    }

    /// Looks for the plugin in `CNI_PATH`.
    pub(super) fn find(&self) -> Result<PathBuf, Error> {
        let name = self.name;
        let Some(path) = std::env::var_os("CNI_PATH").filter(|path| !path.is_empty()) else {
            let message =
                format!("CNI_PATH is not set, so the IPAM plugin {name:?} cannot be found");
            return Err(Error::new(Code::InvalidEnvironment, message));
        };

        let directories =
            std::env::split_paths(&path).filter(|directory| !directory.as_os_str().is_empty());
        let found = directories
            .map(|directory| directory.join(name))
            .find(|file| file.is_file());
        found.ok_or_else(|| {
            let message = format!(
                "the IPAM plugin {name:?} is not in {}: install it, or correct ipam.type",
                path.display()
            );
            Error::new(Code::InvalidConfig, message)
        })
    }
}

/// Runs an operation of the plugin in this file. Its log goes to our standard error.
pub(super) fn run(program: &Path, command: &str, input: &[u8]) -> Result<Vec<u8>, Error> {
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    let failed = |error| {
        Error::new(
            Code::Io,
            format!("cannot run {}: {error}", program.display()),
        )
    };

    let mut plugin = Command::new(program);
    plugin
        .env("CNI_COMMAND", command)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    for name in crate::base::variables::PASSWORDS {
        plugin.env_remove(name);
    }
    let mut child = plugin.spawn().map_err(failed)?;

    let stdin = child.stdin.take();
    let stdout = child.stdout.take();
    let output = std::thread::scope(|scope| {
        // A write error is ignored, because a plugin that stops reading reports its own error.
        scope.spawn(|| stdin.map(|mut pipe| pipe.write_all(input)));
        stdout.map(stdio::read_bounded).transpose()
    });

    let status = child.wait().map_err(failed)?;
    let output = output.map_err(failed)?.unwrap_or_default();
    if status.success() {
        Ok(output)
    } else {
        Err(Error::of_delegate(&name, &output))
    }
}
