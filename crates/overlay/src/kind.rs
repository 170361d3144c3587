//! The closed list of tunnel kinds: what each is called, what its lane needs, what it is probed with
//! and what it reports. A new kind is a module of its own, a variant of each enum here and of
//! [`Machine`](crate::machine::Machine), and an arm in the data plane.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use wire::LinkId;
use wire::sleeve::UNDERLAY_IPV4_BYTES;

use crate::fastdp::{self, FastdpEvent, FastdpParams, FastdpProbe};
use crate::protection::{Cipher, Protection};
use crate::sleeve::params::{SleeveEvent, SleeveParams, SleeveProbe};
use crate::sleeve::pmtu;
use crate::tcp::TcpEvent;
use crate::tunnel::Signal;
use crate::wireguard::{self, WireguardParams};

/// Kinds of tunnel, by the names announced in the handshake. The order is that of preference; new
/// ones come before `fastdp` (docs/protocol/fastdp.md 1.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// WireGuard between Weft peers.
    Wireguard,
    /// VXLAN in the kernel.
    Fastdp,
    /// Datagrams in user space.
    Sleeve,
    /// The same datagrams over TCP. It is negotiated by a capability, and follows the list of the handshake.
    Tcp,
}

impl Kind {
    /// All kinds that a handshake lists, in the order of their numbers.
    pub const ALL: &[Self] = &[Self::Wireguard, Self::Fastdp, Self::Sleeve];
    /// What a peer has that announces no list.
    pub const COMPATIBLE: Self = Self::Sleeve;

    /// The name both ends know it by.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Wireguard => "wireguard",
            Self::Fastdp => "fastdp",
            Self::Sleeve => "sleeve",
            Self::Tcp => "tcp",
        }
    }

    /// The port that packets arrive at, where the router has this one.
    pub const fn port(self, router_port: u16) -> u16 {
        match self {
            Self::Sleeve | Self::Tcp => router_port,
            Self::Fastdp => fastdp::port(router_port),
            Self::Wireguard => wireguard::port(router_port),
        }
    }

    /// Whether its tunnels find the path's MTU by themselves. The others
    /// take what they are given.
    pub const fn discovers_mtu(self) -> bool {
        match self {
            Self::Fastdp | Self::Tcp => false,
            Self::Wireguard | Self::Sleeve => true,
        }
    }
}

/// What the data plane needs to know to reach a neighbour by one kind of tunnel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TunnelParams {
    /// Of sleeve.
    Sleeve(SleeveParams),
    /// Of the fast datapath.
    Fastdp(FastdpParams),
    /// Of WireGuard.
    Wireguard(WireguardParams),
    /// Of the TCP tunnel.
    Tcp(SleeveParams),
}

impl TunnelParams {
    /// Its kind.
    pub const fn kind(&self) -> Kind {
        match self {
            Self::Sleeve(_) => Kind::Sleeve,
            Self::Fastdp(_) => Kind::Fastdp,
            Self::Wireguard(_) => Kind::Wireguard,
            Self::Tcp(_) => Kind::Tcp,
        }
    }

    /// Where its datagrams go, once known.
    pub const fn remote_address(&self) -> Option<SocketAddr> {
        match self {
            Self::Sleeve(params)
            | Self::Tcp(params)
            | Self::Wireguard(WireguardParams { path: params, .. }) => params.remote_address,
            Self::Fastdp(params) => Some(params.remote_address),
        }
    }

    /// Largest overlay IP packet, bytes (frame length minus 14).
    pub const fn mtu_bytes(&self) -> usize {
        match self {
            Self::Sleeve(params)
            | Self::Tcp(params)
            | Self::Wireguard(WireguardParams { path: params, .. }) => params.mtu_bytes,
            Self::Fastdp(params) => params.mtu_bytes,
        }
    }

    /// Largest UDP payload of a datagram that must not be fragmented, bytes.
    pub const fn max_payload_bytes(&self) -> usize {
        match self {
            Self::Sleeve(params)
            | Self::Tcp(params)
            | Self::Wireguard(WireguardParams { path: params, .. }) => params.max_payload_bytes,
            Self::Fastdp(params) => {
                params.mtu_bytes + params.overhead_bytes() - UNDERLAY_IPV4_BYTES
            }
        }
    }

    /// Bytes from an overlay IP packet to the underlay one that takes it to this address.
    pub fn overhead_bytes(&self, remote: IpAddr) -> usize {
        match self {
            Self::Sleeve(params) | Self::Tcp(params) => {
                pmtu::overhead_bytes(remote, params.protection.cipher().is_some())
            }
            Self::Fastdp(params) => params.overhead_bytes(),
            Self::Wireguard(_) => wireguard::overhead_bytes(remote),
        }
    }

    /// How its datagrams are sealed.
    pub const fn protection(&self) -> &Protection {
        match self {
            Self::Sleeve(params)
            | Self::Tcp(params)
            | Self::Wireguard(WireguardParams { path: params, .. }) => &params.protection,
            Self::Fastdp(params) => &params.protection,
        }
    }

    /// What seals its datagrams, if anything does, by its name for `status`.
    pub fn cipher_name(&self) -> Option<&'static str> {
        match self {
            Self::Sleeve(_) | Self::Fastdp(_) | Self::Tcp(_) => {
                self.protection().cipher().map(Cipher::name)
            }
            Self::Wireguard(_) => Some(wireguard::CIPHER_NAME),
        }
    }

    /// Whether datagrams are sealed.
    pub const fn is_encrypted(&self) -> bool {
        self.protection().cipher().is_some()
    }

    /// Whether datagrams that the network fragments were seen to arrive.
    pub const fn may_be_fragmented(&self) -> bool {
        match self {
            Self::Sleeve(params)
            | Self::Tcp(params)
            | Self::Wireguard(WireguardParams { path: params, .. }) => params.stack_frag,
            Self::Fastdp(_) => false,
        }
    }

    /// Whether datagrams may leave in batches.
    pub const fn takes_batches(&self) -> bool {
        match self {
            Self::Sleeve(params)
            | Self::Tcp(params)
            | Self::Wireguard(WireguardParams { path: params, .. }) => params.batches,
            Self::Fastdp(_) => true,
        }
    }

    /// The lane if it is that of the TCP tunnel.
    pub const fn tcp(&self) -> Option<&SleeveParams> {
        match self {
            Self::Tcp(params) => Some(params),
            Self::Sleeve(_) | Self::Fastdp(_) | Self::Wireguard(_) => None,
        }
    }

    /// The lane if it is one of sleeve.
    pub const fn sleeve(&self) -> Option<&SleeveParams> {
        match self {
            Self::Sleeve(params) => Some(params),
            Self::Fastdp(_) | Self::Wireguard(_) | Self::Tcp(_) => None,
        }
    }
}

/// The lanes to one neighbour, at most one per kind. Snapshots share what did not change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NeighbourTunnels([Option<Arc<TunnelParams>>; Kind::Tcp as usize + 1]);

impl NeighbourTunnels {
    /// The lane of a kind.
    pub fn get(&self, kind: Kind) -> Option<&Arc<TunnelParams>> {
        self.0[kind as usize].as_ref()
    }

    /// Sets the lane of its kind.
    pub fn insert(&mut self, params: TunnelParams) {
        let slot = &mut self.0[params.kind() as usize];
        *slot = Some(Arc::new(params));
    }

    /// Takes the lane of a kind away.
    pub fn remove(&mut self, kind: Kind) {
        self.0[kind as usize] = None;
    }

    /// All lanes there are, in the order of their kinds.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<TunnelParams>> {
        self.0.iter().flatten()
    }

    /// The lane of the fast datapath.
    pub fn fastdp(&self) -> Option<&FastdpParams> {
        match &**self.get(Kind::Fastdp)? {
            TunnelParams::Fastdp(params) => Some(params),
            TunnelParams::Sleeve(_) | TunnelParams::Wireguard(_) | TunnelParams::Tcp(_) => None,
        }
    }

    /// The lane of WireGuard.
    pub fn wireguard(&self) -> Option<&WireguardParams> {
        match &**self.get(Kind::Wireguard)? {
            TunnelParams::Wireguard(params) => Some(params),
            TunnelParams::Sleeve(_) | TunnelParams::Fastdp(_) | TunnelParams::Tcp(_) => None,
        }
    }

    /// The lane of sleeve.
    pub fn sleeve(&self) -> Option<&SleeveParams> {
        self.get(Kind::Sleeve)?.sleeve()
    }
}

impl FromIterator<TunnelParams> for NeighbourTunnels {
    fn from_iter<I: IntoIterator<Item = TunnelParams>>(tunnels: I) -> Self {
        let mut all = Self::default();
        tunnels.into_iter().for_each(|params| all.insert(params));
        all
    }
}

/// Something the control half wants sent over one lane, whether or not it carries traffic. The data
/// plane knows the lane from a snapshot published before the probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    /// Over whose lane.
    pub link: LinkId,
    /// What to send, and so over which lane.
    pub probe: ProbeKind,
}

/// What is sent, by kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeKind {
    /// Of sleeve.
    Sleeve(SleeveProbe),
    /// Of the fast datapath.
    Fastdp(FastdpProbe),
    /// Of WireGuard, whose path is tried as that of sleeve.
    Wireguard(SleeveProbe),
    /// Of the TCP tunnel.
    Tcp(SleeveProbe),
}

impl ProbeKind {
    /// The kind of its lane.
    pub const fn kind(self) -> Kind {
        match self {
            Self::Sleeve(_) => Kind::Sleeve,
            Self::Fastdp(_) => Kind::Fastdp,
            Self::Wireguard(_) => Kind::Wireguard,
            Self::Tcp(_) => Kind::Tcp,
        }
    }

    /// The probe for the lane of this link.
    pub const fn on(self, link: LinkId) -> Probe {
        Probe { link, probe: self }
    }

    /// What the far end's data plane reports when it arrives from this address.
    pub const fn arrival_event(self, from: SocketAddr) -> TunnelEventKind {
        match self {
            Self::Sleeve(probe) => TunnelEventKind::Sleeve(SleeveEvent::Special {
                from,
                kind: probe.arrives_as(),
            }),
            Self::Wireguard(probe) => TunnelEventKind::Wireguard(SleeveEvent::Special {
                from,
                kind: probe.arrives_as(),
            }),
            Self::Tcp(probe) => TunnelEventKind::Tcp(TcpEvent::Probe(probe.frame_bytes())),
            Self::Fastdp(FastdpProbe { connection_uid, .. }) => {
                TunnelEventKind::Fastdp(FastdpEvent::Heard {
                    from,
                    connection_uid,
                })
            }
        }
    }

    /// The connection it names, if it is a heartbeat.
    pub const fn connection_uid(self) -> Option<u64> {
        match self {
            Self::Sleeve(probe) | Self::Wireguard(probe) | Self::Tcp(probe) => {
                probe.connection_uid()
            }
            Self::Fastdp(probe) => Some(probe.connection_uid),
        }
    }

    /// Length of its frame.
    pub const fn frame_bytes(self) -> usize {
        match self {
            Self::Sleeve(probe) | Self::Wireguard(probe) | Self::Tcp(probe) => probe.frame_bytes(),
            Self::Fastdp(probe) => probe.frame_bytes(),
        }
    }

    /// Whether the network may fragment it.
    pub const fn may_be_fragmented(self) -> bool {
        match self {
            Self::Sleeve(probe) | Self::Wireguard(probe) | Self::Tcp(probe) => {
                probe.may_be_fragmented()
            }
            Self::Fastdp(_) => false,
        }
    }

    /// How many datagrams it is.
    pub const fn datagrams(self) -> usize {
        match self {
            Self::Sleeve(probe) | Self::Wireguard(probe) | Self::Tcp(probe) => probe.datagrams(),
            Self::Fastdp(_) => 1,
        }
    }

    /// The probe if it is one of sleeve.
    pub const fn sleeve(self) -> Option<SleeveProbe> {
        match self {
            Self::Sleeve(probe) => Some(probe),
            Self::Fastdp(_) | Self::Wireguard(_) | Self::Tcp(_) => None,
        }
    }
}

/// What the data plane tells the control half about one lane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunnelEvent {
    /// Whose lane.
    pub link: LinkId,
    /// What happened, and so on which lane.
    pub event: TunnelEventKind,
}

/// What happened, by kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TunnelEventKind {
    /// Of sleeve.
    Sleeve(SleeveEvent),
    /// Of the fast datapath.
    Fastdp(FastdpEvent),
    /// Of WireGuard.
    Wireguard(SleeveEvent),
    /// Of the TCP tunnel.
    Tcp(TcpEvent),
}

impl TunnelEventKind {
    /// What a lane of this kind reports of a signal; `None` if it has no word for it. What arrives
    /// comes from this address.
    pub const fn from_signal(kind: Kind, signal: Signal, from: SocketAddr) -> Option<Self> {
        match kind {
            Kind::Fastdp => match FastdpEvent::from_signal(signal, from) {
                Some(event) => Some(Self::Fastdp(event)),
                None => None,
            },
            Kind::Wireguard => Some(Self::Wireguard(SleeveEvent::from_signal(signal, from))),
            Kind::Sleeve => Some(Self::Sleeve(SleeveEvent::from_signal(signal, from))),
            Kind::Tcp => None,
        }
    }

    /// The kind of its lane.
    pub const fn kind(self) -> Kind {
        match self {
            Self::Sleeve(_) => Kind::Sleeve,
            Self::Fastdp(_) => Kind::Fastdp,
            Self::Wireguard(_) => Kind::Wireguard,
            Self::Tcp(_) => Kind::Tcp,
        }
    }

    /// Whether it says that frames take the lane.
    pub const fn is_busy(self) -> bool {
        matches!(
            self,
            Self::Sleeve(SleeveEvent::Busy)
                | Self::Wireguard(SleeveEvent::Busy)
                | Self::Fastdp(FastdpEvent::Busy)
        )
    }

    /// The event of the lane of this link.
    pub const fn on(self, link: LinkId) -> TunnelEvent {
        TunnelEvent { link, event: self }
    }
}

impl SleeveProbe {
    /// The probe for the lane of this link.
    pub const fn on(self, link: LinkId) -> Probe {
        ProbeKind::Sleeve(self).on(link)
    }
}

impl SleeveEvent {
    /// The event of the lane of this link.
    pub const fn on(self, link: LinkId) -> TunnelEvent {
        TunnelEventKind::Sleeve(self).on(link)
    }
}

impl FastdpEvent {
    /// The event of the lane of this link.
    pub const fn on(self, link: LinkId) -> TunnelEvent {
        TunnelEventKind::Fastdp(self).on(link)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_names_come_before_those_that_old_peers_know() {
        let names: Vec<&str> = Kind::ALL.iter().map(|kind| kind.name()).collect();
        assert!(names.ends_with(&["fastdp", "sleeve"]), "{names:?}");
        assert!(Kind::ALL.is_sorted());
    }

    #[test]
    fn each_lane_is_found_by_its_kind() {
        let tunnels = Kind::ALL.iter().enumerate();
        assert!(tunnels.into_iter().all(|(n, kind)| *kind as usize == n));
        let fastdp = TunnelParams::Fastdp(FastdpParams {
            esp: None,
            protection: Protection::Clear,
            remote_address: "192.0.2.2:6784".parse().unwrap(),
            local_ip: None,
            mtu_bytes: 1376,
            has_checksums: false,
        });
        let tunnels = NeighbourTunnels::from_iter([fastdp.clone()]);
        assert_eq!(
            tunnels.get(Kind::Fastdp).map(|params| &**params),
            Some(&fastdp)
        );
        assert_eq!(tunnels.get(Kind::Sleeve), None);
        assert!(tunnels.sleeve().is_none());
    }

    #[test]
    fn a_lane_reports_only_what_its_kind_has_a_word_for() {
        let from = SocketAddr::from(([192, 0, 2, 2], 6783));
        let heard = Signal::Heartbeat { connection_uid: 7 };
        let too_big = Signal::TooBig {
            path_mtu_bytes: 1400,
        };
        for kind in [Kind::Fastdp, Kind::Sleeve, Kind::Wireguard] {
            let event = TunnelEventKind::from_signal(kind, heard, from).unwrap();
            assert_eq!(event.kind(), kind);
        }
        let probe = ProbeKind::Fastdp(FastdpProbe {
            connection_uid: 7,
            mtu_bytes: 1376,
        });
        assert_eq!(
            TunnelEventKind::from_signal(Kind::Fastdp, heard, from),
            Some(probe.arrival_event(from))
        );
        assert!(TunnelEventKind::from_signal(Kind::Sleeve, too_big, from).is_some());
        assert_eq!(
            TunnelEventKind::from_signal(Kind::Fastdp, too_big, from),
            None
        );
    }
}
