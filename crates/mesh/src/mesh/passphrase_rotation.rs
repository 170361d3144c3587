//! Tells every peer how far a passphrase rotation has got (docs/protocol/extensions.md).
//!
//! Each peer gives each of its passphrases a label: a random number that stands for the passphrase in messages.
//! Neighbours [compare](comparison) their passphrases, and for equal
//! ones both take the lower label. Each peer's labels are flooded in a [`Report`]. While no peer has a secondary
//! passphrase, nothing is sent.

mod comparison;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use wire::passphrase::{CHANNEL, Message, Report};
use wire::{LinkId, PeerName};

use super::outputs::Outputs;
use super::table::LinkTable;
use crate::MeshConfig;
use crate::keys::{KeySource, LinkSeed};
use crate::link::CONGESTED_BYTES;
use crate::peers::{PEERS_MAX, PeerTable};
use crate::rotation_progress::Reports;
use comparison::Comparer;

/// How long changes are collected before they are sent.
const BATCH: Duration = Duration::from_millis(50);
/// The delay before a congested link is tried again.
const CONGESTION_PAUSE: Duration = Duration::from_secs(1);
/// How long a report counts although the topology does not have its peer, which may arrive later.
const UNCONFIRMED_MAX: Duration = Duration::from_secs(60);
/// The most reports that are kept, including those of earlier incarnations.
const REPORTS_MAX: usize = 2 * PEERS_MAX;

/// A peer's name and incarnation.
type Key = (PeerName, u64);

/// The state of passphrase rotation that persists between inputs.
pub(super) struct RotationState {
    /// Our own report, once a rotation has needed one. It is also in `reports`.
    own: Option<Report>,
    /// The highest version of our report that an earlier process or other passphrases had.
    former_version: Option<u64>,
    pub(super) reports: Arc<Reports>,
    neighbours: BTreeMap<LinkId, Neighbour>,
    /// The number of connections when they were last looked at.
    connection_count: usize,
    due: Option<Instant>,
    /// The connections that are being [renewed](super::renewal), and when each ends.
    pub(super) draining: BTreeMap<LinkId, Instant>,
}

#[derive(Default)]
struct Neighbour {
    /// Whether the neighbour has been sent all reports during the current rotation.
    has_all_reports: bool,
    /// The reports that have yet to be sent to the neighbour.
    unsent: BTreeSet<Key>,
    comparer: Comparer,
}

impl RotationState {
    pub(super) fn new(has_secondary: bool, now: Instant) -> Self {
        Self {
            own: None,
            former_version: None,
            reports: Arc::default(),
            neighbours: BTreeMap::new(),
            connection_count: 0,
            due: has_secondary.then_some(now),
            draining: BTreeMap::new(),
        }
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.draining.values().copied().chain(self.due).min()
    }

    /// Returns whether our report says that the passphrases have changed places: the secondary is the former primary.
    pub(super) fn is_swapped(&self) -> bool {
        self.own.is_some_and(|report| report.is_swapped)
    }

    /// Notices that connections have come or gone.
    pub(super) fn follow(&mut self, links: &LinkTable, now: Instant) {
        if self.connection_count != links.connection_count() {
            self.connection_count = links.connection_count();
            self.note_links(now);
        }
    }

    pub(super) fn note_links(&mut self, now: Instant) {
        if self.own.is_some() || !self.neighbours.is_empty() {
            self.schedule(now + BATCH);
        }
    }

    fn schedule(&mut self, at: Instant) {
        self.due = self.due.into_iter().chain([at]).min();
    }

    /// Stores a report, and queues it for all neighbours but its sender.
    fn store(&mut self, report: Report, sender: Option<LinkId>, now: Instant) {
        let key = (report.name, report.uid);
        let reports = Arc::make_mut(&mut self.reports);
        reports.by_peer.insert(key, (report, now));
        reports.changed_at = Some(now);
        let others = self
            .neighbours
            .iter_mut()
            .filter(|(link, _)| Some(**link) != sender);
        for (_, neighbour) in others {
            neighbour.unsent.insert(key);
        }
    }
}

/// A view of the mesh that runs passphrase rotation. It neither opens nor closes links.
pub(super) struct Rotation<'a> {
    pub(super) config: &'a MeshConfig,
    pub(super) state: &'a mut RotationState,
    pub(super) peers: &'a PeerTable,
    pub(super) links: &'a mut LinkTable,
    pub(super) keys: &'a mut KeySource,
    pub(super) outputs: &'a mut Outputs,
}

impl Rotation<'_> {
    /// Asks the neighbours to resend their reports after a handover.
    pub(super) fn resume(&mut self, now: Instant) {
        for link in self.encrypted_weft_links() {
            self.send(link, &Message::Hello);
        }
        self.state.note_links(now);
    }

    /// Discards the labels and comparisons, because our passphrases have changed.
    pub(super) fn start_epoch(&mut self, now: Instant) {
        let version = self.state.own.take().map(|own| own.version);
        self.state.former_version = self.state.former_version.max(version);
        for neighbour in self.state.neighbours.values_mut() {
            neighbour.comparer.restart();
        }
        self.state.schedule(now);
    }

    pub(super) fn receive(&mut self, link: LinkId, source: PeerName, payload: &[u8], now: Instant) {
        if !self.is_encrypted_weft_link(link) || self.links.remote(link) != Some(source) {
            return;
        }
        let message = match Message::decode(payload) {
            Ok(Some(message)) => message,
            Ok(None) => return,
            Err(error) => {
                return self.links.log_unexpected_message(
                    link,
                    &format!("ignoring a message about passphrases: {error}"),
                );
            }
        };

        let neighbour = self.state.neighbours.entry(link).or_default();
        match message {
            // A new process has taken over the neighbour's end in an upgrade or reload, and knows no reports.
            Message::Hello => {
                neighbour.has_all_reports = false;
                // Send it the report that its old process published, even if the rotation is over. It needs that
                // report's version to replace it with a higher one.
                neighbour
                    .unsent
                    .insert((source, self.links.ready(link).features.uid));
            }
            Message::Reports(reports) => {
                for report in reports {
                    self.merge(link, report, now);
                }
            }
            Message::Request | Message::Offer(_) | Message::Answer(..) | Message::Confirm(..) => {
                if let Some(reply) = neighbour.comparer.receive(message, link.is_outbound()) {
                    self.send(link, &reply);
                }
            }
        }

        self.state.schedule(now + BATCH);
    }

    fn merge(&mut self, link: LinkId, report: Report, now: Instant) {
        let key = (report.name, report.uid);
        let order = |report: &Report| (report.version, report.epoch);
        let known = self
            .state
            .reports
            .by_peer
            .get(&key)
            .map(|(known, _)| order(known));

        if known > Some(order(&report)) {
            // The sender has an outdated report, so send it ours.
            self.state
                .neighbours
                .entry(link)
                .or_default()
                .unsent
                .insert(key);
        } else if known == Some(order(&report)) {
            // The sender has it too.
        } else if key == (self.config.name, self.peers.own().uid) {
            // The neighbour has a report of ours that outranks the current one, as after a handover. Publish a newer one.
            self.state.former_version = self.state.former_version.max(Some(report.version));
        } else if known.is_some() || self.make_room() {
            self.state.store(report, Some(link), now);
        }
    }

    fn make_room(&mut self) -> bool {
        let has_room = |state: &RotationState| state.reports.by_peer.len() < REPORTS_MAX;
        if !has_room(self.state) {
            let peers = self.peers;
            let reports = Arc::make_mut(&mut self.state.reports);
            reports.by_peer.retain(|key, _| is_present(peers, key));
            for neighbour in self.state.neighbours.values_mut() {
                neighbour
                    .unsent
                    .retain(|key| reports.by_peer.contains_key(key));
            }
        }
        has_room(self.state)
    }

    /// Updates our report, and sends the reports and comparison steps that are due.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        self.state.due = None;
        let links = self.encrypted_weft_links();
        self.state.neighbours.retain(|link, _| links.contains(link));

        let own_key = (self.config.name, self.peers.own().uid);
        let peers = self.peers;
        let live = self.state.reports.by_peer.iter();
        let live =
            live.filter(|(key, (_, at))| is_present(peers, key) || now < *at + UNCONFIRMED_MAX);
        let live =
            BTreeMap::from_iter(live.map(|(key, (report, _))| (*key, report.secondary.is_some())));
        let is_active = self.config.secondary.is_some()
            || live
                .iter()
                .any(|(key, has_secondary)| *has_secondary && *key != own_key);

        if is_active || self.state.own.is_some() || self.state.former_version.is_some() {
            for link in links {
                self.state.neighbours.entry(link).or_default();
            }
            self.update_own(now);
        }

        for link in Vec::from_iter(self.state.neighbours.keys().copied()) {
            let neighbour = self.state.neighbours.entry(link).or_default();
            if is_active && !neighbour.has_all_reports {
                neighbour.unsent.extend(live.keys().chain([&own_key]));
                neighbour.comparer.ask();
            }
            neighbour.has_all_reports = is_active;
            self.send_pending(link, now);
        }
    }

    /// Updates our own report, and publishes it if it has changed.
    ///
    /// The report names each passphrase by a label: a random number that reveals nothing about it. If a neighbour has
    /// the same passphrase, both take the lower label, so that equal passphrases end up with equal labels.
    fn update_own(&mut self, now: Instant) {
        let mut own = self.state.own.unwrap_or_else(|| {
            let mut random_number = || {
                let (_secret, number) = draw(self.keys);
                number
            };
            Report {
                name: self.config.name,
                uid: self.peers.own().uid,
                version: 0,
                epoch: random_number(),
                primary: random_number(),
                secondary: self.config.secondary.as_ref().map(|_| random_number()),
                // Whether the two passphrases have changed places, so that the secondary is the former primary.
                is_swapped: self
                    .config
                    .secondary
                    .as_ref()
                    .is_some_and(|secondary| secondary.is_swapped),
                has_mismatch: false,
            }
        });

        own.has_mismatch = false;
        for (link, neighbour) in &self.state.neighbours {
            let features = &self.links.ready(*link).features;
            if let Some((theirs, _)) = self
                .state
                .reports
                .by_peer
                .get(&(features.name, features.uid))
            {
                neighbour.comparer.apply(&mut own, theirs);
            }
        }

        let former = self.state.former_version.take();
        if self.state.own != Some(own) || former.is_some() {
            own.version = own.version.max(former.unwrap_or(0)).saturating_add(1);
            self.state.own = Some(own);
            self.state.store(own, None, now);
        }
    }

    /// Sends a neighbour the reports that it lacks, and then takes the next step of the comparison.
    fn send_pending(&mut self, link: LinkId, now: Instant) {
        if self
            .links
            .get(link)
            .is_some_and(|link| link.unflushed_bytes > CONGESTED_BYTES)
        {
            return self.state.schedule(now + CONGESTION_PAUSE);
        }

        let RotationState {
            own,
            reports,
            neighbours,
            ..
        } = &mut *self.state;
        let Neighbour {
            unsent, comparer, ..
        } = neighbours.entry(link).or_default();
        let unsent = std::mem::take(unsent).into_iter();
        let unsent = Vec::from_iter(unsent.filter_map(|key| Some(reports.by_peer.get(&key)?.0)));

        let terms = own.map(|own| comparison::Terms {
            config: self.config,
            epoch: own.epoch,
            link_uid: self.links.ready(link).uid,
            is_dialler: link.is_outbound(),
        });
        let step = terms.and_then(|terms| comparer.step(&terms, self.keys, now));
        if let Some(at) = comparer.due().filter(|_| own.is_some()) {
            self.state.schedule(at);
        }

        if !unsent.is_empty() {
            self.send(link, &Message::Reports(unsent));
        }
        if let Some(message) = step {
            self.send(link, &message);
        }
    }

    /// Returns whether a link is a connection to a Weft peer with a passphrase.
    fn is_encrypted_weft_link(&self, link: LinkId) -> bool {
        self.links.find_ready(link).is_some_and(|ready| {
            ready.is_connection && ready.between_weft_peers && ready.is_encrypted
        })
    }

    fn encrypted_weft_links(&self) -> BTreeSet<LinkId> {
        let all = self.links.connections().map(|(_, link)| link);
        all.filter(|link| self.is_encrypted_weft_link(*link))
            .collect()
    }

    fn send(&mut self, link: LinkId, message: &Message) {
        let from = (self.config.name, CHANNEL);
        self.links
            .send_to_neighbour(link, from, message.encode(), self.outputs);
    }
}

fn is_present(peers: &PeerTable, (name, uid): &Key) -> bool {
    peers.get(*name).is_some_and(|peer| peer.uid == *uid)
}

/// Returns a secret and a public random value. No fresh seed is needed: the state of the key source is secret, and
/// the seed of every link has been mixed into it.
fn draw(keys: &mut KeySource) -> (zeroize::Zeroizing<[u8; 32]>, u64) {
    keys.next_key(LinkSeed([0; 32].into()))
}
