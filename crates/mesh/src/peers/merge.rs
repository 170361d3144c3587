//! Merging what others say about the topology (docs/protocol/mesh.md 8.3). Never fails: what makes no sense
//! is left out, and no link is closed for it.

use std::collections::BTreeSet;
use std::time::Instant;

use wire::PeerName;
use wire::delta::KnownEntry;
use wire::topology::PeerSummary;

use super::conflicts::{
    BUMP_VERSION_LIMIT, ConflictSource, GossipSource, can_bump_past, precedence,
};
use super::entry::{Peer, usable_short_id};
use super::table::{NewerOwnEntry, PeerTable};

/// What a payload changed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct MergeResult {
    /// Everybody the payload described: what a broadcast passes on.
    pub(crate) received: BTreeSet<PeerName>,
    /// Those it told us something new about: what gossip passes on.
    pub(crate) improved: BTreeSet<PeerName>,
    /// Others of whom it said less than we hold: whoever sent it may not have heard the rest.
    pub(crate) outdated: BTreeSet<PeerName>,
    /// Whether we outran an entry left over from an earlier run of ours.
    pub(crate) bumped_own: bool,
    /// Neighbours of whom we hold something else after it: they may say the same of themselves.
    pub(crate) contested: Vec<PeerName>,
}

impl PeerTable {
    /// Merges a payload that a neighbour sent.
    pub(crate) fn merge_from(
        &mut self,
        source: GossipSource,
        update: &[PeerSummary],
        now: Instant,
    ) -> MergeResult {
        let mut merged = MergeResult::default();
        for summary in update.iter().filter(|summary| !summary.name.is_unknown()) {
            if summary.name == self.us() {
                merged.received.insert(summary.name);
                merged.bumped_own |= self.bump_version_past_entry(summary);
                continue;
            }
            let is_news = self.is_news(source, summary, now);
            if is_news && self.accept(summary.name, Peer::from_summary(summary)) {
                self.conflicts().clear_contradictions(summary.name);
                merged.improved.insert(summary.name);
            }
            if let Some(known) = self.get(summary.name) {
                merged.received.insert(summary.name);
                let is_less =
                    precedence(summary.version, summary.uid) < precedence(known.version, known.uid);
                if is_less && summary.version > 0 && source.name != summary.name {
                    merged.outdated.insert(summary.name);
                }
                if known.is_held() && source.name != summary.name && !known.equals_summary(summary)
                {
                    merged.contested.push(summary.name);
                }
            }
        }
        for name in &merged.improved {
            self.add_placeholders(*name);
        }
        merged
    }

    /// Whether an entry is to replace what we hold: because it is younger, or because what we hold
    /// has been contradicted for too long.
    fn is_news(&mut self, source: GossipSource, summary: &PeerSummary, now: Instant) -> bool {
        let name = summary.name;
        let is_upstream = self.is_upstream(source, name);
        let Some(known) = self.get(name) else {
            return true;
        };
        let is_first_hand = source.name == name && source.uid == summary.uid;
        if supersedes(summary, known) {
            let new = Peer::from_summary(summary);
            return is_first_hand || !self.conflicts().refuses(name, &new, now);
        }
        let ages = (
            precedence(summary.version, summary.uid),
            precedence(known.version, known.uid),
        );
        if (is_first_hand || is_upstream && summary.version > 0) && ages.0 == ages.1 {
            // Somebody guessed its next version before it came.
            let new = Peer::from_summary(summary);
            return !known.agrees(new.checksum(), new.short_id);
        }
        let (uid, version) = (summary.uid, summary.version);
        if !self.is_overruled_by(source, &KnownEntry { name, uid, version }, now) {
            return false;
        }
        let known = self.get(name).cloned().expect("was there just now");
        self.conflicts().refuse(name, &known, summary.version, now);
        true
    }

    /// Whether a neighbour is nearer to a peer than we are, so that its twin wins.
    pub(super) fn is_upstream(&mut self, source: GossipSource, name: PeerName) -> bool {
        self.conflicts().is_next_hop(source, name) && !self.get(name).is_some_and(Peer::is_held)
    }

    /// Whether an entry a neighbour claims to have has contradicted ours for so long that it shall
    /// be heard.
    pub(crate) fn is_overruled_by(
        &mut self,
        source: GossipSource,
        entry: &KnownEntry,
        now: Instant,
    ) -> bool {
        let Some(known) = self.get(entry.name) else {
            return false;
        };
        let is_less = precedence(entry.version, entry.uid) < precedence(known.version, known.uid);
        let is_real = entry.version > 0 && entry.uid != 0;
        let is_first_hand = source.name == entry.name && source.uid == entry.uid;
        let conflict_source = match (is_first_hand, known.is_held()) {
            (true, _) => ConflictSource::Owner,
            (false, false) if known.version >= BUMP_VERSION_LIMIT => ConflictSource::AllNeighbours,
            (false, false) => ConflictSource::Neighbour,
            // Of a neighbour we shall hear from itself.
            (false, true) => return false,
        };
        let conflicts = self.conflicts();
        is_less && is_real && conflicts.contradict(entry.name, source.name, conflict_source, now)
    }

    /// Goes past a version of our own entry that somebody has and we never had.
    pub(crate) fn bump_version_past_seen(&mut self, entry: &KnownEntry) -> bool {
        let own = self.own();
        let is_known = (entry.version, entry.uid) == (own.version, own.uid);
        if is_known || entry.version < own.version || !can_bump_past(own.version, entry.version) {
            return false;
        }
        self.note_other(entry.uid, entry.version);
        self.bump_version(entry.version);
        true
    }

    /// What outran us is not always ours.
    fn note_other(&mut self, uid: u64, version: u64) {
        if uid != self.own().uid {
            self.note_newer_own_entry(NewerOwnEntry { uid, version });
        }
    }

    /// Replaces an entry by a younger one made from it, unless that one lost lately.
    pub(crate) fn apply_delta(
        &mut self,
        source: GossipSource,
        name: PeerName,
        new: Peer,
        now: Instant,
    ) -> bool {
        let is_first_hand = source.name == name && source.uid == new.uid;
        if !is_first_hand && self.conflicts().refuses(name, &new, now) || !self.accept(name, new) {
            return false;
        }
        self.conflicts().clear_contradictions(name);
        self.add_placeholders(name);
        true
    }

    /// Goes past what an earlier incarnation of ours left behind, or somebody forged. A version out
    /// of all reason is not followed: it loses against ours everywhere but at originals, which
    /// nothing can help against the greatest of all.
    fn bump_version_past_entry(&mut self, summary: &PeerSummary) -> bool {
        let own = self.own();
        let is_ours = summary.uid == own.uid;
        let is_past = summary.version < own.version
            || is_ours && summary.version == own.version && own.matches(summary);
        if is_past || !can_bump_past(own.version, summary.version) {
            return false;
        }
        self.note_other(summary.uid, summary.version);
        self.bump_version(summary.version);
        true
    }

    /// Makes the version of our entry the next one. What was before is not told any more: nobody
    /// knows what others hold under that version.
    pub(crate) fn bump_version(&mut self, version: u64) {
        let version = self.version_after(version);
        let own = self.change_own();
        own.version = version;
        own.history.restart(version);
    }
}

/// Whether an entry replaces the known one: greater version, then greater incarnation, or the short
/// id the known one lacks.
fn supersedes(new: &PeerSummary, known: &Peer) -> bool {
    let (new_age, known_age) = (
        precedence(new.version, new.uid),
        precedence(known.version, known.uid),
    );
    let gains_short_id = usable_short_id(new).is_some() && known.short_id.is_none();
    new_age > known_age || new_age == known_age && gains_short_id
}

#[cfg(test)]
mod tests;
