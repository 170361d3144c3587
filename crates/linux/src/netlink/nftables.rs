//! A client of nftables (`linux/netfilter/nf_tables.h`). Tables are named as `FAMILY NAME`.
//!
//! Unlike `nft`, it reads only what it is asked for, and never the descriptions that other programs attach to their
//! sets.

use std::io;
use std::time::Duration;

use libc::NETLINK_NETFILTER;
use netlink_packet_core::{
    NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST,
};
use netlink_sys::{Socket, SocketAddr};
use rustix::net::RecvFlags;
use rustix::net::sockopt::{Timeout, set_socket_send_buffer_size_force, set_socket_timeout};
use sha2::{Digest as _, Sha256};

use super::expression::{self, Action, Expression, Match, SetElement, number, string};
use super::generic::{Bytes, attribute, attributes, find, joined, nest, text};
use super::socket::{
    DUMP_ATTEMPTS, FINAL_MESSAGES, HEADER_LEN, RECEIVED_BYTES_MAX, REPLY_TIMEOUT, receive,
    split_message,
};

/// A connection to nftables in the namespace of the thread that opened it.
pub(crate) struct Nftables {
    socket: Socket,
    received: Vec<u8>,
}

/// An nftables base chain: one that is attached to a netfilter hook.
#[derive(Debug)]
pub(crate) struct BaseChain {
    /// The chain's table, as `FAMILY NAME`.
    pub(crate) table: String,
    /// The chain's name.
    pub(crate) name: String,
    /// The number of the hook, whose meaning depends on the family.
    pub(crate) hook: u32,
    priority: u32,
    /// Whether the chain's type is `filter`, rather than `nat` or `route`.
    pub(crate) is_filter: bool,
    /// Whether the chain's default policy is to drop.
    pub(crate) has_drop_policy: bool,
}

/// Where a new base chain is attached.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hook {
    chain_type: &'static str,
    /// `NF_INET_*`.
    number: i32,
    priority: i32,
}

impl Hook {
    /// Returns the hook of a chain that translates addresses.
    pub(crate) const fn nat(number: i32, priority: i32) -> Self {
        Self {
            chain_type: "nat",
            number,
            priority,
        }
    }

    /// Returns the hook of a chain for local packets, which are routed again if it changes their mark.
    pub(crate) const fn route(priority: i32) -> Self {
        Self {
            chain_type: "route",
            number: libc::NF_INET_LOCAL_OUT,
            priority,
        }
    }

    /// Returns the hook of a chain that filters.
    pub(crate) const fn filter(number: i32, priority: i32) -> Self {
        Self {
            chain_type: "filter",
            number,
            priority,
        }
    }
}

/// A rule as the kernel lists it.
#[derive(Debug)]
pub(crate) struct ListedRule {
    /// The name of the chain that holds the rule.
    pub(crate) chain: String,
    /// The kernel's id of the rule within its table, by which it can be deleted.
    pub(crate) handle: u64,
    /// The rule's comment; empty if it has none.
    pub(crate) comment: String,
    /// The rule's expressions as raw netlink attributes, for [`expression::decode`].
    pub(crate) expressions: Vec<u8>,
}

impl ListedRule {
    /// Parses the netlink attributes of a rule. Returns `None` if the chain or the handle is missing.
    pub(crate) fn parse(all: &[u8]) -> Option<Self> {
        let user_data = find(all, RULE_USER_DATA).unwrap_or_default();
        Some(Self {
            chain: string(all, RULE_CHAIN)?,
            handle: u64::from_be_bytes(*find(all, RULE_HANDLE)?.first_chunk()?),
            comment: comment_in(user_data).unwrap_or_default(),
            expressions: find(all, RULE_EXPRESSIONS).unwrap_or_default().to_vec(),
        })
    }
}

/// A hash of a table's flags, base chains and rules. Handles, counters and the elements of named sets do not affect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint([u8; 32]);

/// A batch of changes to one nftables table, which the kernel applies atomically.
pub(crate) struct Transaction<'t> {
    family: u8,
    table: &'t str,
    messages: Vec<u8>,
}

impl<'t> Transaction<'t> {
    /// Starts a transaction on one table.
    pub(crate) fn new(table: &'t str) -> io::Result<Self> {
        let (family, table) = split_name(table)?;
        Ok(Self {
            family,
            table,
            messages: Vec::new(),
        })
    }

    /// Creates the table, unless it exists.
    pub(crate) fn add_table(&mut self) {
        self.push(NEW_TABLE, NLM_F_CREATE, Vec::new());
    }

    /// Creates a base chain that accepts by default, or deletes the rules of an existing one.
    pub(crate) fn add_empty_chain(&mut self, chain: &str, hook: Hook) {
        let place = [
            attribute(HOOK_NUMBER, &hook.number.to_be_bytes()),
            attribute(HOOK_PRIORITY, &hook.priority.to_be_bytes()),
        ];
        let all = vec![
            text(CHAIN_NAME, chain),
            nest(CHAIN_HOOK, &place),
            text(CHAIN_TYPE, hook.chain_type),
        ];
        self.push(NEW_CHAIN, NLM_F_CREATE, all);
        self.push(DELETE_RULE, 0, vec![text(RULE_CHAIN, chain)]);
    }

    /// Adds a rule for the packets that meet all `matches` at the end of `chain`.
    pub(crate) fn append_rule(&mut self, chain: &str, matches: &[Match], action: Action) {
        let expressions = expression::encode_rule(RULE_EXPRESSIONS, matches, action);
        let all = vec![text(RULE_CHAIN, chain), expressions];
        self.push(NEW_RULE, NLM_F_CREATE | NLM_F_APPEND, all);
    }

    /// Adds the deletion of the rule with this handle to the transaction.
    pub(crate) fn delete_rule(&mut self, chain: &str, handle: u64) {
        let handle = attribute(RULE_HANDLE, &handle.to_be_bytes());
        self.push(DELETE_RULE, 0, vec![text(RULE_CHAIN, chain), handle]);
    }

    /// Adds the element `key` to a named set if `is_present`, and otherwise deletes it.
    pub(crate) fn set_element(&mut self, set: &str, key: &[u8], is_present: bool) {
        self.set_elements(set, &[key], is_present);
    }

    /// Like [`set_element`](Self::set_element), for any number of elements.
    pub(crate) fn set_elements(&mut self, set: &str, keys: &[&[u8]], is_present: bool) {
        /// This many of the longest keys fit into one attribute.
        const KEYS_MAX: usize = 512;

        let kind = if is_present {
            NEW_ELEMENTS
        } else {
            DELETE_ELEMENTS
        };
        for part in keys.chunks(KEYS_MAX) {
            let list = SetElement::encode_keys(ELEMENTS_LIST, part);
            self.push(kind, 0, vec![text(ELEMENTS_SET, set), list]);
        }
    }

    /// Creates a set whose keys have this many bytes, or deletes the elements of an existing one.
    pub(crate) fn add_empty_set(&mut self, set: &str, key_bytes: u32) {
        self.add_set(set, (TYPE_INTEGER, key_bytes), Vec::new());
        self.empty_set(set);
    }

    /// Creates a [flag](Match::Flag), unless it exists.
    pub(crate) fn add_flag(&mut self, flag: &str) {
        // The kernel looks through a set that rules can change once a second, unless the set has an interval of its own.
        let never_millis = u32::MAX / 2;
        let all = vec![
            attribute(SET_FLAGS, &SET_DYNAMIC_WITH_TIMEOUTS.to_be_bytes()),
            attribute(SET_GC_INTERVAL, &never_millis.to_be_bytes()),
        ];
        self.add_set(flag, (TYPE_IP_VERSION, 1), all);
    }

    fn add_set(&mut self, set: &str, (key_type, key_bytes): (u32, u32), mut all: Vec<Bytes>) {
        all.extend([
            text(SET_NAME, set),
            attribute(SET_KEY_TYPE, &key_type.to_be_bytes()),
            attribute(SET_KEY_LENGTH, &key_bytes.to_be_bytes()),
            // It is required, but rules find the set by its name.
            attribute(SET_ID, &0_u32.to_be_bytes()),
        ]);
        self.push(NEW_SET, NLM_F_CREATE, all);
    }

    /// Deletes all elements of a set.
    pub(crate) fn empty_set(&mut self, set: &str) {
        self.push(DELETE_ELEMENTS, 0, vec![text(ELEMENTS_SET, set)]);
    }

    /// Adds an element that expires. Kernels before 6.12 leave the timeout of an existing one as it is.
    pub(crate) fn add_timed_element(&mut self, set: &str, key: &[u8], timeout: Duration) {
        let list = SetElement::encode_timed(ELEMENTS_LIST, key, timeout);
        self.push(
            NEW_ELEMENTS,
            NLM_F_CREATE,
            vec![text(ELEMENTS_SET, set), list],
        );
    }

    /// Adds a rule that accepts the packets that meet all `matches`. It goes before the rule with the handle `next`, or
    /// else at the end of `chain`.
    pub(crate) fn add_accept_rule(
        &mut self,
        (chain, next): (&str, Option<u64>),
        matches: &[Match],
        comment: &str,
    ) -> io::Result<()> {
        let length = u8::try_from(comment.len() + 1).map_err(io::Error::other)?;
        let user_data = [&[COMMENT, length], comment.as_bytes(), &[0]].concat();
        let mut all = vec![
            text(RULE_CHAIN, chain),
            expression::encode_rule(RULE_EXPRESSIONS, matches, Action::Accept),
            attribute(RULE_USER_DATA, &user_data),
        ];
        all.extend(next.map(|handle| attribute(RULE_POSITION, &handle.to_be_bytes())));
        let append = if next.is_some() { 0 } else { NLM_F_APPEND };
        self.push(NEW_RULE, NLM_F_CREATE | append, all);
        Ok(())
    }

    fn push(&mut self, kind: u16, flags: u16, mut all: Vec<Bytes>) {
        all.push(text(TABLE, self.table));
        self.messages
            .extend(request(kind, flags, self.family, &all));
    }

    /// Applies the changes atomically, in the namespace of the calling thread.
    pub(crate) fn commit(self) -> io::Result<()> {
        send_batch(&self.messages)
    }
}

/// Returns the number of rules in a chain, or 0 if the chain does not exist.
pub(crate) fn rule_count(table: &str, chain: &str) -> io::Result<u32> {
    let (family, table) = split_name(table)?;
    let names = [text(TABLE, table), text(CHAIN_NAME, chain)];
    let query = request(GET_CHAIN, NLM_F_ACK, family, &names);
    let counts = Nftables::open()?.fetch(&query, |_, all| number(all, CHAIN_USE))?;
    Ok(counts.first().copied().unwrap_or(0))
}

/// Returns the names of all nftables tables in the calling thread's namespace, as `FAMILY NAME`.
pub(crate) fn tables() -> io::Result<Vec<String>> {
    Nftables::open()?.fetch(&request(GET_TABLE, NLM_F_DUMP, 0, &[]), table_of)
}

/// Deletes the tables whose `FAMILY NAME` is selected, in one transaction.
pub(crate) fn delete_tables(is_selected: impl Fn(&str) -> bool) -> io::Result<()> {
    let mut messages = Vec::new();
    // The listing fails on a kernel without nftables, which has no tables.
    for table in tables().unwrap_or_default() {
        if is_selected(&table) {
            let (family, name) = split_name(&table)?;
            messages.extend(request(DELETE_TABLE, 0, family, &[text(TABLE, name)]));
        }
    }

    if messages.is_empty() {
        return Ok(());
    }
    send_batch(&messages)
}

/// Has the kernel apply the messages atomically.
fn send_batch(messages: &[u8]) -> io::Result<()> {
    let batch = [
        &batch_marker(BATCH_BEGIN),
        messages,
        &batch_marker(BATCH_END),
    ]
    .concat();
    let mut client = Nftables::open()?;

    // If this fails, only a transaction that exceeds the default buffer is refused.
    let _ = set_socket_send_buffer_size_force(&client.socket, batch.len());
    client.socket.send(&batch, 0)?;

    // The kernel has processed the batch by now, and responds only with errors.
    client.socket.set_nonblocking(true)?;
    match client.receive(&mut |_, _| {}) {
        Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

impl Nftables {
    /// Opens a netfilter netlink socket in the namespace of the calling thread.
    pub(crate) fn open() -> io::Result<Self> {
        let socket = Socket::new(NETLINK_NETFILTER)?;
        // From now on only the kernel can send to it.
        socket.connect(&SocketAddr::new(0, 0))?;
        set_socket_timeout(&socket, Timeout::Recv, Some(REPLY_TIMEOUT))?;
        let received = Vec::with_capacity(RECEIVED_BYTES_MAX);
        Ok(Self { socket, received })
    }

    /// Returns the base chains of all tables in the family of `table`, or in all families.
    pub(crate) fn base_chains(&mut self, table: Option<&str>) -> io::Result<Vec<BaseChain>> {
        let (family, _) = table.map(split_name).transpose()?.unwrap_or_default();
        let query = request(GET_CHAIN, NLM_F_DUMP, family, &[]);
        self.fetch(&query, |family, all| {
            let hook = find(all, CHAIN_HOOK)?;
            Some(BaseChain {
                table: table_of(family, all)?,
                name: string(all, CHAIN_NAME)?,
                hook: number(hook, HOOK_NUMBER)?,
                priority: number(hook, HOOK_PRIORITY)?,
                is_filter: string(all, CHAIN_TYPE)? == "filter",
                has_drop_policy: number(all, CHAIN_POLICY)? == POLICY_DROP,
            })
        })
    }

    /// Returns the number of the ruleset's version, which every transaction changes.
    pub(crate) fn generation(&mut self) -> io::Result<u32> {
        let query = request(GET_GENERATION, NLM_F_ACK, 0, &[]);
        let mut numbers = self.fetch(&query, |_, all| number(all, GENERATION_ID))?;
        Ok(numbers.pop().ok_or(io::ErrorKind::InvalidData)?)
    }

    /// Returns the kernel's id of a table, if it exists. The kernel never reuses it within a namespace.
    pub(crate) fn table_handle(&mut self, table: &str) -> io::Result<Option<u64>> {
        let (family, name) = split_name(table)?;
        let query = request(GET_TABLE, NLM_F_ACK, family, &[text(TABLE, name)]);
        let handle =
            |_, all: &[u8]| Some(u64::from_be_bytes(*find(all, TABLE_HANDLE)?.first_chunk()?));
        Ok(self.fetch(&query, handle)?.pop())
    }

    /// Returns the rules of one chain or of the whole table, in order.
    pub(crate) fn rules(
        &mut self,
        table: &str,
        chain: Option<&str>,
    ) -> io::Result<Vec<ListedRule>> {
        let (family, table) = split_name(table)?;
        let mut names = vec![text(TABLE, table)];
        names.extend(chain.map(|chain| text(RULE_CHAIN, chain)));
        let query = request(GET_RULE, NLM_F_DUMP, family, &names);
        self.fetch(&query, |_, all| ListedRule::parse(all))
    }

    /// Returns the elements of an anonymous set or map. Returns `None` for a named set, which can have millions.
    pub(crate) fn anonymous_set_elements(
        &mut self,
        table: &str,
        set: &str,
    ) -> io::Result<Option<Vec<SetElement>>> {
        if !set.starts_with("__set") && !set.starts_with("__map") {
            return Ok(None);
        }
        self.elements(table, set).map(Some)
    }

    /// Returns the elements of a set.
    pub(crate) fn elements(&mut self, table: &str, set: &str) -> io::Result<Vec<SetElement>> {
        let (family, table) = split_name(table)?;
        let names = [text(TABLE, table), text(ELEMENTS_SET, set)];
        let query = request(GET_ELEMENTS, NLM_F_DUMP, family, &names);
        let parts = self.fetch(&query, |_, all| {
            let elements = attributes(find(all, ELEMENTS_LIST)?);
            Some(Vec::from_iter(
                elements.map(|(_, element)| SetElement::parse(element)),
            ))
        })?;
        Ok(parts.concat())
    }

    /// Returns a hash of a table's content, for detecting changes. `bases` must include the table's base chains.
    pub(crate) fn fingerprint(
        &mut self,
        table: &str,
        bases: &[BaseChain],
    ) -> io::Result<Fingerprint> {
        let (family, name) = split_name(table)?;
        let query = request(GET_TABLE, NLM_F_ACK, family, &[text(TABLE, name)]);
        let flags = self.fetch(&query, |_, all| number(all, TABLE_FLAGS))?;

        let mut hash = Sha256::new();
        let mut add = |part: &[u8]| {
            hash.update(part.len().to_ne_bytes());
            hash.update(part);
        };

        add(&Vec::from_iter(
            flags.iter().flat_map(|flags| flags.to_ne_bytes()),
        ));
        for chain in bases.iter().filter(|chain| chain.table == table) {
            add(chain.name.as_bytes());
            add(&[chain.hook, chain.priority].map(u32::to_ne_bytes).concat());
            add(&[chain.is_filter.into(), chain.has_drop_policy.into()]);
        }

        for rule in self.rules(table, None)? {
            add(rule.chain.as_bytes());
            add(rule.comment.as_bytes());
            for (_, bytes) in attributes(&rule.expressions) {
                let expression = Expression::parse(bytes);
                if let Expression::Lookup { set, .. } = &expression {
                    let mut elements = self.anonymous_set_elements(table, set)?.unwrap_or_default();
                    elements.sort();
                    for element in &elements {
                        add(&element.key);
                    }
                }
                if expression != Expression::Counter {
                    add(bytes);
                }
            }
        }
        Ok(Fingerprint(hash.finalize().into()))
    }

    /// Sends a query, and returns what `read` extracts from the family and attributes of each response. The result is
    /// empty if the object does not exist. A dump during which the ruleset changed is repeated, a few times at most.
    fn fetch<T>(
        &mut self,
        query: &[u8],
        read: impl Fn(u8, &[u8]) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        let mut found = Vec::new();
        for _ in 0..DUMP_ATTEMPTS {
            found.clear();
            self.socket.send(query, 0)?;
            match self.receive(&mut |family, all| found.extend(read(family, all))) {
                Ok(false) => {}
                Ok(true) => break,
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    /// Reads to the end of a response. Returns whether the ruleset stayed the same meanwhile.
    fn receive(&mut self, each: &mut dyn FnMut(u8, &[u8])) -> io::Result<bool> {
        let mut is_consistent = true;
        loop {
            receive(&self.socket, &mut self.received, RecvFlags::empty())?;
            let mut rest = &self.received[..];
            while let Some((header, message)) = split_message(&mut rest) {
                is_consistent &= header.flags & NLM_F_DUMP_INTR == 0;
                // The first four bytes are the error code in a final message, and otherwise `nfgenmsg`, which starts with the family.
                let body = message[HEADER_LEN..].split_first_chunk();
                let (first, all) = body.ok_or(io::ErrorKind::InvalidData)?;
                let kind = u16::from_ne_bytes([message[4], message[5]]);
                if FINAL_MESSAGES.contains(&kind) {
                    return match i32::from_ne_bytes(*first) {
                        0 => Ok(is_consistent),
                        code => Err(io::Error::from_raw_os_error(code.saturating_abs())),
                    };
                }
                each(first[0], all);
            }
        }
    }
}

fn split_name(table: &str) -> io::Result<(u8, &str)> {
    let (family, name) = table.split_once(' ').ok_or(io::ErrorKind::InvalidInput)?;
    let family = FAMILIES.iter().find(|(_, word)| *word == family);
    Ok((family.ok_or(io::ErrorKind::InvalidInput)?.0, name))
}

fn table_of(family: u8, all: &[u8]) -> Option<String> {
    let family = FAMILIES.iter().find(|(number, _)| *number == family);
    let family = family.map_or("unknown", |(_, word)| word);
    Some(format!("{family} {}", string(all, TABLE)?))
}

/// Finds the comment in a rule's user data, whose items have one byte each for their type and length.
fn comment_in(mut user_data: &[u8]) -> Option<String> {
    loop {
        let (&[kind, length], rest) = user_data.split_first_chunk()?;
        let (value, rest) = rest.split_at_checked(length.into())?;
        if kind == COMMENT {
            return Some(String::from_utf8_lossy(value.strip_suffix(&[0])?).into_owned());
        }
        user_data = rest;
    }
}

fn request(kind: u16, flags: u16, family: u8, all: &[Bytes]) -> Vec<u8> {
    let body = joined(&[family, 0, 0, 0], all);
    message(u16::from(SUBSYSTEM) << 8 | kind, flags, &body)
}

fn batch_marker(kind: u16) -> Vec<u8> {
    message(kind, 0, &[0, 0, 0, SUBSYSTEM])
}

fn message(kind: u16, flags: u16, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(HEADER_LEN + body.len()).expect("attributes are short");
    let words = [kind, NLM_F_REQUEST | flags].map(u16::to_ne_bytes);
    [&length.to_ne_bytes(), words.as_flattened(), &[0; 8], body].concat()
}

/// `NFPROTO_*`, with the names that `nft` uses.
const FAMILIES: [(u8, &str); 6] = [
    (1, "inet"),
    (2, "ip"),
    (3, "arp"),
    (5, "netdev"),
    (7, "bridge"),
    (10, "ip6"),
];
/// `NFNL_SUBSYS_NFTABLES` and `NFNL_MSG_BATCH_*`.
const SUBSYSTEM: u8 = 10;
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
/// `NFT_MSG_*`.
const NEW_TABLE: u16 = 0;
const GET_TABLE: u16 = 1;
const DELETE_TABLE: u16 = 2;
const NEW_CHAIN: u16 = 3;
const GET_CHAIN: u16 = 4;
const NEW_RULE: u16 = 6;
const GET_RULE: u16 = 7;
const DELETE_RULE: u16 = 8;
const NEW_SET: u16 = 9;
const NEW_ELEMENTS: u16 = 12;
const GET_ELEMENTS: u16 = 13;
const DELETE_ELEMENTS: u16 = 14;
const GET_GENERATION: u16 = 16;
/// `NFTA_*`. Every kind of message names its table in attribute 1.
const TABLE: u16 = 1;
const TABLE_FLAGS: u16 = 2;
const TABLE_HANDLE: u16 = 4;
const CHAIN_NAME: u16 = 3;
const CHAIN_HOOK: u16 = 4;
const CHAIN_POLICY: u16 = 5;
const CHAIN_USE: u16 = 6;
const CHAIN_TYPE: u16 = 7;
const HOOK_NUMBER: u16 = 1;
const HOOK_PRIORITY: u16 = 2;
const RULE_CHAIN: u16 = 2;
const RULE_HANDLE: u16 = 3;
const RULE_EXPRESSIONS: u16 = 4;
const RULE_POSITION: u16 = 6;
const RULE_USER_DATA: u16 = 7;
const SET_NAME: u16 = 2;
const SET_FLAGS: u16 = 3;
const SET_KEY_TYPE: u16 = 4;
const SET_KEY_LENGTH: u16 = 5;
const SET_ID: u16 = 10;
const SET_GC_INTERVAL: u16 = 12;
const ELEMENTS_SET: u16 = 2;
const ELEMENTS_LIST: u16 = 3;
const GENERATION_ID: u16 = 1;
/// `NFT_SET_EVAL` and `NFT_SET_TIMEOUT`.
const SET_DYNAMIC_WITH_TIMEOUTS: u32 = 0x20 | 0x10;
/// The types by which `nft` prints a set's keys.
const TYPE_IP_VERSION: u32 = 2;
const TYPE_INTEGER: u32 = 4;
/// `NF_DROP`.
const POLICY_DROP: u32 = 0;
/// `NFTNL_UDATA_RULE_COMMENT`.
const COMMENT: u8 = 0;
