//! Earlier releases of Weft, built from this repository's history, for the tests of upgrades and mixed networks.
#![expect(clippy::print_stdout, reason = "the user waits for the build")]

use std::fs;
use std::path::{Path, PathBuf};

use crate::cargo::{build_weft_with, cargo, workspace_root};
use crate::program::{command, output};
use crate::{Outcome, require};

/// A release, and the commit that it was made from.
pub struct Release {
    version: &'static str,
    /// The commit's abbreviated hash, which also names the release's recordings.
    pub commit: &'static str,
    /// The environment variable that can name another binary in its place.
    variable: Option<&'static str>,
}

/// The release before the workspace's version.
pub const PREVIOUS: Release = Release {
    version: "0.3.0",
    commit: "a3d96c26",
    variable: Some("WEFT_PREVIOUS"),
};

/// The last release without IPv6.
pub const WITHOUT_IPV6: Release = Release {
    version: "0.2.0",
    commit: "6305bf80",
    variable: None,
};

impl Release {
    /// Returns its binary. If that was neither built nor given, the test is skipped.
    #[must_use]
    pub fn require(&self) -> Option<PathBuf> {
        if let Some(variable) = self.given_by() {
            return require::given(variable);
        }
        let binary = self.kept_binary();
        let wanted = format!("release {}; see `cargo xtask test --compat`", self.version);
        require::found(&wanted, binary.is_file().then_some(binary))
    }

    /// Builds its binary and keeps it, unless that was done before or a variable names one.
    pub fn build(&self) -> Outcome<()> {
        let binary = self.kept_binary();
        if self.given_by().is_some() || binary.is_file() {
            return Ok(());
        }
        println!("building release {} ({})", self.version, self.commit);

        let sources = binary.with_file_name("sources");
        self.extract(&sources)?;

        // The tests do not need a fast binary, so it gets the profile that compiles fastest.
        let mut build = cargo(&["build", "--locked", "--profile", "demo"]);
        build.current_dir(&sources).env("WEFT_COMMIT", self.commit);
        build.arg("--target-dir").arg(sources.join("target"));
        let built = build_weft_with(build)?;

        let kept = fs::rename(built, &binary).and_then(|()| fs::remove_dir_all(&sources));
        kept.map_err(|error| format!("{}: {error}", binary.display()))
    }

    fn given_by(&self) -> Option<&'static str> {
        self.variable
            .filter(|variable| std::env::var_os(variable).is_some())
    }

    /// The file is named `weft`, because tests run it from a shell.
    fn kept_binary(&self) -> PathBuf {
        workspace_root().join(format!("target/releases/{}/weft", self.commit))
    }

    /// Writes its sources into a directory. What an interrupted build has compiled there is used again.
    fn extract(&self, directory: &Path) -> Outcome<()> {
        fs::create_dir_all(directory)
            .map_err(|error| format!("{}: {error}", directory.display()))?;
        let archive = directory.join("sources.tar");

        let mut git = command("git");
        git.current_dir(workspace_root());
        git.args(["archive", self.commit, "--output"]).arg(&archive);
        output(&mut git).map_err(|error| {
            format!(
                "{error}\nrelease {} is built from the repository's history; in a shallow clone, run `git fetch --unshallow`",
                self.version
            )
        })?;

        output(
            command("tar")
                .arg("-xf")
                .arg(&archive)
                .current_dir(directory),
        )
        .map(drop)
    }
}
