//! Reduces a link message to the attributes that Weft reads. The netlink library rejects a whole message for one
//! attribute that it cannot parse, and parsing all of them is slow.

use netlink_packet_core::NlasIterator;

use super::raw::head;
use super::socket::HEADER_LEN;

/// The length of the netlink header and `struct ifinfomsg`.
const ATTRIBUTES_AT: usize = HEADER_LEN + 16;
/// The attributes of a link that are numbers or bytes.
const PLAIN: [u16; 9] = [
    libc::IFLA_ADDRESS,
    libc::IFLA_MTU,
    libc::IFLA_MAX_MTU,
    libc::IFLA_MASTER,
    libc::IFLA_GROUP,
    libc::IFLA_LINK,
    libc::IFLA_LINK_NETNSID,
    libc::IFLA_GSO_MAX_SIZE,
    libc::IFLA_PROMISCUITY,
];
/// `IFLA_BR_*`: VLAN filtering, multicast snooping, and whether iptables and ip6tables are called.
const BRIDGE_ATTRIBUTES: [u16; 4] = [7, 23, 36, 37];
/// `IFLA_BRPORT_*`: state, hairpin mode, learning, isolated and locked.
const PORT_ATTRIBUTES: [u16; 5] = [1, 4, 8, 33, 39];

/// Returns the reduced form of a link message, or `None` for any other message.
pub(super) fn reduced(message: &[u8]) -> Option<Vec<u8>> {
    let (header, attributes) = message.split_at_checked(ATTRIBUTES_AT)?;
    if header[4..6] != libc::RTM_NEWLINK.to_ne_bytes() {
        return None;
    }

    let attributes = rewrite(attributes, |kind, value| match kind {
        libc::IFLA_IFNAME | libc::IFLA_IFALIAS | libc::IFLA_QDISC => {
            Some(String::from_utf8_lossy(value).into_owned().into_bytes())
        }
        libc::IFLA_LINKINFO => Some(link_info(value)),
        _ => PLAIN.contains(&kind).then(|| value.to_vec()),
    });

    let length = u32::try_from(ATTRIBUTES_AT + attributes.len()).ok()?;
    Some([&length.to_ne_bytes(), &header[4..], &attributes].concat())
}

fn link_info(attributes: &[u8]) -> Vec<u8> {
    let only = |kinds: &[u16], all: &[u8]| {
        rewrite(all, |kind, value| {
            kinds.contains(&kind).then(|| value.to_vec())
        })
    };
    // `IFLA_INFO_KIND` comes before `IFLA_INFO_DATA`, and likewise for a port, so the flag is set in time.
    let mut is_bridge = false;
    rewrite(attributes, |kind, value| match kind {
        libc::IFLA_INFO_KIND | libc::IFLA_INFO_SLAVE_KIND => {
            is_bridge = value == b"bridge\0";
            Some(value.to_vec())
        }
        libc::IFLA_INFO_DATA if is_bridge => Some(only(&BRIDGE_ATTRIBUTES, value)),
        libc::IFLA_INFO_SLAVE_DATA if is_bridge => Some(only(&PORT_ATTRIBUTES, value)),
        _ => None,
    })
}

/// Replaces the value of each attribute, or leaves the attribute out.
fn rewrite(attributes: &[u8], mut replace: impl FnMut(u16, &[u8]) -> Option<Vec<u8>>) -> Vec<u8> {
    let mut kept = Vec::new();
    for attribute in NlasIterator::new(attributes).into_iter().flatten() {
        if let Some(value) = replace(attribute.kind_bare(), attribute.value()) {
            kept.extend(head(attribute.kind_bare(), value.len() as u16));
            kept.extend(value);
            kept.resize(kept.len().next_multiple_of(4), 0);
        }
    }
    kept
}
