//! Decides whether the mesh is full or sparse (a partial mesh). In a sparse mesh it chooses the peers to link to: this
//! peer's neighbours in the [backbone](crate::backbone), and those that its containers send to. `mesh::listing` acts on
//! the choice.
//!
//! The *backbone* is the set of links that keeps a sparse mesh connected, and its *members* are the peers that take
//! part in it. An *unlisted* link is not advertised in the topology, and carries only the traffic of its two ends. A
//! *review* re-evaluates which links to open, advertise and close.

mod growth;
mod healing;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use wire::PeerName;

use crate::TokenBucket;
use crate::backbone::{FULL_MESH_MAX, HashRings, MemberView};
use crate::peers::PeerTable;
use growth::{Growth, Shape};
pub(crate) use healing::{NetworkState, PartitionRepair};

/// The most links that are not listed in our entry. They do not count towards the connection limit.
pub(crate) const UNLISTED_MAX: usize = 1024;
/// How long after the last frame a direct link is no longer wanted.
const IDLE_TIMEOUT: Duration = Duration::from_mins(10);
/// How long discovery pauses when the table has grown large, so that the backbone members can mark their entries as such.
const MARKING_TIME: Duration = Duration::from_secs(5);
/// How long the mesh stays sparse with few members. A restart or a partition must not start thousands of handshakes.
const SHRINK_DELAY: Duration = Duration::from_mins(5);
/// How long a wanted peer has to connect before substitutes are tried too.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a connected peer has to get a working tunnel before substitutes are tried too.
const ESTABLISH_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest that a busy host extends those two times.
const BUSY_EXTENSION_MAX: Duration = Duration::from_secs(60);
/// How long the end with the higher name waits before it dials too.
const STAGGER: Duration = Duration::from_millis(300);
/// Replaces [`STAGGER`] for the backbone of a busy host, whose handshakes take longer.
const BUSY_STAGGER: Duration = Duration::from_secs(8);
/// How long a peer that has asked for a link is dialled.
const LINK_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The rate limit of new peers to dial for our traffic, and separately at their request.
const BURST: u32 = 32;
const DIAL_INTERVAL: Duration = Duration::from_millis(50);
/// The shortest interval between reviews that no change of the routes causes.
const REVIEW_INTERVAL: Duration = Duration::from_millis(50);

/// How the peers of the table are linked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// The network has few peers, so each links to every other.
    Small,
    /// The network has many peers, and we wait to learn how many of them are backbone members.
    Undecided {
        until: Instant,
        /// The number of members seen so far.
        members: Option<usize>,
    },
    /// The network has many peers but few backbone members, or our settings rule out a sparse mesh. The mesh is full.
    Mixed,
    /// The mesh is sparse.
    Sparse {
        /// When the mesh becomes full again. It is set only while there are too few members.
        until: Option<Instant>,
    },
}

/// Whether the mesh is sparse, and the peers that this peer then wants links to.
#[derive(Debug)]
pub(crate) struct SparseState {
    mode: Mode,
    growth: Growth,
    /// The last review at which this host was short of CPU time.
    busy_at: Option<Instant>,
    /// Our neighbours in the backbone.
    pub(crate) backbone: BTreeSet<PeerName>,
    /// When our containers last sent to each peer.
    traffic: BTreeMap<PeerName, Instant>,
    /// The peers that have asked for a link, and when.
    link_requests: BTreeMap<PeerName, Instant>,
    /// The wanted peers without an established link, and since when.
    pub(crate) wanted_since: BTreeMap<PeerName, Instant>,
    /// The wanted peers for which substitutes are tried too.
    failed: BTreeSet<PeerName>,
    /// The wanted peers that are due to be dialled.
    pub(crate) to_dial: Vec<PeerName>,
    /// The state for reconnecting the network after a partition.
    pub(crate) repair: PartitionRepair,
    /// The rate limit on new peers to dial for our own traffic.
    own_budget: TokenBucket,
    /// The rate limit on new peers to dial at their request.
    link_request_budget: TokenBucket,
    reviewed_at: Instant,
    due: Option<Instant>,
}

/// The peers that we have a connection to, each with whether it is established.
pub(crate) type Connected = BTreeMap<PeerName, bool>;

impl SparseState {
    /// Creates the state of a small network, which is a full mesh.
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            mode: Mode::Small,
            growth: Growth::new(now),
            busy_at: None,
            backbone: BTreeSet::new(),
            traffic: BTreeMap::new(),
            link_requests: BTreeMap::new(),
            wanted_since: BTreeMap::new(),
            failed: BTreeSet::new(),
            to_dial: Vec::new(),
            repair: PartitionRepair::default(),
            own_budget: TokenBucket::with_rate(BURST, DIAL_INTERVAL, now),
            link_request_budget: TokenBucket::with_rate(BURST, DIAL_INTERVAL, now),
            reviewed_at: now,
            due: None,
        }
    }

    /// Returns whether this peer currently runs a sparse mesh rather than a full one.
    pub(crate) const fn is_sparse(&self) -> bool {
        matches!(self.mode, Mode::Sparse { .. })
    }

    /// Returns whether discovery should dial every known peer, given that `peers` are known. That is so in a full mesh,
    /// except while many peers are joining or the mode is undecided.
    pub(crate) fn dials_all(&self, peers: usize) -> bool {
        self.mode == Mode::Mixed
            || self.mode == Mode::Small && peers <= FULL_MESH_MAX && !self.growth.is_paused(peers)
    }

    /// Returns whether discovery pauses because hosts keep joining.
    pub(crate) fn is_growing(&self) -> bool {
        self.growth.is_sustained()
    }

    /// Ends the pause of discovery, and returns whether there was one.
    pub(crate) fn end_pause(&mut self, now: Instant) -> bool {
        let was_paused = self.growth.end_pause();
        if was_paused {
            self.review_by(now);
        }
        was_paused
    }

    /// Returns whether a wanted peer has failed to connect in time.
    pub(crate) fn has_failed(&self, peer: PeerName) -> bool {
        self.failed.contains(&peer)
    }

    /// Restores the state after a handover. `peers` is the size of the inherited peer table.
    pub(crate) fn resume(&mut self, peers: usize, is_sparse: bool) {
        self.growth.resume(peers);
        if is_sparse {
            self.mode = Mode::Sparse { until: None };
        }
    }

    /// Returns when the links are next to be reviewed.
    pub(crate) fn due(&self) -> Option<Instant> {
        let due = self.due.into_iter().chain(self.repair.due()).min()?;
        Some(due.max(self.reviewed_at + REVIEW_INTERVAL))
    }

    /// Schedules a review of the links no later than `at`.
    pub(crate) fn review_by(&mut self, at: Instant) {
        self.due = self.due.into_iter().chain([at]).min();
    }

    /// Returns whether the time `at` has come. If not, schedules a review for then.
    pub(crate) fn check_deadline(&mut self, at: Instant, now: Instant) -> bool {
        if at > now {
            self.review_by(at);
        }
        at <= now
    }

    /// Records that local containers have sent to a peer.
    pub(crate) fn note_traffic(&mut self, peer: PeerName, now: Instant) {
        if self.traffic.insert(peer, now).is_none() {
            self.review_by(now);
        }
    }

    /// Returns whether local containers have recently sent to a peer.
    pub(crate) fn has_traffic(&self, peer: PeerName) -> bool {
        self.traffic.contains_key(&peer)
    }

    /// Records a request for a link from a peer that cannot dial us. Returns whether the peer is now wanted because of
    /// it.
    pub(crate) fn accept_link_request(&mut self, peer: PeerName, now: Instant) -> bool {
        let is_admitted = self.is_sparse()
            && !self.wanted_since.contains_key(&peer)
            && self.link_request_budget.take(now).is_ok();
        if is_admitted {
            self.link_requests.insert(peer, now);
            self.review_by(now);
        }
        is_admitted
    }

    /// Begins a review: drops expired traffic records and link requests, and decides between a full and a sparse mesh.
    /// `members` is the number of backbone members, or `None` if our settings rule out a sparse mesh.
    pub(crate) fn update_mode(
        &mut self,
        peers: &PeerTable,
        members: Option<usize>,
        is_busy: bool,
        now: Instant,
    ) {
        self.reviewed_at = now;
        self.due = None;
        if is_busy {
            self.busy_at = Some(now);
        }
        self.traffic
            .retain(|peer, at| now < *at + IDLE_TIMEOUT && peers.get(*peer).is_some());
        self.link_requests
            .retain(|_, at| now < *at + LINK_REQUEST_TIMEOUT);

        let is_large = self.is_sparse() || members > Some(FULL_MESH_MAX);
        let shape = Shape::of(peers.len(), peers.adjacency_count(), is_large);
        let paused_until = self.growth.follow(peers.len(), shape, now);
        let undecided = Mode::Undecided {
            until: now + MARKING_TIME,
            members,
        };
        self.mode = match self.mode {
            _ if members.is_none() => Mode::Mixed,
            _ if members > Some(FULL_MESH_MAX) => Mode::Sparse { until: None },
            // Too few members are left. They may be restarting or cut off, so stay sparse for a while.
            Mode::Sparse { until } if until.is_none_or(|until| now < until) => Mode::Sparse {
                until: until.or(Some(now + SHRINK_DELAY)),
            },
            _ if peers.len() <= FULL_MESH_MAX => Mode::Small,
            // Many peers, but few are known to be members. The others may not have said so in the topology yet, so
            // wait before deciding.
            Mode::Small => undecided,
            // The wait starts again while more members appear, or hosts keep joining.
            Mode::Undecided {
                members: before, ..
            } if members > before || paused_until.is_some() => undecided,
            Mode::Undecided { until, .. } if now < until => self.mode,
            // The wait is over, and too few peers are members (Weave Net peers never are). `Mixed` keeps a full mesh.
            Mode::Undecided { .. } | Mode::Mixed | Mode::Sparse { .. } => Mode::Mixed,
        };

        if let Mode::Undecided { until, .. } | Mode::Sparse { until: Some(until) } = self.mode {
            self.review_by(until);
        }
        if let Some(until) = paused_until {
            self.review_by(until);
        }

        self.to_dial.clear();
        if !self.is_sparse() {
            self.backbone.clear();
            self.wanted_since.clear();
            self.failed.clear();
            // Peers that local containers send to are dialled even while discovery pauses.
            self.to_dial.extend(self.traffic.keys());
        }
    }

    /// Chooses the peers to link to in a sparse mesh. `room` is the number of further unlisted links that are allowed.
    pub(crate) fn choose_peers(
        &mut self,
        peers: &PeerTable,
        members: &[PeerName],
        connected: &Connected,
        mut room: usize,
        now: Instant,
    ) {
        let lacks_link = |peer: &PeerName| connected.get(peer) != Some(&true);
        self.update_failed(connected, now);
        self.update_backbone(peers, members, connected);

        let asking = self.backbone.iter().chain(self.link_requests.keys());
        let mut wanted = BTreeSet::from_iter(asking.copied().filter(lacks_link));
        let before = std::mem::take(&mut self.wanted_since);
        for peer in Vec::from_iter(self.traffic.keys().copied().filter(lacks_link)) {
            if room == 0 {
                break;
            }
            // A peer that was not wanted before costs a token. Without one, try again when the next is available.
            if !before.contains_key(&peer)
                && let Err(token_at) = self.own_budget.take(now)
            {
                self.review_by(token_at);
                continue;
            }
            if wanted.insert(peer) {
                room -= 1;
            }
        }

        for peer in wanted {
            let since = before.get(&peer).copied().unwrap_or(now);
            self.wanted_since.insert(peer, since);
            self.check_deadline(self.fails_at(since, connected.contains_key(&peer)), now);
            // The end with the lower name dials first. A host without a connection does not wait, because no peer knows of it.
            if peers.own_name() < peer
                || connected.is_empty()
                || self.check_deadline(since + self.stagger(peer, since), now)
            {
                self.to_dial.push(peer);
            }
        }

        let idle = self.traffic.values().map(|at| *at + IDLE_TIMEOUT);
        let expired = self
            .link_requests
            .values()
            .map(|at| *at + LINK_REQUEST_TIMEOUT);
        if let Some(expiry) = idle.chain(expired).min() {
            self.review_by(expiry);
        }
    }

    /// Chooses our neighbours in the backbone. During a pause no new link is made for it, because a later host would
    /// probably take that neighbour's place. A host that has lost a neighbour, or has none, does not wait.
    fn update_backbone(&mut self, peers: &PeerTable, members: &[PeerName], connected: &Connected) {
        let failed = &self.failed;
        let view = TableView { peers, failed };
        let mut wanted = HashRings::new(members).wanted_peers(peers.own_name(), &view);

        let is_intact = self.backbone.iter().all(|peer| members.contains(peer));
        if self.growth.is_paused(peers.len()) && is_intact && !connected.is_empty() {
            wanted.retain(|peer| connected.contains_key(peer));
            wanted.append(&mut self.backbone);
        }
        self.backbone = wanted;
    }

    /// Returns how long we wait for a peer with a lower name to dial us. `since` is when we began to want the link.
    fn stagger(&self, peer: PeerName, since: Instant) -> Duration {
        let is_awaited = self.has_traffic(peer) || self.link_requests.contains_key(&peer);
        if self.was_busy_since(since) && !is_awaited {
            BUSY_STAGGER
        } else {
            STAGGER
        }
    }

    /// Returns whether this host has been short of CPU time at or after `since`.
    fn was_busy_since(&self, since: Instant) -> bool {
        self.busy_at.is_some_and(|at| at >= since)
    }

    /// Finds the wanted peers that have failed to connect in time.
    fn update_failed(&mut self, connected: &Connected, now: Instant) {
        let has_failed = |(peer, since): &(&PeerName, &Instant)| {
            let link = connected.get(peer);
            let is_overdue = self.fails_at(**since, link.is_some()) <= now;
            // Load moves the deadline. A peer that has already missed it stays failed, so that its substitute stays wanted.
            let has_failed_before = self.failed.contains(peer) && self.was_busy_since(**since);
            link != Some(&true) && (is_overdue || has_failed_before)
        };
        let failed = self.wanted_since.iter().filter(has_failed);
        self.failed = failed.map(|(peer, _)| *peer).collect();
    }

    /// Returns when substitutes are tried for a peer that has been wanted from `since` on. The time starts again whenever this
    /// host is busy, because more handshakes would only delay the one that it waits for.
    fn fails_at(&self, since: Instant, is_connected: bool) -> Instant {
        let timeout = if is_connected {
            ESTABLISH_TIMEOUT
        } else {
            CONNECT_TIMEOUT
        };
        let busy_at = self.busy_at.filter(|at| *at >= since);
        let start = busy_at.map_or(since, |at| {
            at.min(since + BUSY_EXTENSION_MAX) + BUSY_STAGGER
        });
        start + timeout
    }
}

struct TableView<'a> {
    peers: &'a PeerTable,
    failed: &'a BTreeSet<PeerName>,
}

impl MemberView for TableView<'_> {
    fn has_failed(&self, peer: PeerName) -> bool {
        self.failed.contains(&peer)
    }

    fn is_dialled(&self, peer: PeerName) -> bool {
        self.peers.links_to(peer).any(|link| link.outbound)
    }

    fn neighbours(&self, peer: PeerName) -> Vec<PeerName> {
        let links = self
            .peers
            .get(peer)
            .into_iter()
            .flat_map(|entry| &entry.adjacencies);
        links
            .filter(|(name, link)| link.established && self.peers.is_backbone_member(**name))
            .map(|(name, _)| *name)
            .collect()
    }
}
