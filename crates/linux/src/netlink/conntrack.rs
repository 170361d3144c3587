//! Deletes the connection-tracking entries of an address (`linux/netfilter/nfnetlink_conntrack.h`).
//!
//! An entry keeps its address translation for as long as packets refresh it. Without this, a UDP flow to a published
//! port would go on reaching whichever container gets the address next.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};

use libc::NETLINK_NETFILTER;
use netlink_packet_core::NLM_F_DUMP;
use wire::Ipv6Prefix;

use super::generic::{Bytes, attribute, attributes, find, joined, nest};
use super::raw::{exchange, send_all};

/// `IPCTNL_MSG_CT_NEW`, `IPCTNL_MSG_CT_GET` and `IPCTNL_MSG_CT_DELETE` in `NFNL_SUBSYS_CTNETLINK`.
const CHANGE: u16 = 0x100;
const GET: u16 = 0x101;
const DELETE: u16 = 0x102;
/// `struct nfgenmsg` for IPv4, for IPv6 and for both.
const HEADER: [u8; 4] = [libc::AF_INET as u8, 0, 0, 0];
const HEADER_IPV6: [u8; 4] = [libc::AF_INET6 as u8, 0, 0, 0];
const HEADER_BOTH: [u8; 4] = [libc::AF_UNSPEC as u8, 0, 0, 0];
/// Each listing walks the whole hash table, which takes about as long as receiving this many entries.
const ENTRIES_PER_WALK: usize = 2500;
/// `CTA_*`.
const TUPLE_ORIGINAL: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const STATUS: u16 = 3;
const ID: u16 = 12;
const ZONE: u16 = 18;
const FILTER: u16 = 25;
/// `CTA_TUPLE_IP`, `CTA_IP_V4_SRC` and `CTA_IP_V6_SRC`.
const TUPLE_IP: u16 = 1;
const IP_SOURCE: u16 = 1;
const IP_DESTINATION: u16 = 2;
const IPV6_SOURCE: u16 = 3;
const IPV6_DESTINATION: u16 = 4;
/// `CTA_TUPLE_PROTO`, `CTA_PROTO_NUM`, `CTA_PROTO_SRC_PORT` and `CTA_PROTO_DST_PORT`.
const TUPLE_PROTOCOL: u16 = 2;
const PROTOCOL_NUMBER: u16 = 1;
const SOURCE_PORT: u16 = 2;
const DESTINATION_PORT: u16 = 3;
/// `CTA_FILTER_FLAG_CTA_IP_SRC`.
const BY_SOURCE: u32 = 1;

/// Deletes the conntrack entries of all connections from or to an address, or the IPv6 address that is derived from
/// it, in the namespace of the calling thread.
pub fn delete_entries_of(address: Ipv4Addr, prefix: Option<Ipv6Prefix>) -> io::Result<()> {
    delete_entries(&[address].into(), prefix, &|_| true)
}

/// Deletes the conntrack entries of the connections that have one end in each set of addresses, or of derived ones.
pub fn delete_entries_between(
    one: &BTreeSet<Ipv4Addr>,
    other: &BTreeSet<Ipv4Addr>,
    prefix: Option<Ipv6Prefix>,
) -> io::Result<()> {
    let (few, many) = if one.len() < other.len() {
        (one, other)
    } else {
        (other, one)
    };
    delete_entries(few, prefix, &|peer| {
        peer.is_some_and(|peer| many.contains(&peer))
    })
}

/// Deletes the entries of the UDP flows to some ports. A flow that began before its port was published would not be
/// translated for as long as it lasts.
pub fn delete_udp_entries_to(has_port: &dyn Fn(u16) -> bool) -> io::Result<()> {
    let should_delete = |entry: &[u8]| {
        let transport = [TUPLE_ORIGINAL, TUPLE_PROTOCOL]
            .into_iter()
            .try_fold(entry, find)?;
        let port = u16::from_be_bytes(*find(transport, DESTINATION_PORT)?.first_chunk()?);
        Some(find(transport, PROTOCOL_NUMBER)? == [libc::IPPROTO_UDP as u8] && has_port(port))
    };
    delete_listed(HEADER_BOTH, &[], &|entry| {
        should_delete(entry) == Some(true)
    })
}

/// Deletes the entry of one UDP flow, without a walk through the table. `server` is its address before any translation.
pub(crate) fn delete_udp_entry(client: SocketAddrV4, server: SocketAddrV4) -> io::Result<()> {
    let addresses = [
        attribute(IP_SOURCE, &client.ip().octets()),
        attribute(IP_DESTINATION, &server.ip().octets()),
    ];
    let transport = [
        attribute(PROTOCOL_NUMBER, &[libc::IPPROTO_UDP as u8]),
        attribute(SOURCE_PORT, &client.port().to_be_bytes()),
        attribute(DESTINATION_PORT, &server.port().to_be_bytes()),
    ];
    let tuple = [nest(TUPLE_IP, &addresses), nest(TUPLE_PROTOCOL, &transport)];
    let key = joined(&HEADER, &[nest(TUPLE_ORIGINAL, &tuple)]);

    let has_expired = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
    send_all((NETLINK_NETFILTER, DELETE), &[key], has_expired)
}

/// A tracked connection, with its destination after any translation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Connection {
    /// The end that sent the first packet.
    pub client: IpAddr,
    /// The other end.
    pub server: IpAddr,
    /// The protocol's number.
    pub protocol: u8,
    /// The server's port, or 0 if the protocol has none.
    pub port: u16,
    /// The destination before any translation.
    pub requested: SocketAddr,
}

/// Deletes the entries of the connections for which `should_delete` holds.
pub fn delete_entries_where(should_delete: &dyn Fn(Connection) -> bool) -> io::Result<()> {
    delete_listed(HEADER_BOTH, &[], &|entry| {
        parse(entry).is_some_and(should_delete)
    })
}

/// Like [`delete_entries_where`], and also tells whether the server has sent a packet.
pub fn delete_entries_by_answer(
    should_delete: &dyn Fn(Connection, bool) -> bool,
) -> io::Result<()> {
    /// `IPS_SEEN_REPLY`.
    const SEEN_REPLY: u8 = 2;
    delete_listed(HEADER_BOTH, &[], &|entry| {
        let low_byte = find(entry, STATUS).and_then(<[u8]>::last);
        let is_answered = low_byte.is_none_or(|byte| byte & SEEN_REPLY != 0);
        parse(entry).is_some_and(|connection| should_delete(connection, is_answered))
    })
}

/// Makes conntrack accept the untranslated TCP connections between these addresses again, after it has missed some of their packets.
/// It would otherwise take all later ones for invalid.
pub(crate) fn forgive_missed_packets(is_end: &dyn Fn(IpAddr) -> bool) -> io::Result<()> {
    /// `CTA_PROTOINFO`, `CTA_PROTOINFO_TCP`, and `CTA_PROTOINFO_TCP_FLAGS_*` for both directions.
    const PROTOCOL_STATE: u16 = 4;
    const TCP: u16 = 1;
    const TCP_FLAGS: [u16; 2] = [4, 5];
    /// `IP_CT_TCP_FLAG_BE_LIBERAL`, which turns off the check of sequence numbers.
    const LIBERAL: u8 = 8;

    let is_selected = |connection: Connection| {
        connection.protocol == libc::IPPROTO_TCP as u8
            && connection.requested.ip() == connection.server
            && is_end(connection.client)
            && is_end(connection.server)
    };
    // An entry that has seen only the SYN would go on waiting for the handshake.
    delete_entries_by_answer(&|connection, is_answered| !is_answered && is_selected(connection))?;

    let flags = TCP_FLAGS.map(|direction| attribute(direction, &[LIBERAL; 2]));
    let change = nest(PROTOCOL_STATE, &[nest(TCP, &flags)]);
    let is_wanted = |entry: &[u8]| parse(entry).is_some_and(is_selected);
    request_for_listed((CHANGE, Some(change)), HEADER_BOTH, &[], &is_wanted)
}

/// Returns the client and the server of each translated connection whose replies go straight to the client's address.
pub(crate) fn translated_without_masquerade() -> io::Result<BTreeSet<[IpAddr; 2]>> {
    /// `IPS_SRC_NAT` and `IPS_DST_NAT`.
    const TRANSLATED: u8 = 0x30;

    let ends = |entry: &[u8]| {
        let is_translated = find(entry, STATUS)?.last()? & TRANSLATED != 0;
        let client = source(entry, TUPLE_ORIGINAL)?;
        let replied_to = address(entry, TUPLE_REPLY, IP_DESTINATION, IPV6_DESTINATION)?;
        (is_translated && replied_to == client).then_some([client, source(entry, TUPLE_REPLY)?])
    };
    let mut found = BTreeSet::new();
    list(HEADER_BOTH, &[], |_, entry| found.extend(ends(entry)))?;
    Ok(found)
}

/// Passes each tracked connection to `each`.
pub fn for_each_connection(mut each: impl FnMut(Connection)) -> io::Result<()> {
    list(HEADER_BOTH, &[], |_, entry| {
        if let Some(connection) = parse(entry) {
            each(connection);
        }
    })
}

fn parse(entry: &[u8]) -> Option<Connection> {
    let transport = |tuple| [tuple, TUPLE_PROTOCOL].into_iter().try_fold(entry, find);
    let port = |tuple, end| {
        let bytes = find(transport(tuple)?, end)?.first_chunk()?;
        Some(u16::from_be_bytes(*bytes))
    };

    let requested_address = address(entry, TUPLE_ORIGINAL, IP_DESTINATION, IPV6_DESTINATION)?;
    let requested_port = port(TUPLE_ORIGINAL, DESTINATION_PORT).unwrap_or(0);
    Some(Connection {
        client: source(entry, TUPLE_ORIGINAL)?,
        server: source(entry, TUPLE_REPLY)?,
        protocol: *find(transport(TUPLE_REPLY)?, PROTOCOL_NUMBER)?.first()?,
        port: port(TUPLE_REPLY, SOURCE_PORT).unwrap_or(0),
        requested: SocketAddr::new(requested_address, requested_port),
    })
}

/// Deletes the entries that have one end in `addresses` and whose other end satisfies `is_peer`. That gets the other
/// end as an IPv4 address, or `None` for an IPv6 address outside the prefix.
fn delete_entries(
    addresses: &BTreeSet<Ipv4Addr>,
    prefix: Option<Ipv6Prefix>,
    is_peer: &dyn Fn(Option<Ipv4Addr>) -> bool,
) -> io::Result<()> {
    if addresses.is_empty() {
        return Ok(());
    }

    let ipv4 = |address| match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(address) => prefix?.ipv4_address(address),
    };
    let should_delete = |entry: &[u8]| {
        let (Some(one), Some(other)) = (source(entry, TUPLE_ORIGINAL), source(entry, TUPLE_REPLY))
        else {
            return false;
        };
        let is_match = |own, peer| {
            ipv4(own).is_some_and(|own| addresses.contains(&own)) && is_peer(ipv4(peer))
        };
        is_match(one, other) || is_match(other, one)
    };

    // Each address needs two filtered listings. For a small table, one unfiltered listing is cheaper.
    if entry_count() <= 2 * addresses.len() * ENTRIES_PER_WALK {
        return delete_listed(HEADER_BOTH, &[], &should_delete);
    }

    for address in addresses {
        for direction in [TUPLE_ORIGINAL, TUPLE_REPLY] {
            let source = nest(TUPLE_IP, &[attribute(IP_SOURCE, &address.octets())]);
            // `CTA_FILTER_ORIG_FLAGS` and `CTA_FILTER_REPLY_FLAGS` have the numbers of their tuples.
            let filter = nest(FILTER, &[attribute(direction, &BY_SOURCE.to_ne_bytes())]);
            delete_listed(
                HEADER,
                &[nest(direction, &[source]), filter],
                &should_delete,
            )?;
        }
    }
    if prefix.is_some() {
        // The kernel's filter is inverted for IPv6 addresses.
        delete_listed(HEADER_IPV6, &[], &should_delete)?;
    }
    Ok(())
}

fn entry_count() -> usize {
    let count = std::fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_count");
    count
        .ok()
        .and_then(|count| count.trim().parse().ok())
        .unwrap_or(0)
}

/// Returns the source address in one tuple of an entry.
fn source(entry: &[u8], tuple: u16) -> Option<IpAddr> {
    address(entry, tuple, IP_SOURCE, IPV6_SOURCE)
}

/// Returns the address in one of two attributes of a tuple.
fn address(entry: &[u8], tuple: u16, ipv4: u16, ipv6: u16) -> Option<IpAddr> {
    let addresses = [tuple, TUPLE_IP].into_iter().try_fold(entry, find)?;
    match find(addresses, ipv4) {
        Some(bytes) => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        None => <[u8; 16]>::try_from(find(addresses, ipv6)?)
            .ok()
            .map(IpAddr::from),
    }
}

/// Lists the entries that pass a filter, and deletes those for whose attributes `should_delete` holds.
fn delete_listed(
    header: [u8; 4],
    filter: &[Bytes],
    should_delete: &dyn Fn(&[u8]) -> bool,
) -> io::Result<()> {
    request_for_listed((DELETE, None), header, filter, should_delete)
}

/// Lists the entries that pass a filter, and sends a request of this kind, with this attribute, for each selected one.
fn request_for_listed(
    (kind, change): (u16, Option<Bytes>),
    header: [u8; 4],
    filter: &[Bytes],
    is_selected: &dyn Fn(&[u8]) -> bool,
) -> io::Result<()> {
    let mut keys = Vec::new();
    list(header, filter, |header, entry| {
        // A request without a tuple would delete every entry.
        if is_selected(entry)
            && let Some(tuple) = find(entry, TUPLE_ORIGINAL)
        {
            let others = attributes(entry).filter(|(kind, _)| [ID, ZONE].contains(kind));
            let mut key = Vec::from_iter(others.map(|(kind, value)| attribute(kind, value)));
            key.push(nest(TUPLE_ORIGINAL, &[Bytes::new(tuple.to_vec())]));
            key.extend(change.clone());
            keys.push(joined(header, &key));
        }
    })?;
    if keys.is_empty() {
        return Ok(());
    }

    let has_expired = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
    send_all((NETLINK_NETFILTER, kind), &keys, has_expired)
}

/// Passes the header and the attributes of each entry that passes a filter to `each`.
fn list(header: [u8; 4], filter: &[Bytes], mut each: impl FnMut(&[u8], &[u8])) -> io::Result<()> {
    // Without entries, send no request: it would make the kernel load the conntrack module.
    if entry_count() == 0 {
        return Ok(());
    }
    let request = joined(&header, filter);
    exchange((NETLINK_NETFILTER, GET), NLM_F_DUMP, &request, |message| {
        if let Some((header, entry)) = message.split_at_checked(header.len()) {
            each(header, entry);
        }
    })
}
