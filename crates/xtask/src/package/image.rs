//! The image for Docker and Podman: one layer on nothing, as an archive that they `load`. No engine and no registry is asked.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use lab::program::{command, find, libraries, output};

use super::tree::{Origin, Tree, VERSION, about};
use lab::Outcome;

/// What the daemon calls, of this machine's packages.
const PROGRAMS: [&str; 8] = [
    "nft",
    "iptables",
    "iptables-nft",
    "iptables-legacy",
    "iptables-restore",
    "iptables-nft-restore",
    "iptables-legacy-restore",
    "modprobe",
];
/// Texts that the notices of Debian's packages refer to.
const LICENCES: &str = "/usr/share/common-licenses";

/// Writes it into a directory, and says what it is called.
pub(super) fn build(shared: &Tree, origin: &Origin, into: &Path) -> Outcome<PathBuf> {
    let (layer, archive) = (shared.branch("layer")?, Tree::new(into.join("image"))?);
    fill(&layer)?;
    warn_about_nft()?;
    pack(&layer, origin, &archive.place("layer.tar")?)?;
    let digest = archive.shell("sha256sum layer.tar | head -c 64")?;
    let (created, architecture) = (origin.date("+%FT%TZ")?, &origin.architecture);
    let config = format!(
        r#"{{"created":"{created}","os":"linux","architecture":"{architecture}",
            "config":{{"Entrypoint":["weft"],"Cmd":["help"],"Env":["PATH=/usr/bin:/usr/sbin"]}},
            "rootfs":{{"type":"layers","diff_ids":["sha256:{digest}"]}}}}"#
    );
    archive.write("config.json", config)?;
    let manifest = format!(
        r#"[{{"Config":"config.json","RepoTags":["weft:{VERSION}","weft:latest"],"Layers":["layer.tar"]}}]"#
    );
    archive.write("manifest.json", manifest)?;
    let file = into.join("weft-image.tar");
    pack(&archive, origin, &file).map(|()| file)
}

/// Warns if the image would crash other programs on a Kubernetes node (kubernetes/kubernetes#136786).
fn warn_about_nft() -> Outcome<()> {
    let version = output(command("nft").arg("--version"))?;
    let numbers = version.split(|c: char| !c.is_ascii_digit());
    let numbers = Vec::from_iter(numbers.filter_map(|it| it.parse::<u32>().ok()).take(3));
    if numbers[..] >= [1, 1, 2][..] {
        eprintln!(
            "warning: the image has {}, whose sets crash older versions of nft; for Kubernetes, build it on Debian 12",
            version.trim()
        );
    }
    Ok(())
}

fn fill(layer: &Tree) -> Outcome<()> {
    let mut programs = Vec::new();
    for name in PROGRAMS {
        let program = find(name).ok_or_else(|| format!("please install {name}"))?;
        layer.copy(&program, &format!("usr/sbin/{name}"))?;
        programs.push(program);
    }
    // Each match and target of iptables is a library that it loads by name.
    let listed = output(command("dpkg-query").args(["--listfiles", "iptables"]))?;
    let parts = listed
        .lines()
        .filter(|path| path.contains("/xtables/libxt_") || path.contains("/xtables/libipt_"));
    let mut files = BTreeSet::from_iter(parts.map(PathBuf::from));
    let linked = files
        .iter()
        .chain(&programs)
        .cloned()
        .chain([layer.0.join("usr/bin/weft")]);
    files.extend(Vec::from_iter(linked.flat_map(|file| libraries(&file))));
    for package in packages(files.iter().chain(&programs))? {
        files.insert(format!("/usr/share/doc/{package}/copyright").into());
    }
    files.extend(
        about(Path::new(LICENCES), fs::read_dir(LICENCES))?
            .flatten()
            .map(|entry| entry.path()),
    );
    for file in files {
        layer.copy(&file, &file.to_string_lossy())?;
    }
    lab::image::add_weave_command(&layer.0, "/usr/bin/weft")?;
    about(&layer.0, fs::create_dir_all(layer.0.join("run")))?;
    about(&layer.0, symlink("../run", layer.place("var/run")?))
}

/// Those that these files are of; it is an error if one is of none, as its terms are not known then.
fn packages<'f>(files: impl Iterator<Item = &'f PathBuf>) -> Outcome<BTreeSet<String>> {
    let mut patterns = BTreeSet::new();
    for file in files {
        // A package may know it with `/usr` in front, or without.
        let real = about(file, file.canonicalize())?.display().to_string();
        patterns.insert(format!("*{}", real.trim_start_matches("/usr")));
    }
    let owners = output(command("dpkg-query").arg("--search").args(patterns))?;
    let owners = owners.lines().filter(|line| !line.contains("diversion "));
    Ok(owners
        .filter_map(|line| line.split(':').next())
        .map(str::to_owned)
        .collect())
}

fn pack(tree: &Tree, origin: &Origin, file: &Path) -> Outcome<()> {
    tree.settle(origin)?;
    let plain = [
        "--format=gnu",
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--numeric-owner",
        "-cf",
    ];
    output(
        command("tar")
            .args(plain)
            .arg(file)
            .arg(".")
            .current_dir(&tree.0),
    )
    .map(drop)
}
