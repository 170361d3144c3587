//! The life cycle of links: handshake, admission as a connection, and closing (docs/protocol/mesh.md 3.5 and 6).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use tracing::{debug, info};
use wire::handshake::{Features, WeftFeature};
use wire::message::Message;
use wire::quote::{printable, quote};
use wire::reach::{Interest, SPARSE};
use wire::{LinkId, PeerName, canonical};

use super::dials::Dials;
use super::duplicate_links::{Superseded, Survivor};
use super::duplicate_peers::DuplicateDetector;
use super::listing::UNUSED;
use super::name_claim::NameClaim;
use super::outputs::Outputs;
use super::table::LinkTable;
use super::topology::Topology;
use crate::dial_scheduler::{Attempt, CloseReason, ExpectedPeer};
use crate::failure::{Cause, FULL_THERE};
use crate::keys::{KeySource, LinkSeed};
use crate::link::handshake::{Handshake, HandshakeOutcome, HandshakeParams, VERSION_3};
use crate::link::{
    Admission, DELTA, Link, PROOF_DEADLINE, PendingRejection, Phase, READ_DEADLINE, ReadyLink,
};
use crate::peers::{Adjacency, PEERS_MAX, peer_label};
use crate::{Connection, MeshConfig, MeshOutput};

/// The limit on inbound handshakes in progress. The oldest is closed for a new one.
pub(super) const INBOUND_HANDSHAKES_MAX: usize = 256;
/// The limit on rejected links that stay open to be told why.
pub(super) const REJECTIONS_MAX: usize = 16;
/// How long a rejected link stays open: longer than its other end waits before it announces its changed entry.
const REJECTION_LINGER: Duration = Duration::from_secs(2);
/// Format version of the `Weft` feature we send.
const WEFT_FEATURE_VERSION: u32 = 1;

/// A view of the mesh that opens and closes links. Gossip learns of changes from its methods' return values.
pub(super) struct Links<'a> {
    pub(super) config: &'a MeshConfig,
    pub(super) topology: &'a mut Topology,
    pub(super) table: &'a mut LinkTable,
    pub(super) dials: &'a mut Dials,
    pub(super) duplicates: &'a mut DuplicateDetector,
    pub(super) claim: &'a mut NameClaim,
    pub(super) superseded: &'a mut Superseded,
    pub(super) keys: &'a mut KeySource,
    pub(super) rng: &'a mut StdRng,
    pub(super) outputs: &'a mut Outputs,
}

/// The state of a link after it has processed bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LinkProgress {
    /// The handshake or name check continues, or the link has closed.
    Pending,
    /// The link was already ready, or carries no gossip. It may have messages.
    Messages,
    /// It became our connection to a peer.
    Joined {
        /// Whether what we know may be news to that peer.
        is_news: bool,
    },
    /// The link is rejected, and stays briefly to be told who has its name.
    Rejected,
    /// It is refused at the connection limit, and stays a moment to be told of the other peers.
    RejectedAtLimit,
}

/// Why a connection did not become one of ours.
struct Refused {
    reason: CloseReason,
    error: String,
    /// Whether another live machine has its name. The link then stays briefly to learn that.
    is_duplicate: bool,
}

impl From<String> for Refused {
    fn from(error: String) -> Self {
        Self {
            reason: CloseReason::Ordinary,
            error,
            is_duplicate: false,
        }
    }
}

impl Links<'_> {
    /// Starts the handshake on a TCP connection that the shell has accepted.
    pub(super) fn accept(
        &mut self,
        id: LinkId,
        (local, remote): (SocketAddr, SocketAddr),
        seed: LinkSeed,
        now: Instant,
    ) {
        assert!(
            !id.is_outbound(),
            "the shell numbers accepted links as inbound"
        );
        assert!(self.table.get(id).is_none(), "link numbers are used once");
        let is_new = |(id, link): &(LinkId, &Link)| !id.is_outbound() && link.ready().is_none();
        let strangers = || self.table.iter().filter(is_new);
        if strangers().count() >= INBOUND_HANDSHAKES_MAX {
            let oldest = strangers().next().map(|(id, _)| id);
            let oldest = oldest.expect("there are that many");
            let error = "too many connections in handshake";
            self.end(oldest, error, CloseReason::Ordinary, now);
        }
        let addresses = (canonical(local), canonical(remote));
        let params = self.params(id, addresses.1, seed, false, now);
        self.start(id, addresses, ExpectedPeer::Any, params, now);
        let conn = self.table.label(id);
        info!(%conn, "connection accepted");
    }

    /// Starts the handshake on a link whose dial has succeeded.
    pub(super) fn connected(
        &mut self,
        id: LinkId,
        local: SocketAddr,
        seed: LinkSeed,
        now: Instant,
    ) {
        let with_secondary = self.dials.is_with_secondary(id);
        let Some(attempt) = self.dials.take(id) else {
            debug!(link = id.number(), "nobody asked for this dial");
            self.outputs.push(MeshOutput::Close { link: id });
            return;
        };
        self.dials
            .answered(attempt.address, now, self.rng, self.outputs);
        self.dials.await_header(id, now);
        // Everybody is told the address that was dialled, and its target is found by it.
        let addresses = (canonical(local), attempt.address);
        let params = self.params(id, addresses.1, seed, with_secondary, now);
        self.start(id, addresses, attempt.expected, params, now);
    }

    /// Removes a link that ended with end of file (`EOF`) or an error.
    pub(super) fn closed(&mut self, id: LinkId, error: &str, reason: CloseReason, now: Instant) {
        let Some(link) = self.table.get(id) else {
            return;
        };
        if let Some(limit) = link.ready().and_then(|it| it.reached_limit) {
            return self.forget(
                id,
                &format!("{FULL_THERE} ({limit})"),
                CloseReason::ConnLimit,
                now,
            );
        }
        let unwanted = link.ready().filter(|it| {
            it.is_connection && it.is_established && it.listing.interest() == Interest::None
        });
        if unwanted.is_some() {
            return self.forget(id, UNUSED, CloseReason::Unused, now);
        }
        let (error, reason) = match &link.rejection {
            Some(rejection) => (rejection.error.clone(), rejection.reason),
            None if self.duplicates.duplicate_peer().is_some() => {
                let error = link.close_error_text(error);
                let error = format!("{error}; another machine has our peer name");
                // Displacing each other every second would keep the whole mesh busy.
                if self.duplicates.is_past_notice(now) {
                    (error, CloseReason::NameCollision)
                } else {
                    (error, CloseReason::Ordinary)
                }
            }
            None => (link.close_error_text(error), reason),
        };
        let is_by_secondary = link
            .passphrase
            .as_ref()
            .and_then(|id| self.config.is_secondary(id))
            == Some(true);
        let reason = match link
            .ready()
            .filter(|it| it.is_connection && is_by_secondary)
        {
            // The other end has probably removed that passphrase. A connection that it refuses is not dialled in a loop.
            Some(connection)
                if reason == CloseReason::Ordinary && self.dials.scheduler.has_lasted(id, now) =>
            {
                CloseReason::PassphraseRemoved(connection.remote())
            }
            Some(_) | None => reason,
        };
        self.forget(id, &error, reason, now);
    }

    /// Records whether a connection's tunnel works. Returns whether that changes our entry.
    pub(super) fn set_established(&mut self, id: LinkId, established: bool, now: Instant) -> bool {
        let remote = self.table.remote(id);
        let remote = remote.filter(|remote| self.table.connection_to(*remote) == Some(id));
        let Some(remote) = remote else {
            debug!(link = id.number(), "Cannot set unknown connection active");
            return false;
        };
        let ready = self.table.ready_mut(id);
        if std::mem::replace(&mut ready.is_established, established) == established {
            return false;
        }
        ready.blocked_at = (!established).then_some(now);
        let conn = self.table.label(id);
        if established {
            info!(%conn, "connection fully established");
        } else {
            info!(%conn, "connection carries no traffic for now");
        }
        self.topology.request_routes(now);
        if self.topology.is_sparse {
            self.dials.sparse.review_by(now);
        }
        let peers = &mut self.topology.peers;
        let Some(adjacency) = peers.own().adjacencies.get(&remote).cloned() else {
            return false;
        };
        peers.change_own().set_adjacency(
            remote,
            Adjacency {
                established,
                ..adjacency
            },
        );
        self.topology.use_directly(remote, now);
        self.topology.announce_soon(now);
        true
    }

    /// Ends links that were silent too long, sends heartbeats.
    pub(super) fn tend(&mut self, now: Instant) {
        self.time_out(self.table.overdue(now), now);
        self.table.send_heartbeats(now, self.outputs);
    }

    /// Cancels unanswered attempts, to free their slots for waiting targets.
    pub(super) fn make_room(&mut self, now: Instant) {
        let mute = self.dials.give_up(now, self.rng, self.outputs);
        self.time_out(mute, now);
    }

    fn time_out(&mut self, links: Vec<LinkId>, now: Instant) {
        for id in links {
            let link = self.table.get(id);
            let link = link.expect("ending one link leaves the others");
            let (error, reason) = match &link.rejection {
                Some(rejection) => (rejection.error.clone(), rejection.reason),
                None => (
                    link.close_error_text(&link.timeout_text()),
                    CloseReason::Ordinary,
                ),
            };
            self.end(id, &error, reason, now);
        }
    }

    /// Asks the shell for the connections the scheduler wants.
    pub(super) fn dial(&mut self, now: Instant) {
        self.dials.scheduler.restriction = self.restriction();
        for attempt in self
            .dials
            .scheduler
            .take_due_attempts(&self.topology.peers, now)
        {
            let conn = format!("->[{}]", attempt.address);
            info!(%conn, "attempting connection");
            match self.check_room() {
                Ok(()) => self.dials.start(attempt, now, self.outputs),
                Err(error) => self
                    .dials
                    .note_failure(attempt.address, &error, now, self.rng),
            }
        }
    }

    /// Processes bytes from a link. They need not end at a message boundary.
    pub(super) fn push(&mut self, id: LinkId, bytes: &[u8], now: Instant) -> LinkProgress {
        let Some(link) = self.table.get_mut(id) else {
            return LinkProgress::Pending;
        };
        let expected = link.expected;
        let handshake = match &mut link.phase {
            Phase::ReadyLink(ready) => {
                ready.session.push(bytes);
                if ready.admission == Admission::Held {
                    self.limit_held(id, now);
                }
                self.limit_unread(id, now);
                return LinkProgress::Messages;
            }
            Phase::Handshake(handshake) => handshake,
        };
        let (awaited_header, awaited_proof) = (handshake.awaits_header(), handshake.awaits_proof());
        let progress = handshake.push(bytes);
        let output = handshake.take_output();
        if awaited_header && !handshake.awaits_header() {
            self.dials.stop_awaiting(id);
            link.deadline = now + READ_DEADLINE;
        }
        if !awaited_proof && handshake.awaits_proof() {
            link.deadline = now + PROOF_DEADLINE;
            self.table.due_at(now + PROOF_DEADLINE);
        }
        self.table.send(id, output, self.outputs);
        match progress {
            Ok(None) => LinkProgress::Pending,
            Ok(Some(outcome)) => self.finish_handshake(id, outcome, now),
            Err(error) => {
                // A stranger at a private address says nothing about this network's passphrase.
                let is_wrong = error.is_wrong_passphrase() && !expected.is_from_introduction();
                self.dials.wrong_passphrases += u64::from(is_wrong);
                let remedy = error.remedy().map(|remedy| format!(": {remedy}"));
                let error = format!("{error}{}", remedy.unwrap_or_default());
                self.end(id, &error, CloseReason::Ordinary, now);
                LinkProgress::Pending
            }
        }
    }

    /// Ends the links whose passphrase this host no longer has. Returns those that were connections, with their peers.
    pub(super) fn end_outdated(&mut self, now: Instant) -> Vec<(LinkId, PeerName)> {
        let is_removed = |id: &Arc<str>| self.config.is_secondary(id).is_none();
        let outdated = self
            .table
            .iter()
            .filter(|(_, link)| link.passphrase.as_ref().is_some_and(is_removed));
        let peer = |link: &Link| {
            link.ready()
                .filter(|it| it.is_connection)
                .map(ReadyLink::remote)
        };
        let outdated = Vec::from_iter(outdated.map(|(id, link)| (id, peer(link))));
        for &(id, peer) in &outdated {
            let reason = peer.map_or(CloseReason::Ordinary, CloseReason::PassphraseRemoved);
            self.end(
                id,
                "this host no longer has the passphrase of the connection",
                reason,
                now,
            );
        }
        outdated
            .into_iter()
            .filter_map(|(id, peer)| Some((id, peer?)))
            .collect()
    }

    /// Ends a link from our side.
    pub(super) fn end(&mut self, id: LinkId, error: &str, reason: CloseReason, now: Instant) {
        if self.table.get(id).is_some() {
            self.forget(id, error, reason, now);
            self.outputs.push(MeshOutput::Close { link: id });
        }
    }

    fn start(
        &mut self,
        id: LinkId,
        addresses: (SocketAddr, SocketAddr),
        expected: ExpectedPeer,
        params: HandshakeParams,
        now: Instant,
    ) {
        let mut handshake = Handshake::new(params);
        let header = handshake.take_output();
        let link = Link::new(addresses, expected, handshake, now);
        self.table.insert(id, link);
        self.table.send(id, header, self.outputs);
    }

    /// Returns our handshake parameters for a new link.
    fn params(
        &mut self,
        id: LinkId,
        remote: SocketAddr,
        seed: LinkSeed,
        with_secondary: bool,
        now: Instant,
    ) -> HandshakeParams {
        let config = self.config;
        let own = self.topology.peers.own();
        let versions = config.versions();
        let mut capabilities = announced_words(config);
        capabilities.push(self.claim.age(now).word());
        capabilities.extend(self.topology.is_sparse.then(|| SPARSE.to_owned()));
        capabilities.sort_unstable();
        let weft = WeftFeature {
            version: WEFT_FEATURE_VERSION,
            capabilities,
        };
        let (key_seed, conn_id) = self.keys.draw(seed);
        HandshakeParams {
            versions,
            features: Features {
                name: config.name,
                nickname: own.nickname.clone(),
                uid: own.uid,
                conn_id,
                short_id: self.topology.peers.own_short_id(),
                trusted: config.trusts(remote.ip()),
                overlays: (!config.overlays.is_empty()).then(|| config.overlays.clone()),
                public_key: None,
                weft: config.announce_weft.then_some(weft),
            },
            password: config.credentials(with_secondary).cloned(),
            key_seed,
            outbound: id.is_outbound(),
        }
    }

    /// Runs the checks between the handshake and the first message (docs/protocol/mesh.md 3.5).
    fn finish_handshake(
        &mut self,
        id: LinkId,
        outcome: HandshakeOutcome,
        now: Instant,
    ) -> LinkProgress {
        let link = self.table.get_mut(id);
        let link = link.expect("the caller has just used it");
        self.dials.rejections.forget(link.remote);
        let name = outcome.features.name;
        if let ExpectedPeer::Exactly(meant) = link.expected
            && meant != name
        {
            let error = format!("expected {meant} at this address, but found {name}");
            self.end(id, &error, CloseReason::Ordinary, now);
            return LinkProgress::Pending;
        }
        let known = self.topology.peers.get(name);
        if known.is_none() && !link.expected.admits_unknown(name) {
            let error = format!("Found unknown remote name: {name} at {}", link.remote);
            self.end(id, &error, CloseReason::Ordinary, now);
            return LinkProgress::Pending;
        }
        self.topology.peers.hold(&outcome.features);
        link.deadline = now + READ_DEADLINE;
        let mut ready = ReadyLink::new(outcome, now);
        ready.punched_port = self.dials.searches.punched(name, link.remote);
        link.phase = Phase::ReadyLink(Box::new(ready));
        if let Err(refused) = self.check_identity(id) {
            if refused.is_duplicate {
                self.handle_duplicate_peer(id, now);
                return self.refuse(id, refused, now);
            }
            self.end_with_twin(id, &refused, now);
            return LinkProgress::Pending;
        }
        self.screen(id, now)
    }

    /// Makes a link whose peer name is not in dispute a connection, unless something else is wrong with it.
    pub(super) fn admit(&mut self, id: LinkId, now: Instant) -> LinkProgress {
        let (link, conn) = (self.table.ready(id), self.table.label(id));
        let (name, version) = (link.remote(), link.version);
        let known = self.topology.peers.get(name);
        let is_restarted = known.is_some_and(|known| known.uid != link.features.uid);
        info!(%conn, "connection ready; using protocol version {version}");
        if let Err(refused) = self.add_connection(id, now) {
            return self.refuse(id, refused, now);
        }
        if !self.table.ready(id).listing.is_listed {
            info!(%conn, "connection added");
            return LinkProgress::Messages;
        }
        let is_new = !self.topology.has_established_route(name);
        match (is_new, is_restarted) {
            (true, _) => info!(%conn, "connection added (new peer)"),
            (false, true) => info!(%conn, "connection added (restarted peer)"),
            (false, false) => info!(%conn, "connection added"),
        }
        LinkProgress::Joined {
            is_news: is_new || is_restarted,
        }
    }

    /// Closes a link: at once, or after a delay for a duplicate peer or a newcomer at the connection limit.
    fn refuse(&mut self, id: LinkId, refused: Refused, now: Instant) -> LinkProgress {
        let Refused {
            reason,
            error,
            is_duplicate,
        } = refused;
        let is_visitor = reason == CloseReason::ConnLimit && self.is_newcomer(id);
        if is_visitor {
            self.note_visit(id);
        }
        if !(is_duplicate || is_visitor) {
            self.end(id, &error, reason, now);
            return LinkProgress::Pending;
        }
        // The delay lets the other end read the reason: the entry of another incarnation with its name.
        if !self.end_soon(id, error, reason, now) {
            return LinkProgress::Pending;
        }
        if is_visitor {
            LinkProgress::RejectedAtLimit
        } else {
            LinkProgress::Rejected
        }
    }

    /// Ends a link after a moment, or at once if too many are waiting for that. Returns whether it is still there.
    pub(super) fn end_soon(
        &mut self,
        id: LinkId,
        error: String,
        reason: CloseReason,
        now: Instant,
    ) -> bool {
        let is_leaving = |(_, link): &(LinkId, &Link)| link.rejection.is_some();
        if self.table.iter().filter(is_leaving).count() >= REJECTIONS_MAX {
            self.end(id, &error, reason, now);
            return false;
        }
        let link = self.table.get_mut(id);
        let link = link.expect("the caller has just used it");
        link.rejection = Some(PendingRejection { error, reason });
        link.deadline = now + REJECTION_LINGER;
        let due = link.due();
        self.table.due_at(due);
        true
    }

    /// Ends a link, and if it leads to ourselves its other end too: else whichever end is told of a
    /// closed connection first would not learn why, and dial again.
    fn end_with_twin(&mut self, id: LinkId, refused: &Refused, now: Instant) {
        let their_conn_id = self.table.ready(id).features.conn_id;
        self.end(id, &refused.error, refused.reason, now);
        let is_twin = |link: &Link| match &link.phase {
            Phase::Handshake(handshake) => handshake.conn_id() == their_conn_id,
            Phase::ReadyLink(_) => false,
        };
        let twin = self.table.iter().find(|(_, link)| is_twin(link));
        let twin = twin.map(|(id, _)| id);
        if let Some(twin) = twin.filter(|_| refused.reason == CloseReason::SelfConnection) {
            self.end(twin, &refused.error, refused.reason, now);
        }
    }

    fn check_identity(&self, id: LinkId) -> Result<(), Refused> {
        let ready = self.table.ready(id);
        let theirs = &ready.features;
        if theirs.name != self.config.name {
            return Ok(());
        }
        if !ready.is_name_authentic() {
            return Err(format!(
                "a peer with an old protocol version has our name {}",
                theirs.name
            )
            .into());
        }
        let own = self.topology.peers.own();
        if theirs.uid == own.uid {
            let error = "cannot connect to ourself".to_owned();
            return Err(Refused {
                reason: CloseReason::SelfConnection,
                error,
                is_duplicate: false,
            });
        }
        let local = quote(&peer_label(self.config.name, &own.nickname));
        let remote = quote(&peer_label(theirs.name, &theirs.nickname));
        let error = format!("local {local} and remote {remote} peer names collision");
        Err(Refused {
            reason: CloseReason::NameCollision,
            error,
            is_duplicate: true,
        })
    }

    /// Makes a ready link one of our connections, unless it is a duplicate or exceeds the limit.
    fn add_connection(&mut self, id: LinkId, now: Instant) -> Result<(), Refused> {
        self.check_overlays(id)?;
        let name = self.table.ready(id).remote();
        match self.table.connection_to(name) {
            Some(old) => {
                if [old, id].map(|it| self.table.ready(it).listing.is_listed) == [false, true] {
                    self.find_room(id, now)?;
                }
                self.settle_duplicate(old, id, now)?;
            }
            None => self.find_room(id, now)?,
        }
        let connection = Box::new(self.join(id, now));
        self.outputs.push(MeshOutput::ConnectionAdded(connection));
        Ok(())
    }

    /// Makes a ready link our connection to a peer that has none. Returns its description for the overlay.
    pub(super) fn join(&mut self, id: LinkId, now: Instant) -> Connection {
        let name = self.table.ready(id).remote();
        let link = self.table.get(id).expect("the caller has just used it");
        self.dials
            .scheduler
            .connection_created(id, link.remote, now);
        self.table.join(name, id);
        if self.table.ready(id).listing.is_listed {
            self.list(id, now);
        } else {
            self.topology.peers.release(name);
            self.topology.collect_soon(now);
            self.dials.sparse.review_by(now);
        }
        self.dials.request_scan();
        self.describe(id)
    }

    /// There is a connection to the peer of a new link: ends one of the two.
    fn settle_duplicate(&mut self, old: LinkId, new: LinkId, now: Instant) -> Result<(), Refused> {
        let table = &mut *self.table;
        let name = table.ready(new).remote();
        let peers = &self.topology.peers;
        let labels = (peers.label(name), peers.label(self.config.name));
        let error = format!("Multiple connections to {} added to {}", labels.0, labels.1);
        let old_link = table.get(old).expect("our connections have links");
        match self.superseded.judge(old_link, table.ready(new), now) {
            Survivor::New => {
                // The next review decides about the new link. Until then it keeps the place of the old one in our entry.
                table.ready_mut(new).listing.is_listed |= table.ready(old).listing.is_listed;
                self.replace(old, &error, now);
                Ok(())
            }
            Survivor::Old => {
                // If the old link is dead, this provokes a TCP reset.
                table.send_message(old, &Message::Heartbeat, self.outputs);
                let uids = [old, new].map(|id| table.ready(id).features.uid);
                Err(Refused {
                    is_duplicate: table.ready(new).is_name_authentic() && uids[0] != uids[1],
                    ..error.into()
                })
            }
            Survivor::Neither => {
                self.end(old, &error, CloseReason::Ordinary, now);
                Err(error.into())
            }
        }
    }

    /// Refuses a link beyond the connection limit, unless it is worth another.
    fn find_room(&mut self, id: LinkId, now: Instant) -> Result<(), Refused> {
        let room = if self.table.ready(id).listing.is_listed {
            self.check_limit()
        } else {
            self.check_room()
        };
        let Err(error) = room else {
            return Ok(());
        };
        let is_able = self.table.ready(id).understands(wire::reach::CAPABILITY);
        if is_able && self.evict_for(id, now) {
            return Ok(());
        }
        self.note_turned_away(id, now);
        if !is_able {
            return Err(error.into());
        }
        self.say_full(id);
        Err(Refused {
            reason: CloseReason::ConnLimit,
            ..error.into()
        })
    }

    fn check_overlays(&self, id: LinkId) -> Result<(), Refused> {
        let ours = &self.config.overlays;
        let in_common = match &self.table.ready(id).features.overlays {
            Some(theirs) => ours.is_empty() || ours.iter().any(|name| theirs.contains(name)),
            None => ours.is_empty() || ours.iter().any(|name| name == "sleeve"),
        };
        let error = || Refused::from("no overlays in common with peer".to_owned());
        in_common.then_some(()).ok_or_else(error)
    }

    /// Returns what the overlay is told, once.
    fn describe(&mut self, id: LinkId) -> Connection {
        let ready = self.table.get_mut(id).and_then(Link::ready_mut);
        let key = ready.and_then(|ready| ready.key.take());
        let link = self.table.get(id).expect("only called for live links");
        let ready = self.table.ready(id);
        Connection {
            link: id,
            remote: ready.remote(),
            remote_nickname: printable(&ready.features.nickname),
            local_address: link.local,
            remote_address: link.remote,
            uid: ready.uid,
            data_key: key.filter(|_| ready.encrypts_data()),
            link_encrypted: ready.is_encrypted,
            features: Features::clone(&ready.features),
            punched_port: ready.punched_port,
        }
    }

    /// Ends an old connection to a peer whose new one takes its place in our entry.
    fn replace(&mut self, id: LinkId, error: &str, now: Instant) {
        let link = self.drop_link(id, error, CloseReason::Ordinary, now);
        let ready = link.ready();
        let ready = ready.expect("only connections are replaced");
        if ready.listing.is_listed {
            self.topology.peers.release(ready.remote());
        }
        self.topology.request_routes(now);
        self.outputs.push(MeshOutput::Close { link: id });
    }

    /// Removes a closed link, and the state that depends on it.
    fn forget(&mut self, id: LinkId, error: &str, reason: CloseReason, now: Instant) {
        let link = self.drop_link(id, error, reason, now);
        self.dials.request_scan();
        let Some(ready) = link.ready() else {
            return;
        };
        let remote = ready.remote();
        let topology = &mut *self.topology;
        if !ready.is_connection {
            topology.peers.release(remote);
            // Its handshake may have left an entry nobody needs.
            if topology.peers.len() > PEERS_MAX {
                topology.collect(now, self.rng, self.outputs);
            }
            topology.collect_soon(now);
            return;
        }
        let listed = self.table.leave(remote);
        assert_eq!(
            listed,
            Some(id),
            "a connection is listed until it is dropped"
        );

        let conn = link.label();
        info!(%conn, "connection deleted");
        topology.request_routes(now);
        if ready.listing.is_listed {
            topology.peers.release(remote);
            self.unlist(remote, now);
            self.note_loss(id, &link, now);
            self.topology.collect(now, self.rng, self.outputs);
        }
    }

    fn drop_link(&mut self, id: LinkId, error: &str, reason: CloseReason, now: Instant) -> Link {
        let link = self.table.remove(id).expect("the caller has just seen it");
        let conn = link.label();
        self.dials.stop_awaiting(id);
        let is_refused = id.is_outbound()
            && link.ready().is_none()
            && Cause::of(error) == Some(Cause::WrongPassphrase);
        let is_by_primary = || {
            link.passphrase
                .as_ref()
                .and_then(|id| self.config.is_secondary(id))
                == Some(false)
        };
        if is_refused && self.config.secondary.is_some() && is_by_primary() {
            info!(%conn, "the peer refused the primary passphrase; trying the secondary");
            let attempt = Attempt {
                address: link.remote,
                expected: link.expected,
            };
            self.dials.retry_with_secondary(attempt, now, self.outputs);
            return link;
        }
        match link.ready() {
            None => info!(%conn, error, "connection shutting down due to error during handshake"),
            Some(_) if reason == CloseReason::Unused => info!(%conn, "connection closing: {error}"),
            Some(_) => info!(%conn, error, "connection shutting down due to error"),
        }
        if link.ready().is_some_and(|ready| ready.is_connection) {
            self.outputs
                .push(MeshOutput::ConnectionRemoved { link: id });
        }
        if !id.is_outbound() && link.ready().is_none() {
            self.dials.rejections.record(link.remote, error, now);
        }
        if let (ExpectedPeer::Exactly(peer), None) = (link.expected, link.ready()) {
            // It is no target. A simultaneous open can fail for other reasons than a stranger.
            if self.dials.searches.punched(peer, link.remote).is_none() {
                self.dials.searches.note_wrong_peer(peer, link.remote.ip());
            }
            return link;
        }
        let scheduler = &mut self.dials.scheduler;
        scheduler.connection_ended(id, link.remote, reason, error, now, self.rng);
        link
    }
}

/// Returns the capabilities that our handshakes announce, sorted.
pub(super) fn announced_words(config: &MeshConfig) -> Vec<String> {
    let mut words = config.weft_capabilities.clone();
    words.extend([DELTA, wire::reach::CAPABILITY].map(str::to_owned));
    words.extend((config.versions().max == 3).then(|| VERSION_3.to_owned()));
    words.sort_unstable();
    words
}
