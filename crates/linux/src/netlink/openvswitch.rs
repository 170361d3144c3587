//! Deletes and recreates Open vSwitch datapaths, for migration from and to Weave Net (`linux/openvswitch.h`).

use std::io;

use netlink_packet_core::NLM_F_ACK;
use zeroize::Zeroizing;

use super::generic::{Bytes, ask, attribute, family, text};

// Commands.
const NEW: u8 = 1;
const DELETE: u8 = 2;
// Attributes of a datapath.
const NAME: u16 = 1;
const UPCALL_PORT: u16 = 2;
const USER_FEATURES: u16 = 5;
/// `OVS_DP_F_UNALIGNED` and `OVS_DP_F_VPORT_PIDS`. The kernel treats a later client that asks for less as outdated.
const FEATURES: u32 = 3;

/// Returns whether the kernel supports Open vSwitch.
pub(crate) fn is_supported() -> bool {
    family("ovs_datapath").is_ok()
}

/// Creates a datapath without flows or a listener for upcalls.
pub(crate) fn create(name: &str) -> io::Result<()> {
    let all = [
        header(0),
        text(NAME, name),
        number(UPCALL_PORT, 0),
        number(USER_FEATURES, FEATURES),
    ];
    ask((family("ovs_datapath")?, NEW), NLM_F_ACK, &all, |_| {})
}

/// Deletes the datapath whose own interface has this index, with its flows and tunnels. Its other ports are released.
pub(crate) fn delete(index: u32) -> io::Result<()> {
    ask(
        (family("ovs_datapath")?, DELETE),
        NLM_F_ACK,
        &[header(index)],
        |_| {},
    )
}

/// `struct ovs_header`.
fn header(index: u32) -> Bytes {
    Zeroizing::new(index.to_ne_bytes().to_vec())
}

fn number(kind: u16, value: u32) -> Bytes {
    attribute(kind, &value.to_ne_bytes())
}
