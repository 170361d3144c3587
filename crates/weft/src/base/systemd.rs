//! Where systemd runs: the units of the package (`packaging/`), and a transient one for `launch`.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use linux::systemd::is_running;

use crate::base::variables::{has_usual_directories, read};

const SERVICE: &str = "weft.service";
const SOCKET: &str = "weft-plugin.socket";

/// What runs a program so that it outlives the session it was started from: in a scope, which leaves it our input, output
/// and namespaces. Whoever runs in a unit already, or has no systemd to ask, gets the bare program.
pub(crate) fn in_own_unit(program: &Path) -> Command {
    let scope = |unit: &str, option: Option<&str>| {
        let mut command = Command::new("systemd-run");
        command.args([
            "--scope",
            "--quiet",
            "--collect",
            "--description=Weft, started by weft launch",
        ]);
        command
            .args(option)
            .arg(format!("--unit=weft-{unit}-{}", std::process::id()))
            .arg(program);
        command
    };
    let works = |option: &Option<&str>| {
        scope("trial", *option)
            .arg("help")
            .stdin(Stdio::null())
            .output()
            .is_ok_and(|ran| ran.status.success())
    };
    // Since version 258, systemd-run expands `$` in the arguments of a scope. Versions before 254 lack the option.
    let options = [Some("--expand-environment=no"), None];
    if is_running()
        && read("INVOCATION_ID").is_none()
        && let Some(option) = options.into_iter().find(works)
    {
        scope("launched", option)
    } else {
        Command::new(program)
    }
}

/// Whether our daemon can be a service.
pub(crate) fn has_service() -> bool {
    is_running() && has_usual_directories() && systemctl(&["cat", SERVICE]).is_ok()
}

/// Starts that, now and at each boot; before it the sockets of Docker's drivers, if it has those.
pub(crate) fn enable_service(has_drivers: bool) -> anyhow::Result<()> {
    let mut units = has_drivers.then_some(SOCKET).into_iter().chain([SERVICE]);
    units.try_for_each(|unit| systemctl(&["enable", "--now", unit]))
}

/// Keeps it from starting at boot, if there is one.
pub(crate) fn disable_service() -> anyhow::Result<()> {
    if has_service() {
        systemctl(&["disable", SERVICE, SOCKET])
    } else {
        Ok(())
    }
}

/// Stops it, if there is one: a daemon that is only signalled is started again.
pub(crate) fn stop_service() -> anyhow::Result<()> {
    if has_service() {
        systemctl(&["stop", SOCKET, SERVICE])
    } else {
        Ok(())
    }
}

fn systemctl(words: &[&str]) -> anyhow::Result<()> {
    let ran = Command::new("systemctl")
        // The lock of a takeover.
        .stdin(Stdio::inherit())
        .args(words)
        .output()
        .context("running systemctl")?;
    let said = String::from_utf8_lossy(&ran.stderr);
    ensure!(
        ran.status.success(),
        "systemctl {}: {}",
        words.join(" "),
        said.trim()
    );
    Ok(())
}
