//! The bridge port that leads to the overlay, which is a TAP or the kernel's VXLAN device: its name, and a check for
//! hairpin mode.

use std::sync::atomic::{AtomicBool, Ordering};

use linux::netlink::{Link, LinkError, LinkKind, Netlink};

/// The name of the TAP, one per network namespace. It is the name of Weave Net's port, which its users know.
pub const TAP_NAME: &str = "vethwe-bridge";
/// The TAP's name if a port left over from Weave Net has taken the usual one.
pub const FALLBACK_TAP_NAME: &str = "weft-tap";

/// The name of the TAP behind the eBPF programs, when the VXLAN device is the bridge port. Sleeve's frames pass through
/// it.
pub const SLEEVE_TAP_NAME: &str = "weft-sleeve";

/// A bridge port that the data plane needs. The owner of the bridge attaches it, with the bridge's MTU and GSO limit,
/// and attaches it again if it is removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgePort {
    /// Name of the interface, which lives as long as the data plane.
    pub interface: &'static str,
}

/// Returns the name that the TAP has or will get in the calling thread's network namespace.
pub fn tap_name() -> Result<&'static str, LinkError> {
    let link = Netlink::open()?.link(TAP_NAME)?;
    let is_ours = |link: Link| matches!(link.kind, LinkKind::Tun | LinkKind::Vxlan);
    let is_taken = link.is_some_and(|link| !is_ours(link));
    Ok(if is_taken {
        FALLBACK_TAP_NAME
    } else {
        TAP_NAME
    })
}

/// Returns a notice for the operator if the TAP does not have its usual name.
pub fn name_notice(tap_name: &str) -> Option<String> {
    let text = || {
        format!("{TAP_NAME} is left over from Weave Net, so Weft's bridge port is named {tap_name}")
    };
    (tap_name != TAP_NAME).then(text)
}

/// Watches the hairpin mode of a port: with it the bridge sends everything that comes from other
/// hosts back to them.
#[derive(Debug)]
pub(crate) struct HairpinWatch {
    port: &'static str,
    /// Whether hairpin mode was on at the last check, so that the error is logged only once.
    is_on: AtomicBool,
}

impl HairpinWatch {
    /// Creates a watch for the bridge port with this interface name.
    pub(crate) fn new(port: &'static str) -> Self {
        Self {
            port,
            is_on: AtomicBool::new(false),
        }
    }

    /// Checks the port in the calling thread's network namespace, and logs an error if hairpin mode was switched on.
    pub(crate) fn check(&self) {
        let link = Netlink::open().and_then(|mut netlink| netlink.link(self.port));
        // A missing or unreadable port is not reported here: the owner of the bridge deals with that.
        let is_on = matches!(link, Ok(Some(link)) if link.hairpin == Some(true));
        if is_on && !self.is_on.swap(is_on, Ordering::Relaxed) {
            tracing::error!("Hairpin mode enabled on {:?}", self.port);
        }
        self.is_on.store(is_on, Ordering::Relaxed);
    }
}
