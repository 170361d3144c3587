//! The rules that leave a container's queries to Docker's resolver while no daemon runs, except those for the names that
//! it would resolve wrongly (docs/internals/dns.md#without-a-daemon).
//!
//! All functions act in the namespace of the calling thread, and fail if Weft's table is not there.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::{DOWN, LISTEN_ADDRESS, TABLE, query};
use crate::netlink::expression::{Action, CASE_MASK, FLAG_ELEMENT, Match};
use crate::netlink::nftables::{Hook, Transaction};
use crate::netlink::rule_count;

const ERROR_CHAIN: &str = "dns_errors";
const WITHHOLD_CHAIN: &str = "dns_withheld";
/// After datagrams are redirected, and before Docker's own rule.
const HOOK: Hook = Hook::filter(libc::NF_INET_LOCAL_OUT, -150);

/// The longest key of a set. A longer name is recognised by its beginning.
const KEY_BYTES_MAX: usize = 64;
const DNS_HEADER_BYTES: u32 = 12;
/// Where a DNS message begins in a datagram.
const DATAGRAM_OFFSET: u32 = 8;
/// Where it begins in a segment: after a TCP header with timestamps, and its own length.
const SEGMENT_OFFSET: u32 = 32 + 2;
/// The position of the number of questions in a DNS header. A server refuses a query without any.
const QUESTION_COUNT_OFFSET: u32 = 4;

/// The names that Docker's resolver must not be asked for, by the length of their keys.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Withheld(BTreeMap<usize, BTreeSet<Vec<u8>>>);

impl Withheld {
    /// Takes names in wire form. One without the final empty label stands for all names that begin with it.
    pub fn new(names: impl IntoIterator<Item = Vec<u8>>) -> Self {
        let mut by_length = BTreeMap::<usize, BTreeSet<Vec<u8>>>::new();
        for mut key in names {
            key.truncate(KEY_BYTES_MAX);
            key.iter_mut().for_each(|byte| *byte &= CASE_MASK);
            let length = key.len();
            key.resize(padded(length), 0);
            by_length.entry(length).or_default().insert(key);
        }
        Self(by_length)
    }
}

/// Returns the size of a set's keys. `nft` can list a key of several registers only if it consists of whole words.
const fn padded(length: usize) -> usize {
    if length > 16 {
        length.next_multiple_of(4)
    } else {
        length
    }
}

/// Prepares the fallback, which the first query that finds Weft's port closed then starts. `previous` is what the last
/// call in this namespace was given, if that is known.
pub fn prepare(withheld: &Withheld, previous: Option<&Withheld>) -> io::Result<()> {
    let mut transaction = Transaction::new(TABLE)?;
    let set_name = |length: usize| format!("withheld_{length}");

    if previous.is_none_or(|previous| !previous.0.keys().eq(withheld.0.keys())) {
        remove_rules(&mut transaction);
        let closed = [Match::Unreachable(LISTEN_ADDRESS), Match::SettingFlag(DOWN)];
        transaction.append_rule(ERROR_CHAIN, &closed, Action::Drop);
        transaction.append_rule(WITHHOLD_CHAIN, &[Match::Flag(DOWN, false)], Action::Accept);
        for &length in withheld.0.keys() {
            if previous.is_none_or(|previous| !previous.0.contains_key(&length)) {
                transaction.add_empty_set(&set_name(length), padded(length) as u32);
            }
            append_rules(&mut transaction, &set_name(length), length as u32);
        }
    }

    let nothing = Withheld::default();
    let previous = previous.unwrap_or(&nothing);
    for (has, lacks, is_added) in [(previous, withheld, false), (withheld, previous, true)] {
        for (length, keys) in &has.0 {
            let others = lacks.0.get(length);
            let changed = keys
                .iter()
                .filter(|key| others.is_none_or(|all| !all.contains(*key)));
            let changed = Vec::from_iter(changed.map(Vec::as_slice));
            transaction.set_elements(&set_name(*length), &changed, is_added);
        }
    }
    transaction.commit()
}

/// A datagram is dropped, so that its client asks again. A client over TCP may have no timeout, so it gets a failure.
fn append_rules(transaction: &mut Transaction<'_>, set: &str, length: u32) {
    let spoil = Action::OverwriteSegment(SEGMENT_OFFSET + QUESTION_COUNT_OFFSET, [0, 0]);

    for (protocol, offset, action) in [
        (libc::IPPROTO_UDP, DATAGRAM_OFFSET, Action::Drop),
        (libc::IPPROTO_TCP, SEGMENT_OFFSET, spoil),
    ] {
        let offset = offset + DNS_HEADER_BYTES;
        let name = Match::FoldedBytesIn {
            offset,
            length,
            set,
        };
        let [destination, source, port] = query(protocol);
        transaction.append_rule(WITHHOLD_CHAIN, &[destination, source, port, name], action);
    }
}

/// Starts the fallback, if it is prepared.
pub fn start() -> io::Result<()> {
    if rule_count(TABLE, WITHHOLD_CHAIN)? == 0 {
        return Ok(());
    }
    let mut transaction = Transaction::new(TABLE)?;
    transaction.set_element(DOWN, &FLAG_ELEMENT, true);
    transaction.commit()
}

/// Undoes [`prepare`]. While no daemon runs, no query is then answered.
pub fn cancel() -> io::Result<()> {
    let mut transaction = Transaction::new(TABLE)?;
    remove_rules(&mut transaction);
    transaction.commit()
}

pub(super) fn remove_rules(transaction: &mut Transaction<'_>) {
    transaction.add_empty_chain(ERROR_CHAIN, HOOK);
    transaction.add_empty_chain(WITHHOLD_CHAIN, HOOK);
}
