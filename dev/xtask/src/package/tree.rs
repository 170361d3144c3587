//! Files on their way into an archive, with no trace of who put them there, and when.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use lab::program::{command, output};

use lab::Outcome;
use lab::cargo::workspace_root;

use crate::architecture::Architecture;

pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Who made a package, when, and for which processor.
pub(crate) struct Origin {
    /// `Name <address>`.
    pub(crate) maintainer: String,
    /// Since 1970.
    pub(crate) seconds: String,
    pub(crate) architecture: Architecture,
}

/// Files as they are to be installed, in a directory that goes with this value.
pub(crate) struct Tree(pub(crate) PathBuf);

impl Origin {
    /// That of the last commit, unless the usual variables say otherwise.
    pub(crate) fn find(architecture: Architecture) -> Outcome<Self> {
        let said = |variable: &str, format: &str| {
            std::env::var(variable).or_else(|_| {
                let asked = output(
                    command("git")
                        .args(["log", "-1", format])
                        .current_dir(workspace_root()),
                );
                asked
                    .map(|line| line.trim().to_owned())
                    .map_err(|error| format!("set {variable}: {error}"))
            })
        };
        Ok(Self {
            maintainer: format!(
                "{} <{}>",
                said("DEBFULLNAME", "--format=%an")?,
                said("DEBEMAIL", "--format=%ae")?
            ),
            seconds: said("SOURCE_DATE_EPOCH", "--format=%ct")?,
            architecture,
        })
    }

    /// In a format of date(1).
    pub(crate) fn date(&self, format: &str) -> Outcome<String> {
        let date =
            output(command("date").args(["-u", format, "-d", &format!("@{}", self.seconds)]))?;
        Ok(date.trim().to_owned())
    }
}

impl Tree {
    pub(crate) fn new(directory: PathBuf) -> Outcome<Self> {
        // A run that was killed may have left the directory behind.
        let _ = fs::remove_dir_all(&directory);
        about(&directory, fs::create_dir_all(&directory))?;
        Ok(Self(directory))
    }

    /// Another one with the same files.
    pub(crate) fn branch(&self, name: &str) -> Outcome<Self> {
        let branch = Self::new(self.0.with_file_name(name))?;
        output(command("cp").arg("-aT").args([&self.0, &branch.0]))?;
        Ok(branch)
    }

    /// Where a file is to be, with the directories above it.
    pub(crate) fn place(&self, name: &str) -> Outcome<PathBuf> {
        let path = self.0.join(name.trim_start_matches('/'));
        about(&path, fs::create_dir_all(path.with_file_name("")))?;
        Ok(path)
    }

    pub(crate) fn write(&self, name: &str, bytes: impl AsRef<[u8]>) -> Outcome<PathBuf> {
        let path = self.place(name)?;
        let bytes = bytes.as_ref();
        let is_program = bytes.starts_with(b"#!") || bytes.starts_with(b"\x7fELF");
        // An existing file may be a link, even to a file of this machine.
        let _ = fs::remove_file(&path);
        about(&path, fs::write(&path, bytes))?;
        about(
            &path,
            fs::set_permissions(
                &path,
                Permissions::from_mode(if is_program { 0o755 } else { 0o644 }),
            ),
        )?;
        Ok(path)
    }

    /// As `name.gz`.
    pub(crate) fn write_compressed(&self, name: &str, text: &str) -> Outcome<()> {
        output(command("gzip").arg("-9n").arg(self.write(name, text)?)).map(drop)
    }

    pub(crate) fn copy(&self, from: &Path, name: &str) -> Outcome<()> {
        self.write(name, about(from, fs::read(from))?).map(drop)
    }

    /// Takes the traces of the builder's umask and clock out.
    pub(crate) fn settle(&self, origin: &Origin) -> Outcome<()> {
        output(
            command("chmod")
                .args(["-R", "u=rwX,go=rX,g-s"])
                .arg(&self.0),
        )?;
        let touch = [
            "-exec",
            "touch",
            "-h",
            "-d",
            &format!("@{}", origin.seconds),
            "{}",
            "+",
        ];
        output(command("find").arg(&self.0).args(touch)).map(drop)
    }

    /// Writes a tar archive of its entries, which is compressed if its name ends in `.gz`.
    pub(crate) fn pack(&self, origin: &Origin, file: &Path) -> Outcome<()> {
        self.settle(origin)?;
        let mut tar = command("tar");
        tar.args([
            "--format=gnu",
            "--sort=name",
            "--owner=0",
            "--group=0",
            "--numeric-owner",
        ]);
        if file.extension().is_some_and(|extension| extension == "gz") {
            tar.arg("--use-compress-program=gzip -n");
        }
        tar.arg("-cf").arg(file).args(self.shell("ls -A")?.lines());
        output(tar.current_dir(&self.0)).map(drop)
    }

    /// Runs a line of the shell at its top.
    pub(crate) fn shell(&self, line: &str) -> Outcome<String> {
        output(
            command("sh")
                .args(["-ec", line])
                .env("LC_ALL", "C")
                .current_dir(&self.0),
        )
    }
}

impl Drop for Tree {
    fn drop(&mut self) {
        // If this fails, the next run removes the directory.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Returns the version for dpkg and RPM, which sort a pre-release before its release only if a tilde marks it.
pub(crate) fn package_version() -> String {
    VERSION.replace('-', "~")
}

pub(crate) fn about<T>(path: &Path, outcome: std::io::Result<T>) -> Outcome<T> {
    outcome.map_err(|error| format!("{}: {error}", path.display()))
}
