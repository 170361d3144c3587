//! The expressions of nftables rules (`linux/netfilter/nf_tables.h`): decodes those that show what a rule does to
//! packets, and encodes the matches of Weft's rules as `nft` would.

pub(crate) mod effect;

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use wire::Cidr;

use super::generic::{Bytes, attribute, attributes, find, nest, text};

/// A decoded nftables expression: one step of a rule, which loads a value, compares it, or acts on the packet.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Expression {
    /// Decides what happens to the packet.
    Verdict(Verdict),
    /// Drops the packet and answers with an error.
    Reject,
    /// Logs the packet.
    Log,
    /// Counts packets and bytes.
    Counter,
    /// Matches packets up to a rate.
    Limit,
    /// Loads the packet type, such as "host" or "broadcast".
    PacketType,
    /// Loads the IP version.
    IpVersion,
    /// Loads the conntrack state (`ct state`).
    ConnectionState,
    /// Applies this bit mask to the loaded value.
    Mask(Vec<u8>),
    /// Matches if the loaded value equals these bytes.
    Equals(Vec<u8>),
    /// Matches if the loaded value differs from these bytes.
    Differs(Vec<u8>),
    /// Looks up the loaded value in a set, or in a verdict map if `gives_verdict` is set.
    Lookup { set: String, gives_verdict: bool },
    /// Anything else, or a malformed expression.
    Other,
}

/// An nftables verdict: what happens to a packet next.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    Accept,
    Drop,
    Return,
    /// `jump` or `goto`.
    Jump(String),
}

/// An element of an nftables set or map.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SetElement {
    /// The element's key, as raw bytes.
    pub(crate) key: Vec<u8>,
    /// The verdict that the key maps to, if the element is in a verdict map.
    pub(crate) verdict: Option<Verdict>,
    /// The time until the element expires, if it has a timeout.
    pub(crate) expires_in: Option<Duration>,
    /// The element's packet and byte counts, if it has a counter.
    pub(crate) counter: Option<(u64, u64)>,
}

/// Decodes the netlink attributes that list a rule's expressions.
pub(crate) fn decode(list: &[u8]) -> Vec<Expression> {
    Vec::from_iter(attributes(list).map(|(_, expression)| Expression::parse(expression)))
}

impl Expression {
    pub(super) fn parse(all: &[u8]) -> Self {
        Self::parse_known(all).unwrap_or(Self::Other)
    }

    fn parse_known(all: &[u8]) -> Option<Self> {
        let data = find(all, EXPRESSION_DATA).unwrap_or_default();
        Some(match find(all, EXPRESSION_NAME)? {
            b"immediate\0" => Self::Verdict(verdict(data, IMMEDIATE_DATA)?),
            b"reject\0" => Self::Reject,
            b"log\0" => Self::Log,
            b"counter\0" => Self::Counter,
            b"limit\0" if number(data, LIMIT_FLAGS)? & LIMIT_OVER == 0 => Self::Limit,
            b"meta\0" => match number(data, KEY)? {
                META_PACKET_TYPE => Self::PacketType,
                META_IP_VERSION => Self::IpVersion,
                _ => return None,
            },
            b"ct\0" if number(data, KEY)? == CT_STATE => Self::ConnectionState,
            b"bitwise\0" => Self::Mask(value(data, BITWISE_MASK)?),
            b"cmp\0" => match number(data, CMP_OPERATOR)? {
                EQUAL => Self::Equals(value(data, CMP_DATA)?),
                NOT_EQUAL => Self::Differs(value(data, CMP_DATA)?),
                _ => return None,
            },
            b"lookup\0" => Self::Lookup {
                set: string(data, LOOKUP_SET)?,
                gives_verdict: number(data, LOOKUP_DESTINATION) == Some(VERDICT_REGISTER),
            },
            _ => return None,
        })
    }
}

impl SetElement {
    /// Returns an attribute with a list of elements.
    pub(super) fn encode_keys(kind: u16, keys: &[&[u8]]) -> Bytes {
        let element = |key: &&[u8]| nest(LIST_ELEMENT, &[constant(ELEMENT_KEY, key)]);
        nest(kind, &Vec::from_iter(keys.iter().map(element)))
    }

    /// Like [`encode_keys`](Self::encode_keys), for one element that expires.
    pub(super) fn encode_timed(kind: u16, key: &[u8], timeout: Duration) -> Bytes {
        let millis = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let parts = [
            constant(ELEMENT_KEY, key),
            attribute(ELEMENT_TIMEOUT, &millis.to_be_bytes()),
        ];
        nest(kind, &[nest(LIST_ELEMENT, &parts)])
    }

    pub(super) fn parse(all: &[u8]) -> Self {
        let millis = find(all, ELEMENT_EXPIRATION).and_then(|bytes| bytes.first_chunk());
        let count = |kind| {
            let path = [ELEMENT_EXPRESSION, EXPRESSION_DATA, kind];
            Some(u64::from_be_bytes(
                *path.into_iter().try_fold(all, find)?.first_chunk()?,
            ))
        };
        Self {
            counter: count(COUNTER_PACKETS).zip(count(COUNTER_BYTES)),
            expires_in: millis.map(|bytes| Duration::from_millis(u64::from_be_bytes(*bytes))),
            key: value(all, ELEMENT_KEY).unwrap_or_default(),
            verdict: verdict(all, ELEMENT_DATA),
        }
    }
}

pub(super) fn number(all: &[u8], kind: u16) -> Option<u32> {
    Some(u32::from_be_bytes(*find(all, kind)?.first_chunk()?))
}

pub(super) fn string(all: &[u8], kind: u16) -> Option<String> {
    Some(String::from_utf8_lossy(find(all, kind)?.strip_suffix(&[0])?).into_owned())
}

fn value(all: &[u8], kind: u16) -> Option<Vec<u8>> {
    Some(find(find(all, kind)?, DATA_VALUE)?.to_vec())
}

fn verdict(all: &[u8], kind: u16) -> Option<Verdict> {
    let all = find(find(all, kind)?, DATA_VERDICT)?;
    Some(match number(all, VERDICT_CODE)?.cast_signed() {
        libc::NF_ACCEPT => Verdict::Accept,
        libc::NF_DROP => Verdict::Drop,
        libc::NFT_RETURN => Verdict::Return,
        libc::NFT_JUMP | libc::NFT_GOTO => Verdict::Jump(string(all, VERDICT_CHAIN)?),
        _ => return None,
    })
}

/// A match condition in an nftables rule that Weft writes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Match<'a> {
    /// The packet arrived on this interface: `iifname NAME`.
    InputInterface(&'a str),
    /// The packet leaves by this interface: `oifname NAME`.
    OutputInterface(&'a str),
    /// The packet leaves by any other interface: `oifname != NAME`.
    NotOutputInterface(&'a str),
    /// The packet has this IP version: `meta nfproto`. In a table of the family `inet`, it must precede an address
    /// match.
    Version { is_ipv4: bool },
    /// The destination address is in this subnet: `ip daddr` or `ip6 daddr`.
    Destination(Cidr),
    /// The packet has this IP protocol number and destination port: `tcp dport` or `udp dport`.
    Port(u8, u16),
    /// The packet is an ICMPv6 message of this type: `icmpv6 type`.
    Icmpv6Type(u8),
    /// The packet arrived on an interface whose name begins with this: `iifname "PREFIX*"`.
    InputPrefix(&'a str),
    /// The packet arrived on the interface with this index: `iif INDEX`.
    InputIndex(u32),
    /// The packet arrived on an interface in this link group: `iifgroup GROUP`.
    InputGroup(u32),
    /// The packet is a reply in its connection: `ct direction reply`.
    Reply,
    /// The mark of the packet's connection has this bit.
    ConnectionMark(u32),
    /// The IPv4 packet has another source address: `ip saddr != ADDRESS`.
    NotSource(Ipv4Addr),
    /// The packet has this IP protocol number, and a destination port from the first to the second.
    Ports(u8, u16, u16),
    /// The packet is an ICMP "destination unreachable" about a packet to this address, without IP options.
    Unreachable(SocketAddrV4),
    /// The destination is no local address: `fib daddr type != local`.
    NotForThisHost,
    /// A local socket would receive the packet: `socket transparent <= 1`.
    HasSocket,
    /// The IPv4 packet comes from this address and UDP port.
    DatagramFrom(SocketAddrV4),
    /// The flag with this name is set, or not. A flag is a set that has at most the element [`FLAG_ELEMENT`].
    Flag(&'a str, bool),
    /// The bytes at an offset from the transport header are in a set, after [`CASE_MASK`] is applied to each.
    FoldedBytesIn {
        offset: u32,
        length: u32,
        set: &'a str,
    },
    /// Sets the flag with this name, and matches.
    SettingFlag(&'a str),
}

/// The element of a [flag](Match::Flag) that is set: the IP version of the packets that look at it.
pub(crate) const FLAG_ELEMENT: [u8; 1] = [NFPROTO_IPV4];
/// Clears the bit in which the two cases of an ASCII letter differ.
pub(crate) const CASE_MASK: u8 = !0x20;

/// What an nftables rule that Weft writes does with a packet.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    Accept,
    Drop,
    /// Sets this bit in the mark of the packet's connection.
    MarkConnection(u32),
    /// Sets this bit in the packet's mark.
    MarkPacket(u32),
    /// Changes the destination address, and the port if one is given.
    Dnat(Ipv4Addr, Option<u16>),
    /// Changes the source port of a UDP datagram, and keeps it out of connection tracking.
    UntrackedFrom(u16),
    /// Likewise for its destination port.
    UntrackedTo(u16),
    /// Overwrites two bytes of a TCP segment, at this offset from its header.
    OverwriteSegment(u32, [u8; 2]),
}

impl Action {
    fn encode(self) -> Vec<Bytes> {
        let immediate = |register, data| step("immediate", &[word(FIRST_REGISTER, register), data]);
        let verdict = |code: i32| {
            let code = nest(DATA_VERDICT, &[word(VERDICT_CODE, code.cast_unsigned())]);
            vec![immediate(VERDICT_REGISTER, nest(IMMEDIATE_DATA, &[code]))]
        };

        match self {
            Self::Accept => verdict(libc::NF_ACCEPT),
            Self::Drop => verdict(libc::NF_DROP),
            Self::MarkConnection(bit) => {
                let store = [word(KEY, CT_MARK), word(CT_SOURCE, REGISTER)];
                vec![
                    connection(CT_MARK),
                    change_bits(!bit, bit),
                    step("ct", &store),
                ]
            }
            Self::MarkPacket(bit) => {
                let store = [word(KEY, META_MARK), word(META_SOURCE, REGISTER)];
                vec![
                    meta(META_MARK),
                    change_bits(!bit, bit),
                    step("meta", &store),
                ]
            }
            Self::UntrackedFrom(port) | Self::UntrackedTo(port) => {
                let offset = if matches!(self, Self::UntrackedFrom(_)) {
                    0
                } else {
                    2
                };
                let mut steps = overwrite(offset, port.to_be_bytes(), UDP_CHECKSUM_OFFSET);
                steps.push(step("notrack", &[]));
                steps
            }
            Self::OverwriteSegment(offset, bytes) => overwrite(offset, bytes, TCP_CHECKSUM_OFFSET),
            Self::Dnat(address, port) => {
                let mut steps = vec![immediate(
                    REGISTER,
                    constant(IMMEDIATE_DATA, &address.octets()),
                )];
                let mut nat = vec![
                    word(NAT_TYPE, NAT_DESTINATION),
                    word(NAT_FAMILY, NFPROTO_IPV4.into()),
                    word(NAT_ADDRESS, REGISTER),
                ];
                if let Some(port) = port {
                    let port = constant(IMMEDIATE_DATA, &port.to_be_bytes());
                    steps.push(immediate(SECOND_REGISTER, port));
                    nat.push(word(NAT_PORT, SECOND_REGISTER));
                }
                steps.push(step("nat", &nat));
                steps
            }
        }
    }
}

impl Match<'_> {
    fn encode(self) -> Vec<Bytes> {
        let interface = |key, operator, name: &str| {
            let mut padded = name.as_bytes().to_vec();
            padded.resize(libc::IFNAMSIZ, 0);
            vec![meta(key), compare(operator, &padded)]
        };
        match self {
            Self::InputInterface(name) => interface(META_INPUT_NAME, EQUAL, name),
            Self::OutputInterface(name) => interface(META_OUTPUT_NAME, EQUAL, name),
            Self::NotOutputInterface(name) => interface(META_OUTPUT_NAME, NOT_EQUAL, name),
            Self::Version { is_ipv4 } => {
                let family = if is_ipv4 { NFPROTO_IPV4 } else { NFPROTO_IPV6 };
                vec![meta(META_IP_VERSION), compare(EQUAL, &[family])]
            }
            Self::Destination(subnet) => destination(subnet),
            Self::Icmpv6Type(kind) => vec![
                meta(META_TRANSPORT),
                compare(EQUAL, &[wire::ethernet::protocol::ICMPV6]),
                payload(TRANSPORT_HEADER, 0, 1),
                compare(EQUAL, &[kind]),
            ],
            Self::Port(protocol, port) => vec![
                meta(META_TRANSPORT),
                compare(EQUAL, &[protocol]),
                // The destination port: two bytes at offset 2.
                payload(TRANSPORT_HEADER, 2, 2),
                compare(EQUAL, &port.to_be_bytes()),
            ],
            Self::Ports(protocol, first, last) => vec![
                meta(META_TRANSPORT),
                compare(EQUAL, &[protocol]),
                payload(TRANSPORT_HEADER, 2, 2),
                compare(AT_LEAST, &first.to_be_bytes()),
                compare(AT_MOST, &last.to_be_bytes()),
            ],
            Self::InputPrefix(prefix) => {
                vec![meta(META_INPUT_NAME), compare(EQUAL, prefix.as_bytes())]
            }
            Self::InputIndex(index) => meta_equals(META_INPUT_INDEX, index),
            Self::InputGroup(group) => meta_equals(META_INPUT_GROUP, group),
            Self::Reply => vec![connection(CT_DIRECTION), compare(EQUAL, &[REPLY])],
            Self::ConnectionMark(bit) => has_connection_mark(bit),
            Self::NotSource(address) => vec![
                payload(NETWORK_HEADER, 12, 4),
                compare(NOT_EQUAL, &address.octets()),
            ],
            Self::Unreachable(address) => unreachable(address),
            Self::DatagramFrom(source) => datagram_from(source),
            Self::Flag(set, is_set) => vec![meta(META_IP_VERSION), lookup(set, is_set)],
            Self::SettingFlag(set) => vec![meta(META_IP_VERSION), add_to(set)],
            Self::FoldedBytesIn {
                offset,
                length,
                set,
            } => folded_bytes_in(offset, length, set),
            Self::NotForThisHost => {
                let lookup = [
                    word(FIRST_REGISTER, REGISTER),
                    word(FIB_RESULT, FIB_ADDRESS_TYPE),
                    word(FIB_FLAGS, FIB_BY_DESTINATION),
                ];
                let local = u32::from(libc::RTN_LOCAL).to_ne_bytes();
                vec![step("fib", &lookup), compare(NOT_EQUAL, &local)]
            }
            // Without a socket the rule ends at the lookup, so any value will do.
            Self::HasSocket => {
                let lookup = [
                    word(SOCKET_KEY, SOCKET_TRANSPARENT),
                    word(SOCKET_REGISTER, REGISTER),
                ];
                vec![step("socket", &lookup), compare(AT_MOST, &[1])]
            }
        }
    }
}

/// Returns an attribute with the expressions of a rule for the packets that meet all conditions.
pub(super) fn encode_rule(kind: u16, matches: &[Match], action: Action) -> Bytes {
    let mut expressions = Vec::from_iter(matches.iter().flat_map(|condition| condition.encode()));
    expressions.extend(action.encode());
    nest(kind, &expressions)
}

fn meta(key: u32) -> Bytes {
    step("meta", &[word(FIRST_REGISTER, REGISTER), word(KEY, key)])
}

fn meta_equals(key: u32, value: u32) -> Vec<Bytes> {
    vec![meta(key), compare(EQUAL, &value.to_ne_bytes())]
}

fn connection(key: u32) -> Bytes {
    step("ct", &[word(FIRST_REGISTER, REGISTER), word(KEY, key)])
}

fn has_connection_mark(bit: u32) -> Vec<Bytes> {
    let is_set = compare(EQUAL, &bit.to_ne_bytes());
    vec![connection(CT_MARK), change_bits(bit, 0), is_set]
}

/// Keeps the `kept` bits of the loaded number, and then flips the `flipped` ones.
fn change_bits(kept: u32, flipped: u32) -> Bytes {
    bitwise(&kept.to_ne_bytes(), &flipped.to_ne_bytes())
}

fn bitwise(mask: &[u8], xor: &[u8]) -> Bytes {
    let all = [
        word(FIRST_REGISTER, REGISTER),
        word(BITWISE_DESTINATION, REGISTER),
        word(BITWISE_LENGTH, mask.len() as u32),
        constant(BITWISE_MASK, mask),
        constant(BITWISE_XOR, xor),
    ];
    step("bitwise", &all)
}

fn unreachable(address: SocketAddrV4) -> Vec<Bytes> {
    // The quoted packet follows the ICMP header of 8 bytes, and its IP header has 20.
    vec![
        meta(META_TRANSPORT),
        compare(EQUAL, &[libc::IPPROTO_ICMP as u8]),
        payload(TRANSPORT_HEADER, 0, 1),
        compare(EQUAL, &[ICMP_UNREACHABLE]),
        payload(TRANSPORT_HEADER, 8 + 16, 4),
        compare(EQUAL, &address.ip().octets()),
        payload(TRANSPORT_HEADER, 8 + 20 + 2, 2),
        compare(EQUAL, &address.port().to_be_bytes()),
    ]
}

fn datagram_from(source: SocketAddrV4) -> Vec<Bytes> {
    vec![
        payload(NETWORK_HEADER, 12, 4),
        compare(EQUAL, &source.ip().octets()),
        meta(META_TRANSPORT),
        compare(EQUAL, &[libc::IPPROTO_UDP as u8]),
        payload(TRANSPORT_HEADER, 0, 2),
        compare(EQUAL, &source.port().to_be_bytes()),
    ]
}

/// A mask covers one register, so a longer key is loaded into consecutive ones.
fn folded_bytes_in(offset: u32, length: u32, set: &str) -> Vec<Bytes> {
    let mut steps = Vec::new();
    for (register, start) in (REGISTER..).zip((0..length).step_by(REGISTER_BYTES as usize)) {
        let count = (length - start).min(REGISTER_BYTES);
        let load = [
            word(FIRST_REGISTER, register),
            word(PAYLOAD_HEADER, TRANSPORT_HEADER),
            word(PAYLOAD_OFFSET, offset + start),
            word(PAYLOAD_LENGTH, count),
        ];
        let masking = [
            word(FIRST_REGISTER, register),
            word(BITWISE_DESTINATION, register),
            word(BITWISE_LENGTH, count),
            constant(BITWISE_MASK, &vec![CASE_MASK; count as usize]),
            constant(BITWISE_XOR, &vec![0; count as usize]),
        ];
        steps.extend([step("payload", &load), step("bitwise", &masking)]);
    }
    steps.push(lookup(set, true));
    steps
}

fn lookup(set: &str, is_member: bool) -> Bytes {
    let all = [
        text(LOOKUP_SET, set),
        word(LOOKUP_SOURCE, REGISTER),
        word(LOOKUP_FLAGS, if is_member { 0 } else { LOOKUP_INVERTED }),
    ];
    step("lookup", &all)
}

fn add_to(set: &str) -> Bytes {
    let all = [
        text(DYNSET_SET, set),
        word(DYNSET_OPERATION, DYNSET_ADD),
        word(DYNSET_KEY, REGISTER),
    ];
    step("dynset", &all)
}

/// Writes two bytes at an offset from the transport header, and corrects its checksum.
fn overwrite(offset: u32, bytes: [u8; 2], checksum_offset: u32) -> Vec<Bytes> {
    let value = [
        word(FIRST_REGISTER, REGISTER),
        constant(IMMEDIATE_DATA, &bytes),
    ];
    let write = [
        word(PAYLOAD_SOURCE, REGISTER),
        word(PAYLOAD_HEADER, TRANSPORT_HEADER),
        word(PAYLOAD_OFFSET, offset),
        word(PAYLOAD_LENGTH, 2),
        word(PAYLOAD_CHECKSUM_TYPE, INTERNET_CHECKSUM),
        word(PAYLOAD_CHECKSUM_OFFSET, checksum_offset),
    ];
    vec![step("immediate", &value), step("payload", &write)]
}

fn destination(subnet: Cidr) -> Vec<Bytes> {
    // The offset and the length of the destination address in the IP header.
    let (offset, length, address) = match subnet.network().address() {
        IpAddr::V4(address) => (16, 4, address.octets().to_vec()),
        IpAddr::V6(address) => (24, 16, address.octets().to_vec()),
    };

    let prefix = u32::from(subnet.prefix_len());
    let mask = (!u128::MAX.unbounded_shr(prefix)).to_be_bytes();
    let mut expressions = vec![payload(NETWORK_HEADER, offset, length)];
    if prefix < length * 8 {
        expressions.push(bitwise(&mask[..address.len()], &vec![0; address.len()]));
    }
    expressions.push(compare(EQUAL, &address));
    expressions
}

fn payload(header: u32, offset: u32, length: u32) -> Bytes {
    let all = [
        word(FIRST_REGISTER, REGISTER),
        word(PAYLOAD_HEADER, header),
        word(PAYLOAD_OFFSET, offset),
        word(PAYLOAD_LENGTH, length),
    ];
    step("payload", &all)
}

fn compare(operator: u32, value: &[u8]) -> Bytes {
    let all = [
        word(FIRST_REGISTER, REGISTER),
        word(CMP_OPERATOR, operator),
        constant(CMP_DATA, value),
    ];
    step("cmp", &all)
}

fn step(name: &str, all: &[Bytes]) -> Bytes {
    let parts = [text(EXPRESSION_NAME, name), nest(EXPRESSION_DATA, all)];
    nest(LIST_ELEMENT, &parts)
}

fn word(kind: u16, value: u32) -> Bytes {
    attribute(kind, &value.to_be_bytes())
}

fn constant(kind: u16, value: &[u8]) -> Bytes {
    nest(kind, &[attribute(DATA_VALUE, value)])
}

/// `NFTA_*`.
const LIST_ELEMENT: u16 = 1;
const EXPRESSION_NAME: u16 = 1;
const EXPRESSION_DATA: u16 = 2;
/// The register that an expression reads, or the one that it writes if it reads none.
const FIRST_REGISTER: u16 = 1;
/// What `meta` or `ct` loads.
const KEY: u16 = 2;
/// The register from which `meta` or `ct` stores.
const META_SOURCE: u16 = 3;
const CT_SOURCE: u16 = 4;
const IMMEDIATE_DATA: u16 = 2;
const LIMIT_FLAGS: u16 = 5;
const BITWISE_DESTINATION: u16 = 2;
const BITWISE_LENGTH: u16 = 3;
const BITWISE_MASK: u16 = 4;
const BITWISE_XOR: u16 = 5;
const CMP_OPERATOR: u16 = 2;
const CMP_DATA: u16 = 3;
const LOOKUP_SET: u16 = 1;
const LOOKUP_SOURCE: u16 = 2;
const LOOKUP_DESTINATION: u16 = 3;
const LOOKUP_FLAGS: u16 = 5;
const DYNSET_SET: u16 = 1;
const DYNSET_OPERATION: u16 = 3;
const DYNSET_KEY: u16 = 4;
const PAYLOAD_HEADER: u16 = 2;
const PAYLOAD_OFFSET: u16 = 3;
const PAYLOAD_LENGTH: u16 = 4;
const PAYLOAD_SOURCE: u16 = 5;
const PAYLOAD_CHECKSUM_TYPE: u16 = 6;
const PAYLOAD_CHECKSUM_OFFSET: u16 = 7;
const DATA_VALUE: u16 = 1;
const DATA_VERDICT: u16 = 2;
const VERDICT_CODE: u16 = 1;
const VERDICT_CHAIN: u16 = 2;
const ELEMENT_KEY: u16 = 1;
const ELEMENT_DATA: u16 = 2;
const ELEMENT_TIMEOUT: u16 = 4;
const ELEMENT_EXPIRATION: u16 = 5;
const ELEMENT_EXPRESSION: u16 = 7;
const COUNTER_BYTES: u16 = 1;
const COUNTER_PACKETS: u16 = 2;
const NAT_TYPE: u16 = 1;
const NAT_FAMILY: u16 = 2;
const NAT_ADDRESS: u16 = 3;
const NAT_PORT: u16 = 5;
const FIB_RESULT: u16 = 2;
const FIB_FLAGS: u16 = 3;
const SOCKET_KEY: u16 = 1;
const SOCKET_REGISTER: u16 = 2;
/// `NFT_NAT_DNAT`, `NFT_FIB_RESULT_ADDRTYPE`, `NFTA_FIB_F_DADDR` and `NFT_SOCKET_TRANSPARENT`.
const NAT_DESTINATION: u32 = 1;
const FIB_ADDRESS_TYPE: u32 = 3;
const FIB_BY_DESTINATION: u32 = 2;
const SOCKET_TRANSPARENT: u32 = 0;
/// `NFT_LOOKUP_F_INV`, `NFT_DYNSET_OP_ADD` and `NFT_PAYLOAD_CSUM_INET`.
const LOOKUP_INVERTED: u32 = 1;
const DYNSET_ADD: u32 = 0;
const INTERNET_CHECKSUM: u32 = 1;
/// Where the checksum is in a transport header.
const UDP_CHECKSUM_OFFSET: u32 = 6;
const TCP_CHECKSUM_OFFSET: u32 = 16;
/// The ICMP type "destination unreachable".
const ICMP_UNREACHABLE: u8 = 3;
/// `NFT_REG_*`.
const VERDICT_REGISTER: u32 = 0;
const REGISTER: u32 = 1;
const SECOND_REGISTER: u32 = 2;
const REGISTER_BYTES: u32 = 16;
/// `NFT_META_*`.
const META_MARK: u32 = 3;
const META_INPUT_INDEX: u32 = 4;
const META_INPUT_NAME: u32 = 6;
const META_OUTPUT_NAME: u32 = 7;
const META_IP_VERSION: u32 = 15;
const META_TRANSPORT: u32 = 16;
const META_PACKET_TYPE: u32 = 19;
const META_INPUT_GROUP: u32 = 21;
/// `NFT_CT_*`.
const CT_STATE: u32 = 0;
const CT_DIRECTION: u32 = 1;
const CT_MARK: u32 = 3;
/// `IP_CT_DIR_REPLY`.
const REPLY: u8 = 1;
/// `NFT_LIMIT_F_INV`.
const LIMIT_OVER: u32 = 1;
/// `NFT_CMP_*`.
const EQUAL: u32 = 0;
const NOT_EQUAL: u32 = 1;
const AT_MOST: u32 = 3;
const AT_LEAST: u32 = 5;
/// `NFT_PAYLOAD_*`.
const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
const NFPROTO_IPV4: u8 = 2;
const NFPROTO_IPV6: u8 = 10;
