//! The bypass check: whether an interface filters, shapes or captures bridged frames. If in doubt, it assumes so.

use std::collections::BTreeSet;
use std::io;

use aya::programs::{SchedClassifier, TcAttachType};

use crate::netlink::{Link, LinkError, LinkKind, Netlink};

/// Why the bridge cannot be bypassed.
#[derive(Debug, thiserror::Error)]
pub(super) enum BypassBlocker {
    /// Firewall rules may apply to bridged frames.
    #[error("the firewall's {0} must see bridged traffic")]
    Firewall(String),
    /// An interface does more than forward frames.
    #[error("{0} has a packet capture, or a setting, queue or filter that applies to its frames")]
    Interface(String),
    /// The kernel lacks TCX, which the bypass needs.
    #[error("it requires Linux 6.6 or later")]
    OldKernel,
    /// The link state could not be read.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The firewall state could not be read.
    #[error("reading the firewall: {0}")]
    Unread(#[from] io::Error),
}

/// A snapshot of a bridge that passed the check: no interface filters, shapes or captures its frames.
pub(super) struct BypassCheck {
    pub(super) bridge: Link,
    netlink: Netlink,
    /// The VXLAN device.
    port: Link,
    /// Interfaces with a queueing discipline.
    shaped: BTreeSet<u32>,
}

impl BypassCheck {
    /// Checks the bridge that the VXLAN device with this index is a port of.
    pub(super) fn run(port: u32) -> Result<Self, BypassBlocker> {
        let mut netlink = Netlink::open()?;
        let blocked_by = |what: &str| BypassBlocker::Interface(what.to_owned());
        let port = netlink
            .link_if_unfiltered(port)?
            .ok_or_else(|| blocked_by("the VXLAN device"))?;
        let bridge = match port.master {
            Some(index) => netlink.link_if_unfiltered(index)?,
            None => None,
        };
        let bridge = bridge.ok_or_else(|| blocked_by("the bridge"))?;

        let shaped = netlink.links_with_qdisc()?;
        if has_programs_of_others(&port).ok_or(BypassBlocker::OldKernel)?
            || shaped.contains(&port.index)
        {
            return Err(blocked_by(&port.name));
        }
        Ok(Self {
            bridge,
            netlink,
            port,
            shaped,
        })
    }

    /// Returns an interface if it is a plain container port of that bridge, and so can be bypassed.
    pub(super) fn plain_port(&mut self, index: u32) -> Option<Link> {
        let link = self.netlink.link_if_unfiltered(index).ok().flatten();
        link.filter(|link| {
            link.kind == LinkKind::Veth
                && link.peer_netns_id.is_some()
                && link.master == self.port.master
                && link.mtu_bytes == self.port.mtu_bytes
                && !self.shaped.contains(&index)
                && has_programs_of_others(link) == Some(false)
        })
    }
}

/// Returns whether the link has eBPF programs other than Weft's, or `None` if the kernel lacks TCX.
fn has_programs_of_others(link: &Link) -> Option<bool> {
    let programs = |direction| Some(SchedClassifier::query_tcx(link.index, direction).ok()?.1);
    let both = [
        programs(TcAttachType::Ingress)?,
        programs(TcAttachType::Egress)?,
    ];
    Some(
        both.iter()
            .flatten()
            .any(|program| !program.name().starts_with(b"weft_")),
    )
}
