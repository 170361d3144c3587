//! The control half of an interface: its key, its peers, and what strangers may cost.
//!
//! Call a `handle_*` method or [`apply`](Device::apply), then do what [`poll_output`](Device::poll_output) says until it
//! says nothing, then wait until [`poll_timeout`](Device::poll_timeout) or the next input. Time must not go backwards.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::fmt::Write as _;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use zeroize::Zeroizing;

use crate::allowed_ips::{Prefix, Routes};
use crate::cookie::{Door, Shown};
use crate::crypto::hash;
use crate::inbound::Table;
use crate::keys::{PrivateKey, PublicKey, to_hex};
use crate::lane::{Endpoint, Event, Lane};
use crate::limiter::Limiter;
use crate::means::Means;
use crate::message::{Kind, kind, number_at};
use crate::noise::Opened;
use crate::output::{Now, Output};
use crate::peer::Peer;
use crate::settings::{PeerSettings, Settings};

pub use crate::peer::Conversation;

/// One interface.
pub struct Device {
    /// Whether the interface is up. One that is down has no sessions, sends nothing and answers nobody.
    is_up: bool,
    peers: BTreeMap<PublicKey, Peer>,
    /// When to look at whom.
    looks: BTreeSet<(Duration, PublicKey)>,
    /// Whose each prefix is. Invariant: that peer lists it, and no other.
    allowed_ips: BTreeMap<Prefix, PublicKey>,
    door: Option<Door>,
    limiter: Limiter,
    /// Where peers were at the last [`Self::note_places`].
    places: Arc<BTreeSet<IpAddr>>,
    means: Means,
}

impl Device {
    /// Without a key and peers. The seed has to be of a cryptographic generator.
    pub fn new(seed: [u8; 32]) -> Self {
        Self {
            is_up: true,
            peers: BTreeMap::new(),
            looks: BTreeSet::new(),
            allowed_ips: BTreeMap::new(),
            door: None,
            limiter: Limiter::default(),
            places: Arc::default(),
            means: Means {
                identity: None,
                chance: StdRng::from_seed(seed),
                table: Arc::default(),
                handshakes: HashMap::new(),
                outputs: VecDeque::new(),
            },
        }
    }

    /// Mixes something in that nobody can know who knew all there was so far: 32 bytes of the system's generator, now and
    /// then.
    pub fn stir(&mut self, entropy: &[u8; 32]) {
        let seed: [u8; 32] = self.means.chance.random();
        self.means.chance = StdRng::from_seed(hash(&[&seed, entropy]));
    }

    /// What threads that carry packets look things up in.
    pub fn table(&self) -> Arc<Table> {
        Arc::clone(&self.means.table)
    }

    /// What those threads know of a peer, for as long as it is one.
    pub fn lane(&self, key: &PublicKey) -> Option<Arc<Lane>> {
        Some(Arc::clone(&self.peers.get(key)?.lane))
    }

    /// Its private key, for the process that goes on with it.
    pub fn identity(&self) -> Option<&PrivateKey> {
        self.means.identity.as_deref()
    }

    /// What there is with each peer, likewise.
    pub fn conversations(&self) -> Vec<(PublicKey, Conversation)> {
        self.peers
            .iter()
            .map(|(key, peer)| (*key, peer.conversation()))
            .collect()
    }

    /// Goes on with one of those, if that is a peer. It must have had no handshake here.
    pub fn resume(&mut self, key: PublicKey, conversation: Conversation, now: Now) {
        self.with(key, |peer, means| peer.resume(means, conversation, now));
    }

    /// Time since 1970 of the last handshake with a peer.
    pub fn shaken(&self, key: &PublicKey) -> Option<Duration> {
        self.peers.get(key)?.shaken
    }

    /// Begins a handshake with a peer now, however young the last is: both ends have another pre-shared key. The session
    /// goes on until it is done.
    pub fn shake(&mut self, key: PublicKey, now: Now) {
        if self.is_up {
            self.with(key, |peer, means| peer.begin_anew(means, now));
        }
    }

    /// Looks where peers are, as far as is known. Who calls from there gets its cookie however many strangers want one.
    pub fn note_places(&mut self) -> Arc<BTreeSet<IpAddr>> {
        let endpoints = self.peers.values().filter_map(|peer| peer.lane.endpoint());
        self.places = Arc::new(endpoints.map(|at| at.address.ip()).collect());
        Arc::clone(&self.places)
    }

    /// What is to be done next.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.means.outputs.pop_front()
    }

    /// How many things it keeps beside its peers and their sessions: handshakes it began, times to look at somebody,
    /// outputs, and addresses that cost it something. A peer at rest needs none of them.
    pub fn remembered(&self) -> usize {
        let Means {
            handshakes,
            outputs,
            ..
        } = &self.means;
        handshakes.len() + outputs.len() + self.looks.len() + self.limiter.addresses()
    }

    /// When to call [`handle_timeout`](Self::handle_timeout).
    pub fn poll_timeout(&self) -> Option<Duration> {
        let first = self.looks.first().filter(|_| self.is_up);
        first.map(|(at, _)| *at)
    }

    /// The interface was set up or down.
    pub fn set_up(&mut self, is_up: bool, now: Now) {
        if self.is_up == is_up {
            return;
        }
        self.is_up = is_up;
        let all: Vec<PublicKey> = self.peers.keys().copied().collect();
        for key in all {
            self.with(key, |peer, means| {
                // Also what was asked for while it was down is forgotten.
                peer.wipe(means);
                if is_up && peer.keepalive.is_some() {
                    peer.keep_alive(means, now);
                }
            });
        }
    }

    /// Does what is due.
    pub fn handle_timeout(&mut self, now: Now) {
        if !self.is_up {
            return;
        }
        let due = self.looks.iter().take_while(|(at, _)| *at <= now.up);
        let due: Vec<PublicKey> = due.map(|(_, key)| *key).collect();
        for key in due {
            self.with(key, |peer, means| peer.handle_timeout(means, now));
        }
    }

    /// Hears of a thread that carries packets.
    pub fn handle_event(&mut self, event: Event, now: Now) {
        if !self.is_up {
            return;
        }
        match event {
            Event::Look(key) => self.with(key, |_, _| {}),
            Event::Handshake(key) => self.with(key, |peer, means| peer.begin(means, now)),
            Event::Confirmed(key) => self.with(key, |peer, means| peer.confirmed(means, now)),
        }
    }

    /// Does something about a peer, if it is one, and then looks anew when it wants to be looked at.
    fn with(&mut self, key: PublicKey, act: impl FnOnce(&mut Peer, &mut Means)) {
        let Some(peer) = self.peers.get_mut(&key) else {
            return;
        };
        act(peer, &mut self.means);
        loop {
            let due = peer.due();
            if let Some(before) = peer.look.take() {
                self.looks.remove(&(before, key));
            }
            peer.lane.set_look(due);
            peer.look = due;
            self.looks.extend(due.map(|due| (due, key)));
            // A thread that noted something between the two may have told nobody.
            if peer
                .due()
                .is_none_or(|now| due.is_some_and(|due| due <= now))
            {
                return;
            }
        }
    }

    /// A datagram came that carries no packet. `is_busy`: more of them come than can be served.
    pub fn handle_datagram(&mut self, from: Endpoint, datagram: &[u8], is_busy: bool, now: Now) {
        match kind(datagram).filter(|_| self.is_up) {
            Some(Kind::Initiation) if self.admits(from, datagram, is_busy, now) => {
                self.take_initiation(from, datagram, now);
            }
            Some(Kind::Response) if self.admits(from, datagram, is_busy, now) => {
                if let Some(key) = self.asked(number_at(datagram, 8)) {
                    self.with(key, |peer, means| peer.finish(means, datagram, from, now));
                }
            }
            Some(Kind::Cookie) => {
                // It says nothing about where the peer is. An answer of ours may have met it, too.
                let index = number_at(datagram, 4);
                let peer = self.asked(index).or_else(|| self.means.table.peer(index));
                if let Some(peer) = peer.and_then(|peer| self.peers.get_mut(&peer)) {
                    peer.stamp.take(datagram, now.up);
                }
            }
            Some(Kind::Initiation | Kind::Response | Kind::Data) | None => {}
        }
    }

    /// The peer a handshake was begun with, by our number for it.
    fn asked(&self, index: u32) -> Option<PublicKey> {
        self.means.handshakes.get(&index).copied()
    }

    /// Whether a stranger may cost us a handshake.
    fn admits(&mut self, from: Endpoint, message: &[u8], is_busy: bool, now: Now) -> bool {
        let Some(door) = &mut self.door else {
            return false;
        };
        match door.look(message, from.address, now.up) {
            Shown::Nothing => false,
            _ if !is_busy => true,
            Shown::Place => self.limiter.admits(from.address.ip(), now.up),
            Shown::Knowledge => {
                let is_known = self.places.contains(&from.address.ip());
                if is_known || door.has_time(now.up) {
                    let reply = door.reply(message, from.address, now.up, &mut self.means.chance);
                    self.means.outputs.push_back(Output::Offer {
                        to: from,
                        message: reply.to_vec(),
                        is_known,
                    });
                }
                false
            }
        }
    }

    fn take_initiation(&mut self, from: Endpoint, message: &[u8], now: Now) {
        let us = self.means.identity.as_ref();
        let Some(opened) = us.and_then(|us| Opened::read(us, message)) else {
            return;
        };
        let key = opened.peer;
        let peer = self.peers.get(&key);
        let Some(claim) = peer.and_then(|peer| opened.prove(peer.shared.as_deref()?)) else {
            return;
        };
        self.with(key, |peer, means| peer.answer(means, claim, from, now));
    }

    /// Changes what the operator wants changed. Port and mark are the caller's business.
    pub fn apply(&mut self, settings: Settings, now: Now) {
        if let Some(identity) = settings.private_key {
            self.set_identity(identity);
        }
        if settings.replace_peers {
            let all: Vec<PublicKey> = self.peers.keys().copied().collect();
            all.into_iter().for_each(|key| self.remove(key));
        }
        for peer in settings.peers {
            self.apply_peer(peer, now);
        }
        let routes = self.allowed_ips.iter();
        let routes = routes.filter_map(|(prefix, key)| Some((*prefix, self.lane(key)?)));
        self.means.table.set_routes(Routes::new(routes));
    }

    fn set_identity(&mut self, identity: Option<PrivateKey>) {
        let us = identity.as_ref().map(PrivateKey::public);
        let before = self.means.identity.as_ref();
        if us == before.map(|before| before.public()) {
            return;
        }
        if let Some(us) = us {
            self.remove(us);
        }
        self.door = us.as_ref().map(Door::new);
        self.means.identity = identity.map(Arc::new);
        for (key, peer) in &mut self.peers {
            peer.wipe(&mut self.means);
            let us = self.means.identity.as_ref();
            peer.shared = us.and_then(|us| us.agree(key)).map(Box::new);
        }
    }

    fn remove(&mut self, key: PublicKey) {
        self.disallow_all(key);
        if let Some(peer) = self.peers.remove(&key) {
            if let Some(look) = peer.look {
                self.looks.remove(&(look, key));
            }
            peer.close(&mut self.means);
        }
    }

    /// Gives a prefix to a peer, and so takes it from who had it.
    fn allow(&mut self, key: PublicKey, prefix: Prefix) {
        if let Some(&before) = self.allowed_ips.get(&prefix) {
            self.disallow(before, prefix);
        }
        if let Some(peer) = self.peers.get_mut(&key) {
            peer.prefixes.insert(prefix);
            self.allowed_ips.insert(prefix, key);
        }
    }

    fn disallow(&mut self, key: PublicKey, prefix: Prefix) {
        let peer = self.peers.get_mut(&key);
        if peer.is_some_and(|peer| peer.prefixes.remove(&prefix)) {
            self.allowed_ips.remove(&prefix);
        }
    }

    fn disallow_all(&mut self, key: PublicKey) {
        if let Some(peer) = self.peers.get_mut(&key) {
            for prefix in std::mem::take(&mut peer.prefixes) {
                self.allowed_ips.remove(&prefix);
            }
        }
    }

    fn apply_peer(&mut self, settings: PeerSettings, now: Now) {
        let key = settings.key;
        if settings.remove {
            return self.remove(key);
        }
        let us = self.means.identity.as_ref();
        let is_known = self.peers.contains_key(&key);
        if us.is_some_and(|us| us.public() == key) || settings.update_only && !is_known {
            return;
        }
        if !is_known {
            let shared = us.and_then(|us| us.agree(&key));
            self.peers.insert(key, Peer::new(key, shared));
        }
        if settings.replace_allowed_ips {
            self.disallow_all(key);
        }
        for (prefix, is_allowed) in settings.allowed_ips {
            if is_allowed {
                self.allow(key, prefix);
            } else {
                self.disallow(key, prefix);
            }
        }
        let is_up = self.is_up;
        self.with(key, |peer, means| {
            if let Some(preshared) = settings.preshared {
                peer.preshared = preshared;
            }
            if let Some(address) = settings.endpoint {
                let local = None;
                peer.lane.set_endpoint(Some(Endpoint { address, local }));
                peer.lane.forget_asked();
                peer.release(means);
            }
            if let Some(keepalive) = settings.keepalive {
                let was_kept = peer.keepalive.is_some();
                peer.keepalive = (!keepalive.is_zero()).then_some(keepalive);
                if is_up && !was_kept && peer.keepalive.is_some() {
                    peer.keep_alive(means, now);
                }
            }
        });
    }

    /// All there is to say, as the configuration protocol says it, secrets included: for whoever may ask.
    pub fn describe(&self, port: u16, mark: u32) -> Zeroizing<String> {
        // Nothing that holds a key is left behind by growing.
        let bytes = 256 + 512 * self.peers.len() + 64 * self.allowed_ips.len();
        let mut text = Zeroizing::new(String::with_capacity(bytes));
        if let Some(identity) = &self.means.identity {
            text.push_str("private_key=");
            text.push_str(&to_hex(&identity.expose_bytes()));
            text.push('\n');
        }
        let _ = writeln!(text, "listen_port={port}");
        if mark != 0 {
            let _ = writeln!(text, "fwmark={mark}");
        }
        for (key, peer) in &self.peers {
            describe_peer(&mut text, key, peer);
            for prefix in &peer.prefixes {
                let _ = writeln!(text, "allowed_ip={prefix}");
            }
        }
        text
    }
}

fn describe_peer(text: &mut String, key: &PublicKey, peer: &Peer) {
    let _ = writeln!(text, "public_key={}", *to_hex(&key.0));
    text.push_str("preshared_key=");
    text.push_str(&to_hex(&peer.preshared.0));
    text.push_str("\nprotocol_version=1\n");
    if let Some(endpoint) = peer.lane.endpoint() {
        let _ = writeln!(text, "endpoint={}", endpoint.address);
    }
    let shaken = peer.shaken.unwrap_or_default();
    let (sent, received) = peer.lane.bytes();
    let keepalive = peer.keepalive.unwrap_or_default().as_secs();
    let _ = writeln!(
        text,
        "last_handshake_time_sec={}\nlast_handshake_time_nsec={}\ntx_bytes={sent}\nrx_bytes={received}\n\
         persistent_keepalive_interval={keepalive}",
        shaken.as_secs(),
        shaken.subsec_nanos()
    );
}
