//! The package for Debian and Ubuntu.

use std::fs;
use std::path::{Path, PathBuf};

use lab::program::{command, output};

use super::tree::{Origin, Tree, VERSION, about, package_version};
use lab::Outcome;
use lab::cargo::workspace_root;

/// Files of `packaging/debian`, and where they go.
const FILES: [(&str, &str); 5] = [
    ("lintian-overrides", "usr/share/lintian/overrides/weft"),
    ("conffiles", "DEBIAN/conffiles"),
    ("postinst", "DEBIAN/postinst"),
    ("prerm", "DEBIAN/prerm"),
    ("postrm", "DEBIAN/postrm"),
];

/// Writes it into a directory, and returns its path.
pub(crate) fn build(system: &Tree, origin: &Origin, into: &Path) -> Outcome<PathBuf> {
    let tree = system.branch("deb")?;
    let root = workspace_root();
    let read = |path: PathBuf| about(&path, fs::read_to_string(&path));
    for (source, name) in FILES {
        tree.copy(&root.join("packaging/debian").join(source), name)?;
    }
    let maintainer = &origin.maintainer;
    let architecture = origin.architecture.name();
    let version = package_version();
    let entry = format!(
        "weft ({version}) unstable; urgency=medium\n\n  * See NEWS.gz.\n\n -- {maintainer}  {}\n",
        origin.date("-R")?
    );
    tree.write_compressed("usr/share/doc/weft/changelog", &entry)?;

    tree.write(
        "DEBIAN/md5sums",
        tree.shell("find usr -type f | sort | xargs md5sum")?,
    )?;
    let sizes = tree.shell("find usr -type f -printf '%s\\n'")?;
    let kibibytes: u64 = sizes
        .lines()
        .flat_map(str::parse::<u64>)
        .map(|bytes| bytes.div_ceil(1024))
        .sum();
    let fields = format!(
        "Version: {version}\nArchitecture: {architecture}\nMaintainer: {maintainer}\nInstalled-Size: {kibibytes}\n"
    );
    tree.write(
        "DEBIAN/control",
        read(root.join("packaging/debian/control"))?.replacen('\n', &format!("\n{fields}"), 1),
    )?;
    tree.settle(origin)?;

    let file = into.join(format!("weft_{VERSION}_{architecture}.deb"));
    let mut pack = command("dpkg-deb");
    // Debian 11 does not support zstd, which is Ubuntu's default.
    pack.args(["--root-owner-group", "-Zxz", "-z3", "--build"])
        .args([&tree.0, &file]);
    output(pack.env("SOURCE_DATE_EPOCH", &origin.seconds)).map(|_| file)
}
