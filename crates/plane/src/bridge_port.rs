//! The port of the bridge by which the network is reached, a TAP or the kernel's VXLAN device: what it is called here,
//! and what others may have set on it.

use std::sync::atomic::{AtomicBool, Ordering};

use linux::netlink::{Link, LinkError, LinkKind, Netlink};

/// Name of the TAP, one per network namespace: that of the original's port, which its users know.
pub const TAP_NAME: &str = "vethwe-bridge";
/// Its name where the original left its own port behind.
pub const FALLBACK_TAP_NAME: &str = "weft-tap";

/// Name of the TAP where the kernel forwards and the port is its device: frames of sleeve pass here.
pub const SLEEVE_NAME: &str = "weft-sleeve";

/// A port of the bridge that a data plane needs. Whoever keeps the bridge plugs it in, with the
/// bridge's MTU and segmentation limit, and does so again when somebody took it out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgePort {
    /// Name of the interface, which lives as long as the data plane.
    pub interface: &'static str,
}

/// What the TAP is called in the network namespace of the calling thread.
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

/// What an operator should know about the name of the TAP, if it is not the usual one.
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
    is_on: AtomicBool,
}

impl HairpinWatch {
    pub(crate) fn new(port: &'static str) -> Self {
        Self {
            port,
            is_on: AtomicBool::new(false),
        }
    }

    /// Looks once, in the network namespace of the calling thread; logs when it was switched on.
    pub(crate) fn check(&self) {
        let link = Netlink::open().and_then(|mut netlink| netlink.link(self.port));
        // A port that is gone or cannot be read is others' concern.
        let is_on = matches!(link, Ok(Some(link)) if link.hairpin == Some(true));
        if is_on && !self.is_on.swap(is_on, Ordering::Relaxed) {
            tracing::error!("Hairpin mode enabled on {:?}", self.port);
        }
        self.is_on.store(is_on, Ordering::Relaxed);
    }
}
