//! The queries that peers send each other for `explain`, `doctor --peer`, the status page and network policy, and their replies
//! (docs/protocol/extensions.md).

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use super::explain::Port;
use super::reach::{Forward, NextHop, Resolve};
use super::status::Trouble;
use crate::ping;

/// One message of the channel.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// A query with its number.
    Query(u64, Query),
    /// The reply to the query of that number, whose type depends on the query.
    Reply(u64, serde_json::Value),
}

/// What a peer is asked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Query {
    /// Which of these two addresses are on that host. The reply is [`Located`]. A peer from before IPv6 ignores a query
    /// with such addresses.
    Locate([IpAddr; 2]),
    /// Its next hop to the peer of this name. The reply is a [`Hop`], or null without a route.
    Route(String),
    /// Probe the tunnel to the neighbour of this name. The reply is a [`ping::Tunnel`], or null without one.
    Test(String),
    /// Begin to record the probes of a flow, whose `to` is on that host. The reply is true.
    Watch(Flow),
    /// Begin to record the UDP datagrams that hold this token and pass its firewall. The reply is true.
    Listen(u16),
    /// Look a name up from inside a container on that host. The reply is a [`Resolved`](super::reach::Resolved), or null.
    Resolve(Resolve),
    /// What a gateway on that host does with a packet. The reply is a [`Forwarding`](super::reach::Forwarding), or null if
    /// the host does not have the gateway's address.
    Forward(Forward),
    /// End the recording with this token. The reply is [`Recorded`].
    Collect(u16),
    /// Send and record the probes of a flow, whose `from` is on that host. The reply is [`Probed`], or null.
    Probe(Flow),
    /// Take note that a peer, usually the sender, is about to go or has gone. The reply is true.
    Absence(AbsenceNotice),
    /// The peers that it has no route to any more. The reply is a list of [`AbsenceNotice`].
    Absences,
    /// Its [`Profile`].
    Profile {
        /// Whether the sender's own profile is new to it, so that it should ask in turn.
        has_changed: bool,
    },
    /// Its [`Summary`].
    Summary,
    /// Which of its pods have these addresses. The reply is a list of [`PodAddress`].
    Pods(Vec<Ipv4Addr>),
    /// What the rules of one of its containers allow. The reply is a [`RulesReply`](super::policy::RulesReply).
    Rules(super::policy::RulesQuestion),
    /// A part of its flows. The reply is a [`Page`](super::flows::Page), or null without `--flows`.
    Flows(super::flows::PageRequest),
    /// A part of its containers. The reply is a [`Page`](super::containers::Page), or null while it is still reading them.
    Containers(super::containers::PageRequest),
    /// Take note that the sender's containers have changed. The reply is true.
    ContainersChanged,
    /// Whether it has data of a Compose service. The reply is a [`StorageReply`](super::containers::StorageReply).
    Storage(super::containers::StorageQuestion),
    /// What it has of Compose projects. The reply is null from a host that does not use Docker.
    Compose(super::compose::Question),
    /// Some of its containers that do not run. The reply is a list of [`InactiveContainer`](super::containers::InactiveContainer).
    Inactive(super::containers::InactiveQuestion),
    /// Whether it has allocated any address between these two, inclusive. The reply is a list with one such address, or none.
    Allocated([Ipv4Addr; 2]),
    /// Make some of its containers reply through the sender. The reply is a list of [`WayBack`](super::access::WayBack).
    Enter(super::access::Entrance),
}

/// An address of a Kubernetes pod, with the names that its runtime gave.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodAddress {
    /// The address.
    pub address: Ipv4Addr,
    /// The pod's namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its UID.
    pub uid: String,
}

/// The probes of one explanation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    /// The source.
    pub from: IpAddr,
    /// The destination.
    pub to: IpAddr,
    /// The port that is tried besides ICMP echo.
    pub port: Option<Port>,
    /// The echo identifier, and the first of four source ports.
    pub token: u16,
}

/// What a host has of two addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Located {
    /// The interfaces that have each address.
    pub interfaces: [Vec<Interface>; 2],
    /// The host's health conditions, if it has any such interface.
    pub troubles: Vec<Trouble>,
    /// For each address, an interface of the host itself that has it outside Weft, such as the bridge of a Docker network.
    pub host_interfaces: [Option<String>; 2],
}

/// The interface of a container, or the bridge of an exposed host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interface {
    /// Its name.
    pub name: String,
    /// Its MAC address.
    pub mac: String,
    /// The address with its prefix length.
    pub cidr: String,
    /// Its MTU.
    pub mtu_bytes: u32,
    /// Whether it and its bridge port are up.
    pub is_up: bool,
    /// Where packets for the other address go.
    pub route: Route,
    /// The details of that route, if there is one.
    pub next_hop: Option<NextHop>,
    /// Always true. Release 0.5.0 sends [`Query::Resolve`] and [`Query::Forward`] only to a host that says so.
    pub answers_reach: bool,
}

/// The result of a route lookup in a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Route {
    /// Nowhere, because the interface has that address too.
    Own,
    /// Through this interface, into the subnet of its address.
    Direct,
    /// Through this interface, to an address outside that subnet.
    Routed,
    /// Through another interface.
    Elsewhere,
    /// Nowhere.
    Missing,
}

/// A connection to a neighbour, as `status connections` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hop {
    /// The neighbour.
    pub peer: ping::Peer,
    /// The kind of tunnel.
    pub tunnel: String,
    /// Why that kind is in use.
    pub reason: String,
    /// Whether it is encrypted.
    pub encrypted: bool,
    /// Its MTU, once known.
    pub mtu_bytes: Option<usize>,
    /// Why the neighbour is a relay, if it is one.
    pub relay_reason: Option<String>,
}

/// The probes that a host has seen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recorded {
    /// The different sightings of a flow.
    pub sightings: Vec<Sighting>,
    /// The UDP ports at which datagrams arrived.
    pub ports: Vec<u16>,
    /// At the destination, the addresses on which a program listens on the flow's port.
    pub listeners: Vec<IpAddr>,
}

/// One kind of packet at one place.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Sighting {
    /// Where.
    pub place: Place,
    /// What.
    pub packet: Packet,
    /// Whether it came from the destination.
    pub is_reply: bool,
    /// Its destination MAC address.
    pub to_mac: String,
}

/// A place on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Place {
    /// The container's interface, outside the container's firewall.
    Container,
    /// Between the bridge and the tunnels.
    Tunnels,
}

/// A kind of probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Packet {
    /// The ARP exchange or neighbour discovery that the other probes cause.
    Arp,
    /// A small ICMP echo.
    Echo,
    /// One as large as the MTU.
    Large,
    /// A TCP SYN or a UDP datagram.
    Port,
}

/// What the source has observed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probed {
    /// The probes whose reply reached its sockets.
    pub answered: Vec<Packet>,
    /// Whether the reply for the port was a refusal.
    pub is_refused: bool,
    /// The probes on its host.
    pub recorded: Recorded,
}

/// A peer that is absent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbsenceNotice {
    /// Its name.
    pub name: String,
    /// Its nickname, which may be empty.
    pub nickname: String,
    /// Why it is absent.
    pub cause: AbsenceCause,
    /// For how long that has been so. An age needs no synchronized clocks.
    pub age_secs: u64,
}

/// Why a peer is absent. Of two causes of one absence, the later in this list counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AbsenceCause {
    /// It vanished without notice.
    Lost,
    /// Its daemon ended, and said that another would follow.
    Restarting,
    /// Its daemon was stopped.
    Stopped,
    /// It was reset, or removed with `rmpeer`.
    Removed,
}

/// What peers compare with each other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// The settings that concern other hosts, by the names of their flags.
    pub settings: BTreeMap<String, String>,
    /// The addresses in use on that host that do not come from the allocator.
    pub addresses: Vec<Ipv4Addr>,
}

/// What the status page and `doctor --all` show of another peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The number of its attached containers.
    pub attachments: usize,
    /// The conditions that are acknowledged there.
    pub acknowledged: Vec<Trouble>,
    /// The settings of its [`Profile`].
    pub settings: BTreeMap<String, String>,
    /// The network namespaces among them.
    pub namespaces: Vec<super::overview::Namespace>,
    /// Its health conditions.
    pub troubles: Vec<Trouble>,
    /// The names of its neighbours in the topology, each with the kind of tunnel.
    pub tunnels: Vec<(String, String)>,
    /// The version of its daemon.
    pub version: String,
}
