//! The Debian packages from which the image and the static binary's C library come, pinned in `packaging/packages.lock`.

use std::fs;
use std::path::{Path, PathBuf};

use lab::Outcome;
use lab::apt::{self, Apt, MIRROR};
use lab::cargo::workspace_root;
use lab::program::{command, output};

use crate::architecture::Architecture;

const FILE: &str = "packaging/packages.lock";
const HEADING: &str = "# Architecture, SHA-256 and path of each package. `cargo xtask release --update-pins` writes this file.";
/// Debian 12 has nft 1.0.6. The sets that 1.1.2 and later create crash older versions, such as kube-proxy's
/// (kubernetes/kubernetes#136786).
const SUITE: &str = "bookworm";
/// The packages of the programs that the daemon runs, and of the CNI plugins that it installs.
const PROGRAMS: [&str; 4] = [
    "nftables",
    "iptables",
    "kmod",
    "containernetworking-plugins",
];
/// It has the texts of the licences, and the file by which scanners recognise the distribution.
pub(crate) const BASE: &str = "base-files";
const C_LIBRARY: &str = "libc6-dev";
/// It keeps the packages that an update has removed from the mirror.
const SNAPSHOTS: &str = "https://snapshot.debian.org/archive";

/// A list of packages.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Pins {
    /// A time at which the mirror had them all.
    time: String,
    packages: Vec<Pin>,
}

#[derive(Debug, PartialEq, Eq)]
struct Pin {
    architecture: Architecture,
    sha256: String,
    /// The archive, `debian` or `debian-security`, and the path in it.
    path: String,
}

impl Pins {
    /// Returns those of the repository.
    pub(crate) fn locked() -> Outcome<Self> {
        let text = fs::read_to_string(workspace_root().join(FILE));
        Self::parse(&text.map_err(|error| format!("{FILE}: {error}"))?)
    }

    /// Returns the packages that the mirror has now.
    pub(crate) fn current(architectures: &[Architecture]) -> Outcome<Self> {
        let mirror = format!("{MIRROR}-security");
        let suite = format!("{SUITE}-security");
        let sources = [(MIRROR, SUITE), (&mirror, &suite)];
        let mut packages = Vec::new();

        for &architecture in architectures {
            let scratch = cache().join(format!("apt-{}", std::process::id()));
            let apt = Apt::new(&scratch, Some(architecture.name()), &sources)?;
            let names = apt.with_dependencies(&PROGRAMS)?;
            let mut list = vec!["download", "--print-uris", "-oAcquire::ForceHash=SHA256"];
            list.extend(names.iter().map(String::as_str).chain([BASE, C_LIBRARY]));
            for line in apt.run("apt-get", &list)?.lines() {
                let pin = Pin::from_apt(architecture, line);
                packages.push(pin.ok_or_else(|| format!("apt-get printed `{line}`"))?);
            }
        }
        packages.sort_by_key(|pin| (pin.architecture.name(), pin.name().to_owned()));

        let time = output(command("date").args(["-u", "+%Y%m%dT%H%M%SZ"]))?;
        let time = time.trim().to_owned();
        Ok(Self { time, packages })
    }

    /// Writes them to the repository.
    pub(crate) fn save(&self) -> Outcome<()> {
        let lines = self
            .packages
            .iter()
            .map(|pin| format!("{} {} {}\n", pin.architecture.name(), pin.sha256, pin.path));
        let text = format!(
            "{HEADING}\ntime {}\n{}",
            self.time,
            String::from_iter(lines)
        );
        fs::write(workspace_root().join(FILE), text).map_err(|error| format!("{FILE}: {error}"))
    }

    fn parse(text: &str) -> Outcome<Self> {
        let mut time = String::new();
        let mut packages = Vec::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let words = Vec::from_iter(line.split_whitespace());
            let mut all = Architecture::ALL.into_iter();
            match (
                all.find(|architecture| words.first() == Some(&architecture.name())),
                &words[..],
            ) {
                (None, ["time", value]) => (*value).clone_into(&mut time),
                (Some(architecture), [_, sha256, path]) => packages.push(Pin {
                    architecture,
                    sha256: (*sha256).to_owned(),
                    path: (*path).to_owned(),
                }),
                _ => return Err(format!("{FILE} has the malformed line `{line}`")),
            }
        }
        Ok(Self { time, packages })
    }

    /// Returns the name and the file of each package of the image, after downloading what is missing.
    pub(crate) fn of_image(&self, architecture: Architecture) -> Outcome<Vec<(&str, PathBuf)>> {
        let pins = self.of(architecture).filter(|pin| pin.name() != C_LIBRARY);
        pins.map(|pin| Ok((pin.name(), self.file(pin)?))).collect()
    }

    /// Returns a directory with the files of the static C library. Its name changes with the version, so that Cargo links again.
    pub(crate) fn c_library(&self, architecture: Architecture) -> Outcome<PathBuf> {
        let pin = self.of(architecture).find(|pin| pin.name() == C_LIBRARY);
        let file = self.file(pin.ok_or_else(|| format!("{FILE} lacks {C_LIBRARY}"))?)?;
        let root = file.with_extension("");
        if !root.is_dir() {
            let part = file.with_extension(std::process::id().to_string());
            apt::unpack(&file, &part)?;
            // Another process may have been faster.
            let _ = fs::rename(&part, &root).or_else(|_| fs::remove_dir_all(&part));
        }
        Ok(root)
    }

    fn of(&self, architecture: Architecture) -> impl Iterator<Item = &Pin> {
        let all = self.packages.iter();
        all.filter(move |pin| pin.architecture == architecture)
    }

    fn file(&self, pin: &Pin) -> Outcome<PathBuf> {
        let path = pin.path.replace('+', "%2b");
        let in_snapshot = path.replacen('/', &format!("/{}/", self.time), 1);
        let addresses = [
            format!("{}{path}", site()),
            format!("{SNAPSHOTS}/{in_snapshot}"),
        ];
        let file = cache().join(pin.file_name());
        download(&addresses, &pin.sha256, &file).map_err(|error| {
            format!("{error}\nif Debian has replaced the package, run `cargo xtask release --update-pins`")
        })?;
        Ok(file)
    }
}

impl Pin {
    /// Reads a line of `apt-get --print-uris`: the quoted address, a file name, the size and the hash.
    fn from_apt(architecture: Architecture, line: &str) -> Option<Self> {
        let path = line.split('\'').nth(1)?.strip_prefix(site())?;
        Some(Self {
            architecture,
            sha256: line.rsplit_once(" SHA256:")?.1.to_owned(),
            path: path.replace("%2b", "+").replace("%7e", "~"),
        })
    }

    fn file_name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    fn name(&self) -> &str {
        self.file_name().split('_').next().unwrap_or_default()
    }
}

fn site() -> &'static str {
    MIRROR.trim_end_matches("debian")
}

fn cache() -> PathBuf {
    workspace_root().join("target/pinned")
}

/// Returns the SHA-256 of a file.
pub(crate) fn sha256(file: &Path) -> Outcome<String> {
    let input = fs::File::open(file).map_err(|error| format!("{}: {error}", file.display()))?;
    let line = output(command("sha256sum").stdin(input))?;
    Ok(line.split(' ').next().unwrap_or_default().to_owned())
}

/// Makes a file have this hash, from the first address that gives it.
fn download(addresses: &[String], hash: &str, file: &Path) -> Outcome<()> {
    if sha256(file).is_ok_and(|found| found == hash) {
        return Ok(());
    }

    let part = file.with_extension(format!("{}.part", std::process::id()));
    let mut errors = Vec::new();
    for address in addresses {
        let mut curl = command("curl");
        curl.args(["-fsSL", "--retry", "2", "--create-dirs", address, "-o"]);
        match output(curl.arg(&part)).and_then(|_| sha256(&part)) {
            Ok(found) if found == hash => {
                return fs::rename(&part, file).map_err(|error| error.to_string());
            }
            Ok(found) => errors.push(format!("{address} has the SHA-256 {found}, not {hash}")),
            Err(error) => errors.push(error),
        }
    }

    let _ = fs::remove_file(part);
    Err(errors.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_architectures_have_the_same_versions_of_all_packages() {
        let pins = Pins::locked().unwrap();
        let [amd64, arm64] = Architecture::ALL.map(|architecture| {
            let files = pins.of(architecture).map(Pin::file_name);
            // Debian sometimes rebuilds a package for one architecture, and then appends `+bN`.
            Vec::from_iter(files.map(|file| file.rsplit_once('_').unwrap().0.split("+b").next()))
        });
        assert_eq!(amd64, arm64);
        for name in PROGRAMS.into_iter().chain([BASE, C_LIBRARY, "libc6"]) {
            assert!(pins.packages.iter().any(|pin| pin.name() == name), "{name}");
        }
        assert!(Pins::parse("riscv64 00 debian/a.deb").is_err());
    }

    #[test]
    fn a_file_with_another_hash_is_neither_accepted_nor_kept() {
        let directory = std::env::temp_dir().join(format!("weft-pins-{}", std::process::id()));
        let [good, bad, file] = ["good", "bad", "a.deb"].map(|name| directory.join(name));
        fs::create_dir_all(&directory).unwrap();
        for (path, text) in [(&good, "good"), (&bad, "bad"), (&file, "damaged")] {
            fs::write(path, text).unwrap();
        }
        let hash = sha256(&good).unwrap();
        let addresses = [&bad, &good].map(|path| format!("file://{}", path.display()));

        let refused = download(&addresses[..1], &hash, &file);
        let fetched = download(&addresses, &hash, &file).map(|()| fs::read(&file).unwrap());
        let files = fs::read_dir(&directory).unwrap().count();
        fs::remove_dir_all(directory).unwrap();
        assert!(refused.unwrap_err().contains("has the SHA-256"));
        assert_eq!((fetched, files), (Ok(b"good".to_vec()), 3));
    }
}
