//! Programs of other versions than the distribution's, unpacked below `target`. Nothing is installed on the system.
#![expect(clippy::print_stdout, reason = "the user waits for the download")]

mod newest;

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::apt::Apt;
use crate::cargo::workspace_root;
use crate::program::{command, find, output};
use crate::{Outcome, require};

/// The release of Debian that the packages are taken from.
const SUITE: &str = "forky";
/// The release of Debian whose programs run on every system that the tests support.
const OLDER_SUITE: &str = "bookworm";
/// The file that says that a directory is complete, if its programs contain its path. The others are renamed at the end.
const COMPLETE: &str = "complete";

/// A set of packages in one directory.
pub struct Bundle {
    title: &'static str,
    /// The name of its directory in `target`.
    directory: &'static str,
    source: Source,
}

enum Source {
    /// Packages of [`SUITE`]. They use the system's `runc`, because a newer one needs a newer C library.
    Debian(&'static [&'static str]),
    /// Packages of [`OLDER_SUITE`], for programs that use the system's libraries.
    OlderDebian(&'static [&'static str]),
    /// One program of a release of Debian with all its libraries, so that it runs on any system. It is in `start`.
    SelfContained {
        suite: &'static str,
        package: &'static str,
        program: &'static str,
    },
    /// The newest packages in any suite of Debian. The programs get Debian's libraries if the system's are too old.
    NewestDebian {
        packages: &'static [&'static str],
        programs: &'static [&'static str],
    },
    CondaForge(&'static [&'static str]),
}

/// The linter of GitHub's workflows in `bin`, with the one that it uses for shell lines.
pub const ACTIONLINT: Bundle = Bundle {
    title: "actionlint",
    directory: "actionlint",
    source: Source::CondaForge(&["actionlint", "shellcheck"]),
};

/// mdBook in `bin`, which builds the manual's site.
pub const MDBOOK: Bundle = Bundle {
    title: "mdBook 0.5",
    directory: "mdbook",
    source: Source::CondaForge(&["mdbook=0.5"]),
};

/// Syft in `bin`, which writes software bills of materials.
pub const SYFT: Bundle = Bundle {
    title: "Syft",
    directory: "syft",
    source: Source::CondaForge(&["syft=1"]),
};

/// The source of this toolchain's standard library, in `lib/rustlib/src/rust/library`.
pub const RUST_SOURCE: Bundle = Bundle {
    title: "the source of Rust's standard library",
    directory: "rust-source",
    source: Source::CondaForge(&[concat!("rust-src=", env!("CARGO_PKG_RUST_VERSION"))]),
};

/// Docker Engine with its containerd and Buildx. Its other clients are in [`COMPOSE`].
pub const NEWER_ENGINE: Bundle = Bundle {
    title: "the newest Docker Engine",
    directory: "newest-engine",
    source: Source::NewestDebian {
        packages: &["docker.io", "containerd", "docker-buildx"],
        programs: &[
            "usr/sbin/dockerd",
            "usr/sbin/docker-proxy",
            "usr/bin/containerd",
            "usr/bin/containerd-shim-runc-v2",
            "usr/libexec/docker/cli-plugins/docker-buildx",
        ],
    },
};

/// The newest Compose as `bin/docker-compose`, and the newest Docker CLI as `bin/docker`.
pub const COMPOSE: Bundle = Bundle {
    title: "the newest Compose and Docker CLI",
    directory: "docker-clients",
    source: Source::CondaForge(&["docker-compose>=5.5", "docker-cli>=29"]),
};

/// containerd in `usr/bin`, and the CNI reference plugins in [`CNI_PLUGINS`].
pub const CONTAINERD: Bundle = Bundle {
    title: "containerd 2 with the CNI reference plugins",
    directory: "containerd",
    source: Source::Debian(&["containerd", "containernetworking-plugins"]),
};
/// The directory of the reference plugins in [`CONTAINERD`].
pub const CNI_PLUGINS: &str = "usr/lib/cni";

/// Podman and conmon in `usr/bin`, and netavark and aardvark-dns in `usr/lib/podman`.
pub const PODMAN: Bundle = Bundle {
    title: "the newest Podman with netavark",
    directory: "newest-podman",
    source: Source::NewestDebian {
        packages: &["podman", "netavark", "aardvark-dns", "conmon"],
        programs: &[
            "usr/bin/podman",
            "usr/bin/conmon",
            "usr/lib/podman/netavark",
            "usr/lib/podman/aardvark-dns",
        ],
    },
};

/// Podman and aardvark-dns in `bin`, netavark in `lib/podman`, and Quadlet in `libexec/podman`.
pub const PODMAN_5: Bundle = Bundle {
    title: "Podman 5 with netavark",
    directory: "podman",
    source: Source::CondaForge(&["podman=5", "netavark", "aardvark-dns"]),
};

/// Nomad in `bin`.
pub const NOMAD: Bundle = Bundle {
    title: "Nomad 1.11",
    directory: "nomad",
    source: Source::CondaForge(&["nomad=1.11"]),
};

/// LXC in `usr` and `etc`. It is not installed, because its services would add a bridge to every booted copy of this machine.
pub const LXC: Bundle = Bundle {
    title: "LXC 5",
    directory: "lxc",
    source: Source::OlderDebian(&["lxc", "liblxc1", "liblxc-common", "libapparmor1"]),
};

/// Traefik in `bin`.
pub const TRAEFIK: Bundle = Bundle {
    title: "Traefik 3",
    directory: "traefik",
    source: Source::CondaForge(&["traefik=3"]),
};

/// The programs of Kubernetes in `bin`.
pub const KUBERNETES: Bundle = Bundle {
    title: "Kubernetes 1.34",
    directory: "kubernetes",
    source: Source::CondaForge(&[
        "kubernetes-server=1.34",
        "kubernetes-node=1.34",
        "kubernetes-client=1.34",
    ]),
};

/// Helm in `bin`.
pub const HELM: Bundle = Bundle {
    title: "Helm 4",
    directory: "helm",
    source: Source::CondaForge(&["kubernetes-helm=4"]),
};

/// Helm 3 in `bin`, which has other rules than Helm 4 for when a release is ready.
pub const HELM_3: Bundle = Bundle {
    title: "Helm 3",
    directory: "helm-3",
    source: Source::CondaForge(&["kubernetes-helm=3"]),
};

/// etcd in `usr/bin`.
pub const ETCD: Bundle = Bundle {
    title: "etcd",
    directory: "etcd",
    source: Source::Debian(&["etcd-server"]),
};

/// QEMU. It is not installed, because a distribution's package conflicts with other versions of QEMU's tools.
pub const QEMU: Bundle = Bundle {
    title: "QEMU",
    directory: "qemu",
    source: Source::SelfContained {
        suite: crate::kernels::CURRENT.suite,
        package: "qemu-system-x86",
        program: "usr/bin/qemu-system-x86_64",
    },
};

/// The oldest `nft` that Weft supports.
pub const OLDEST_NFT: Bundle = Bundle {
    title: "nft 0.9.8",
    directory: "oldest-nft",
    source: Source::SelfContained {
        suite: crate::kernels::OLDEST.suite,
        package: "nftables",
        program: "usr/sbin/nft",
    },
};

/// The variable that names a directory with another `dockerd`, which then takes the place of [`NEWER_ENGINE`]'s.
/// The directory may also have `docker-proxy`, `containerd` and `runc`.
pub const OTHER_ENGINE: &str = "WEFT_TEST_ENGINE";

/// Returns the directories of the newer Engine and its clients, joined by colons, if they have been fetched.
///
/// # Panics
///
/// If [`OTHER_ENGINE`] names a directory without `dockerd`.
pub fn newer_engine_path() -> Option<String> {
    let mut directories = vec![COMPOSE.find()?.join("bin")];
    if let Some(other) = std::env::var_os(OTHER_ENGINE) {
        let other = std::path::absolute(other).unwrap_or_default();
        let has_engine = other.join("dockerd").is_file();
        assert!(has_engine, "{OTHER_ENGINE} names no directory with dockerd");
        directories.push(other);
    }

    let root = NEWER_ENGINE.find()?;
    let parts = ["usr/sbin", "usr/bin", "usr/libexec/docker/cli-plugins"];
    directories.extend(parts.map(|part| root.join(part)));
    std::env::join_paths(directories).ok()?.into_string().ok()
}

impl Bundle {
    /// Fetches it if it is missing, and returns its directory; `None` on a system without its source of packages.
    pub fn ensure(&self) -> Outcome<Option<PathBuf>> {
        if self.find().is_none() {
            let fetched = match self.source {
                Source::Debian(names) => {
                    debian_source().map(|source| self.fetch_debian(names, &source, SUITE))
                }
                Source::OlderDebian(names) => {
                    debian_source().map(|source| self.fetch_debian(names, &source, OLDER_SUITE))
                }
                Source::SelfContained {
                    suite,
                    package,
                    program,
                } => debian_source()
                    .map(|source| self.fetch_self_contained((&source, suite), package, program)),
                Source::NewestDebian { packages, programs } => {
                    debian_source().map(|source| self.fetch_newest(&source, packages, programs))
                }
                Source::CondaForge(names) => {
                    find("micromamba").map(|program| self.fetch_conda(names, &program))
                }
            };
            fetched
                .transpose()
                .map_err(|error| error.trim().replace('\n', " | "))?;
        }
        Ok(self.find())
    }

    /// Like [`ensure`](Self::ensure), but a system without its source of packages is an error.
    pub fn get(&self) -> Outcome<PathBuf> {
        let tool = match self.source {
            Source::Debian(_)
            | Source::OlderDebian(_)
            | Source::SelfContained { .. }
            | Source::NewestDebian { .. } => "Debian's apt-get",
            Source::CondaForge(_) => "micromamba",
        };
        let why = || format!("cannot get {}: that needs {tool}", self.title);
        self.ensure()?.ok_or_else(why)
    }

    /// Returns its directory. If it is missing, the test is skipped.
    #[must_use]
    pub fn require(&self) -> Option<PathBuf> {
        require::found(&self.wanted(), self.find())
    }

    /// Describes the bundle for the message of a skipped test.
    pub fn wanted(&self) -> String {
        format!("{}, unpacked in target/{}", self.title, self.directory)
    }

    fn root(&self) -> PathBuf {
        workspace_root().join("target").join(self.directory)
    }

    /// Returns its directory, if it has been fetched.
    pub fn find(&self) -> Option<PathBuf> {
        Some(self.root()).filter(|root| match self.source {
            Source::Debian(_) | Source::OlderDebian(_) | Source::SelfContained { .. } => {
                root.is_dir()
            }
            Source::NewestDebian { .. } => root.join(COMPLETE).exists(),
            Source::CondaForge(names) => {
                let has_package = |name: &&str| conda_version(root, name).is_some();
                root.join(COMPLETE).exists() && names.iter().all(has_package)
            }
        })
    }

    /// Returns `NAME VERSION` for each package that was asked for. Bundles from a fixed suite of Debian keep no such record.
    pub fn versions(&self) -> Vec<String> {
        let root = self.root();
        match self.source {
            Source::Debian(_) | Source::OlderDebian(_) | Source::SelfContained { .. } => Vec::new(),
            Source::NewestDebian { .. } => {
                let record = fs::read_to_string(root.join(COMPLETE)).unwrap_or_default();
                record.lines().map(|line| line.replace('=', " ")).collect()
            }
            Source::CondaForge(names) => {
                let versions = names.iter().filter_map(|name| conda_version(&root, name));
                versions.collect()
            }
        }
    }

    fn fetch_newest(&self, source: &str, packages: &[&str], programs: &[&str]) -> Outcome<()> {
        let root = self.root();
        println!("fetching {} into {}", self.title, root.display());
        let fetch = |suites: &[&str]| newest::fetch(&root, source, suites, packages, programs);
        let versions = fetch(&newest::SUITES).or_else(|error| {
            println!("taking {} from {SUITE} instead: {error}", self.title);
            fetch(&[SUITE])
        })?;

        fs::write(root.join(COMPLETE), versions.join("\n")).map_err(|error| error.to_string())
    }

    fn fetch_debian(&self, names: &[&str], source: &str, suite: &str) -> Outcome<()> {
        let root = self.root();
        println!("fetching {} into {}", self.title, root.display());
        let part = root.with_extension("part");
        let _ = fs::remove_dir_all(&part);

        Apt::new(&root.with_extension("apt"), None, &[(source, suite)])?.unpack(names, &part)?;
        fs::rename(part, &root).map_err(|error| error.to_string())
    }

    fn fetch_self_contained(
        &self,
        source: (&str, &str),
        package: &str,
        program: &str,
    ) -> Outcome<()> {
        let root = self.root();
        println!("fetching {} into {}", self.title, root.display());
        let part = root.with_extension("part");
        let _ = fs::remove_dir_all(&part);

        let apt = Apt::new(&root.with_extension("apt"), None, &[source])?;
        let names = apt.with_dependencies(&[package])?;
        apt.unpack(&Vec::from_iter(names.iter().map(String::as_str)), &part)?;

        let written = write_start_script(&part, program).and_then(|()| fs::rename(part, &root));
        written.map_err(|error| error.to_string())
    }

    fn fetch_conda(&self, names: &[&str], micromamba: &Path) -> Outcome<()> {
        let root = self.root();
        println!("fetching {} into {}", self.title, root.display());
        let _ = fs::remove_dir_all(&root);

        let mut create = command(micromamba);
        create.args(["create", "--yes", "--quiet", "--channel", "conda-forge"]);
        create
            .arg("--root-prefix")
            .arg(root.with_file_name("mamba"));
        output(create.arg("--prefix").arg(&root).args(names))?;

        fs::write(root.join(COMPLETE), "").map_err(|error| error.to_string())
    }
}

/// Writes the script that starts a program with the loader and the libraries of its bundle.
fn write_start_script(root: &Path, program: &str) -> io::Result<()> {
    const LIBRARIES: [&str; 2] = ["lib/x86_64-linux-gnu", "usr/lib/x86_64-linux-gnu"];
    let loaders = LIBRARIES.map(|directory| format!("{directory}/ld-linux-x86-64.so.2"));
    let loader = loaders.iter().find(|loader| root.join(loader).exists());
    let loader = loader.ok_or_else(|| io::Error::other("its C library is not that of x86-64"))?;

    let path = LIBRARIES
        .map(|directory| format!("$root/{directory}"))
        .join(":");
    let script = format!(
        "#!/bin/sh\nroot=${{0%/*}}/..\nexec \"$root/{loader}\" --library-path \"{path}\" \"$root/{program}\" \"$@\"\n"
    );

    let name = Path::new(program).file_name().unwrap_or_default();
    let file = root.join("start").join(name);
    fs::create_dir(root.join("start"))?;
    fs::write(&file, script)?;
    fs::set_permissions(file, fs::Permissions::from_mode(0o755))
}

/// Returns `NAME VERSION` if a directory of conda-forge has a package, which may be given with a version.
fn conda_version(root: &Path, package: &str) -> Option<String> {
    let name = package.split(['=', '>']).next()?;
    let mut records = fs::read_dir(root.join("conda-meta")).ok()?.flatten();
    records.find_map(|record| {
        // A record is called NAME-VERSION-BUILD.json.
        let file = record.file_name().into_string().ok()?;
        let (without_build, _) = file.rsplit_once('-')?;
        let (found, version) = without_build.rsplit_once('-')?;
        (found == name).then(|| format!("{name} {version}"))
    })
}

/// The address from which this system gets Debian's packages.
fn debian_source() -> Option<String> {
    let apt = |words: &[&str]| output(Command::new("apt-get").args(words));
    let find = || {
        let listed = apt(&[
            "indextargets",
            "--format",
            "$(LABEL) $(REPO_URI)",
            "Label: Debian",
        ])
        .ok()?;
        let address = listed.lines().find_map(|line| line.strip_prefix("Debian "));
        address.map(str::to_owned)
    };

    find().or_else(|| {
        // The labels are in the lists, which may be missing. One source that fails does not spoil the others.
        let _ = apt(&["-qq", "update"]);
        find()
    })
}
