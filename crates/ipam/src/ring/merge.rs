//! Merging the ring of another peer into ours (docs/protocol/ipam.md 2.2).
//!
//! A merge never takes an address from us that is in use here. An entry that would do so is left out and reported as a
//! [`Contest`]; all other entries are merged. Only a ring that is malformed or belongs to another cluster is an error,
//! and then nothing is merged.
//!
//! Of two entries with the same token, the higher version wins. Entries with equal versions differ only after two
//! peers took over the same range; then the one with more free addresses wins, and then the lower peer name. If the
//! free counts are equal too, Weave Net keeps its own entry and would never converge. So the owner whose entry wins
//! raises its version.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use wire::ipam::Cut;
use wire::{PeerName, Range};

use super::{ENTRIES_MAX, Entry, Ring, RingError, around, check, first_of_generation};

/// The least rise in an entry's version that its former owner sees when a Weave Net peer takes it over. Weave Net adds
/// 100, but the owner may have made changes that nobody heard of.
const TAKEOVER_STEP_MIN: u32 = 50;

/// What a merge did.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Merged {
    /// Whether our ring has changed.
    pub changed: bool,
    /// The ranges that became ours, ascending.
    pub gained: Vec<Gain>,
    /// The ranges that are no longer ours, ascending. None of their addresses is in use.
    pub lost: Vec<Range>,
    /// Entries left out because addresses in use here are at stake, ascending by token.
    pub contests: Vec<Contest>,
    /// Whether we keep a part that its former owner had donated without our knowledge. The received ring assigns it to
    /// another peer, and no peer knows of our decision yet.
    pub has_overruled: bool,
    /// Cuts that one ring has inside a range that is of a later generation in the other ring. The owner of that range
    /// has to settle them.
    pub unheard: Vec<Cut>,
}

/// Addresses that became ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Gain {
    /// The addresses.
    pub range: Range,
    /// Their previous owner in our ring; `None` if it was empty.
    pub from: Option<PeerName>,
}

/// An entry that was left out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contest {
    /// The range that we would lose: our ring assigns it to us, and at least one address is in use, here or perhaps
    /// at a peer that took it over too. It reaches from the entry's token to the next. An entry that wraps gives two
    /// contests.
    pub range: Range,
    /// Our peer name.
    pub ours: PeerName,
    /// Who owns it by the ring received.
    pub theirs: PeerName,
    /// Version of the entry received.
    pub version: u32,
    /// Whether the received entry beats ours, so that all other peers will adopt it. If not, they adopt ours without
    /// further action.
    pub is_lost: bool,
    /// Whether the received entry wins because the range was taken over from us.
    pub is_taken_over: bool,
    /// The description of the conflict, in Weave Net's wording.
    pub text: String,
}

impl Ring {
    /// Returns contests for our entries that the rival's ring, already merged, assigns to the rival in the same or an
    /// earlier generation other than the first. Both peers took such a range over, and our entry wins.
    pub(crate) fn rivalled_by(&self, rival: PeerName, theirs: &[Entry]) -> Vec<Contest> {
        let ours = self.segments().filter(|(_, owner)| *owner == self.us);
        let contest = |(range, _): (Range, PeerName)| {
            let mine = around(&self.entries, range.start)?;
            let their = around(theirs, range.start)?;
            (their.peer == rival && self.is_rival_version(range.start, their.version)).then(|| {
                Contest {
                    range,
                    ours: self.us,
                    theirs: rival,
                    version: their.version,
                    is_lost: false,
                    is_taken_over: false,
                    text: contest_text(*mine, *their),
                }
            })
        };
        ours.filter_map(contest).collect()
    }

    /// Merges a received ring. `is_free` returns whether all addresses of a range of ours are unused.
    pub fn merge(
        &mut self,
        theirs: &wire::ipam::Ring,
        is_free: impl Fn(Range) -> bool,
    ) -> Result<Merged, RingError> {
        self.check_received(theirs)?;
        // The received ring is almost always the same as ours.
        let knows_seeds = theirs.seeds.is_empty() || !self.seeds.is_empty();
        let is_known = theirs.entries == *self.entries && knows_seeds;
        if theirs.entries.is_empty() || is_known {
            return Ok(Merged::default());
        }

        let received = with_remains(&theirs.entries, &self.entries);
        let mut walk = Walk::new(self, is_free);
        let entries = walk.run(&received);
        let contests = walk.contests;
        let has_overruled = walk.has_overruled;
        if entries.len() > ENTRIES_MAX {
            return Err(RingError::TooManyEntries(entries.len()));
        }

        let seeds = if self.seeds.is_empty() {
            theirs.seeds.clone()
        } else {
            self.seeds.clone()
        };
        let after = Self {
            entries: Arc::new(entries),
            seeds,
            ..Self::new(self.universe, self.us)
        };
        after.assert_invariants();

        let (gained, lost) = self.difference(&after);
        let changed = *self != after;
        let mut unheard = Vec::new();
        // `with_remains` copies the entries only if some range is past the first generation.
        let has_generations = matches!(received, Cow::Owned(_));
        if has_generations {
            unheard.extend(after.unheard_cuts(&received, &self.entries));
            unheard.extend(after.unheard_cuts(&self.entries, &received));
        }

        *self = after;
        Ok(Merged {
            changed,
            gained,
            lost,
            contests,
            has_overruled,
            unheard,
        })
    }

    /// Returns the cuts that `with_cuts` has inside ranges that `with_takeover` assigns to another peer in a later
    /// generation. These are the two rings that this one was merged from. Consecutive entries in one such range count
    /// as one cut.
    fn unheard_cuts(&self, with_cuts: &[Entry], with_takeover: &[Entry]) -> Vec<Cut> {
        let mut cuts = Vec::<Cut>::new();
        // The entry of `with_takeover` that the previous entry was a cut of, if it was one.
        let mut previous = None;
        for entry in with_cuts {
            let taken = around(with_takeover, entry.token).filter(|taken| {
                let is_earlier = entry.version < first_of_generation(taken.version);
                is_earlier && taken.token != entry.token && taken.peer != entry.peer
            });
            let (Some(taken), Ok(index)) = (taken, self.position(entry.token)) else {
                previous = None;
                continue;
            };
            let is_same_range = previous == Some(taken);
            previous = Some(taken);

            match cuts.last_mut() {
                Some(cut) if is_same_range && cut.token + cut.size == entry.token => {
                    cut.size += self.distance(index);
                }
                _ => cuts.push(Cut {
                    token: entry.token,
                    size: self.distance(index),
                    owner: taken.peer,
                    generation: first_of_generation(taken.version),
                    is_heard: false,
                }),
            }
        }
        cuts
    }

    /// Validates a received ring, in the order of docs/protocol/ipam.md 2.2.
    fn check_received(&self, theirs: &wire::ipam::Ring) -> Result<(), RingError> {
        let range = Range::new(theirs.start, theirs.end);
        check(range, &theirs.entries)?;

        let is_seeded = !theirs.seeds.is_empty() && !self.seeds.is_empty();
        if is_seeded && theirs.seeds != self.seeds {
            return Err(RingError::DifferentSeeds {
                received: theirs.seeds.clone(),
                ours: self.seeds.clone(),
            });
        }

        if range != self.universe {
            return Err(RingError::DifferentRange {
                received: range,
                ours: self.universe,
            });
        }
        Ok(())
    }

    /// Returns the ranges that we gain and lose from this ring to `after`.
    fn difference(&self, after: &Self) -> (Vec<Gain>, Vec<Range>) {
        let us = self.us;
        let unowned = (self.universe, None);
        let before = self.segments().map(|(range, owner)| (range, Some(owner)));
        let mut before = before.chain(self.is_empty().then_some(unowned)).peekable();
        let mut after = after.segments().peekable();

        let mut gained: Vec<Gain> = Vec::new();
        let mut lost: Vec<Range> = Vec::new();
        while let (Some(&(old, from)), Some(&(new, to))) = (before.peek(), after.peek()) {
            let range = Range::new(old.start.max(new.start), old.end.min(new.end));

            if to == us && from != Some(us) {
                match gained.last_mut() {
                    Some(last) if last.range.end == range.start && last.from == from => {
                        last.range.end = range.end;
                    }
                    _ => gained.push(Gain { range, from }),
                }
            }
            if from == Some(us) && to != us {
                match lost.last_mut() {
                    Some(last) if last.end == range.start => last.end = range.end,
                    _ => lost.push(range),
                }
            }

            if old.end == range.end {
                before.next();
            }
            if new.end == range.end {
                after.next();
            }
        }
        (gained, lost)
    }
}

/// Merges two rings entry by entry, from the last token down.
///
/// It goes downwards because a received entry reaches up to the next token of the *merged* ring. That token must be
/// known before we can tell whether the entry would take addresses that are in use here.
struct Walk<'a, F> {
    ring: &'a Ring,
    is_free: F,
    /// The result so far, descending.
    entries: Vec<Entry>,
    contests: Vec<Contest>,
    has_overruled: bool,
    /// Where the next entry of the walk ends in the merged ring.
    merged_end: End,
    /// Where the next entry of the walk ends in the received ring, counting the entries that were left out.
    received_end: End,
    /// For the log: the last token that the walk gave up to another peer, and how many it gave up.
    given_up: Option<(u32, usize)>,
}

/// Where an entry ends. The last entry of a ring wraps around, and so has a second part at the start of the universe.
#[derive(Debug, Clone, Copy)]
struct End {
    /// The end of the part that begins at the entry's token.
    head: u32,
    /// The end of the second part. Equal to the start of the universe if the entry does not wrap.
    tail: u32,
}

impl<'a, F: Fn(Range) -> bool> Walk<'a, F> {
    fn new(ring: &'a Ring, is_free: F) -> Self {
        let end = End {
            head: ring.universe.end,
            tail: ring.universe.start,
        };
        Self {
            ring,
            is_free,
            entries: Vec::with_capacity(ring.entries.len()),
            contests: Vec::new(),
            has_overruled: false,
            merged_end: end,
            received_end: end,
            given_up: None,
        }
    }

    /// Returns the merged entries, ascending.
    fn run(&mut self, theirs: &[Entry]) -> Vec<Entry> {
        let ours = &self.ring.entries;
        let (Some(first), Some(last)) = (ours.first(), ours.last()) else {
            return theirs.to_vec();
        };

        // Received tokens below our first one cut our last entry, which wraps around. They decide where it ends, so
        // they are merged first.
        let below = theirs.partition_point(|e| e.token < first.token);
        let (below, mut rest) = theirs.split_at(below);
        let generations = self.generations(theirs);
        let below_count = below.len();

        self.advance_to(first.token);
        for (entry, generation) in below.iter().zip(&generations).rev() {
            self.merge_new_token(*entry, last.peer, *generation);
        }
        let below = std::mem::take(&mut self.entries);

        // For each of our entries, merge the received tokens inside it, and then the entry itself.
        self.wrap();
        for mine in ours.iter().rev() {
            while let Some((entry, before)) = rest.split_last()
                && entry.token > mine.token
            {
                let generation = generations[below_count + before.len()];
                self.merge_new_token(*entry, mine.peer, generation);
                rest = before;
            }
            let entry = match rest.split_last() {
                Some((entry, before)) if entry.token == mine.token => {
                    rest = before;
                    self.choose(self.clipped(*mine), self.clip_received(*mine, *entry))
                }
                _ => *mine,
            };
            self.keep(entry);
        }

        if let Some((token, count)) = self.given_up {
            let token = Ipv4Addr::from_bits(token);
            tracing::info!(%token, count, "ring: repair inconsistent data by accepting token");
        }

        self.entries.extend(below);
        self.entries.reverse();
        self.contests.sort_by_key(|c| c.range);
        std::mem::take(&mut self.entries)
    }

    /// Returns, for each received entry, the generation of our entry that it is cut out of, or 0 if that entry is not
    /// ours.
    fn generations(&self, theirs: &[Entry]) -> Vec<u32> {
        let us = self.ring.us;
        let of_ours = |entry: &Entry| {
            let is_ours = entry.peer == us;
            if is_ours {
                first_of_generation(entry.version)
            } else {
                0
            }
        };

        let mut found = Vec::with_capacity(theirs.len());
        // The generation of our entry that the current token lies in, or 0 inside another peer's entry.
        let mut enclosing = 0;
        // The last entry wraps around to the addresses below the first token. So the first pass only finds the value with
        // which the second begins.
        for _ in 0..2 {
            found.clear();
            let mut ours = self.ring.entries.iter().peekable();
            for entry in theirs {
                while let Some(mine) = ours.next_if(|mine| mine.token <= entry.token) {
                    enclosing = of_ours(mine);
                }
                found.push(enclosing);
                // Another peer's entry of at least our generation is valid, and that peer may cut it. Any other entry is
                // ours: we have forgotten it, or are about to adopt it.
                let is_others = entry.peer != us && first_of_generation(entry.version) >= enclosing;
                enclosing = if is_others {
                    0
                } else {
                    enclosing.max(of_ours(entry))
                };
            }
            enclosing = ours.last().map_or(enclosing, of_ours);
        }
        found
    }

    /// Merges a received entry whose token we do not have. It is cut out of an entry of `owner` in this generation.
    ///
    /// If that entry is ours and of a later generation, we took it over from a peer that had cut it without our
    /// knowledge. We accept the cut if we use none of its addresses, and otherwise take it over too, in our generation.
    fn merge_new_token(&mut self, mut theirs: Entry, owner: PeerName, generation: u32) {
        let is_ours = owner == self.ring.us;
        let is_old = is_ours && first_of_generation(theirs.version) < generation;
        let takes_from_us = is_ours && theirs.peer != self.ring.us;
        let is_used = takes_from_us && !self.is_free_from(theirs.token);
        let token = Ipv4Addr::from_bits(theirs.token);

        if is_old {
            theirs.version = generation;
        }
        if is_old && takes_from_us && !is_used {
            tracing::debug!(%token, peer = %theirs.peer, "accepting a donation that predates our takeover");
        }

        if is_old && is_used {
            tracing::debug!(%token, peer = %theirs.peer, "rejecting a donation that predates our takeover, because we use its addresses");
            theirs.peer = self.ring.us;
            theirs.free = 0;
            self.has_overruled = true;
            return self.keep(theirs);
        }

        if is_used {
            let text = format!(
                "Peer {} says it owns the IP range from {}, which I think I own",
                theirs.peer,
                Ipv4Addr::from_bits(theirs.token)
            );
            // Two peers may have taken over the same range, and each have donated a part of it.
            let is_taken_over = first_of_generation(theirs.version) > 0;
            let is_lost = true;
            self.contest(theirs, is_lost, is_taken_over, &text);
            self.received_end = self.end_at(theirs.token);
            return;
        }

        if takes_from_us {
            self.give_up(theirs.token);
        }
        self.keep(theirs);
    }

    /// Returns their entry for a token that we have too, with its free count clipped. If the entry is ours and reported
    /// too much, the sender has not heard that our range was cut, so the version is raised: between equal versions a
    /// Weave Net peer believes the higher free count, and then rejects the whole ring because that count is too high.
    fn clip_received(&self, mine: Entry, theirs: Entry) -> Entry {
        let clipped = self.clipped(theirs);
        let is_ours = mine.peer == self.ring.us && theirs.peer == self.ring.us;
        let is_uncut = is_ours && mine.version == theirs.version && clipped.free < theirs.free;
        if is_uncut {
            tracing::trace!("the sender has not seen that our range was split");
        }
        Entry {
            version: clipped.version.saturating_add(u32::from(is_uncut)),
            ..clipped
        }
    }

    /// Returns the entry to keep for a token that both rings have.
    fn choose(&mut self, mine: Entry, theirs: Entry) -> Entry {
        if mine.peer != self.ring.us {
            if mine.peer != theirs.peer {
                tracing::trace!("the rings assign an entry to two different peers");
            }
            return rank_max(mine, theirs);
        }

        let our_generation = first_of_generation(mine.version);
        let their_generation = first_of_generation(theirs.version);
        if theirs.peer != mine.peer
            && our_generation != their_generation
            && our_generation.min(their_generation) > 0
        {
            tracing::trace!("another peer claims our entry in a different generation");
        }
        if theirs.version < mine.version {
            tracing::trace!("ignoring an older version of our entry");
            return mine;
        }

        if theirs.peer == mine.peer {
            // Only we change our entries, so a newer version is one that we wrote before we lost our state. Our free
            // count is the true one, and its version must beat theirs.
            let is_newer = theirs.version > mine.version;
            if is_newer {
                tracing::trace!("received a version of our entry from before our state was lost");
            }
            let version = theirs.version.saturating_add(u32::from(is_newer));
            return Entry { version, ..mine };
        }

        // The received ring assigns our entry to another peer. If ours wins only by the tie-break, raise its version,
        // because Weave Net compares only versions.
        let winner = rank_max(mine, theirs);
        let is_lost = winner == theirs;
        let is_tie = !is_lost && theirs.version == mine.version;
        if is_tie {
            let token = Ipv4Addr::from_bits(mine.token);
            tracing::debug!(%token, "our entry wins a tie between equal versions");
        }
        let kept = Entry {
            version: mine.version.saturating_add(u32::from(is_tie)),
            ..mine
        };

        if !self.is_free_from(mine.token) {
            let text = contest_text(mine, theirs);
            let step = theirs.version - mine.version;
            // The range was taken over from us, or another peer took it over as well.
            let is_later = first_of_generation(theirs.version) > 0;
            let is_taken_over = is_lost && (is_later || step >= TAKEOVER_STEP_MIN);
            self.contest(theirs, is_lost, is_taken_over, &text);
            return kept;
        }

        if is_lost {
            self.give_up(mine.token);
            return theirs;
        }
        kept
    }

    /// Whether no address of ours would be lost to an entry that begins here.
    fn is_free_from(&self, token: u32) -> bool {
        let mut ranges = self.ranges(token, self.merged_end).into_iter();
        ranges.all(|range| range.is_empty() || (self.is_free)(range))
    }

    /// Records that a received entry was left out, because addresses in it are in use here.
    fn contest(&mut self, theirs: Entry, is_lost: bool, is_taken_over: bool, text: &str) {
        let ranges = self.ranges(theirs.token, self.received_end).into_iter();
        for range in ranges.filter(|range| !range.is_empty()) {
            self.contests.push(Contest {
                range,
                ours: self.ring.us,
                theirs: theirs.peer,
                version: theirs.version,
                is_lost,
                is_taken_over,
                text: text.to_owned(),
            });
        }
    }

    fn give_up(&mut self, token: u32) {
        let count = self.given_up.map_or(0, |(_, count)| count);
        self.given_up = Some((token, count + 1));
    }

    /// Adds an entry to the merged ring.
    fn keep(&mut self, entry: Entry) {
        self.entries.push(self.clipped(entry));
        self.advance_to(entry.token);
    }

    /// Returns the entry with its free count limited to its size in the merged ring. The version stays, because every
    /// peer that knows the same tokens computes the same limit. Other peers' entries need this too: an entry that was
    /// taken over does not reflect cuts that its old owner made without the new owner's knowledge.
    fn clipped(&self, entry: Entry) -> Entry {
        let sizes = self.ranges(entry.token, self.merged_end).map(Range::size);
        Entry {
            free: entry.free.min(sizes.iter().sum()),
            ..entry
        }
    }

    /// Makes the next entry of the walk end at this token.
    fn advance_to(&mut self, token: u32) {
        self.merged_end = self.end_at(token);
        self.received_end = self.merged_end;
    }

    /// Makes the next entry of the walk wrap: it runs to the end of the universe, and on to where the previous one
    /// began.
    fn wrap(&mut self) {
        let end = self.ring.universe.end;
        self.merged_end = End {
            head: end,
            tail: self.merged_end.head,
        };
        self.received_end = End {
            head: end,
            tail: self.received_end.head,
        };
    }

    const fn end_at(&self, token: u32) -> End {
        End {
            head: token,
            tail: self.ring.universe.start,
        }
    }

    /// Returns the wrapped part and the main part of an entry that begins at `token`. Either may be empty. Only the
    /// last entry of a ring wraps: it continues from the start of the allocation range to `end.tail`.
    const fn ranges(&self, token: u32, end: End) -> [Range; 2] {
        let start = self.ring.universe.start;
        [Range::new(start, end.tail), Range::new(token, end.head)]
    }
}

/// Returns the received entries, with the [`remains`] in either ring assigned to the peer that took them over.
///
/// Say A splits its range and keeps a later part, and B, which has not heard of that, removes A and takes the range
/// over. B has no entry that replaces A's for the later part, so that part would remain A's.
///
/// A takeover raises the version to a later *generation* (a block of 65,536 versions). If all entries are in the first
/// generation, there is nothing to reassign, and `theirs` is returned as it is.
fn with_remains<'a>(theirs: &'a [Entry], ours: &[Entry]) -> Cow<'a, [Entry]> {
    let is_first_generation = |entry: &Entry| first_of_generation(entry.version) == 0;
    if theirs.iter().chain(ours).all(is_first_generation) {
        return Cow::Borrowed(theirs);
    }

    let mut received: BTreeMap<u32, Entry> =
        theirs.iter().map(|entry| (entry.token, *entry)).collect();
    let remains = remains(theirs, ours).chain(remains(ours, theirs));
    let remains = remains.inspect(|entry| {
        let token = Ipv4Addr::from_bits(entry.token);
        tracing::debug!(%token, owner = %entry.peer, "reassigning an entry of a removed peer to the peer that took it over");
    });
    received.extend(remains.map(|entry| (entry.token, entry)));
    Cow::Owned(received.into_values().collect())
}

/// Returns entries that assign the remains of a removed peer to the peer that took over its range. Remains are parts
/// that the removed peer kept behind cuts that its successor never heard of. `with_cuts` has these parts, and
/// `with_takeover` knows of the takeover.
fn remains(with_cuts: &[Entry], with_takeover: &[Entry]) -> impl Iterator<Item = Entry> {
    with_cuts.iter().filter_map(|cut| {
        let taken = around(with_takeover, cut.token)?;
        let generation = first_of_generation(taken.version);
        let is_outdated = taken.peer != cut.peer && first_of_generation(cut.version) < generation;
        if !is_outdated || taken.token == cut.token {
            return None;
        }

        // The part is the removed peer's if the same peer owned the start of the range before the takeover.
        let start = around(with_cuts, taken.token)?;
        let is_of_removed_peer =
            start.peer == cut.peer && first_of_generation(start.version) < generation;
        is_of_removed_peer.then_some(Entry {
            token: cut.token,
            peer: taken.peer,
            version: generation,
            free: 0,
        })
    })
}

/// Returns the entry on which all peers converge.
fn rank_max(a: Entry, b: Entry) -> Entry {
    let rank = |e: &Entry| (e.version, e.free, Reverse(e.peer));
    if rank(&b) > rank(&a) { b } else { a }
}

fn contest_text(mine: Entry, theirs: Entry) -> String {
    let token = Ipv4Addr::from_bits(mine.token);
    if theirs.version == mine.version {
        return format!(
            "Inconsistent entries for {token}: owned by {} but incoming message says {}",
            mine.peer, theirs.peer
        );
    }
    format!(
        "Received update for IP range I own at {token} v{}: incoming message says owner {} v{}",
        mine.version, theirs.peer, theirs.version
    )
}

#[cfg(test)]
mod tests;
