//! Whether this process may build a lab. Root in a container often may not.

use std::fmt;
use std::fs::{self, File};
use std::sync::OnceLock;

use crate::program::{command, find, output};
use crate::setup::is_root;

/// The numbers of the capabilities, as in `linux/capability.h`.
const CAP_NET_ADMIN: u32 = 12;
const CAP_SYS_ADMIN: u32 = 21;

const TUN_DEVICE: &str = "/dev/net/tun";

/// Why no lab can be built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The user is not root.
    NotRoot,
    /// A capability is missing, or a security profile forbids `unshare` or `mount`.
    NoNamespaces,
    /// The device for TAP interfaces cannot be opened.
    NoTunDevice,
}

impl Obstacle {
    /// Every obstacle.
    pub const ALL: [Self; 3] = [Self::NotRoot, Self::NoNamespaces, Self::NoTunDevice];

    /// What the user can do about it.
    pub const fn remedy(self) -> &'static str {
        match self {
            Self::NotRoot => "run the command as root, with `sudo -E env \"PATH=$PATH\" cargo …`",
            Self::NoNamespaces => "start the container with --privileged, or use a virtual machine",
            Self::NoTunDevice => "run `modprobe tun`, or start the container with --privileged",
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotRoot => "not root",
            Self::NoNamespaces => "root may not create network namespaces here",
            Self::NoTunDevice => "/dev/net/tun cannot be opened",
        })
    }
}

/// Returns what keeps this process from building a lab, if anything does.
pub fn obstacle() -> Option<Obstacle> {
    static FOUND: OnceLock<Option<Obstacle>> = OnceLock::new();
    *FOUND.get_or_init(|| {
        if !is_root() {
            Some(Obstacle::NotRoot)
        } else if !can_create_namespaces() {
            Some(Obstacle::NoNamespaces)
        } else if File::open(TUN_DEVICE).is_err() {
            Some(Obstacle::NoTunDevice)
        } else {
            None
        }
    })
}

/// Fails, with the cause and the remedy, unless this process may build a lab.
pub fn require() -> crate::Outcome<()> {
    match obstacle() {
        None => Ok(()),
        Some(obstacle) => Err(format!(
            "cannot create the hosts: {obstacle}; {}",
            obstacle.remedy()
        )),
    }
}

fn can_create_namespaces() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    if !has_capabilities(&status) {
        return false;
    }
    // Seccomp and AppArmor refuse calls that the capabilities allow, so only an attempt can tell. `unshare` also changes
    // the propagation of its mounts, as `ip netns` does.
    find("unshare").is_none()
        || output(command("unshare").args(["--net", "--mount", "true"])).is_ok()
}

/// Whether the text of `/proc/PID/status` shows the capabilities for namespaces and their interfaces.
fn has_capabilities(status: &str) -> bool {
    const NEEDED: u64 = (1 << CAP_NET_ADMIN) | (1 << CAP_SYS_ADMIN);
    let field = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let effective = field.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok());
    effective.is_some_and(|bits| bits & NEEDED == NEEDED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_capabilities_of_a_docker_container_are_not_enough() {
        assert!(has_capabilities("CapInh:\t0\nCapEff:\t000001ffffffffff\n"));
        assert!(!has_capabilities("CapEff:\t00000000a80425fb\n"));
        // With `--cap-add SYS_ADMIN` alone, namespaces can be made but not configured.
        assert!(!has_capabilities("CapEff:\t00000000a82425fb\n"));
    }
}
