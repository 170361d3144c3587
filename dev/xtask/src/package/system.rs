//! The files that the Debian and the RPM package install: units, settings for other services, completions and the manual.

use std::fs;
use std::os::unix::fs::symlink;

use lab::Outcome;
use lab::cargo::workspace_root;
use lab::program::output;

use super::manual;
use super::tree::{Origin, Tree, about};

/// Files of `packaging/`, and where they go.
const FILES: [(&str, &str); 8] = [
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
    ("firewalld.xml", "usr/lib/firewalld/services/weft.xml"),
    (
        "helm/weft/monitoring/alerts.yml",
        "usr/share/weft/prometheus-alerts.yml",
    ),
    (
        "helm/weft/monitoring/dashboard.json",
        "usr/share/weft/grafana-dashboard.json",
    ),
    ("ufw.profile", "etc/ufw/applications.d/weft"),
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

/// Returns them together with the core files.
pub(crate) fn files(core: &Tree, origin: &Origin) -> Outcome<Tree> {
    let tree = core.branch("system")?;
    let root = workspace_root();
    let program = tree.0.join("usr/bin/weft");
    let weft = |words: &[&str]| output(origin.architecture.command(&program).args(words));

    for (source, name) in FILES {
        tree.copy(&root.join("packaging").join(source), name)?;
    }
    for (words, name) in GENERATED {
        tree.write(name, weft(&words)?)?;
    }

    // Podman looks for its network plugins here.
    let podman_plugin = tree.place("usr/libexec/netavark/weft")?;
    about(&podman_plugin, symlink("../../bin/weft", &podman_plugin))?;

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
    let changelog = root.join("CHANGELOG.md");
    let changelog = about(&changelog, fs::read_to_string(&changelog))?;
    tree.write_compressed("usr/share/doc/weft/NEWS", &changelog)?;
    Ok(tree)
}
