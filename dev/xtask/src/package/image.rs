//! The container image: one layer of Weft and the pinned packages. Building it needs no engine, no registry and no emulator.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use lab::bundle::CNI_PLUGINS;
use lab::program::{command, libraries, output};
use lab::{Outcome, apt};

use super::IMAGE;
use super::tree::{Origin, Tree, VERSION, about};
use crate::pins::{BASE, Pins, sha256};

/// Removes what no program of the image reads. The licences stay.
const TRIM: &str = "
    find usr/share/doc ! -type d ! -name copyright ! -path '*/weft/*' ! -type l -delete
    find usr/share/doc -type d -empty -delete
    rm -rf usr/share/man usr/share/lintian usr/share/bash-completion usr/share/initramfs-tools
    rm -rf lib/systemd etc/init.d etc/nftables.conf lib/*/libmvec.so.* lib/*/libnsl.so.*
    rm -rf usr/lib/*/gconv usr/lib/*/engines-3 usr/lib/*/ossl-modules usr/lib/*/libssl.so.* usr/lib/*/libtic.so.*";

/// Debian makes the first four when it installs the package.
const LINKS: [(&str, &str); 6] = [
    ("usr/sbin/ip6tables", "ip6tables-nft"),
    ("usr/sbin/ip6tables-restore", "ip6tables-nft-restore"),
    ("usr/sbin/iptables", "iptables-nft"),
    ("usr/sbin/iptables-restore", "iptables-nft-restore"),
    ("etc/os-release", "../usr/lib/os-release"),
    ("var/run", "../run"),
];

/// The image for one architecture.
pub(crate) struct Image<'a> {
    pub(crate) origin: &'a Origin,
    /// Its file system.
    pub(crate) root: Tree,
    /// `config.json` and `layer.tar`.
    pub(crate) parts: Tree,
}

impl<'a> Image<'a> {
    pub(crate) fn new(core: &Tree, origin: &'a Origin, pins: &Pins) -> Outcome<Self> {
        let architecture = origin.architecture.name();
        let root = core.branch(&format!("root-{architecture}"))?;
        let parts = Tree::new(core.0.with_file_name(format!("image-{architecture}")))?;
        for (name, package) in pins.of_image(origin.architecture)? {
            add_package(&root, name, &package)?;
        }
        root.shell(TRIM)?;
        for (name, target) in LINKS {
            about(&root.0, symlink(target, root.place(name)?))?;
        }
        about(&root.0, fs::create_dir_all(root.0.join("run")))?;
        lab::image::add_weave_command(&root.0, "/usr/bin/weft")?;
        // The tests package a binary that is not static, and that needs the libraries of the machine that built it.
        for library in libraries(&root.0.join("usr/bin/weft")) {
            root.copy(&library, &library.to_string_lossy())?;
        }
        lab::image::add_reference_plugins(&root.0, &root.0.join(CNI_PLUGINS))?;
        root.shell(&format!("rm -r {CNI_PLUGINS}"))?;

        let layer = parts.place("layer.tar")?;
        root.pack(origin, &layer)?;
        let created = origin.date("+%FT%TZ")?;
        let digest = sha256(&layer)?;
        let config = format!(
            r#"{{"created":"{created}","os":"linux","architecture":"{architecture}",
            "config":{{"Entrypoint":["weft"],"Cmd":["help"],"Env":["PATH=/usr/bin:/usr/sbin:/bin:/sbin"],
                "Labels":{{"org.opencontainers.image.title":"Weft","org.opencontainers.image.version":"{VERSION}"}}}},
            "rootfs":{{"type":"layers","diff_ids":["sha256:{digest}"]}},"history":[{{"created":"{created}"}}]}}"#
        );
        parts.write("config.json", config)?;
        Ok(Self {
            origin,
            root,
            parts,
        })
    }

    /// Writes the archive for `docker load` into a directory, and returns its path.
    pub(crate) fn save_for_docker(&self, repository: &str, into: &Path) -> Outcome<PathBuf> {
        let archive = self.parts.branch("docker")?;
        let manifest = format!(
            r#"[{{"Config":"config.json","RepoTags":["{repository}:{VERSION}","{IMAGE}:latest"],"Layers":["layer.tar"]}}]"#
        );
        archive.write("manifest.json", manifest)?;
        let file = into.join(format!(
            "weft-image-{}.tar.gz",
            self.origin.architecture.name()
        ));
        archive.pack(self.origin, &file).map(|()| file)
    }
}

/// Unpacks a package, and records it where scanners look in images without dpkg.
fn add_package(root: &Tree, name: &str, package: &Path) -> Outcome<()> {
    if name == BASE {
        let all = Tree::new(root.0.with_extension(BASE))?;
        apt::unpack(package, &all.0)?;
        let mut copy = command("cp");
        copy.args([
            "-a",
            "--parents",
            "usr/lib/os-release",
            "etc/debian_version",
        ]);
        copy.args([
            "usr/share/common-licenses",
            "usr/share/doc/base-files/copyright",
        ]);
        output(copy.arg(&root.0).current_dir(&all.0))?;
    } else {
        apt::unpack(package, &root.0)?;
    }

    let control = output(command("dpkg-deb").arg("--field").arg(package))?;
    root.write(&format!("var/lib/dpkg/status.d/{name}"), control)
        .map(drop)
}
