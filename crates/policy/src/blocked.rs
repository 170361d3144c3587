//! The packets that the rules drop and report: their log lines and their counts.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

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

pub(crate) fn isolated_prefix(direction: Direction, is_audited: bool) -> String {
    let mode = if is_audited { " audit" } else { "" };
    format!("weft{mode} {direction}")
}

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
            .flat_map(|it| [(it, false), (it, true)]);
        let (direction, is_audited) = kinds.find(|it| isolated_prefix(it.0, it.1) == prefix)?;
        let (addresses, number, transport) = split(packet)?;
        let protocol = match number {
            // Of SYN and ACK, only SYN is set.
            6 if transport.get(13)? & 0x12 == 0x02 => Protocol::Tcp,
            17 => Protocol::Udp,
            132 => Protocol::Sctp,
            _ => return None,
        };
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

    /// Returns its log line. A connection's begins with the sentence of Weave Net.
    pub fn describe<'a>(&self, pods: impl IntoIterator<Item = &'a LocalPod>) -> String {
        let mut pods = pods.into_iter();
        let (direction, protocol, from, to) = match self {
            Self::Connection {
                direction,
                protocol,
                from,
                to,
                ..
            } => (direction, protocol, from, to),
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
        let verdict = if matches!(
            self,
            Self::Connection {
                is_audited: true,
                ..
            }
        ) {
            "would be blocked, but the policies are audited"
        } else {
            "blocked by Weave NPC"
        };
        let line = format!("{protocol} connection from {from} to {to} {verdict}.");
        let own = if *direction == Direction::Egress {
            from
        } else {
            to
        };
        let has_address = |pod: &&LocalPod| {
            pod.interface
                .addresses
                .iter()
                .any(|it| it.address() == wire::embedded_ipv4(own.ip()))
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
    if packet.first()? >> 4 == 6 {
        let (header, payload) = packet.split_first_chunk::<40>()?;
        let addresses = header[8..].as_chunks::<16>().0;
        return Some(([0, 1].map(|end| addresses[end].into()), header[6], payload));
    }
    let header: &[u8; 20] = packet.first_chunk()?;
    let (addresses, payload) = (
        header.as_chunks::<4>().0,
        packet.get(usize::from(header[0] & 0xf) * 4..)?,
    );
    Some(([3, 4].map(|at| addresses[at].into()), header[9], payload))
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
            *self
                .0
                .entry((*protocol, has_room.then_some(to.port())))
                .or_default() += 1;
        }
    }
}
