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
use crate::wireguard::WireguardLane;

/// What the interface was told.
pub struct Peers {
    /// Ours and those of all peers. Invariant: no two connections have the same; the first keeps it.
    keys: BTreeSet<PublicKey>,
    told: BTreeMap<LinkId, Told>,
    /// Peers without a connection, and their addresses.
    lingering: BTreeMap<PublicKey, Ipv4Addr>,
    /// Whether the connections of the next table are those that they have had all along.
    are_handed_over: bool,
}

struct Told {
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
pub struct Changes {
    /// Peers that go, with all their keys.
    pub removed: Vec<PublicKey>,
    /// Peers that come or change.
    pub changed: Vec<Change>,
    /// With whom a handshake is to be begun.
    pub handshakes: Vec<PublicKey>,
}

/// What becomes of one peer; `None` leaves something as it is.
pub struct Change {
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

impl Peers {
    /// None yet, of the interface with this key.
    pub fn new(own: PublicKey) -> Self {
        Self::after(own, [])
    }

    /// Those that a killed daemon left it, with their addresses.
    pub fn after(own: PublicKey, left: impl IntoIterator<Item = (PublicKey, Ipv4Addr)>) -> Self {
        Self {
            keys: BTreeSet::from([own]),
            told: BTreeMap::new(),
            lingering: left.into_iter().collect(),
            are_handed_over: false,
        }
    }

    /// That daemon was not killed, and its connections go on: so do all their sessions.
    pub const fn go_on(&mut self) {
        self.are_handed_over = true;
    }

    /// Each peer and its connection.
    pub fn iter(&self) -> impl Iterator<Item = (LinkId, PublicKey)> {
        self.told.iter().map(|(link, told)| (*link, told.key))
    }

    /// The interface has these peers, whatever it was told: those that it lacks are told again. Returns those that are
    /// not ours.
    pub fn compare(&mut self, there: &BTreeSet<PublicKey>) -> Vec<PublicKey> {
        self.keep(|_, told| there.contains(&told.key));
        let others = there.difference(&self.keys).copied();
        others
            .filter(|key| !self.lingering.contains_key(key))
            .collect()
    }

    /// The interface did not take these: all of each is told again.
    pub fn retract(&mut self, changes: &Changes) {
        self.keep(|link, _| changes.changed.iter().all(|change| change.link != link));
    }

    /// Ends the lingering of all whose address is not served any more.
    pub fn release(&mut self, is_served: impl Fn(Ipv4Addr) -> bool) -> Changes {
        let over = self.lingering.extract_if(.., |_, ip| !is_served(*ip));
        Changes {
            removed: over.map(|(key, _)| key).collect(),
            ..Changes::default()
        }
    }

    /// From what it was told to what this table says.
    pub fn follow(&mut self, table: &ForwardingTable) -> Changes {
        let lanes = table.neighbours.values();
        let lanes = lanes.filter_map(|of| Some((of.link, (of.remote, of.lanes.wireguard()?))));
        let lanes: BTreeMap<_, _> = lanes.collect();
        let mut changes = Changes::default();
        for gone in self.keep(|link, _| lanes.contains_key(&link)) {
            if let Some(address) = gone.address.filter(|_| gone.is_between_kernels) {
                self.lingering.insert(gone.key, address);
            } else {
                changes.removed.push(gone.key);
            }
        }
        let stuck = self.keep(|link, told| told.holds == lanes[&link].1.holds);
        changes.removed.extend(stuck.iter().map(|told| told.key));
        let short_ids = table.routes.short_ids_by_name();
        for (link, (remote, lane)) in lanes {
            let address = short_ids
                .get(&remote)
                .map(|id| lane.pairing.range.address(*id));
            self.follow_lane(link, lane, address, &mut changes);
        }
        self.are_handed_over = false;
        let taken = changes.changed.iter().filter_map(|of| of.address?);
        let taken: BTreeSet<Ipv4Addr> = taken.collect();
        let ousted = self.release(|address| !taken.contains(&address));
        changes.removed.extend(ousted.removed);
        changes
    }

    fn follow_lane(
        &mut self,
        link: LinkId,
        lane: &WireguardLane,
        address: Option<Ipv4Addr>,
        changes: &mut Changes,
    ) {
        let (key, before) = (lane.pairing.key, self.told.get(&link));
        let Some((preshared, is_common)) = lane.preshared() else {
            return;
        };
        if before.is_none() && !self.keys.insert(key) {
            return;
        }
        let is_between_kernels = lane.pairing.is_between_kernels();
        if self.lingering.remove(&key).is_some() && !is_between_kernels && !self.are_handed_over {
            changes.removed.push(key);
        }
        let number = preshared.number;
        let change = Change {
            link,
            key,
            // Who was dialled waits to be called: only then a way back through a NAT is open.
            // Between two NATs, each end opens its own.
            endpoint: (before.is_none()
                && (lane.path.outbound || lane.is_punched)
                && !self.are_handed_over)
                .then_some(lane.endpoint),
            preshared: before
                .is_none_or(|told| told.number != number)
                .then(|| preshared.clone()),
            address: before
                .is_none_or(|told| told.address != address)
                .then_some(address),
        };
        if change.preshared.is_some() || change.address.is_some() {
            changes.changed.push(change);
        }
        let was_common = before.map_or(number, |told| told.common);
        let common = if is_common { number } else { was_common };
        if common != was_common && lane.begins_handshakes() {
            changes.handshakes.push(key);
        }
        let told = Told {
            key,
            address,
            is_between_kernels,
            holds: lane.holds,
            number,
            common,
        };
        self.told.insert(link, told);
    }

    /// Forgets all others, and returns them.
    fn keep(&mut self, stays: impl Fn(LinkId, &Told) -> bool) -> Vec<Told> {
        let gone = self.told.extract_if(.., |link, told| !stays(*link, told));
        let gone: Vec<Told> = gone.map(|(_, told)| told).collect();
        for told in &gone {
            self.keys.remove(&told.key);
        }
        gone
    }
}

impl Changes {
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
                .chain(self.changed.iter().map(Change::settings))
                .collect(),
            ..Settings::default()
        }
    }
}

impl Change {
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
