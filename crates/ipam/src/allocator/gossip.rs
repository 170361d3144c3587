//! Receives and sends gossip about the ring (docs/protocol/ipam.md 2.2 and 9).

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use tracing::{debug, warn};
use wire::ipam::{Cut, GossipState, Unicast, decode_state, encode_state};
use wire::message::Delivery;
use wire::{PeerName, Range};

use super::Ipam;
use super::departure::HELD_MAX;
use super::disputes::Unconfirmed;
use crate::IpamOutput;
use crate::address::{merge_ranges, overlaps_any};
use crate::ring::RingError;
use crate::ring::{Contest, Entry, Gain, Merged, Ring};

/// The limit on stored nicknames.
const NICKNAMES_MAX: usize = 16 * 1024;
/// Most bytes of a nickname that are kept.
const NICKNAME_MAX: usize = 256;
/// The most unreachable peers for which we remember to send our ring later.
const OWED_MAX: usize = 64;
/// The limit on how often a ring is merged again after we yielded to it. Each round gives up whole entries.
const YIELDS_MAX: usize = 8;

impl Ipam {
    /// Returns the state for periodic gossip and broadcasts on [`crate::CHANNEL`]. Drain all outputs first, so that the
    /// state is durable. Returns `None` while rows cannot be written.
    pub fn gossip_state(&self) -> Option<Vec<u8>> {
        (!self.is_unsaved()).then(|| encode_state(&self.state()))
    }

    fn state(&self) -> GossipState {
        let has_ring = !self.ring.is_empty();
        let votes = || self.election.gossip_state();
        GossipState {
            now: 0,
            nicknames: BTreeMap::clone(&self.mesh.nicknames),
            paxos: (!has_ring && self.is_elector()).then(votes),
            ring: has_ring.then(|| self.ring.to_wire()),
            used: if has_ring {
                self.used_in_foreign_ranges()
            } else {
                Vec::new()
            },
            cuts: self.cuts.clone(),
        }
    }

    pub(super) fn receive(&mut self, delivery: Delivery, payload: &[u8], now: Instant) {
        let sender = delivery.sender();
        if sender == self.config.name {
            return debug!("ignoring gossip of our own name");
        }

        if !matches!(delivery, Delivery::Unicast(_)) {
            match decode_state(payload) {
                Ok(state) => self.receive_state(delivery, state, now),
                Err(error) => warn!(%sender, %error, "cannot read allocation gossip"),
            }
            return;
        }

        match Unicast::decode(payload) {
            Ok(Unicast::SpaceRequest(range)) => self.donate(sender, range, now),
            Ok(Unicast::RingUpdate(state)) => self.receive_state(delivery, state, now),
            Ok(Unicast::Denied(range)) => self.denied(sender, range, now),
            Ok(Unicast::Unknown(kind)) => debug!(%sender, kind, "ignoring unknown message"),
            Err(error) => warn!(%sender, %error, "cannot read allocation message"),
        }
    }

    fn receive_state(&mut self, delivery: Delivery, state: GossipState, now: Instant) {
        let sender = delivery.sender();
        let is_neighbour = matches!(delivery, Delivery::Neighbour(_));
        if is_neighbour {
            self.weave_conflicts.forget(sender);
        }
        self.learn_nicknames(state.nicknames);

        if let Some(theirs) = state.ring {
            let Some(ring_sender) = self.ring_sender(delivery, &theirs) else {
                return debug!(%sender, peer = %theirs.peer, "ignoring the ring of an unknown peer");
            };
            // If the sender only relayed this state, the used addresses are not its own.
            let is_own_ring = theirs.peer == ring_sender;
            let used = if is_own_ring { &state.used[..] } else { &[] };
            if let Err(error) = self.receive_ring(ring_sender, &theirs, used, &state.cuts, now) {
                if is_neighbour {
                    let reason = error.describe(|peer| self.nickname(peer).to_owned());
                    self.weave_conflicts
                        .record(self.mention(ring_sender), reason, now);
                }
                self.refuse_ring(ring_sender, error);
            }
            if is_own_ring {
                self.donate_to_ring_sender(ring_sender, now);
            }
        } else if !self.ring.is_empty() {
            // A unicast or broadcast without a ring is a request for ours. A neighbour's periodic gossip is not.
            if is_neighbour {
                self.disputes.has_no_ring(sender);
            } else {
                self.send_ring(sender);
            }
        } else if let Some(votes) = state.paxos {
            self.receive_votes(&votes);
        } else if matches!(delivery, Delivery::Broadcast(_)) && self.is_elector() {
            self.establish();
        }
    }

    /// Returns the peer whose view a received ring is. A peer that relays a broadcast replaces the ring with its own,
    /// so for a broadcast the name in the ring decides.
    fn ring_sender(&self, delivery: Delivery, theirs: &wire::ipam::Ring) -> Option<PeerName> {
        let sender = delivery.sender();
        if !matches!(delivery, Delivery::Broadcast(_)) || theirs.peer == sender {
            return Some(sender);
        }
        let is_other = theirs.peer != self.config.name;
        (is_other && self.mesh.reachable.contains(&theirs.peer)).then_some(theirs.peer)
    }

    fn learn_nicknames(&mut self, nicknames: BTreeMap<PeerName, String>) {
        for (peer, nickname) in nicknames {
            let is_full = self.mesh.nicknames.len() >= NICKNAMES_MAX;
            let known = self.mesh.nicknames.get(&peer);
            let is_known = known.is_some();
            let has_changed = known != Some(&nickname);
            let is_us = peer == self.config.name;
            let fits = nickname.len() <= NICKNAME_MAX && (is_known || !is_full);
            if !is_us && has_changed && fits {
                Arc::make_mut(&mut self.mesh.nicknames).insert(peer, nickname);
            }
        }
    }

    /// Keeps the nicknames of those known to the mesh or in the ring.
    fn prune_nicknames(&mut self) {
        let owners = self.ring.owners();
        let known = &self.mesh.reachable;
        let is_kept = |peer: &PeerName| known.contains(peer) || owners.contains(peer);
        Arc::make_mut(&mut self.mesh.nicknames).retain(|peer, _| is_kept(peer));
    }

    /// Sends our state to one peer.
    pub(super) fn send_ring(&mut self, to: PeerName) {
        let payload = self.ring_update();
        self.effect(IpamOutput::Unicast { to, payload });
    }

    /// Asks one peer for its ring: a state without one is answered with one.
    pub(super) fn ask_for_ring(&mut self, to: PeerName) {
        let payload = Unicast::RingUpdate(GossipState::default()).encode();
        self.effect(IpamOutput::Unicast { to, payload });
    }

    fn ring_update(&mut self) -> Vec<u8> {
        // The ring may change until this event is over; what is sent must be durable by then, so
        // it is encoded with the free counts that will be stored.
        self.report_free();
        Unicast::RingUpdate(self.state()).encode()
    }

    /// Notes that a peer did not get what we sent it; it gets our ring when the mesh knows it.
    pub(super) fn owe_ring(&mut self, to: PeerName) {
        if !self.mesh.reachable.contains(&to) && self.mesh.owed.len() < OWED_MAX {
            self.mesh.owed.insert(to);
        }
    }

    /// Sends our ring to the peers that are owed it and have become reachable.
    fn send_owed_rings(&mut self) {
        let owed = std::mem::take(&mut self.mesh.owed);
        for to in owed {
            if !self.mesh.reachable.contains(&to) {
                self.mesh.owed.insert(to);
            } else if !self.ring.is_empty() {
                self.send_ring(to);
            }
        }
    }

    /// Tries to free the ranges that we [hold back](super::disputes) because other peers may use them. Stops waiting
    /// for peers that will not answer, and asks the others for their rings.
    pub(super) fn ask_about_disputes(&mut self) {
        self.expire_disputes();
        self.ask_disputants();
    }

    fn expire_disputes(&mut self) {
        let has_contest_ended = self.disputes.forget_unreached(&self.mesh.reachable);
        let has_wait_ended = self.disputes.expire_silent_witnesses(&self.ring.owners());
        if has_contest_ended || has_wait_ended {
            self.after_blocking_changed();
        }

        // We ask these peers whether they ran the same `rmpeer` as we did. That no longer matters once we hold back
        // none of the removed peer's ranges.
        if !self.disputes.possible_rivals.is_empty() && !self.may_have_rival() {
            self.disputes.possible_rivals.clear();
        }
    }

    /// Asks for the ring of each reachable peer whose agreement would free a range.
    ///
    /// A peer can confirm our `rmpeer` only after it has seen our ring. Our broadcast of that ring could arrive after
    /// the request, so a peer that may not have seen it gets the ring by unicast first.
    fn ask_disputants(&mut self) {
        let uninformed = self.disputes.uninformed_witnesses();
        let update = (!uninformed.is_empty()).then(|| self.ring_update());
        let mut disputants = self.disputes.disputants();
        disputants.retain(|peer| self.mesh.reachable.contains(peer));
        for to in disputants {
            if uninformed.contains(&to)
                && let Some(payload) = update.clone()
            {
                self.effect(IpamOutput::Unicast { to, payload });
            }
            self.ask_for_ring(to);
        }
    }

    /// Merges a received ring and handles the consequences. `used` lists the addresses that its sender uses in other
    /// peers' ranges, and `cuts` the [unsettled](super::unsettled) cuts that came with it.
    fn receive_ring(
        &mut self,
        sender: PeerName,
        theirs: &wire::ipam::Ring,
        used: &[u32],
        cuts: &[Cut],
        now: Instant,
    ) -> Result<(), RingError> {
        self.disputes.possible_rivals.remove(&sender);
        // Check the range first: such rings usually differ in their seeds too, but the range is the more useful error.
        self.check_range(sender, Range::new(theirs.start, theirs.end))?;

        let had_no_ring = self.ring.is_empty();
        let was_electing = self.is_electing();
        // Collect these now, because the merge forgets peers that we know only from gossip.
        let may_have_lost_state = had_no_ring || self.disputes.has_lost_state();
        let others = if may_have_lost_state {
            self.all_other_peers()
        } else {
            BTreeSet::new()
        };

        let mut unaware = BTreeSet::new();
        let mut has_overruled = false;
        for _ in 0..YIELDS_MAX {
            let before = self.ring.clone();
            let space = &self.space;
            let merged = self
                .ring
                .merge(theirs, |range| space.is_free_range(range))?;
            if !merged.lost.is_empty() {
                let frozen = merged.contests.iter().filter(|contest| contest.is_lost);
                let frozen: Vec<Range> = frozen.map(|contest| contest.range).collect();
                self.ring.shorten(&before, &merged.lost, &frozen);
            }
            if merged.changed {
                self.ring
                    .restore_forgotten(&before, &theirs.entries, &self.disputes.forgotten());
            }

            let has_unconfirmed_changed =
                self.handle_cuts(sender, theirs, cuts, &merged, &mut unaware);
            self.apply_merge(sender, &merged, &before, has_unconfirmed_changed, now);
            has_overruled |= merged.has_overruled;

            if had_no_ring {
                self.hold_ranges_of_first_ring(was_electing, sender, &merged, &others);
            } else if self.disputes.has_lost_state() {
                self.hold_ranges_of_later_ring(sender, &merged, &others, now);
            }
            if !merged.gained.is_empty() {
                self.hold_returned_ranges(sender, &before);
            }

            // Reserve the sender's addresses before this ring ends a contest or confirms a range.
            let kept = self.occupants.len();
            self.reserve_for_remote_user(sender, used);
            if self.occupants.len() > kept {
                debug!(%sender, "a received ring lists held addresses that its sender uses");
            }

            // If the ring shows that our ranges were taken over, give them up and merge it again.
            if self.yield_to(theirs, &merged.contests, now) {
                continue;
            }
            self.note_contests(sender, theirs, merged.contests);
            break;
        }

        self.handle_confirmation(sender, theirs);
        // This comes last because sending our ring reports free counts, which must not happen for entries that the
        // received ring has just frozen.
        self.announce_unheard_cuts(unaware, has_overruled);
        if self.disputes.has_lost_state() {
            self.unblock_requests_to(sender);
        }
        Ok(())
    }

    /// Replaces the contests recorded for a peer by those that the merge found, plus the ranges that both it and we
    /// took over.
    fn note_contests(
        &mut self,
        sender: PeerName,
        theirs: &wire::ipam::Ring,
        contests: Vec<Contest>,
    ) {
        for contest in &contests {
            debug!(%sender, text = contest.text, "a received ring contests a range that is in use here");
        }

        let rival_contests = self.rival_contests(sender, theirs, &contests);
        let is_rival = !rival_contests.is_empty();
        if self
            .disputes
            .set_contests(sender, [contests, rival_contests].concat())
        {
            let count = self.disputes.contested().len();
            warn!(%sender, count, "the set of conflicting ranges changed");
            self.after_blocking_changed();
            if is_rival {
                debug!(%sender, "holding ranges that another peer took over too, until it accepts our ring");
                self.send_ring(sender);
            }
        }
    }

    /// Returns contests for the ranges that both we and this peer took over while it was unreachable. It may allocate
    /// from them until it hears that our entry wins. So an entry of which we still hold something back stays contested
    /// until then, unless the merge already `found` a contest, or the rival is a witness, whose confirmation settles
    /// it.
    fn rival_contests(
        &self,
        sender: PeerName,
        theirs: &wire::ipam::Ring,
        found: &[Contest],
    ) -> Vec<Contest> {
        if !self.disputes.are_open() {
            return Vec::new();
        }
        let held = self.disputes.blocked();
        let found = merge_ranges(found.iter().map(|contest| contest.range).collect());
        let mut rival_contests = self.ring.rivalled_by(sender, &theirs.entries);
        rival_contests.retain(|contest| {
            overlaps_any(&held, contest.range) && !overlaps_any(&found, contest.range)
        });
        rival_contests.retain(|contest| !self.disputes.awaits(sender, contest.range));
        rival_contests
    }

    /// Returns all other peers that may exist: owners, reachable peers, and peers known only from gossip, because the
    /// mesh may lag behind.
    pub(super) fn all_other_peers(&self) -> BTreeSet<PeerName> {
        let mut all = self.ring.owners();
        all.extend(self.mesh.reachable.iter());
        all.extend(self.mesh.nicknames.keys());
        all.remove(&self.config.name);
        all
    }

    /// Records that a peer has sent its ring, so that requests that waited for it may ask the peer for space.
    fn unblock_requests_to(&mut self, sender: PeerName) {
        self.donors.ring_received(sender);
        let mut awaited = self.ring.owners();
        awaited.extend(self.mesh.reachable.iter());
        awaited.remove(&self.config.name);
        if self.disputes.record_ring_from(sender, awaited) {
            let claims = self
                .queues
                .claims
                .iter_mut()
                .map(|claim| &mut claim.request);
            for claim in claims.filter(|claim| claim.asked == Some(sender)) {
                claim.asked = None;
            }
            self.event.should_retry = true;
        }
    }

    /// Applies the ranges that a merge gained and lost to the space. `before` is our ring before the merge.
    /// `has_unconfirmed_changed` says that the caller has already changed the unconfirmed ranges.
    fn apply_merge(
        &mut self,
        sender: PeerName,
        merged: &Merged,
        before: &Ring,
        mut has_unconfirmed_changed: bool,
        now: Instant,
    ) {
        for lost in &merged.lost {
            self.space.disown(*lost);
            has_unconfirmed_changed |= self.disputes.lose(*lost);
        }

        let owners = LazyCell::new(|| self.ring.owners());
        for gain in &merged.gained {
            self.space.own(gain.range);
            self.donors.close_overlapping(gain.range);

            // The donation is older than the range that we knew: its owner has since taken the range over or renewed
            // it, perhaps without hearing that a part had been donated to us.
            let start = gain.range.start;
            let is_old = self.ring.generation(start) < before.generation(start);
            if is_old {
                debug!(range = %gain.range, "received a donation from an earlier generation of the range");
            }
            let Some(former) = gain.from else {
                continue;
            };

            // A later generation usually means that the former owner was removed. But the peer that ran `rmpeer` may
            // have accepted a cut of ours that we have since donated. The recipient was not removed if it owns other
            // ranges.
            let is_later = self.ring.generation(start) > before.generation(start);
            let may_use_it = is_old
                || self.mesh.reachable.contains(&former)
                || (is_later && owners.contains(&former));

            // The former owner's own ring needs no confirmation. Nor does the answer to our request for space, unless it
            // is old: a donor does not know whether another peer has taken its range over.
            let is_requested = !is_old && self.donors.answers(sender, gain.range, now);
            if may_use_it && former != sender && !is_requested {
                warn!(range = %gain.range, %former, %sender, "range is not used until its previous owner confirms the transfer");
                self.disputes.unconfirmed.push(Unconfirmed {
                    range: gain.range,
                    witness: former,
                });
                has_unconfirmed_changed = true;
            }
        }

        if has_unconfirmed_changed {
            self.after_blocking_changed();
        }
        if merged.changed {
            self.ring_changed();
            self.prune_nicknames();
        }
    }

    /// Holds back [ranges that returned to us](Ring::returned_since) until all reachable peers confirm them. Any peer
    /// may be using them by now, including the sender.
    fn hold_returned_ranges(&mut self, sender: PeerName, before: &Ring) {
        let mut returned = merge_ranges(self.ring.returned_since(before));
        let room = HELD_MAX.saturating_sub(self.disputes.unconfirmed.len());
        returned.truncate(room / (self.mesh.reachable.len() + 1));
        if !returned.is_empty() {
            debug!("holding ranges that returned to us until all reachable peers confirm them");
            let mut witnesses = BTreeSet::clone(&self.mesh.reachable);
            witnesses.insert(sender);
            self.hold_until_confirmed(&returned, &witnesses, self.config.name);
        }
    }

    /// Returns whether we take part in an election with other peers. If so, a newly divided ring has no range that we
    /// could have donated earlier.
    fn is_electing(&self) -> bool {
        let paxos = self.election.paxos.as_ref();
        paxos.is_some_and(|paxos| paxos.ours().is_some() && paxos.known_nodes() > 1)
    }

    /// Handles a first ring that assigns us ranges we have no record of: our disk was lost, and the ring may predate
    /// donations that we made. The ranges stay unused until every possible recipient confirms them.
    fn hold_ranges_of_first_ring(
        &mut self,
        was_electing: bool,
        sender: PeerName,
        merged: &Merged,
        others: &BTreeSet<PeerName>,
    ) {
        let us = self.config.name;
        let entries = self.ring.entries().iter();
        let (ours, other_entries): (Vec<&Entry>, Vec<&Entry>) =
            entries.partition(|entry| entry.peer == us);
        // A ring that our own election has just divided has only entries of version 0, and no history. If we have no
        // entries, those of other peers show that.
        let evidence = if ours.is_empty() { other_entries } else { ours };
        if was_electing && evidence.iter().all(|entry| entry.version == 0) {
            return;
        }

        self.disputes.record_lost_state();
        let gained = merged.gained.iter().map(|gain| gain.range);
        self.hold_unknown_ranges(gained, sender, others);
    }

    /// Like [`Self::hold_ranges_of_first_ring`] for a later ring, as the sender of the first may have been out of date. A
    /// range that a peer owned by its own ring is trusted if that peer now assigns it to us, or if we asked it for
    /// space.
    fn hold_ranges_of_later_ring(
        &mut self,
        sender: PeerName,
        merged: &Merged,
        others: &BTreeSet<PeerName>,
        now: Instant,
    ) {
        let is_new_donation = |gain: &&Gain| {
            let from = gain
                .from
                .filter(|from| !self.disputes.may_report_old_donation(*from));
            from.is_some_and(|from| from == sender || self.donors.answers(from, gain.range, now))
        };
        let unexplained = merged.gained.iter().filter(|gain| !is_new_donation(gain));
        let unexplained: Vec<Range> = unexplained.map(|gain| gain.range).collect();
        if !unexplained.is_empty() {
            debug!(%sender, "a later ring assigns us ranges that we may have owned before our state was lost");
        }
        self.hold_unknown_ranges(unexplained.into_iter(), sender, others);
    }

    /// Holds back ranges that other peers assign to us and whose history we do not know.
    pub(super) fn hold_unknown_ranges(
        &mut self,
        gained: impl Iterator<Item = Range>,
        sender: PeerName,
        others: &BTreeSet<PeerName>,
    ) {
        let gained = merge_ranges(gained.collect());
        let ours = self.ring.owned_ranges(self.config.name).into_iter();
        let unknown = ours.filter(|range| overlaps_any(&gained, *range));
        self.disputes.unknown.extend(unknown);
        self.disputes.taken.extend(&gained);
        self.disputes.taken = merge_ranges(std::mem::take(&mut self.disputes.taken));

        if !gained.is_empty() {
            let mut witnesses = self.all_other_peers();
            witnesses.extend(others);
            debug!(
                ranges = gained.len(),
                "holding ranges that we owned before our state was lost"
            );
            self.hold_until_confirmed(&gained, &witnesses, sender);
        }
    }

    /// Handles the ring of a witness: confirms the ranges that it assigns to us, and treats those that it assigns to the
    /// witness as an objection.
    fn handle_confirmation(&mut self, sender: PeerName, theirs: &wire::ipam::Ring) {
        self.disputes.answered(sender);
        let is_witness = self
            .disputes
            .unconfirmed
            .iter()
            .any(|held| held.witness == sender);
        if !is_witness {
            return;
        }

        let universe = self.config.universe.range();
        let entries = theirs.entries.clone();
        let Ok(theirs) = Ring::restore(universe, sender, entries, Vec::new()) else {
            return;
        };

        if self.disputes.confirm(sender, &self.ring, &theirs) {
            self.after_blocking_changed();
        }
        self.handle_objection(&theirs);
    }

    /// Asks newly reachable peers for their rings, now and in every round until they answer. They may have taken over
    /// ranges that we still hold back. Only their own rings show that, and gossip may not deliver those.
    fn ask_possible_rivals(&mut self, newcomers: &[PeerName]) {
        if !self.may_have_rival() {
            return;
        }
        debug!("asking newly reachable peers whether they took over the same ranges");
        for &to in newcomers {
            self.disputes.possible_rivals.insert(to);
            self.ask_for_ring(to);
        }
    }

    fn may_have_rival(&self) -> bool {
        self.ring.may_have_rival(&self.disputes.blocked())
    }

    /// Handles a change in the set of reachable peers.
    pub(super) fn peers_changed(&mut self, known: BTreeMap<PeerName, String>, now: Instant) {
        let us = self.config.name;
        let mut names: BTreeSet<PeerName> = known.keys().copied().collect();
        names.insert(us);
        let new: Vec<PeerName> = names.difference(&self.mesh.reachable).copied().collect();

        let gone = self
            .mesh
            .reachable
            .iter()
            .filter(|name| !names.contains(name));
        for gone in gone.copied().collect::<Vec<_>>() {
            self.event.should_retry |= self.donors.unreachable(gone, now);
        }

        self.mesh.reachable = Arc::new(names);
        self.learn_nicknames(known);
        self.prune_nicknames();
        self.weave_conflicts.peers_changed(&self.mesh.reachable);
        if self.disputes.forget_others(&self.mesh.reachable) {
            self.after_blocking_changed();
        }

        if !new.is_empty() {
            self.disputes.restart_timeouts_of(&new);
            self.disputes.await_newcomers(&new, &self.ring);
            self.ask_possible_rivals(&new);
            self.send_owed_rings();
            self.donors.reset_backoffs();
            for claim in &mut self.queues.claims {
                claim.request.asked = None;
            }
            self.event.should_retry = true;
        }
    }
}
