//! The package for Debian and Ubuntu.

use std::fs;
use std::path::{Path, PathBuf};

use lab::program::{command, output};

use super::manual;
use super::tree::{Origin, Tree, VERSION, about};
use lab::Outcome;
use lab::cargo::workspace_root;

/// Files of `packaging/`, and where they go.
const FILES: [(&str, &str); 13] = [
    ("weft.service", "usr/lib/systemd/system/weft.service"),
    (
        "weft-plugin.socket",
        "usr/lib/systemd/system/weft-plugin.socket",
    ),
    ("05-weft.network", "usr/lib/systemd/network/05-weft.network"),
    (
        "NetworkManager.conf",
        "usr/lib/NetworkManager/conf.d/weft.conf",
    ),
    (
        "debian/lintian-overrides",
        "usr/share/lintian/overrides/weft",
    ),
    ("firewalld.xml", "usr/lib/firewalld/services/weft.xml"),
    (
        "monitoring/alerts.yml",
        "usr/share/weft/prometheus-alerts.yml",
    ),
    (
        "monitoring/dashboard.json",
        "usr/share/weft/grafana-dashboard.json",
    ),
    ("ufw.profile", "etc/ufw/applications.d/weft"),
    ("debian/conffiles", "DEBIAN/conffiles"),
    ("debian/postinst", "DEBIAN/postinst"),
    ("debian/prerm", "DEBIAN/prerm"),
    ("debian/postrm", "DEBIAN/postrm"),
];
/// What the binary is asked, and where its answer goes.
const GENERATED: [([&str; 2], &str); 4] = [
    (
        ["completion", "bash"],
        "usr/share/bash-completion/completions/weft",
    ),
    (
        ["completion", "zsh"],
        "usr/share/zsh/vendor-completions/_weft",
    ),
    (
        ["completion", "fish"],
        "usr/share/fish/vendor_completions.d/weft.fish",
    ),
    (["config", "schema"], "usr/share/weft/weft.schema.json"),
];

/// Writes it into a directory, and says what it is called.
pub(super) fn build(shared: &Tree, origin: &Origin, into: &Path) -> Outcome<PathBuf> {
    let (tree, root) = (shared.branch("deb")?, workspace_root());
    let read = |path: PathBuf| about(&path, fs::read_to_string(&path));
    let weft = |words: &[&str]| output(command(tree.0.join("usr/bin/weft")).args(words));
    for (source, name) in FILES {
        tree.copy(&root.join("packaging").join(source), name)?;
    }
    for (words, name) in GENERATED {
        tree.write(name, weft(&words)?)?;
    }
    let overview = weft(&["man"])?;
    tree.write_compressed("usr/share/man/man1/weft.1", &overview)?;
    for verb in overview
        .lines()
        .filter_map(|line| line.strip_prefix("weft\\-")?.strip_suffix("(1)"))
    {
        let verb = verb.replace('\\', "");
        tree.write_compressed(
            &format!("usr/share/man/man1/weft-{verb}.1"),
            &weft(&["man", &verb])?,
        )?;
    }
    manual::install(&tree)?;
    let Origin {
        maintainer,
        architecture,
        ..
    } = origin;
    let entry = format!(
        "weft ({VERSION}) unstable; urgency=medium\n\n  * See NEWS.gz.\n\n -- {maintainer}  {}\n",
        origin.date("-R")?
    );
    tree.write_compressed("usr/share/doc/weft/changelog", &entry)?;
    tree.write_compressed("usr/share/doc/weft/NEWS", &read(root.join("CHANGELOG.md"))?)?;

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
        "Version: {VERSION}\nArchitecture: {architecture}\nMaintainer: {maintainer}\nInstalled-Size: {kibibytes}\n"
    );
    tree.write(
        "DEBIAN/control",
        read(root.join("packaging/debian/control"))?.replacen('\n', &format!("\n{fields}"), 1),
    )?;
    tree.settle(origin)?;

    let file = into.join(format!("weft_{VERSION}_{architecture}.deb"));
    let mut pack = command("dpkg-deb");
    // Debian 11 knows no zstd, which is the choice of Ubuntu.
    pack.args(["--root-owner-group", "-Zxz", "-z3", "--build"])
        .args([&tree.0, &file]);
    output(pack.env("SOURCE_DATE_EPOCH", &origin.seconds)).map(|_| file)
}
