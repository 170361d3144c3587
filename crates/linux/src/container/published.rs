//! Leads a Docker container's published ports to its Weft address (docs/internals/dns.md#published-ports).
//!
//! Docker delivers them to its own interface, but a server that listens on its host name listens on Weft's.

use std::io;
use std::net::Ipv4Addr;

use super::libnetwork_veth::{INSIDE_PREFIX, RENAMED_GROUP};
use super::resolver::TABLE;
use crate::netlink::expression::{Action, Match};
use crate::netlink::nftables::{Hook, Transaction};

const TRANSLATE_CHAIN: &str = "published";
const CLOSED_CHAIN: &str = "published_closed";
/// After the container's own translations, which take precedence.
const TRANSLATE_HOOK: Hook = Hook::nat(libc::NF_INET_PRE_ROUTING, 0);
const CLOSED_HOOK: Hook = Hook::filter(libc::NF_INET_LOCAL_IN, 0);

/// Consecutive ports of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortRange {
    /// The number of the IP protocol: TCP or UDP.
    pub protocol: u8,
    /// The first port.
    pub first: u16,
    /// The last port.
    pub last: u16,
}

impl PortRange {
    const fn condition(self) -> Match<'static> {
        Match::Ports(self.protocol, self.first, self.last)
    }
}

/// Translates connections to these ports to `address`, unless a socket listens where they arrive. It replaces the
/// previous rules in the namespace of the calling thread.
pub fn lead_ports_to(address: Ipv4Addr, ports: &[PortRange]) -> io::Result<()> {
    let mut transaction = Transaction::new(TABLE)?;
    transaction.add_table();
    let from_weft = [
        Match::InputPrefix(INSIDE_PREFIX),
        Match::InputGroup(RENAMED_GROUP),
    ];

    transaction.add_empty_chain(TRANSLATE_CHAIN, TRANSLATE_HOOK);
    for exception in from_weft
        .into_iter()
        .chain([Match::NotForThisHost, Match::HasSocket])
    {
        transaction.append_rule(TRANSLATE_CHAIN, &[exception], Action::Accept);
    }
    for range in ports {
        let translate = Action::Dnat(address, None);
        transaction.append_rule(TRANSLATE_CHAIN, &[range.condition()], translate);
    }

    // A datagram that arrives before any server listens must leave no conntrack entry. Its flow would stay translated,
    // and a server on all addresses would reply from the wrong one.
    let is_udp = |range: &&PortRange| range.protocol == libc::IPPROTO_UDP as u8;
    let udp_ports = Vec::from_iter(ports.iter().filter(is_udp));
    if !udp_ports.is_empty() {
        transaction.add_empty_chain(CLOSED_CHAIN, CLOSED_HOOK);
        for exception in from_weft
            .into_iter()
            .chain([Match::InputInterface("lo"), Match::HasSocket])
        {
            transaction.append_rule(CLOSED_CHAIN, &[exception], Action::Accept);
        }
        for range in udp_ports {
            transaction.append_rule(CLOSED_CHAIN, &[range.condition()], Action::Drop);
        }
    }
    transaction.commit()
}
