//! Deletes the connection-tracking entries of an address (`linux/netfilter/nfnetlink_conntrack.h`).
//!
//! An entry keeps its address translation for as long as packets refresh it. Without this, a UDP flow to a published
//! port would go on reaching whichever container gets the address next.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use netlink_sys::protocols::NETLINK_NETFILTER;

use super::generic::{Bytes, attribute, attributes, find, joined, nest};
use super::raw::exchange;

/// `IPCTNL_MSG_CT_GET` and `IPCTNL_MSG_CT_DELETE` in `NFNL_SUBSYS_CTNETLINK`.
const GET: u16 = 0x101;
const DELETE: u16 = 0x102;
/// `struct nfgenmsg` for IPv4.
const HEADER: [u8; 4] = [libc::AF_INET as u8, 0, 0, 0];
/// `CTA_*`.
const TUPLE_ORIGINAL: u16 = 1;
const TUPLE_REPLY: u16 = 2;
const ID: u16 = 12;
const ZONE: u16 = 18;
const FILTER: u16 = 25;
/// `CTA_TUPLE_IP` and `CTA_IP_V4_SRC`.
const TUPLE_IP: u16 = 1;
const IP_SOURCE: u16 = 1;
/// `CTA_FILTER_FLAG_CTA_IP_SRC`.
const BY_SOURCE: u32 = 1;

/// Deletes the conntrack entries of all connections from or to an address, in the namespace of the calling thread.
pub fn delete_entries_of(address: Ipv4Addr) -> io::Result<()> {
    delete_entries(address, &|_| true)
}

/// Deletes the conntrack entries of the connections that have one end in each set of addresses.
pub fn delete_entries_between(
    one: &BTreeSet<Ipv4Addr>,
    other: &BTreeSet<Ipv4Addr>,
) -> io::Result<()> {
    let (few, many) = if one.len() < other.len() {
        (one, other)
    } else {
        (other, one)
    };
    few.iter()
        .try_for_each(|address| delete_entries(*address, &|peer| many.contains(&peer)))
}

fn delete_entries(address: Ipv4Addr, is_peer: &dyn Fn(Ipv4Addr) -> bool) -> io::Result<()> {
    let count = std::fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_count");
    // A request would load the module, and each listing walks the whole hash table.
    if count.is_err() || count.is_ok_and(|count| count.trim() == "0") {
        return Ok(());
    }
    for direction in [TUPLE_ORIGINAL, TUPLE_REPLY] {
        for key in entries_from(address, direction, is_peer)? {
            match exchange((NETLINK_NETFILTER, DELETE), NLM_F_ACK, &key, |_| {}) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                deleted => deleted?,
            }
        }
    }
    Ok(())
}

/// Returns the body of a request to delete each entry whose tuple in this direction has the address as its source, and
/// whose other tuple has such a peer.
fn entries_from(
    address: Ipv4Addr,
    direction: u16,
    is_peer: &dyn Fn(Ipv4Addr) -> bool,
) -> io::Result<Vec<Bytes>> {
    let octets = address.octets();
    let source = nest(TUPLE_IP, &[attribute(IP_SOURCE, &octets)]);
    // `CTA_FILTER_ORIG_FLAGS` and `CTA_FILTER_REPLY_FLAGS` have the numbers of their tuples.
    let filter = nest(FILTER, &[attribute(direction, &BY_SOURCE.to_ne_bytes())]);
    let request = joined(&HEADER, &[nest(direction, &[source]), filter]);
    let mut keys = Vec::new();
    exchange((NETLINK_NETFILTER, GET), NLM_F_DUMP, &request, |entry| {
        let entry = entry.get(HEADER.len()..).unwrap_or_default();
        let source = |tuple| {
            let bytes = [tuple, TUPLE_IP, IP_SOURCE]
                .into_iter()
                .try_fold(entry, find)?;
            <[u8; 4]>::try_from(bytes).ok().map(Ipv4Addr::from)
        };
        // A request without a tuple would delete every entry.
        if source(direction) == Some(address)
            && source(TUPLE_ORIGINAL + TUPLE_REPLY - direction).is_some_and(is_peer)
            && let Some(tuple) = find(entry, TUPLE_ORIGINAL)
        {
            let others = attributes(entry).filter(|(kind, _)| [ID, ZONE].contains(kind));
            let mut key = Vec::from_iter(others.map(|(kind, value)| attribute(kind, value)));
            key.push(nest(TUPLE_ORIGINAL, &[Bytes::new(tuple.to_vec())]));
            keys.push(joined(&HEADER, &key));
        }
    })?;
    Ok(keys)
}
