//! Debian's kernels, unpacked below `target/vm` with the modules that a container host needs.
#![expect(clippy::print_stdout, reason = "the user waits for the download")]

use std::fs;
use std::path::{Path, PathBuf};

use crate::Outcome;
use crate::apt::{Apt, MIRROR, unpack};
use crate::cargo::workspace_root;
use crate::program::{command, output};

/// Turns an unpacked package into the files that [`Kernel::ensure`] promises.
const PREPARE: &str = include_str!("kernels/prepare.sh");
/// The file that holds the script by which a directory was prepared.
const STAMP: &str = "prepared-by";

/// A series of Linux, as a release of Debian has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kernel {
    /// The first two numbers of its version.
    pub version: &'static str,
    /// The release of Debian.
    pub suite: &'static str,
}

/// The oldest kernel that Weft supports.
pub const OLDEST: Kernel = Kernel {
    version: "5.10",
    suite: "bullseye",
};

/// The kernel of Debian's previous release.
pub const PREVIOUS: Kernel = Kernel {
    version: "6.1",
    suite: "bookworm",
};

/// The kernel of Debian's current release.
pub const CURRENT: Kernel = Kernel {
    version: "6.12",
    suite: "trixie",
};

const NEWEST: Kernel = Kernel {
    version: "6.18",
    suite: "trixie-backports",
};

/// All kernels that tests can boot.
pub const ALL: [Kernel; 4] = [OLDEST, PREVIOUS, CURRENT, NEWEST];

impl Kernel {
    /// Returns the kernel of a version such as `6.12`.
    pub fn named(version: &str) -> Outcome<Self> {
        let found = ALL.into_iter().find(|kernel| kernel.version == version);
        found.ok_or_else(|| {
            let known = ALL.map(|kernel| kernel.version).join(", ");
            format!("there is no kernel {version}; the kernels are {known}")
        })
    }

    /// Fetches the newest patch for one of Debian's architectures, unless one was fetched before, and returns its directory.
    ///
    /// The directory has the image `kernel`, and the modules in `root/lib/modules`.
    pub fn ensure(self, architecture: &str) -> Outcome<PathBuf> {
        if let Some(directory) = self.find(architecture) {
            return Ok(directory);
        }

        let directory = self.directory(architecture);
        println!(
            "fetching Linux {} into {}",
            self.version,
            directory.display()
        );
        let _ = fs::remove_dir_all(&directory);
        self.fetch(architecture, &directory)?;

        fs::write(directory.join(STAMP), PREPARE).map_err(|error| error.to_string())?;
        Ok(directory)
    }

    /// Returns its directory, if it has been fetched.
    pub fn find(self, architecture: &str) -> Option<PathBuf> {
        let directory = self.directory(architecture);
        let stamp = fs::read_to_string(directory.join(STAMP)).ok()?;
        (stamp == PREPARE).then_some(directory)
    }

    fn directory(self, architecture: &str) -> PathBuf {
        workspace_root().join(format!("target/vm/{}-{architecture}", self.version))
    }

    fn fetch(self, architecture: &str, directory: &Path) -> Outcome<()> {
        let Self { version, suite } = self;
        let apt = Apt::new(
            &directory.join("apt"),
            Some(architecture),
            &[(MIRROR, suite)],
        )?;
        let prefix = format!("linux-image-{version}.");
        let names = apt.run("apt-cache", &["pkgnames", &prefix])?;
        let name = newest(&names, architecture)
            .ok_or_else(|| format!("Debian {suite} has no kernel {version}"))?;
        for package in apt.download(&[name])? {
            unpack(&package, &directory.join("package"))?;
        }

        let release = name.trim_start_matches("linux-image-");
        let mut prepare = command("sh");
        prepare.args(["-ec", PREPARE, "prepare", release]);
        output(prepare.current_dir(directory)).map(drop)
    }
}

/// Returns the newest of these packages, one on each line, that has no flavour such as `cloud` or `rt`.
fn newest<'a>(names: &'a str, architecture: &str) -> Option<&'a str> {
    let is_plain = |name: &&str| {
        let release = name.strip_suffix(&format!("-{architecture}"));
        release.is_some_and(|release| release.ends_with(|last: char| last.is_ascii_digit()))
    };
    let numbers = |name: &&str| -> Vec<u32> {
        let parts = name.split(|next: char| !next.is_ascii_digit());
        parts.filter_map(|part| part.parse().ok()).collect()
    };
    names.lines().filter(is_plain).max_by_key(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_kernel_is_found_by_numbers_and_has_no_flavour() {
        let ends = [
            "9+deb13-amd64",
            "15+deb13-amd64",
            "16+deb13-rt-amd64",
            "16+deb13-amd64-dbg",
        ];
        let names = ends.map(|end| format!("linux-image-6.18.{end}"));
        assert_eq!(newest(&names.join("\n"), "amd64"), Some(names[1].as_str()));
    }
}
