//! Debian's packages of any release and architecture, by an apt that reads and changes nothing of the system's.

use std::fs;
use std::path::{Path, PathBuf};

use crate::Outcome;
use crate::program::{command, output};

/// Debian's archive.
pub const MIRROR: &str = "http://deb.debian.org/debian";
/// The keys that sign it.
pub const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// Package lists in a directory, which also receives the downloads. It is removed with this value.
pub struct Apt {
    directory: PathBuf,
    architecture: Option<String>,
}

impl Apt {
    /// Fetches the lists of each source, an address and a suite. Without an architecture, they are for this machine's.
    pub fn new(
        directory: &Path,
        architecture: Option<&str>,
        sources: &[(&str, &str)],
    ) -> Outcome<Self> {
        let _ = fs::remove_dir_all(directory);
        let lines = sources
            .iter()
            .map(|(address, suite)| format!("deb [signed-by={KEYRING}] {address} {suite} main\n"));
        fs::create_dir_all(directory.join("lists/partial"))
            .and_then(|()| fs::write(directory.join("sources.list"), String::from_iter(lines)))
            .map_err(|error| format!("{}: {error}", directory.display()))?;

        let apt = Self {
            directory: directory.to_owned(),
            architecture: architecture.map(str::to_owned),
        };
        apt.run("apt-get", &["update", "-qq", "--error-on=any"])?;
        Ok(apt)
    }

    /// Runs `apt-get` or `apt-cache`, for a system on which nothing is installed.
    pub fn run(&self, program: &str, words: &[&str]) -> Outcome<String> {
        let mut apt = command(program);
        for (name, part) in [
            ("Dir::Etc::sourcelist", "sources.list"),
            ("Dir::State::lists", "lists"),
            ("Dir::Cache", "cache"),
        ] {
            let path = self.directory.join(part);
            apt.arg("-o").arg(format!("{name}={}", path.display()));
        }
        if let Some(architecture) = &self.architecture {
            apt.args(["-o", &format!("APT::Architecture={architecture}")]);
            apt.args(["-o", &format!("APT::Architectures={architecture}")]);
        }

        apt.args(["-o", "Dir::Etc::sourceparts=/dev/null"])
            .args(["-o", "Dir::State::status=/dev/null"])
            .args(["-o", "APT::Sandbox::User=root"])
            .args(["-o", "APT::Install-Recommends=false"])
            .args(["-o", "Acquire::Languages=none"]);
        output(apt.args(words).current_dir(&self.directory))
    }

    /// Returns the names of these packages and of all that they depend on.
    pub fn with_dependencies(&self, names: &[&str]) -> Outcome<Vec<String>> {
        let plan = self.run("apt-get", &[&["install", "--simulate"], names].concat())?;
        let installed = plan
            .lines()
            .filter_map(|line| line.strip_prefix("Inst ")?.split(' ').next());
        Ok(installed.map(str::to_owned).collect())
    }

    /// Downloads packages, and returns the files of all downloads so far.
    pub fn download(&self, names: &[&str]) -> Outcome<Vec<PathBuf>> {
        self.run("apt-get", &[&["download", "-qq"], names].concat())?;
        let entries = fs::read_dir(&self.directory).map_err(|error| error.to_string())?;
        let files = entries.flatten().map(|entry| entry.path());
        let is_package =
            |file: &PathBuf| file.extension().is_some_and(|extension| extension == "deb");
        Ok(files.filter(is_package).collect())
    }

    /// Downloads packages and unpacks them into a directory.
    pub fn unpack(&self, names: &[&str], root: &Path) -> Outcome<()> {
        let files = self.download(names)?;
        files.iter().try_for_each(|file| unpack(file, root))
    }
}

impl Drop for Apt {
    fn drop(&mut self) {
        // If this fails, the next use of the directory removes it.
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Unpacks a package's files into a directory, without running its scripts.
pub fn unpack(package: &Path, root: &Path) -> Outcome<()> {
    output(command("dpkg-deb").arg("-x").args([package, root])).map(drop)
}
