//! Datapaths of Open vSwitch, as far as those of the original are to be removed and put back (`linux/openvswitch.h`).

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
/// Messages need not be aligned; a port may have several listeners. Who asks for less later is taken for outdated.
const FEATURES: u32 = 3;

/// Whether this kernel has any.
pub(crate) fn is_supported() -> bool {
    family("ovs_datapath").is_ok()
}

/// Makes one without flows, to which nobody listens yet.
pub(crate) fn create(name: &str) -> io::Result<()> {
    let all = [
        header(0),
        text(NAME, name),
        number(UPCALL_PORT, 0),
        number(USER_FEATURES, FEATURES),
    ];
    ask((family("ovs_datapath")?, NEW), NLM_F_ACK, &all, |_| {})
}

/// Removes the one with this interface, its flows and its tunnels; its other ports become free.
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
