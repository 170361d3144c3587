//! Topology lookups: the peers by name, nickname or address, and the next hop to each.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use api::ping::Peer;
use mesh::status::MeshStatus;
use wire::{PeerName, canonical};

/// An index of the peers and the routes to them.
pub(crate) struct Topology<'a> {
    nicknames: BTreeMap<PeerName, &'a str>,
    hops: BTreeMap<PeerName, PeerName>,
    /// The peers that any link reaches at each IP address, with the listening port if it is known.
    places: BTreeMap<IpAddr, Vec<(PeerName, Option<u16>)>>,
}

impl<'a> Topology<'a> {
    /// Builds the index from the mesh status.
    pub(crate) fn new(mesh: &'a MeshStatus) -> Self {
        let mut places: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for link in mesh.peers.iter().flat_map(|peer| &peer.connections) {
            if let Ok(address) = link.remote_address.parse().map(canonical) {
                let place = (link.remote, link.outbound.then_some(address.port()));
                let known = places.entry(address.ip()).or_default();
                // In a full mesh, all peers report the same address.
                if known.last() != Some(&place) {
                    known.push(place);
                }
            }
        }

        for link in mesh.connections.iter().filter(|link| !link.is_listed) {
            let address = canonical(link.remote_address);
            let place = (link.remote, link.outbound.then_some(address.port()));
            places.entry(address.ip()).or_default().push(place);
        }

        let peers = mesh.peers.iter();
        let routes = mesh.unicast_routes.iter().copied();
        Self {
            nicknames: peers.map(|peer| (peer.name, &*peer.nickname)).collect(),
            hops: routes.filter(|(to, _)| *to != mesh.name).collect(),
            places,
        }
    }

    /// Returns a peer's nickname, which is empty if the peer is unknown.
    pub(crate) fn nickname(&self, peer: PeerName) -> &'a str {
        self.nicknames.get(&peer).copied().unwrap_or_default()
    }

    /// Formats a peer as `name(nickname)`.
    pub(crate) fn label(&self, peer: PeerName) -> String {
        format!("{peer}({})", self.nickname(peer))
    }

    /// Returns a peer's name and nickname, for JSON.
    pub(crate) fn named(&self, peer: PeerName) -> Peer {
        Peer {
            name: peer.to_string(),
            nickname: self.nickname(peer).to_owned(),
        }
    }

    /// Returns the next hop to a peer, if there is a route.
    pub(crate) fn hop(&self, peer: PeerName) -> Option<PeerName> {
        self.hops.get(&peer).copied()
    }

    /// Returns the next hop to a peer, unless that is the peer itself.
    pub(crate) fn relay(&self, peer: PeerName) -> Option<PeerName> {
        self.hop(peer).filter(|hop| *hop != peer)
    }

    /// Returns all peers that are reached through a relay.
    pub(crate) fn relayed(&self) -> impl Iterator<Item = PeerName> {
        let others = self.hops.iter().filter(|(peer, hop)| peer != hop);
        others.map(|(peer, _)| *peer)
    }

    /// Returns the peer that listens at an address, unless that is ambiguous.
    pub(crate) fn listener(&self, address: SocketAddr) -> Option<PeerName> {
        let listeners = self.at(address.ip(), Some(address.port()));
        listeners.first().copied().filter(|_| listeners.len() == 1)
    }

    /// Returns the peers that `word` matches: as a name, else as a nickname, else as an address with an optional port.
    pub(crate) fn meant_by(&self, word: &str) -> BTreeSet<PeerName> {
        let name = word.parse().ok();
        if let Some(name) = name.filter(|name| self.nicknames.contains_key(name)) {
            return BTreeSet::from([name]);
        }

        let by_nickname = self.nicknames.iter().filter(|(_, nick)| **nick == word);
        let by_nickname: BTreeSet<PeerName> = by_nickname.map(|(name, _)| *name).collect();
        match (word.parse::<IpAddr>(), word.parse::<SocketAddr>()) {
            (Ok(ip), _) if by_nickname.is_empty() => self.at(ip, None),
            (_, Ok(address)) if by_nickname.is_empty() => {
                self.at(address.ip(), Some(address.port()))
            }
            _ => by_nickname,
        }
    }

    /// Returns the peers known to listen at the port, or else those at the address whose port is unknown.
    fn at(&self, ip: IpAddr, port: Option<u16>) -> BTreeSet<PeerName> {
        let peers_where = |fits: &dyn Fn(Option<u16>) -> bool| -> BTreeSet<PeerName> {
            let places = self.places.get(&ip.to_canonical()).into_iter().flatten();
            let places = places.filter(|(_, known)| fits(*known));
            places.map(|(peer, _)| *peer).collect()
        };

        let listening = peers_where(&|known| port.is_none() || known == port);
        if !listening.is_empty() {
            return listening;
        }
        &peers_where(&|known| known.is_none()) - &peers_where(&|known| known.is_some())
    }
}
