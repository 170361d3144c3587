//! The previous release of Weft, built from this repository's history, for the tests of upgrades and mixed networks.
#![expect(clippy::print_stdout, reason = "the user waits for the build")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cargo::{FEATURE_PACKAGES, build_directory, build_weft_with, cargo, workspace_root};
use crate::program::{command, output};
use crate::{Outcome, require};

/// The environment variable that can name another binary in place of the release's.
const VARIABLE: &str = "WEFT_PREVIOUS";
/// The changelog's upgrade steps that the release's tests must take. It changes no code of the product.
const UPGRADE_STEPS: &str = "crates/weft/testdata/released/upgrade-steps.patch";

/// A release, and the commit that it was made from.
pub struct Release {
    /// Its number, such as `0.5.0`.
    pub version: &'static str,
    /// The commit's abbreviated hash, which also names the release's recordings.
    pub commit: &'static str,
}

/// The release before the workspace's version.
pub const PREVIOUS: Release = Release {
    version: "0.5.0",
    commit: "6ff66947",
};

impl Release {
    /// Returns its binary. If that was neither built nor given, the test is skipped.
    #[must_use]
    pub fn require(&self) -> Option<PathBuf> {
        if is_given() {
            return require::given(VARIABLE);
        }
        let binary = self.kept_binary();
        let wanted = format!("release {}; see `cargo xtask test --compat`", self.version);
        require::found(&wanted, binary.is_file().then_some(binary))
    }

    /// Builds its binary and keeps it, unless that was done before or a variable names one.
    pub fn build(&self) -> Outcome<()> {
        let binary = self.kept_binary();
        if is_given() || binary.is_file() {
            return Ok(());
        }
        println!("building release {} ({})", self.version, self.commit);

        let mut build = self.cargo("build")?;
        // These make Cargo choose the dependencies' features as for its tests, which then share them.
        build.args(FEATURE_PACKAGES.map(|name| format!("--package={name}")));
        build.arg("--test=cli");
        let built = build_weft_with(build)?;
        fs::rename(built, &binary).map_err(|error| format!("{}: {error}", binary.display()))
    }

    /// Returns a command of Cargo in its sources.
    ///
    /// It uses the dependencies that the workspace has compiled, and puts its test programs beside the workspace's. Its
    /// binaries go to [`outputs`](Self::outputs), so that they do not replace the workspace's.
    pub fn cargo(&self, verb: &str) -> Outcome<Command> {
        let mut command = cargo(&[verb, "--locked", "--target-dir"]);
        command.arg(self.outputs()).current_dir(self.sources()?);
        command.env("CARGO_BUILD_BUILD_DIR", build_directory()?);
        command.env("CARGO_INCREMENTAL", "0");
        command.env("WEFT_COMMIT", self.commit);

        // Cargo keeps crates with a wrapper apart. Otherwise it would mix up these with those of a checkout of the same version.
        command.env("RUSTC_WORKSPACE_WRAPPER", "env");
        Ok(command)
    }

    /// Cargo's target directory for its binaries.
    pub fn outputs(&self) -> PathBuf {
        self.directory().join("built")
    }

    /// Returns the directory with its sources, which are taken from git's history the first time.
    pub fn sources(&self) -> Outcome<PathBuf> {
        let sources = self.directory().join("workspace");
        if !sources.is_dir() {
            // Renamed at the end, so that an interrupted extraction is not taken for the sources.
            let partial = sources.with_extension("partial");
            self.extract(&partial)?;
            fs::rename(partial, &sources)
                .map_err(|error| format!("{}: {error}", sources.display()))?;
        }
        Ok(sources)
    }

    /// The directory with all that is kept of it.
    pub fn directory(&self) -> PathBuf {
        workspace_root().join("target/releases").join(self.commit)
    }

    /// The file is named `weft`, because tests run it from a shell.
    fn kept_binary(&self) -> PathBuf {
        self.directory().join("weft")
    }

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

        // Its toolchain file would have rustup download another toolchain. The link gives its tests the programs that were
        // downloaded for the workspace's.
        let unpack =
            "tar -xmf sources.tar; rm -f sources.tar rust-toolchain.toml; ln -sfn ../../.. target";
        output(command("sh").args(["-ec", unpack]).current_dir(directory))?;

        let steps = workspace_root().join(UPGRADE_STEPS);
        let mut patch = command("patch");
        patch.args(["--strip=1", "--input"]).arg(steps);
        output(patch.current_dir(directory)).map(drop)
    }
}

fn is_given() -> bool {
    std::env::var_os(VARIABLE).is_some()
}
