//! Asks systemd about socket activation, and to load a kernel module. Every call blocks.

use std::io;
use std::path::Path;

use crate::system::program;

/// Returns whether systemd manages this host (`sd_booted(3)`).
pub fn is_running() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Returns the service that a connection to this Unix socket would start, if systemd listens there.
pub fn activated_service(socket: &Path) -> io::Result<Option<String>> {
    let socket = socket.canonicalize()?;
    let listed = systemctl(&["list-sockets", "--no-legend", "--full"])?;
    Ok(listed.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        let path = Path::new(words.next()?).canonicalize().ok()?;
        words
            .find(|unit| path == socket && unit.ends_with(".service"))
            .map(str::to_owned)
    }))
}

/// Returns whether a service is being stopped, or has ended since the boot. One that has never run is not stopped.
pub fn is_stopped(service: &str) -> io::Result<bool> {
    let shown = systemctl(&[
        "show",
        "--property=ActiveState,InactiveEnterTimestampMonotonic",
        "--",
        service,
    ])?;
    let has = |property: &str| shown.lines().any(|line| line == property);
    Ok(has("ActiveState=deactivating")
        || has("ActiveState=failed")
        || has("ActiveState=inactive") && !has("InactiveEnterTimestampMonotonic=0"))
}

/// Has systemd load a kernel module, and waits for that.
pub(crate) fn load_module(name: &str) -> io::Result<()> {
    systemctl(&["start", &format!("modprobe@{name}.service")]).map(drop)
}

fn systemctl(arguments: &[&str]) -> io::Result<String> {
    let output = program::output("systemctl", arguments, "")?;
    if !output.status.success() {
        return Err(io::Error::other(program::failure_reason(&output)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
