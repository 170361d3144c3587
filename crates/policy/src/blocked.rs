//! The packets that the rules drop and report: their log lines and their counts.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use wire::ethernet::protocol::{TCP, UDP};
use wire::ethernet::tcp_flag::{ACK, SYN};
use wire::ethernet::{IPV4_HEADER_BYTES, IPV6_HEADER_BYTES};

use crate::local::LocalPod;
use crate::object::Protocol;
use crate::spec::Direction;

/// The netfilter log group, which is Weave Net's.
pub const LOG_GROUP: u16 = 86;
/// How much of a packet is needed: the longest IPv4 header, and TCP's flags.
pub const PACKET_BYTES: u32 = 60 + 14;
/// How many packets the kernel reports for each pod and direction.
pub(crate) const PACKETS_PER_SECOND_MAX: u32 = 100;
/// The most pairs of protocol and port that are counted apart. A port scan would otherwise create 65,535 series.
const SERIES_MAX: usize = 256;
/// How many policies a log line names.
const POLICIES_SHOWN: usize = 3;

const SCTP: u8 = Protocol::Sctp.number();
/// The offsets of fields in their headers. The destination address follows the source address.
const IPV4_PROTOCOL_AT: usize = 9;
const IPV4_SOURCE_AT: usize = 12;
const IPV6_NEXT_HEADER_AT: usize = 6;
const IPV6_SOURCE_AT: usize = 8;
const TCP_FLAGS_AT: usize = 13;

/// Returns the log prefix for connections that no policy allows.
pub(crate) fn isolated_prefix(direction: Direction, is_audited: bool) -> String {
    let mode = if is_audited { " audit" } else { "" };
    format!("weft{mode} {direction}")
}

/// Returns the log prefix for spoofed or otherwise forbidden frames from a bridge port.
pub(crate) fn forged_prefix(port: &str) -> String {
    format!("weft port {port}")
}

/// A dropped packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Blocked {
    /// The start of a connection that no policy allows.
    Connection {
        /// The direction in which the pod is isolated.
        direction: Direction,
        /// Whether the pod is only audited, so that the packet has passed.
        is_audited: bool,
        /// The protocol.
        protocol: Protocol,
        /// The source.
        from: SocketAddr,
        /// The destination.
        to: SocketAddr,
    },
    /// A frame that the pod at this bridge port may not send.
    Frame(String),
}

impl Blocked {
    /// Parses a reported packet. Returns `None` for other programs' reports, and for packets that start no connection.
    pub fn parse(prefix: &str, packet: &[u8]) -> Option<Self> {
        if let Some(port) = prefix.strip_prefix(&forged_prefix("")) {
            return Some(Self::Frame(port.to_owned()));
        }

        let mut kinds = Direction::BOTH
            .into_iter()
            .flat_map(|direction| [(direction, false), (direction, true)]);
        let (direction, is_audited) = kinds
            .find(|&(direction, is_audited)| isolated_prefix(direction, is_audited) == prefix)?;

        let (addresses, number, transport) = split(packet)?;
        let protocol = match number {
            TCP if transport.get(TCP_FLAGS_AT)? & (SYN | ACK) == SYN => Protocol::Tcp,
            UDP => Protocol::Udp,
            SCTP => Protocol::Sctp,
            _ => return None,
        };

        // All three protocols begin with the source port and the destination port.
        let ports = transport.first_chunk::<4>()?.as_chunks().0;
        let [from, to] =
            [0, 1].map(|end| SocketAddr::new(addresses[end], u16::from_be_bytes(ports[end])));
        Some(Self::Connection {
            direction,
            is_audited,
            protocol,
            from,
            to,
        })
    }

    /// Returns its log line. For a connection, the line begins with the sentence that Weave Net logs.
    pub fn describe<'a>(&self, pods: impl IntoIterator<Item = &'a LocalPod>) -> String {
        let mut pods = pods.into_iter();
        let (direction, is_audited, protocol, from, to) = match self {
            Self::Connection {
                direction,
                is_audited,
                protocol,
                from,
                to,
            } => (direction, is_audited, protocol, from, to),
            Self::Frame(port) => {
                let name = pods
                    .find(|pod| pod.interface.port == *port)
                    .map(LocalPod::name);
                return format!(
                    "Pod {} sent a frame with an address that is not its own, a VLAN tag or an unknown protocol, which was \
                     dropped. See docs/network-policy.md if it routes or has a floating address.",
                    name.as_ref().unwrap_or(port)
                );
            }
        };

        let verdict = if *is_audited {
            "would be blocked, but the policies are audited"
        } else {
            "blocked by Weave NPC"
        };
        let line = format!("{protocol} connection from {from} to {to} {verdict}.");

        // The rest of the line is about the local pod whose isolation applied.
        let own = if *direction == Direction::Egress {
            from
        } else {
            to
        };
        let has_address = |pod: &&LocalPod| {
            pod.interface
                .addresses
                .iter()
                .any(|cidr| cidr.address() == wire::embedded_ipv4(own.ip()))
        };
        let Some(pod) = pods.find(has_address) else {
            return line;
        };

        let policies = pod.isolation.get(direction).map_or(&[][..], Vec::as_slice);
        if !pod.is_known || policies.is_empty() {
            return format!(
                "{line} Pod {} is closed for {direction} until the API server says which policies apply.",
                pod.name()
            );
        }

        let (shown, rest) = policies.split_at(policies.len().min(POLICIES_SHOWN));
        let more = (!rest.is_empty()).then(|| format!(" and {} more", rest.len()));
        format!(
            "{line} Pod {} is isolated for {direction} by {}{}.",
            pod.name(),
            shown.join(", "),
            more.unwrap_or_default()
        )
    }
}

/// Returns a packet's source and destination, the protocol of its payload, and that payload.
fn split(packet: &[u8]) -> Option<([IpAddr; 2], u8, &[u8])> {
    let version = packet.first()? >> 4;
    if version == 6 {
        let (header, payload) = packet.split_first_chunk::<IPV6_HEADER_BYTES>()?;
        let (addresses, _) = header[IPV6_SOURCE_AT..].as_chunks::<16>();
        let addresses = [addresses[0], addresses[1]].map(IpAddr::from);
        return Some((addresses, header[IPV6_NEXT_HEADER_AT], payload));
    }

    let header: &[u8; IPV4_HEADER_BYTES] = packet.first_chunk()?;
    let bytes_with_options = usize::from(header[0] & 0xf) * 4;
    let payload = packet.get(bytes_with_options..)?;
    let (addresses, _) = header[IPV4_SOURCE_AT..].as_chunks::<4>();
    let addresses = [addresses[0], addresses[1]].map(IpAddr::from);
    Some((addresses, header[IPV4_PROTOCOL_AT], payload))
}

/// The number of blocked connections, by protocol and destination port. Ports beyond the limit count under `None`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counters(pub BTreeMap<(Protocol, Option<u16>), u64>);

impl Counters {
    /// Counts a packet, if it is a connection that was dropped.
    pub fn count(&mut self, blocked: &Blocked) {
        if let Blocked::Connection {
            protocol,
            to,
            is_audited: false,
            ..
        } = blocked
        {
            let has_room =
                self.0.len() < SERIES_MAX || self.0.contains_key(&(*protocol, Some(to.port())));
            let port = has_room.then_some(to.port());
            *self.0.entry((*protocol, port)).or_default() += 1;
        }
    }
}
