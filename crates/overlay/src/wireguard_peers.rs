//! The peers that the WireGuard of a host should have, made of each [`ForwardingTable`]: one for each lane. What comes out
//! are differences, the same for the kernel's interface and for our engine.
//!
//! A peer lives as long as its connection. It is made anew by the next, and when its path is put on hold, so nothing that either
//! end remembers of the other's clock is in its way. But two kernels forward without their daemons: between them a peer *lingers*
//! through the grace of its address, and a connection that comes meanwhile goes on with its session.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};

use ::wireguard::allowed_ips::Prefix;
use ::wireguard::keys::{PresharedKey, PublicKey};
use ::wireguard::settings::{PeerSettings, Settings};
use wire::LinkId;

use crate::protection::Preshared;
use crate::table::ForwardingTable;
use crate::wireguard::WireguardParams;

/// What the interface was told.
pub struct WireguardPeers {
    /// Ours and those of all peers. Invariant: no two connections have the same; the first keeps it.
    keys: BTreeSet<PublicKey>,
    configured: BTreeMap<LinkId, ConfiguredPeer>,
    /// Peers without a connection, and their addresses.
    lingering: BTreeMap<PublicKey, Ipv4Addr>,
    /// Whether the connections of the next table are those that they have had all along.
    are_handed_over: bool,
}

struct ConfiguredPeer {
    key: PublicKey,
    address: Option<Ipv4Addr>,
    is_between_kernels: bool,
    holds: u32,
    /// The number of its pre-shared key, and of the last that both ends were known to have.
    number: u64,
    common: u64,
}

/// What is to be done, in this order.
#[derive(Default)]
pub struct PeerDiffs {
    /// Peers that go, with all their keys.
    pub removed: Vec<PublicKey>,
    /// Peers that come or change.
    pub changed: Vec<PeerDiff>,
    /// With whom a handshake is to be begun.
    pub handshakes: Vec<PublicKey>,
}

/// What becomes of one peer; `None` leaves something as it is.
pub struct PeerDiff {
    /// Whose connection it is.
    pub link: LinkId,
    /// Its static key.
    pub key: PublicKey,
    /// Where to call it.
    pub endpoint: Option<SocketAddr>,
    /// Its pre-shared key.
    pub preshared: Option<Preshared>,
    /// Its tunnel address, the only one allowed; it has none without a short id.
    pub address: Option<Option<Ipv4Addr>>,
}

impl WireguardPeers {
    /// None yet, of the interface with this key.
    pub fn new(own: PublicKey) -> Self {
        Self::with_lingering(own, [])
    }

    /// Those that a killed daemon left it, with their addresses.
    pub fn with_lingering(
        own: PublicKey,
        left: impl IntoIterator<Item = (PublicKey, Ipv4Addr)>,
    ) -> Self {
        Self {
            keys: BTreeSet::from([own]),
            configured: BTreeMap::new(),
            lingering: left.into_iter().collect(),
            are_handed_over: false,
        }
    }

    /// That daemon was not killed, and its connections go on: so do all their sessions.
    pub const fn keep_sessions(&mut self) {
        self.are_handed_over = true;
    }

    /// Each peer and its connection.
    pub fn iter(&self) -> impl Iterator<Item = (LinkId, PublicKey)> {
        self.configured.iter().map(|(link, peer)| (*link, peer.key))
    }

    /// The interface has these peers, whatever it was told: those that it lacks are told again. Returns those that are
    /// not ours.
    pub fn compare(&mut self, there: &BTreeSet<PublicKey>) -> Vec<PublicKey> {
        self.keep(|_, peer| there.contains(&peer.key));
        let others = there.difference(&self.keys).copied();
        others
            .filter(|key| !self.lingering.contains_key(key))
            .collect()
    }

    /// The interface did not take these: all of each is told again.
    pub fn retract(&mut self, changes: &PeerDiffs) {
        self.keep(|link, _| changes.changed.iter().all(|change| change.link != link));
    }

    /// Ends the lingering of all whose address is not served any more.
    pub fn release(&mut self, is_served: impl Fn(Ipv4Addr) -> bool) -> PeerDiffs {
        let over = self.lingering.extract_if(.., |_, ip| !is_served(*ip));
        PeerDiffs {
            removed: over.map(|(key, _)| key).collect(),
            ..PeerDiffs::default()
        }
    }

    /// From what it was told to what this table says.
    pub fn update(&mut self, table: &ForwardingTable) -> PeerDiffs {
        let tunnels = table.neighbours.values();
        let tunnels =
            tunnels.filter_map(|of| Some((of.link, (of.remote, of.tunnels.wireguard()?))));
        let tunnels: BTreeMap<_, _> = tunnels.collect();
        let mut changes = PeerDiffs::default();
        for gone in self.keep(|link, _| tunnels.contains_key(&link)) {
            if let Some(address) = gone.address.filter(|_| gone.is_between_kernels) {
                self.lingering.insert(gone.key, address);
            } else {
                changes.removed.push(gone.key);
            }
        }
        let stuck = self.keep(|link, peer| peer.holds == tunnels[&link].1.holds);
        changes.removed.extend(stuck.iter().map(|peer| peer.key));
        let short_ids = table.routes.short_ids_by_name();
        for (link, (remote, params)) in tunnels {
            let address = short_ids
                .get(&remote)
                .map(|id| params.pairing.range.address(*id));
            self.update_peer(link, params, address, &mut changes);
        }
        self.are_handed_over = false;
        let taken = changes.changed.iter().filter_map(|of| of.address?);
        let taken: BTreeSet<Ipv4Addr> = taken.collect();
        let ousted = self.release(|address| !taken.contains(&address));
        changes.removed.extend(ousted.removed);
        changes
    }

    fn update_peer(
        &mut self,
        link: LinkId,
        params: &WireguardParams,
        address: Option<Ipv4Addr>,
        changes: &mut PeerDiffs,
    ) {
        let (key, before) = (params.pairing.key, self.configured.get(&link));
        let Some((preshared, is_common)) = params.preshared() else {
            return;
        };
        if before.is_none() && !self.keys.insert(key) {
            return;
        }
        let is_between_kernels = params.pairing.is_between_kernels();
        if self.lingering.remove(&key).is_some() && !is_between_kernels && !self.are_handed_over {
            changes.removed.push(key);
        }
        let number = preshared.number;
        let change = PeerDiff {
            link,
            key,
            // Who was dialled waits to be called: only then a way back through a NAT is open.
            // Between two NATs, each end opens its own.
            endpoint: (before.is_none()
                && (params.path.outbound || params.is_punched)
                && !self.are_handed_over)
                .then_some(params.endpoint),
            preshared: before
                .is_none_or(|peer| peer.number != number)
                .then(|| preshared.clone()),
            address: before
                .is_none_or(|peer| peer.address != address)
                .then_some(address),
        };
        if change.preshared.is_some() || change.address.is_some() {
            changes.changed.push(change);
        }
        let was_common = before.map_or(number, |peer| peer.common);
        let common = if is_common { number } else { was_common };
        if common != was_common && params.begins_handshakes() {
            changes.handshakes.push(key);
        }
        let peer = ConfiguredPeer {
            key,
            address,
            is_between_kernels,
            holds: params.holds,
            number,
            common,
        };
        self.configured.insert(link, peer);
    }

    /// Forgets all others, and returns them.
    fn keep(&mut self, stays: impl Fn(LinkId, &ConfiguredPeer) -> bool) -> Vec<ConfiguredPeer> {
        let gone = self
            .configured
            .extract_if(.., |link, peer| !stays(*link, peer));
        let gone: Vec<ConfiguredPeer> = gone.map(|(_, peer)| peer).collect();
        for peer in &gone {
            self.keys.remove(&peer.key);
        }
        gone
    }
}

impl PeerDiffs {
    /// Whether nothing is to be done.
    pub fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.changed.is_empty() && self.handshakes.is_empty()
    }

    /// All but the handshakes, as our engine takes them.
    pub fn settings(&self) -> Settings {
        let removed = self.removed.iter().map(|key| PeerSettings {
            remove: true,
            ..PeerSettings::of(*key)
        });
        Settings {
            peers: removed
                .chain(self.changed.iter().map(PeerDiff::settings))
                .collect(),
            ..Settings::default()
        }
    }
}

impl PeerDiff {
    fn settings(&self) -> PeerSettings {
        let preshared = self.preshared.as_ref().map(|of| &of.key);
        let allowed = self
            .address
            .flatten()
            .and_then(|ip| Prefix::new(ip.into(), 32));
        PeerSettings {
            endpoint: self.endpoint,
            preshared: preshared.map(|key| PresharedKey(Box::new((*key.expose_bytes()).into()))),
            replace_allowed_ips: self.address.is_some(),
            allowed_ips: allowed.map(|prefix| (prefix, true)).into_iter().collect(),
            ..PeerSettings::of(self.key)
        }
    }
}
