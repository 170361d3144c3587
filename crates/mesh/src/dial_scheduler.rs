//! Decides which addresses to dial and when to retry them, with exponential backoff and jitter. This is Weave Net's
//! "connection maker" (docs/protocol/mesh.md 10).
//!
//! ```text
//!              due                    admitted
//!   waiting ─────────► attempting ─────────────────► connected
//!    ▲  ▲  └──────┐        │ failed                      │ ended
//!    │  │ invalid ▼        │                             │
//!    │  └──── suspended    │                             │
//!    └─────────────────────┴─────────────────────────────┘
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::{Rng, RngExt};
use wire::{LinkId, PeerName, canonical};

use crate::peers::{Adjacency, PeerTable};
use crate::status::{TargetCounts, TargetState};

/// First retry interval.
const INTERVAL_MIN: Duration = Duration::from_secs(2);
/// Longest retry interval.
const INTERVAL_MAX: Duration = Duration::from_secs(360);
/// A connection that ended later than this after its attempt was due counts as good.
const GOOD_AFTER: Duration = Duration::from_secs(60);
/// A connection that lasted longer than this gets fast retries: its peer probably died and is restarting.
const WORTH_AFTER: Duration = Duration::from_secs(1);
/// How long such a peer is redialled about every `FAST_RETRY_INTERVAL`. Weave Net backs off after every failure, even
/// if its peer is back in a second.
const FAST_RETRY_FOR: Duration = Duration::from_secs(30);
/// The mean interval between fast retries.
const FAST_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often a host with our peer name is redialled, to learn whether it is still there. Weave Net never redials it.
const COLLISION_INTERVAL: Duration = Duration::from_secs(60);
/// The limit on targets learned from gossip. Those that the user gave are always kept.
pub(crate) const DISCOVERED_MAX: usize = 2048;
/// The limit on concurrent attempts, so that gossip cannot make us open thousands of sockets.
pub(crate) const ATTEMPTS_MAX: usize = 512;
/// How many attempts beyond that limit are allowed for a few peers that the operator has just named.
pub(crate) const URGENT_MAX: usize = 32;

/// The shortest interval between timer-driven scans of all targets. Otherwise thousands of gossiped addresses that
/// refuse at once would keep the daemon busy.
const SCAN_INTERVAL: Duration = Duration::from_millis(20);

/// How long an attempt at one address of a peer has to be answered, and then to become a connection, before another
/// address of it is tried as well.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(500);

/// A peer the user asked for, resolved by the shell as far as it can be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectPeer {
    /// The peer exactly as the user typed it. `forget` matches this text.
    pub text: String,
    /// The peer's addresses, tried in turn. Empty while its name does not resolve. Port 0 means that the user gave
    /// none.
    pub addresses: Vec<SocketAddr>,
}

impl DirectPeer {
    /// Creates a direct peer with a single address.
    pub fn new(text: impl Into<String>, ip: IpAddr, port: Option<u16>) -> Self {
        Self {
            text: text.into(),
            addresses: vec![SocketAddr::new(ip, port.unwrap_or(0))],
        }
    }
}

/// Why a link closed, as far as that affects redialling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseReason {
    /// Any failure without a special rule. The address is retried with backoff.
    Ordinary,
    /// The link to this peer had been dead for a while, so the peer may have backed off from dialling us.
    Stale(PeerName),
    /// One end has removed the passphrase of the connection to this peer. The end that dialled it does so again at once.
    PassphraseRemoved(PeerName),
    /// One end has reached its connection limit, so the address gets no fast retries.
    ConnLimit,
    /// Neither end needs the link. This is not a failure.
    Unused,
    /// The link leads to this daemon itself.
    SelfConnection,
    /// The other end is another daemon with our peer name.
    NameCollision,
}

/// A connection attempt: the address to dial, and which peer is acceptable there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Attempt {
    pub(crate) address: SocketAddr,
    pub(crate) expected: ExpectedPeer,
}

/// Which peers are acceptable at the other end of a new link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExpectedPeer {
    /// Only peers that are in the topology. The address is from gossip.
    Known,
    /// Peers in the topology, or this one, which was there until its link went stale. Another network may have the
    /// address by now.
    KnownOr(PeerName),
    /// Any peer: the link is inbound, the user gave the address, or it was a neighbour's before we started.
    Any,
    /// Only this peer, and no other even if it is known. The address is from an introduction, and is not a target.
    Exactly(PeerName),
}

impl ExpectedPeer {
    /// Returns whether the address came from an introduction (the NAT rendezvous).
    pub(crate) const fn is_from_introduction(self) -> bool {
        matches!(self, Self::Exactly(_))
    }

    /// Returns whether this peer is acceptable even if it is not in the topology.
    pub(crate) fn admits_unknown(self, name: PeerName) -> bool {
        self == Self::Any || self == Self::KnownOr(name)
    }
}

/// The dial state and backoff of one address.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    state: State,
    error: Option<Arc<str>>,
    /// When the current or next attempt is due; `None` means never.
    due: Option<Instant>,
    interval: Duration,
    /// Until when retries are fast.
    fast_retry_until: Option<Instant>,
    /// When it was tried last.
    tried_at: Option<Instant>,
    /// Whether the operator has just named it, and is waiting.
    is_urgent: bool,
    /// Whether the operator gave it.
    is_direct: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Waiting,
    Attempting,
    Connected,
    Suspended,
}

impl Target {
    fn new(now: Instant) -> Self {
        Self {
            state: State::Waiting,
            error: None,
            due: Some(now),
            interval: INTERVAL_MIN,
            fast_retry_until: None,
            tried_at: None,
            is_urgent: false,
            is_direct: false,
        }
    }

    /// Returns the state that the status shows, or `None` if the target is connected or suspended.
    pub(crate) fn status(&self, now: Instant) -> Option<TargetState> {
        let remaining = self.due.map(|due| due.saturating_duration_since(now));
        let error = self.error.as_deref().map(str::to_owned);
        match (self.state, error) {
            (State::Connected | State::Suspended, _) => None,
            (State::Attempting, None) => Some(TargetState::Connecting),
            (State::Attempting, Some(error)) => Some(TargetState::Retrying(error)),
            (State::Waiting, Some(error)) => Some(TargetState::Failed {
                error,
                retry_in: remaining,
            }),
            (State::Waiting, None) => Some(TargetState::Waiting {
                until: remaining.unwrap_or_default(),
            }),
        }
    }

    /// Returns when it wants to be tried.
    fn wanted_at(&self) -> Option<Instant> {
        self.due.filter(|_| self.state == State::Waiting)
    }

    fn retry_now(&mut self, now: Instant) {
        self.due = Some(now);
        self.interval = INTERVAL_MIN;
    }

    fn retry_later(&mut self, now: Instant, rng: &mut impl Rng) {
        let is_soon = self.fast_retry_until.is_some_and(|until| now < until);
        let middle = if is_soon {
            FAST_RETRY_INTERVAL
        } else {
            self.interval
        };
        let wait = middle / 2 + middle.mul_f64(rng.random::<f64>());
        self.due = Some(now + wait);
        if is_soon {
            return;
        }
        self.interval = (self.interval * 3 / 2).min(INTERVAL_MAX);
    }
}

/// Restricts which addresses are dialled in a large network.
#[derive(Debug, Default)]
pub(crate) struct DialRestriction {
    /// If set, discovery dials only these addresses instead of all those in the topology.
    pub(crate) discovered: Option<Vec<SocketAddr>>,
    /// Addresses of direct peers that are dialled only right after the operator has named them.
    pub(crate) skipped: BTreeSet<SocketAddr>,
}

/// Schedules connection attempts, from the direct peers, the topology and the current connections.
#[derive(Debug)]
pub(crate) struct DialScheduler {
    port: u16,
    discovery: bool,
    /// Most attempts under way at once.
    attempts_max: usize,
    /// The addresses of each direct peer, by the text that the user typed.
    direct: BTreeMap<String, Vec<SocketAddr>>,
    /// Addresses to dial once: neighbours of the previous process or of stale links, until they are dialled or connect.
    former: BTreeMap<SocketAddr, ExpectedPeer>,
    targets: BTreeMap<SocketAddr, Target>,
    /// The remote address and start time of each connection.
    connections: BTreeMap<LinkId, (SocketAddr, Instant)>,
    terminations: u64,
    pub(crate) restriction: DialRestriction,
    /// When all targets were last scanned.
    scanned_at: Option<Instant>,
}

impl DialScheduler {
    /// Creates a scheduler without targets. `port` is our own.
    pub(crate) fn new(port: u16, discovery: bool, attempts_max: usize) -> Self {
        Self {
            port,
            discovery,
            attempts_max: attempts_max.clamp(1, ATTEMPTS_MAX),
            direct: BTreeMap::new(),
            former: BTreeMap::new(),
            targets: BTreeMap::new(),
            connections: BTreeMap::new(),
            terminations: 0,
            restriction: DialRestriction::default(),
            scanned_at: None,
        }
    }

    /// Schedules one dial to each former neighbour, if discovery is on.
    pub(crate) fn dial_once(&mut self, former: &[IpAddr], now: Instant) {
        for ip in former {
            self.dial_once_at(SocketAddr::new(*ip, self.port), ExpectedPeer::Any, now);
        }
    }

    /// Schedules one dial to an address, if discovery is on.
    pub(crate) fn dial_once_at(
        &mut self,
        address: SocketAddr,
        expected: ExpectedPeer,
        now: Instant,
    ) {
        let address = canonical(address);
        if !self.discovery || self.is_ourselves(address) {
            return;
        }
        let target = self
            .targets
            .entry(address)
            .or_insert_with(|| Target::new(now));
        if matches!(target.state, State::Waiting | State::Suspended) {
            target.retry_now(now);
            self.former.insert(address, expected);
        }
    }

    /// Adds direct peers, or replaces them all, and makes them due now. Returns whether the direct peers changed.
    pub(crate) fn connect(&mut self, peers: Vec<DirectPeer>, replace: bool, now: Instant) -> bool {
        let before = self.direct.clone();
        if replace {
            self.direct.clear();
        }
        let are_few = peers.len() <= URGENT_MAX;
        for peer in peers {
            let addresses = peer.addresses.into_iter().map(canonical);
            let mut addresses: Vec<SocketAddr> = addresses.collect();
            if addresses.is_empty() {
                // Its name does not resolve now; it did before.
                addresses = before.get(&peer.text).cloned().unwrap_or_default();
            }
            for address in &addresses {
                let target = self.targets.entry(self.complete(*address));
                let target = target.or_insert_with(|| Target::new(now));
                target.retry_now(now);
                target.is_urgent = are_few;
            }
            self.direct.insert(peer.text, addresses);
        }
        self.direct != before
    }

    /// Updates the resolved addresses of direct peers. Ignores peers that have been forgotten.
    pub(crate) fn update_addresses(&mut self, peers: Vec<DirectPeer>) {
        for peer in peers.into_iter().filter(|peer| !peer.addresses.is_empty()) {
            if let Some(addresses) = self.direct.get_mut(&peer.text) {
                *addresses = peer.addresses.into_iter().map(canonical).collect();
            }
        }
    }

    /// Removes direct peers. Returns the texts that matched none.
    pub(crate) fn forget(&mut self, texts: &[String]) -> Vec<String> {
        let is_unknown = |text: &&String| !self.direct.contains_key(*text);
        let unknown = texts.iter().filter(is_unknown).cloned().collect();
        self.direct.retain(|text, _| !texts.contains(text));
        unknown
    }

    /// Returns the direct peers as the user typed them.
    pub(crate) fn direct_peers(&self) -> Vec<String> {
        self.direct.keys().cloned().collect()
    }

    /// Returns the addresses at which each direct peer is dialled.
    pub(crate) fn resolved(&self) -> BTreeMap<String, Vec<SocketAddr>> {
        let complete = |all: &[SocketAddr]| all.iter().map(|one| self.complete(*one)).collect();
        self.direct
            .iter()
            .map(|(text, all)| (text.clone(), complete(all)))
            .collect()
    }

    /// Returns the direct peers whose names have not resolved.
    pub(crate) fn unresolved(&self) -> Vec<String> {
        let without = self.direct.iter().filter(|(_, found)| found.is_empty());
        without.map(|(text, _)| text.clone()).collect()
    }

    /// Returns how many links have ended, not counting unused links and those to ourselves.
    pub(crate) fn termination_count(&self) -> u64 {
        self.terminations
    }

    /// Records that a link has become a connection.
    pub(crate) fn connection_created(&mut self, link: LinkId, remote: SocketAddr, now: Instant) {
        self.connections.insert(link, (remote, now));
        self.former.retain(|former, _| former.ip() != remote.ip());
        if link.is_outbound()
            && let Some(target) = self.targets.get_mut(&remote)
        {
            target.state = State::Connected;
        }
    }

    /// Returns whether a connection has stood for long enough to have been accepted by its other end.
    pub(crate) fn has_lasted(&self, link: LinkId, now: Instant) -> bool {
        self.connections
            .get(&link)
            .is_some_and(|(_, since)| now > *since + WORTH_AFTER)
    }

    /// Records that a link has closed, during or after its handshake, and schedules the retry.
    pub(crate) fn connection_ended(
        &mut self,
        link: LinkId,
        remote: SocketAddr,
        reason: CloseReason,
        error: &str,
        now: Instant,
        rng: &mut impl Rng,
    ) {
        let since = self.connections.remove(&link).map(|(_, since)| since);
        let is_young = since.is_none_or(|since| now <= since + WORTH_AFTER);
        let reason = if is_young && matches!(reason, CloseReason::Stale(_)) {
            // The other end rejected us just as we wrote.
            CloseReason::Ordinary
        } else {
            reason
        };
        if !matches!(reason, CloseReason::SelfConnection | CloseReason::Unused) {
            self.terminations += 1;
        }
        if !link.is_outbound() {
            if let CloseReason::Stale(name) = reason {
                let address = SocketAddr::new(remote.ip(), self.port);
                self.dial_once_at(address, ExpectedPeer::KnownOr(name), now);
            }
            return;
        }
        if let CloseReason::PassphraseRemoved(_) = reason {
            // A link from a handover has no target.
            let target = self
                .targets
                .entry(remote)
                .or_insert_with(|| Target::new(now));
            target.fast_retry_until = Some(now + FAST_RETRY_FOR);
        }
        let Some(target) = self.targets.get_mut(&remote) else {
            return;
        };
        let lasted = |least| target.due.is_some_and(|due| now > due + least);
        let (was_good, was_worth) = (lasted(GOOD_AFTER), lasted(WORTH_AFTER));
        if target.state == State::Connected && was_worth && reason != CloseReason::ConnLimit {
            target.fast_retry_until = Some(now + FAST_RETRY_FOR);
            target.interval = INTERVAL_MIN;
        }
        target.state = State::Waiting;
        target.error = Some(error.into());
        match reason {
            CloseReason::SelfConnection => target.due = None,
            CloseReason::Unused => *target = Target::new(now),
            CloseReason::NameCollision => target.due = Some(now + COLLISION_INTERVAL),
            CloseReason::Stale(name) | CloseReason::PassphraseRemoved(name) => {
                target.retry_now(now);
                // Gossip that told of it may be gone with the link.
                self.dial_once_at(remote, ExpectedPeer::KnownOr(name), now);
            }
            CloseReason::Ordinary if was_good => target.retry_now(now),
            CloseReason::Ordinary | CloseReason::ConnLimit => target.retry_later(now, rng),
        }
    }

    /// Records that an address accepted the TCP connection, which postpones dialling the peer's next address.
    pub(crate) fn attempt_answered(&mut self, address: SocketAddr, now: Instant) {
        if let Some(target) = self.targets.get_mut(&address) {
            target.tried_at = Some(now);
        }
    }

    /// Records a failed attempt, and schedules the retry with backoff.
    pub(crate) fn attempt_failed(
        &mut self,
        address: SocketAddr,
        error: &str,
        now: Instant,
        rng: &mut impl Rng,
    ) {
        let Some(target) = self.targets.get_mut(&address) else {
            return;
        };
        target.state = State::Waiting;
        target.error = Some(error.into());
        target.retry_later(now, rng);
    }

    /// Returns the time until an address is next dialled, or `None` if it never is.
    pub(crate) fn time_until_due(&self, address: SocketAddr, now: Instant) -> Option<Duration> {
        let due = self.targets.get(&address)?.due?;
        Some(due.saturating_duration_since(now))
    }

    /// Rescans all targets, and returns the attempts to start now. The caller must report how each one ends.
    pub(crate) fn take_due_attempts(&mut self, peers: &PeerTable, now: Instant) -> Vec<Attempt> {
        self.scanned_at = Some(now);
        let direct = self.direct_addresses();
        let valid = self.valid_targets(&direct, peers);
        for address in &valid {
            self.targets
                .entry(*address)
                .or_insert_with(|| Target::new(now))
                .is_direct = direct.contains(address);
        }
        self.drop_invalid(&direct, &valid, now);
        let (mut under_way, attempts_max) = (self.attempts(), self.attempts_max);
        let mut turns = self.turns();
        let due = self.targets.iter_mut();
        let due = due.filter(|(_, target)| target.wanted_at().is_some_and(|at| at <= now));
        let mut due: Vec<(&SocketAddr, &mut Target)> = due.collect();
        // Untried targets go first, then the least recently tried, so that a live one is found among any number of dead
        // ones.
        due.sort_by_key(|(_, target)| (!target.is_urgent, target.tried_at));
        let mut attempts = Vec::new();
        for (address, target) in due {
            if under_way >= room(attempts_max, target) || !turns.take(*address, now) {
                continue;
            }
            under_way += 1;
            target.state = State::Attempting;
            target.tried_at = Some(now);
            target.is_urgent = false;
            let recalled = self.former.remove(address).unwrap_or(ExpectedPeer::Known);
            attempts.push(Attempt {
                address: *address,
                expected: if target.is_direct {
                    ExpectedPeer::Any
                } else {
                    recalled
                },
            });
        }
        attempts
    }

    /// Returns when [`Self::take_due_attempts`] next has work, if nothing else changes.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        let (under_way, turns) = (self.attempts(), self.turns());
        let all = self.targets.iter();
        let fitting = all.filter(|(_, target)| under_way < room(self.attempts_max, target));
        let due = fitting.filter_map(|(address, target)| {
            let wanted_at = target.wanted_at()?;
            Some(
                turns
                    .next_at(*address)
                    .map_or(wanted_at, |at| at.max(wanted_at)),
            )
        });
        let due = due.min()?;
        let soonest = self.scanned_at.map_or(due, |at| at + SCAN_INTERVAL);
        Some(due.max(soonest))
    }

    /// Returns the due time of each target that the limit on concurrent attempts blocks.
    pub(crate) fn blocked_due_times(&self) -> impl Iterator<Item = Instant> {
        let under_way = self.attempts();
        let is_full = under_way >= room_of_discovered(self.attempts_max);
        let all = self.targets.values().filter(move |_| is_full);
        let crowd = all.filter(move |target| under_way >= room(self.attempts_max, target));
        crowd.filter_map(Target::wanted_at)
    }

    /// Returns the number of targets, in any state, that the user did not give.
    pub(crate) fn discovered_count(&self) -> usize {
        let direct = self.direct_addresses();
        let targets = self.targets.keys();
        targets.filter(|address| !direct.contains(address)).count()
    }

    /// Returns the number of distinct direct peers, except those that turned out to be this host.
    pub(crate) fn active_direct_count(&self) -> usize {
        let (unresolved, resolved): (Vec<_>, Vec<_>) =
            self.direct.values().partition(|all| all.is_empty());
        let others = resolved.into_iter();
        let others = others.filter(|all| !all.iter().all(|one| self.is_ourselves(*one)));
        unresolved.len() + others.collect::<BTreeSet<_>>().len()
    }

    /// Returns a copy of all targets, sorted by address.
    pub(crate) fn snapshot(&self) -> Vec<(SocketAddr, Target)> {
        let targets = self.targets.iter();
        targets
            .map(|(address, target)| (*address, target.clone()))
            .collect()
    }

    /// Returns the addresses of all targets.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.targets.keys().copied()
    }

    /// Returns the number of targets in each state that the status shows.
    pub(crate) fn counts(&self) -> TargetCounts {
        let mut counts = TargetCounts::default();
        for target in self.targets.values() {
            let count = match (target.state, target.error.is_some()) {
                (State::Connected | State::Suspended, _) => continue,
                (State::Attempting, false) => &mut counts.connecting,
                (State::Attempting, true) => &mut counts.retrying,
                (State::Waiting, true) => &mut counts.failed,
                (State::Waiting, false) => &mut counts.waiting,
            };
            *count += 1;
        }
        counts
    }

    fn attempts(&self) -> usize {
        self.targets
            .values()
            .filter(|target| target.state == State::Attempting)
            .count()
    }

    /// Returns the addresses of all direct peers.
    pub(crate) fn direct_addresses(&self) -> BTreeSet<SocketAddr> {
        let direct = self.direct.values().flatten();
        direct.map(|address| self.complete(*address)).collect()
    }

    /// Returns whether this address turned out to be our own: it is never dialled again.
    fn is_ourselves(&self, address: SocketAddr) -> bool {
        let target = self.targets.get(&self.complete(address));
        target.is_some_and(|target| target.due.is_none())
    }

    /// Returns the addresses of these peers. For a name that does not resolve now, returns its previous addresses.
    pub(crate) fn addresses_of(&self, peers: &[DirectPeer]) -> BTreeSet<SocketAddr> {
        let addresses = peers
            .iter()
            .flat_map(|peer| match self.direct.get(&peer.text) {
                Some(known) if peer.addresses.is_empty() => known,
                _ => &peer.addresses,
            });
        let addresses = addresses.map(|address| self.complete(canonical(*address)));
        addresses.collect()
    }

    /// Returns the other addresses of the direct peers that have this address.
    pub(crate) fn other_addresses(&self, of: SocketAddr) -> BTreeSet<SocketAddr> {
        let peers = self.direct.values().filter(|all| all.len() > 1);
        let peers = peers.map(|all| all.iter().map(|one| self.complete(*one)));
        let its = peers.filter(|all| all.clone().any(|one| one == of));
        its.flatten().filter(|one| *one != of).collect()
    }

    /// Returns the address with our port where the user gave none.
    fn complete(&self, mut address: SocketAddr) -> SocketAddr {
        if address.port() == 0 {
            address.set_port(self.port);
        }
        address
    }

    /// Peers with several addresses, and since when one of them is being tried.
    fn turns(&self) -> AddressStagger {
        let mut turns = AddressStagger::default();
        for all in self.direct.values().filter(|all| all.len() > 1) {
            let all = all.iter().map(|one| self.complete(*one));
            let targets = all.clone().filter_map(|one| self.targets.get(&one));
            let trying = targets.filter(|target| target.state == State::Attempting);
            let since = trying.filter_map(|target| target.tried_at).max();
            turns.peers.extend(all.map(|one| (one, turns.since.len())));
            turns.since.push(since);
        }
        turns
    }

    /// Returns every address worth a connection that is not connected.
    fn valid_targets(
        &self,
        direct: &BTreeSet<SocketAddr>,
        peers: &PeerTable,
    ) -> BTreeSet<SocketAddr> {
        let connected: BTreeSet<SocketAddr> = self
            .connections
            .values()
            .map(|(remote, _)| *remote)
            .collect();
        let inbound = self
            .connections
            .iter()
            .filter(|(link, _)| !link.is_outbound());
        let inbound_ips: BTreeSet<IpAddr> = inbound.map(|(_, (remote, _))| remote.ip()).collect();
        let mut valid: BTreeSet<SocketAddr> = self.former.keys().copied().collect();
        for addresses in self.direct.values() {
            let has_come = |address: &SocketAddr| {
                address.port() == 0 && inbound_ips.contains(&address.ip())
                    || connected.contains(&self.complete(*address))
            };
            if addresses.iter().any(has_come) {
                continue;
            }
            let is_urgent =
                |address: &SocketAddr| self.targets.get(address).is_some_and(|it| it.is_urgent);
            let addresses = addresses.iter().map(|address| self.complete(*address));
            valid.extend(
                addresses.filter(|it| !self.restriction.skipped.contains(it) || is_urgent(it)),
            );
        }
        if let Some(addresses) = &self.restriction.discovered {
            valid.extend(addresses.iter().take(DISCOVERED_MAX));
        } else if self.discovery {
            let mut room = DISCOVERED_MAX;
            for address in self.discovered(peers) {
                let is_direct =
                    direct.contains(&address) && !self.restriction.skipped.contains(&address);
                if room > 0 && !is_direct && valid.insert(address) {
                    room -= 1;
                }
            }
        }
        valid.retain(|address| !connected.contains(address));
        valid
    }

    /// Addresses of peers we have no connection to, as their neighbours see them.
    fn discovered<'a>(&'a self, peers: &'a PeerTable) -> impl Iterator<Item = SocketAddr> + 'a {
        let ours = &peers.own().adjacencies;
        let is_wanted =
            move |remote: &PeerName| *remote != peers.us() && !ours.contains_key(remote);
        // In a large mesh few are wanted, and everybody lists everybody.
        let wanted: Vec<PeerName> = peers.names().filter(is_wanted).collect();
        peers
            .iter()
            .filter(|(name, _)| *name != peers.us())
            .flat_map(move |(_, peer)| {
                let listed = &peer.adjacencies;
                let found: Vec<&Adjacency> = if listed.len() <= wanted.len() {
                    let found = listed.iter().filter(|(remote, _)| is_wanted(remote));
                    found.map(|(_, adjacency)| adjacency).collect()
                } else {
                    wanted
                        .iter()
                        .filter_map(|remote| listed.get(remote))
                        .collect()
                };
                found
            })
            .filter_map(|adjacency| adjacency.listen_address(self.port))
    }

    /// Forgets targets nobody wants. Those that failed are kept until they would be due: two ends that refuse each
    /// other's connection would else dial again at once, both, for ever.
    fn drop_invalid(
        &mut self,
        direct: &BTreeSet<SocketAddr>,
        valid: &BTreeSet<SocketAddr>,
        now: Instant,
    ) {
        let mut room = DISCOVERED_MAX;
        self.targets.retain(|address, target| {
            if matches!(target.state, State::Attempting | State::Connected) {
                return true;
            }
            if valid.contains(address) {
                target.state = State::Waiting;
                return true;
            }
            target.state = State::Suspended;
            if direct.contains(address) {
                return true;
            }
            let is_kept = room > 0 && target.due.is_some_and(|due| due > now);
            room -= usize::from(is_kept);
            is_kept
        });
    }
}

/// Staggers the attempts to the addresses of one peer, as Happy Eyeballs does. If two succeeded at once, one of the two
/// connections would have to be closed.
#[derive(Default)]
struct AddressStagger {
    /// Each address with the place of its peer in `since`.
    peers: BTreeMap<SocketAddr, usize>,
    since: Vec<Option<Instant>>,
}

impl AddressStagger {
    /// Returns when an address may be tried for the sake of the others.
    fn next_at(&self, address: SocketAddr) -> Option<Instant> {
        let since = self.since[*self.peers.get(&address)?];
        since.map(|since| since + NEXT_ADDRESS_AFTER)
    }

    /// Takes the turn; whether it may.
    fn take(&mut self, address: SocketAddr, now: Instant) -> bool {
        let may = self.next_at(address).is_none_or(|at| at <= now);
        if let Some(peer) = self.peers.get(&address).filter(|_| may) {
            self.since[*peer] = Some(now);
        }
        may
    }
}

/// Returns the limit on concurrent attempts for addresses learned from gossip.
const fn room_of_discovered(attempts_max: usize) -> usize {
    attempts_max - attempts_max / 8
}

/// Returns the limit on concurrent attempts that applies to a target. Some are reserved for direct peers, because
/// gossip can supply new addresses without end.
const fn room(attempts_max: usize, target: &Target) -> usize {
    let attempts_max = if target.is_direct {
        attempts_max
    } else {
        room_of_discovered(attempts_max)
    };
    let urgent_max = if attempts_max / 4 < URGENT_MAX {
        attempts_max / 4
    } else {
        URGENT_MAX
    };
    attempts_max + if target.is_urgent { urgent_max } else { 0 }
}

#[cfg(test)]
mod tests;
