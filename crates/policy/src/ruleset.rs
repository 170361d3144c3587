//! The contents of the two nftables tables, and the commands that turn one content into another (`nft(8)`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use sha2::{Digest, Sha256};
use wire::Ipv6Prefix;

/// The name of both tables, in the families `inet` and `bridge`.
pub const TABLE: &str = "weft_policy";
/// The name of the copies that filter while the tables are replaced.
pub const SPARE_TABLE: &str = "weft_policy_spare";
/// How long an element of a dynamic set, which rules update from the packet path, remains after its last packet.
pub const ELEMENT_LIFETIME: Duration = Duration::from_secs(120);
/// nftables allows comments of 128 bytes.
const COMMENT_CHARS_MAX: usize = 120;

/// The contents of both tables. Unchanged parts are shared with the previous ruleset, so they compare quickly.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ruleset {
    pub(crate) inet: Table,
    pub(crate) bridge: Table,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) chains: BTreeMap<Name, Chain>,
    pub(crate) sets: BTreeMap<Name, Set>,
}

/// The name of a chain or a set.
pub(crate) type Name = Arc<str>;
pub(crate) type Elements = Arc<BTreeSet<Element>>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chain {
    /// The type, hook and priority of a base chain.
    pub(crate) hook: Option<&'static str>,
    pub(crate) rules: Arc<Vec<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Set {
    pub(crate) kind: SetKind,
    pub(crate) elements: Elements,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SetKind {
    Addresses,
    Ranges,
    Services,
    ChainsByAddress,
    ChainsByPort,
    /// The IPv6 counterpart of a set of `Addresses`. It shares that set's IPv4 elements, and is rendered with the
    /// IPv6 addresses derived from them.
    DerivedAddresses(Ipv6Prefix),
    /// The same for `Services`.
    DerivedServices(Ipv6Prefix),
    Ipv6Ranges,
    ChainsByIpv6Address,
    /// Addresses that expire, and count the packets that match them. They are no part of a ruleset, but [`TimedElement`]s.
    Timed {
        is_ipv6: bool,
    },
    /// A set that rules update from the packet path (`flags dynamic`).
    Dynamic {
        fields: Fields,
        is_ipv6: bool,
        size: usize,
    },
}

/// The fields of a set's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fields {
    Address,
    Flow,
    MacAndFlow,
}

impl Fields {
    /// Returns the declaration of a dynamic set with this key.
    fn declaration(self, is_ipv6: bool, size: usize) -> String {
        let address = if is_ipv6 { "ipv6_addr" } else { "ipv4_addr" };
        let flow = format!("{address} . {address} . inet_proto . inet_service");
        let key = match self {
            Self::Address => address.to_owned(),
            Self::Flow => flow,
            Self::MacAndFlow => format!("ether_addr . {flow}"),
        };
        let timeout = ELEMENT_LIFETIME.as_secs();
        format!("type {key}; flags dynamic,timeout; timeout {timeout}s; size {size};")
    }
}

/// An address that stays in a set of the table `inet` for a limited time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimedElement {
    /// The name of the set.
    pub set: Arc<str>,
    /// The address.
    pub address: IpAddr,
    /// How long it stays.
    pub timeout: Duration,
}

impl TimedElement {
    /// Returns the commands that add elements to the table of this name.
    pub fn commands(all: &[Self], table: &str) -> String {
        let mut commands = String::new();
        for elements in all.chunk_by(|one, other| one.set == other.set) {
            let texts = elements.iter().map(|element| {
                let address = match element.address {
                    IpAddr::V4(address) => address.to_string(),
                    IpAddr::V6(address) => plain(address),
                };
                format!("{address} timeout {}s", element.timeout.as_secs())
            });

            let set = &elements[0].set;
            let list = Vec::from_iter(texts).join(", ");
            commands += &format!("add element inet {table} {set} {{ {list} }}\n");
        }
        commands
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Element {
    Address(Ipv4Addr),
    Range(Ipv4Addr, Ipv4Addr),
    /// It is boxed, so that the other elements stay small.
    Ipv6Range(Arc<[Ipv6Addr; 2]>),
    Service(Ipv4Addr, u16),
    /// A key of a verdict map, and its chain.
    Goto(Arc<(String, Name)>),
}

impl Element {
    /// Returns its text in a set of this kind.
    fn text(&self, kind: SetKind) -> String {
        let shown = |address: &Ipv4Addr| -> IpAddr {
            if let SetKind::DerivedAddresses(prefix) | SetKind::DerivedServices(prefix) = kind {
                return prefix.address(*address).into();
            }
            (*address).into()
        };
        match self {
            Self::Address(address) => shown(address).to_string(),
            Self::Range(first, last) if first == last => first.to_string(),
            Self::Range(first, last) => format!("{first}-{last}"),
            Self::Ipv6Range(ends) if ends[0] == ends[1] => plain(ends[0]),
            Self::Ipv6Range(ends) => format!("{}-{}", plain(ends[0]), plain(ends[1])),
            Self::Service(address, port) => format!("{} . {port}", shown(address)),
            Self::Goto(entry) => format!("{} : goto {}", entry.0, entry.1),
        }
    }
}

/// Formats an address as eight groups. `nft` does not read every short form, such as that of an IPv4-mapped address.
fn plain(address: Ipv6Addr) -> String {
    address
        .segments()
        .map(|group| format!("{group:x}"))
        .join(":")
}

impl SetKind {
    /// Returns its keyword and its declaration.
    fn syntax(self) -> (&'static str, String) {
        let (keyword, declaration) = match self {
            Self::Dynamic {
                fields,
                is_ipv6,
                size,
            } => return ("set", fields.declaration(is_ipv6, size)),
            Self::Addresses => ("set", "type ipv4_addr;"),
            Self::Ranges => ("set", "type ipv4_addr; flags interval;"),
            Self::Services => ("set", "type ipv4_addr . inet_service;"),
            Self::ChainsByAddress => ("map", "type ipv4_addr : verdict;"),
            Self::ChainsByPort => ("map", "type ifname : verdict;"),
            Self::DerivedAddresses(_) => ("set", "type ipv6_addr;"),
            Self::DerivedServices(_) => ("set", "type ipv6_addr . inet_service;"),
            Self::Ipv6Ranges => ("set", "type ipv6_addr; flags interval;"),
            Self::ChainsByIpv6Address => ("map", "type ipv6_addr : verdict;"),
            Self::Timed { is_ipv6: false } => ("set", "type ipv4_addr; flags timeout; counter;"),
            Self::Timed { is_ipv6: true } => ("set", "type ipv6_addr; flags timeout; counter;"),
        };
        (keyword, declaration.to_owned())
    }
}

impl Ruleset {
    /// Returns the transaction that turns `old` into this ruleset; empty if they are equal.
    pub fn changes_from(&self, old: &Self) -> String {
        self.render(old, TABLE)
    }

    /// Returns the transaction that replaces the tables of this name, whatever they contain.
    pub fn replacement(&self, table: &str) -> String {
        let created = format!("add table inet {table}\nadd table bridge {table}\n");
        Self::removal(table) + &created + &self.render(&Self::default(), table)
    }

    /// Returns commands that declare the tables and their sets, and change nothing if those exist.
    pub fn declarations(&self) -> String {
        let mut text = String::new();
        for (family, table) in [("inet", &self.inet), ("bridge", &self.bridge)] {
            text += &format!("add table {family} {TABLE}\n");
            for (name, set) in &table.sets {
                let (keyword, declaration) = set.kind.syntax();
                text += &format!("add {keyword} {family} {TABLE} {name} {{ {declaration} }}\n");
            }
        }
        text
    }

    /// Returns the transaction that removes the tables of this name, if they exist.
    pub fn removal(table: &str) -> String {
        let remove =
            |family| format!("add table {family} {table}\ndelete table {family} {table}\n");
        ["inet", "bridge"].map(remove).concat()
    }

    /// Returns the number of rules.
    pub fn rule_count(&self) -> usize {
        let chains = self.inet.chains.values().chain(self.bridge.chains.values());
        chains.map(|chain| chain.rules.len()).sum()
    }

    /// Returns the number of elements in all sets and maps.
    pub fn element_count(&self) -> usize {
        let sets = self.inet.sets.values().chain(self.bridge.sets.values());
        sets.map(|set| set.elements.len()).sum()
    }

    fn render(&self, old: &Self, table: &str) -> String {
        let inet = self.inet.commands(&old.inet, &format!("inet {table}"));
        let bridge = self
            .bridge
            .commands(&old.bridge, &format!("bridge {table}"));
        inet + &bridge
    }
}

impl Table {
    /// Returns the commands that turn `old` into this table, whose name is `FAMILY NAME`.
    pub(crate) fn commands(&self, old: &Self, table: &str) -> String {
        let mut text = String::new();
        self.render(old, &mut |command, rest| {
            writeln!(text, "{command} {table} {rest}").expect("writing to a string cannot fail");
        });
        text
    }

    /// Emits the commands in an order in which nothing refers to what does not exist.
    fn render(&self, old: &Self, emit: &mut dyn FnMut(&str, fmt::Arguments<'_>)) {
        for (name, chain) in missing(&self.chains, &old.chains) {
            let hook = chain.hook.map(|hook| format!(" {{ type {hook}; }}"));
            emit(
                "add chain",
                format_args!("{name}{}", hook.unwrap_or_default()),
            );
        }
        for (name, set) in missing(&self.sets, &old.sets) {
            let (keyword, declaration) = set.kind.syntax();
            emit(
                &format!("add {keyword}"),
                format_args!("{name} {{ {declaration} }}"),
            );
        }

        // Sets change element by element.
        let none = Elements::default();
        for (name, Set { kind, elements }) in &self.sets {
            let before = old.sets.get(name).map_or(&none, |set| &set.elements);
            if Arc::ptr_eq(elements, before) {
                continue;
            }
            for (command, from, to) in [
                ("delete element", before, elements),
                ("add element", elements, before),
            ] {
                let list = Vec::from_iter(from.difference(to).map(|element| element.text(*kind)));
                if !list.is_empty() {
                    emit(command, format_args!("{name} {{ {} }}", list.join(", ")));
                }
            }
        }

        // A chain that has changed is written anew.
        for (name, chain) in &self.chains {
            match old.chains.get(name) {
                Some(before) if before == chain => continue,
                Some(_) => emit("flush chain", format_args!("{name}")),
                None => {}
            }
            for rule in chain.rules.iter() {
                emit("add rule", format_args!("{name} {rule}"));
            }
        }

        // Obsolete chains can refer to each other, so all are flushed before any is deleted.
        for command in ["flush chain", "delete chain"] {
            for (name, _) in missing(&old.chains, &self.chains) {
                emit(command, format_args!("{name}"));
            }
        }
        for (name, _) in missing(&old.sets, &self.sets) {
            emit("delete set", format_args!("{name}"));
        }
    }
}

/// Returns the entries that `others` lacks.
fn missing<'a, T>(
    all: &'a BTreeMap<Name, T>,
    others: &'a BTreeMap<Name, T>,
) -> impl Iterator<Item = (&'a Name, &'a T)> {
    all.iter().filter(|(name, _)| !others.contains_key(*name))
}

/// Returns a chain or set name made of a prefix and a hash of the content. Users' text is never part of a name.
pub(crate) fn name_of(prefix: &str, content: &dyn fmt::Debug) -> Name {
    let hash = Sha256::digest(format!("{content:?}"));
    let bits = u128::from_be_bytes(std::array::from_fn(|index| hash[index]));
    format!("{prefix}_{bits:032x}").into()
}

/// Returns the name of the IPv6 counterpart of an IPv4 set.
pub(crate) fn ipv6_name(name: &str) -> Name {
    format!("{name}_6").into()
}

/// Returns text as a string of nftables, which has no escapes.
pub(crate) fn quoted(text: &str) -> String {
    let is_plain = |c: &char| c.is_ascii_alphanumeric() || " ./-_".contains(*c);
    let plain = text.chars().filter(is_plain).take(COMMENT_CHARS_MAX);
    format!("\"{}\"", String::from_iter(plain))
}
