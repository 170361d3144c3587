//! What is asked of the packages before a release. It takes too long for `cargo xtask test --extended`, which boots a machine with them.

use std::fs;
use std::path::{Path, PathBuf};

use lab::program::{command, in_front_of, output};

use super::tree::{Tree, about};
use lab::Outcome;
use lab::apt::MIRROR;
use lab::cargo::cargo;
use lab::cargo::workspace_root;

/// Debian 11: the oldest with Linux 5.10.
const OLDEST: &str = "bullseye";

/// With the package in `/tmp`, and processes and a network of its own.
const TRIAL: &str = r#"
    mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t tmpfs tmpfs /run
    mkdir -p /dev/net; [ -e /dev/net/tun ] || mknod /dev/net/tun c 10 200; ip link set lo up
    files() { find / -xdev ! -path '/var/lib/dpkg/*' ! -path '/var/log/*' ! -path '/tmp/*' | sort; }
    echo '127.0.0.9 peer' >/etc/hosts
    files >/tmp/before
    dpkg -i /tmp/weft.deb
    weft launch --no-encryption --ipalloc-init consensus=1 peer:1
    weft status connections | grep 127.0.0.9
    weft expose
    dpkg -i /tmp/weft.deb
    weft log | grep 'handing over'
    weft reset
    dpkg --purge weft
    files | diff /tmp/before -
    ldd --version | sed 1q
"#;

/// Only release builds know their commit, so no test can check it.
pub(crate) fn names_its_commit(weft: &Path) -> Outcome<()> {
    let mut git = command("git");
    let head = output(
        git.args(["rev-parse", "HEAD"])
            .current_dir(workspace_root()),
    )?;
    let version = output(command(weft).args(["version", "--json"]))?;
    if !version.contains(&format!(r#""commit": "{}""#, head.trim())) {
        return Err(format!(
            "the binary does not name the commit {}: {version}",
            head.trim()
        ));
    }
    println!("ok the binary names its commit");
    Ok(())
}

pub(crate) fn lint(package: &Path) -> Outcome<()> {
    output(
        command("lintian")
            .args(["--allow-root", "--fail-on", "error,warning"])
            .arg(package),
    )?;
    println!("ok lintian has no error and no warning");
    Ok(())
}

pub(crate) fn install_in_fresh_root(package: &Path, beside: &Path) -> Outcome<()> {
    let root = Tree::new(beside.join(OLDEST))?;
    let mut fill = command("debootstrap");
    fill.args(["--variant=minbase", "--include=nftables,iproute2", OLDEST])
        .arg(&root.0)
        .arg(MIRROR);
    // In its own mount namespace, the mounts of debootstrap disappear when it exits.
    output(&mut in_front_of("unshare", &["--mount"], &fill))?;

    root.copy(package, "tmp/weft.deb")?;
    let mut trial = command("unshare");
    trial
        .args(["--mount", "--net", "--pid", "--kill-child", "chroot"])
        .arg(&root.0);
    let said = output(trial.args(["sh", "-ec", TRIAL]))?;

    let library = said.lines().next_back().unwrap_or_default();
    println!(
        "ok installed, run, upgraded and purged without a trace in Debian {OLDEST}, {library}"
    );
    Ok(())
}

/// From the last commit, in another directory and from nothing.
pub(super) fn build_again(files: &[PathBuf], weft: Option<&Path>) -> Outcome<()> {
    let elsewhere =
        Tree::new(std::env::temp_dir().join(format!("weft-again-{}", std::process::id())))?;
    output(
        command("git")
            .args(["clone", "--quiet"])
            .args([&workspace_root(), &elsewhere.0]),
    )?;

    println!(
        "building the last commit once more, in {}",
        elsewhere.0.display()
    );

    let mut build = cargo(&["xtask", "package"]);
    if let Some(weft) = weft {
        build.arg("--weft").arg(about(weft, weft.canonicalize())?);
    }
    output(
        build
            .current_dir(&elsewhere.0)
            .env_remove("CARGO_TARGET_DIR"),
    )?;

    for file in files {
        let again = elsewhere
            .0
            .join("target/dist")
            .join(file.file_name().unwrap_or_default());
        if about(file, fs::read(file))? != about(&again, fs::read(&again))? {
            return Err(format!(
                "{} differs from a second build; is all committed?",
                file.display()
            ));
        }
    }
    println!("ok a second build is equal, byte for byte");
    Ok(())
}
