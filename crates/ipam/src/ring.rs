//! The ring: which peer owns which addresses (docs/protocol/ipam.md 2).
//!
//! A ring is a sorted list of entries over the *universe*, the allocation range. An entry owns the addresses from its
//! *token* (first address) to the next token; the last entry also owns what lies below the first token. Every peer
//! holds a copy. Only the owner of an entry changes it, and each change raises its version, so copies are merged
//! entry by entry ([`Ring::merge`]). A *cut* is a new token that splits an entry, as in a donation. A peer that takes
//! an entry over starts a later *generation* of versions, which decides about cuts that it never heard of. Tokens are
//! never removed.
//!
//! Which of our addresses are in use is not known here; [`crate::space`] knows.

mod merge;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;

use rand::{Rng, RngExt};
pub use wire::ipam::Entry;
use wire::{PeerName, Range};

use crate::address::{merge_ranges, overlaps_any, within};
pub use merge::{Contest, Gain, Merged};

/// The most entries that a ring may grow to by merging. Each single address that is donated costs two entries. A ring
/// of this size still fits into a message of 10 MB.
pub const ENTRIES_MAX: usize = 1 << 18;
/// The number of versions in one *generation*. A range that is taken over starts a new generation, whatever its old
/// owner changes meanwhile, and so do all cuts in it. (Weave Net adds 100, and leaves cuts at 0.)
pub(crate) const GENERATION: u32 = 1 << 16;
/// How many generations a range advances when a leaving peer hands it over, so that it beats a renewal that its old
/// owner makes meanwhile.
const HANDOVER_GENERATIONS: u32 = 4;
/// How many generations a range advances on `rmpeer`. It must beat a handover: a removed peer that returns and leaves
/// does not know of the takeover, and nor does its recipient.
const TAKEOVER_GENERATIONS: u32 = 8;
/// How many generations a range advances when a majority voted for the takeover.
const VOTE_GENERATIONS: u32 = 12;

/// Who owns what, as one peer knows it.
///
/// Invariants: tokens ascend strictly and lie in the universe; no entry reports more free addresses
/// than it has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ring {
    universe: Range,
    us: PeerName,
    /// The entries, shared copy-on-write with snapshots.
    entries: Arc<Vec<Entry>>,
    seeds: Vec<PeerName>,
}

/// The ranges that both our ring and another peer's assign to us. Each list is merged and ascending.
pub(crate) struct Agreed {
    /// All of them.
    pub(crate) in_any_generation: Vec<Range>,
    /// Those for which the other ring has our generation or a later one.
    pub(crate) in_current_generation: Vec<Range>,
}

/// Why a ring is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RingError {
    /// Tokens do not ascend.
    #[error("Ring not sorted")]
    NotSorted,
    /// Two entries begin at the same address.
    #[error("Token appears twice in ring")]
    TokenTwice,
    /// An entry begins outside of the universe.
    #[error("Token is out of range")]
    TokenOutOfRange,
    /// An entry reports more free addresses than it has.
    #[error("Entry {}-{} reporting too much free space: {free} > {distance}",
        Ipv4Addr::from_bits(*.token), Ipv4Addr::from_bits(*.next))]
    TooMuchFree {
        /// Where the entry begins.
        token: u32,
        /// Where the next entry begins.
        next: u32,
        /// What it reports.
        free: u32,
        /// How many addresses it has.
        distance: u32,
    },
    /// More than [`ENTRIES_MAX`] entries.
    #[error("ring with {0} entries, at most {ENTRIES_MAX} are kept")]
    TooManyEntries(usize),
    /// The received ring was first divided among different seed peers.
    #[error("{}", seeds_text(received, ours, &|_| String::new()))]
    DifferentSeeds {
        /// The seed peers of the received ring.
        received: Vec<PeerName>,
        /// The seed peers of our ring.
        ours: Vec<PeerName>,
    },
    /// The ring is one of another universe.
    #[error("Incompatible IP allocation ranges (received: {}, ours: {})",
        Prefix(*received), Prefix(*ours))]
    DifferentRange {
        /// The allocation range of the received ring; not validated.
        received: Range,
        /// Our allocation range.
        ours: Range,
    },
}

impl RingError {
    /// The text with the nicknames of the peers in it.
    pub fn describe(&self, nickname: impl Fn(PeerName) -> String) -> String {
        if let Self::DifferentSeeds { received, ours } = self {
            return seeds_text(received, ours, &nickname);
        }
        self.to_string()
    }
}

impl Ring {
    /// A ring without entries: nobody owns anything yet.
    pub fn new(universe: Range, us: PeerName) -> Self {
        assert!(!universe.is_empty(), "a universe has addresses");
        Self {
            universe,
            us,
            entries: Arc::default(),
            seeds: Vec::new(),
        }
    }

    /// A ring as it was stored.
    pub fn restore(
        universe: Range,
        us: PeerName,
        entries: Vec<Entry>,
        seeds: Vec<PeerName>,
    ) -> Result<Self, RingError> {
        check(universe, &entries)?;
        Ok(Self {
            entries: Arc::new(entries),
            seeds,
            ..Self::new(universe, us)
        })
    }

    /// Whether nobody owns anything yet.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The entries, ascending by token.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// The peers among which the ring was first divided, ascending; empty if that is not known.
    pub fn seeds(&self) -> &[PeerName] {
        &self.seeds
    }

    /// All addresses the ring is about.
    pub const fn universe(&self) -> Range {
        self.universe
    }

    /// Whose copy this is.
    pub const fn us(&self) -> PeerName {
        self.us
    }

    /// The ring as it is sent.
    pub fn to_wire(&self) -> wire::ipam::Ring {
        wire::ipam::Ring {
            start: self.universe.start,
            end: self.universe.end,
            peer: self.us,
            entries: self.entries.to_vec(),
            seeds: self.seeds.clone(),
        }
    }

    /// Who owns the address; `None` outside of the universe and while the ring is empty.
    pub fn owner(&self, address: u32) -> Option<PeerName> {
        if !self.universe.contains(address) {
            return None;
        }
        around(&self.entries, address).map(|entry| entry.peer)
    }

    /// Whether the entry with this address reports no free address.
    pub(crate) fn is_reported_full(&self, address: u32) -> bool {
        around(&self.entries, address).is_some_and(|entry| entry.free == 0)
    }

    /// The first version of the generation of the range with this address.
    pub(crate) fn generation(&self, address: u32) -> u32 {
        let entry = around(&self.entries, address);
        entry.map_or(0, |entry| first_of_generation(entry.version))
    }

    /// Returns whether an entry of this version for an address is of our generation or an earlier one, but not of the
    /// first. That happens when two peers took over the same range.
    pub(crate) fn is_rival_version(&self, address: u32, version: u32) -> bool {
        let generation = first_of_generation(version);
        generation > 0 && generation <= self.generation(address)
    }

    /// Returns whether there can be a [rival entry](Self::is_rival_version) for a range of ours among these merged ranges.
    pub(crate) fn may_have_rival(&self, among: &[Range]) -> bool {
        let mut ours = self.segments().filter(|(_, owner)| *owner == self.us);
        ours.any(|(range, _)| overlaps_any(among, range) && self.generation(range.start) > 0)
    }

    /// Returns the ranges, ascending, that were another peer's in `before` and are now ours at the first version of a
    /// later generation.
    ///
    /// Suppose that we received a part of A's range and passed it on to B, and that C took A's range over without
    /// knowing of either donation. If C then sees our old ring, it accepts our cut in its own generation. That entry
    /// beats B's, so the part returns to us, with all cuts made in it since, although B may be using it.
    ///
    /// A new cut for us looks the same if its generation is new to us. A whole entry that is donated or
    /// [handed over](Self::leave_to) has a later version.
    pub(crate) fn returned_since(&self, before: &Self) -> Vec<Range> {
        let has_returned = |range: &Range| {
            let old = around(&before.entries, range.start);
            let new = around(&self.entries, range.start);
            old.zip(new).is_some_and(|(old, new)| {
                let begins_generation = new.version == first_of_generation(new.version);
                new.peer == self.us
                    && old.peer != self.us
                    && begins_generation
                    && new.version > old.version
            })
        };
        let ranges = self.segments().map(|(range, _)| range);
        ranges.filter(has_returned).collect()
    }

    /// Returns the ranges that both rings assign to us.
    pub(crate) fn agreed_by(&self, theirs: &Self) -> Agreed {
        let ours = self.owned_ranges(self.us);
        let mut in_any_generation = Vec::new();
        let mut in_current_generation = Vec::new();
        for their_range in theirs.owned_ranges(self.us) {
            let their_generation = theirs.generation(their_range.start);
            for common in within(&ours, their_range) {
                in_any_generation.push(common);
                if their_generation >= self.generation(common.start) {
                    in_current_generation.push(common);
                }
            }
        }

        Agreed {
            in_any_generation: merge_ranges(in_any_generation),
            in_current_generation: merge_ranges(in_current_generation),
        }
    }

    /// Everybody who owns addresses.
    pub fn owners(&self) -> BTreeSet<PeerName> {
        self.entries.iter().map(|entry| entry.peer).collect()
    }

    /// What a peer owns, entry by entry, ascending. An entry that wraps is two ranges.
    pub fn owned_ranges(&self, peer: PeerName) -> Vec<Range> {
        let owned = self.segments().filter(|(_, owner)| *owner == peer);
        owned.map(|(range, _)| range).collect()
    }

    /// The whole universe, ascending: what each entry owns and who it is. An entry that wraps is two
    /// ranges. Nothing while the ring is empty.
    pub fn segments(&self) -> impl Iterator<Item = (Range, PeerName)> {
        let wrapped = self.entries.first().zip(self.entries.last());
        let wrapped = wrapped.map(|(first, last)| {
            let below = Range::new(self.universe.start, first.token);
            (below, last.peer)
        });

        let ends = self.entries.iter().skip(1).map(|entry| entry.token);
        let ends = ends.chain([self.universe.end]);
        let entries = self.entries.iter().zip(ends);
        let entries = entries.map(|(entry, end)| (Range::new(entry.token, end), entry.peer));

        wrapped
            .into_iter()
            .filter(|(range, _)| !range.is_empty())
            .chain(entries)
    }

    /// Divides an empty ring among peers. Each half of the peers gets half of the range, recursively, down to one
    /// peer or one address.
    pub fn claim_for_peers(&mut self, peers: &[PeerName]) {
        assert!(self.is_empty(), "only an empty ring is divided");
        let peers: BTreeSet<PeerName> = peers.iter().copied().collect();
        let peers: Vec<PeerName> = peers.into_iter().collect();
        assert!(!peers.is_empty(), "a ring is divided among somebody");
        self.divide(self.universe, &peers);
        self.seeds = peers;
        self.assert_invariants();
    }

    fn divide(&mut self, range: Range, peers: &[PeerName]) {
        let size = range.size();
        if peers.len() == 1 || size == 1 {
            Arc::make_mut(&mut self.entries).push(Entry {
                token: range.start,
                peer: peers[0],
                version: 0,
                free: size,
            });
            return;
        }

        let middle = range.start + size / 2;
        let (lower, upper) = peers.split_at(peers.len() / 2);
        self.divide(Range::new(range.start, middle), lower);
        self.divide(Range::new(middle, range.end), upper);
    }

    /// Gives addresses of ours to another peer. None of them may be in use.
    ///
    /// The caller persists the ring before anybody hears of it.
    pub fn grant(&mut self, range: Range, to: PeerName) {
        assert!(!range.is_empty(), "something is granted");
        assert!(self.universe.encloses(range), "{range} is in the universe");
        assert!(self.owns(range), "{range} is ours to grant");

        // Cut at the end of the range first, so that the sizes of the entries before it are final when they are read.
        let after = if range.end == self.universe.end {
            self.universe.start
        } else {
            range.end
        };
        if after != range.start && self.position(after).is_err() {
            self.insert(after, self.us);
        }

        let first = match self.position(range.start) {
            Ok(index) => index,
            Err(_) => self.split(range.start, to),
        };

        let granted = self.entries[first..].iter();
        let count = granted.take_while(|entry| entry.token < range.end).count();
        for index in first..first + count {
            let distance = self.distance(index);
            let entry = &mut Arc::make_mut(&mut self.entries)[index];
            if entry.peer == to {
                continue;
            }
            entry.peer = to;
            entry.version = entry.version.saturating_add(1);
            entry.free = if index == first {
                distance
            } else {
                entry.free.min(distance)
            };
        }

        self.assert_invariants();
    }

    /// Inserts an entry with all addresses free at a new token, and returns its index. The entry that it shortens is
    /// not updated.
    fn insert(&mut self, token: u32, peer: PeerName) -> usize {
        let index = self.position(token).expect_err("no entry begins here");
        let before = index.checked_sub(1).unwrap_or(self.entries.len() - 1);
        let entry = Entry {
            token,
            peer,
            version: first_of_generation(self.entries[before].version),
            free: 0,
        };

        Arc::make_mut(&mut self.entries).insert(index, entry);
        let distance = self.distance(index);
        Arc::make_mut(&mut self.entries)[index].free = distance;
        index
    }

    /// Like [`Self::insert`], but also updates the version and free count of our entry that it shortens.
    fn split(&mut self, token: u32, peer: PeerName) -> usize {
        let index = self.insert(token, peer);
        let before = index.checked_sub(1).unwrap_or(self.entries.len() - 1);
        let distance = self.distance(before);
        let entry = &mut Arc::make_mut(&mut self.entries)[before];
        assert_eq!(entry.peer, self.us, "only entries of ours are split");
        entry.version = entry.version.saturating_add(1);
        entry.free = distance;
        index
    }

    /// Updates the free count of each entry of ours, and raises its version if the count changed. Returns whether any
    /// did.
    pub fn report_free(&mut self, free_in: impl Fn(Range) -> u32) -> bool {
        self.report_free_except(&[], free_in)
    }

    /// Like [`Self::report_free`], but skips the entries that begin in a `frozen` range. We are about to lose those
    /// ([`Contest::is_lost`]) or may have donated them, and a higher version would claim them back.
    pub fn report_free_except(&mut self, frozen: &[Range], free_in: impl Fn(Range) -> u32) -> bool {
        let frozen = merge_ranges(frozen.to_vec());
        let is_frozen = |token: u32| {
            let after = frozen.partition_point(|range| range.start <= token);
            after > 0 && frozen[after - 1].contains(token)
        };

        let below = self.below_first();
        let last = self.entries.len().saturating_sub(1);
        let mut changed = false;
        for index in 0..self.entries.len() {
            let Entry {
                token,
                peer,
                free: reported,
                ..
            } = self.entries[index];
            if peer != self.us {
                continue;
            }

            let mut free = free_in(Range::new(token, self.end_of(index)));
            if index == last && !below.is_empty() {
                free += free_in(below);
            }
            let distance = self.distance(index);
            assert!(free <= distance, "{free} addresses free of {distance}");

            if reported != free && is_frozen(token) {
                tracing::trace!("not updating the free count of a frozen entry");
            } else if reported != free {
                let entry = &mut Arc::make_mut(&mut self.entries)[index];
                entry.free = free;
                entry.version = entry.version.saturating_add(1);
                changed = true;
            }
        }
        changed
    }

    /// Transfers all ranges of one peer to another, and returns them, ascending. All addresses count as free, so that a
    /// peer that allocates at once has a newer version than an idle peer that took over the same ranges.
    pub fn transfer(&mut self, from: PeerName, to: PeerName) -> Vec<Range> {
        self.transfer_entries(from, to, TAKEOVER_GENERATIONS * GENERATION, &[])
    }

    /// Like [`Self::transfer`], but hands over our own entries, except those that overlap the `held` ranges
    /// (ascending). They get the second version of their generation, so that they are not mistaken for [returned
    /// ranges](Self::returned_since).
    pub fn leave_to(&mut self, successor: PeerName, held: &[Range]) -> Vec<Range> {
        self.transfer_entries(
            self.us,
            successor,
            HANDOVER_GENERATIONS * GENERATION + 1,
            held,
        )
    }

    /// Like [`Self::transfer`], after a majority vote. It outranks an operator's takeover and a leaving peer's
    /// handover, because those peers may be partitioned.
    pub fn transfer_by_vote(&mut self, from: PeerName, to: PeerName) -> Vec<Range> {
        self.transfer_entries(from, to, VOTE_GENERATIONS * GENERATION, &[])
    }

    /// Transfers entries. The new version of each is `step` above the first version of its current generation.
    fn transfer_entries(
        &mut self,
        from: PeerName,
        to: PeerName,
        step: u32,
        held: &[Range],
    ) -> Vec<Range> {
        let mut ranges = self.owned_ranges(from);
        let wraps_into_held = overlaps_any(held, self.below_first());
        for index in 0..self.entries.len() {
            let Entry { token, peer, .. } = self.entries[index];
            let is_held = overlaps_any(held, Range::new(token, self.end_of(index)))
                || (wraps_into_held && index + 1 == self.entries.len());
            if peer == from && !is_held {
                let free = self.distance(index);
                let entry = &mut Arc::make_mut(&mut self.entries)[index];
                entry.peer = to;
                entry.free = free;
                entry.version = version_after(entry.version, step);
            }
        }

        ranges.retain(|range| self.owner(range.start) == Some(to));
        ranges
    }

    /// Raises the version of each entry of ours that is shorter than `before` because a merge took the `lost` ranges
    /// (ascending). Weave Net peers compare only versions, and would otherwise keep the old length. Entries in `frozen`
    /// ranges are skipped, because we are about to lose them.
    pub fn shorten(&mut self, before: &Self, lost: &[Range], frozen: &[Range]) {
        for index in 0..self.entries.len() {
            let Entry { token, peer, .. } = self.entries[index];
            let end = self.end_of(index);
            if peer != self.us || lost.binary_search_by_key(&end, |lost| lost.start).is_err() {
                continue;
            }
            let earlier = before
                .entries
                .binary_search_by_key(&token, |entry| entry.token);
            let was_longer = earlier.is_ok_and(|earlier| before.end_of(earlier) > end);
            if was_longer && !frozen.iter().any(|frozen| frozen.contains(token)) {
                let entry = &mut Arc::make_mut(&mut self.entries)[index];
                entry.version = entry.version.saturating_add(1);
            }
        }
    }

    /// Undoes the version increase that a merge gives to a `received` entry of ours that is newer than our own copy, if it
    /// begins in a `forgotten` range (ascending). After a loss of state, some peer may know a still newer version that
    /// records a donation, and ours must not beat that. Entries that report more free addresses than they now have are
    /// skipped, because Weave Net peers reject them.
    pub(crate) fn restore_forgotten(
        &mut self,
        before: &Self,
        received: &[Entry],
        forgotten: &[Range],
    ) {
        let us = self.us;
        let is_forgotten = |entry: &&Entry| {
            entry.peer == us && overlaps_any(forgotten, Range::single(entry.token))
        };
        for entry in received.iter().filter(is_forgotten) {
            let (Ok(old), Ok(new)) = (before.position(entry.token), self.position(entry.token))
            else {
                continue;
            };
            let is_later = before.entries[old].version < entry.version;
            if is_later && self.entries[new].peer == us && entry.free <= self.distance(new) {
                tracing::trace!("restoring a version of our entry from before our state was lost");
                Arc::make_mut(&mut self.entries)[new] = *entry;
            }
        }
    }

    /// Starts a new generation for our entries that overlap these ranges, and returns whether there were any.
    pub fn renew(&mut self, ranges: &[Range]) -> bool {
        let ranges = merge_ranges(ranges.to_vec());
        let is_due = |range: Range| overlaps_any(&ranges, range);
        let mut any = false;
        for index in 0..self.entries.len() {
            let Entry { token, peer, .. } = self.entries[index];
            if peer == self.us && is_due(Range::new(token, self.end_of(index))) {
                let entry = &mut Arc::make_mut(&mut self.entries)[index];
                entry.version = version_after(entry.version, GENERATION);
                any = true;
            }
        }
        any
    }

    /// Returns the other peers that report free addresses in `wanted`, in the order in which to ask them. A peer with
    /// more is likelier to come first (docs/protocol/ipam.md 2.3).
    pub fn choose_donors(&self, wanted: Range, rng: &mut impl Rng) -> Vec<PeerName> {
        let mut free: BTreeMap<PeerName, u64> = BTreeMap::new();
        let below = self.below_first();
        for (index, entry) in self.entries.iter().enumerate() {
            let range = Range::new(entry.token, self.end_of(index));
            let wraps = index + 1 == self.entries.len() && below.overlaps(wanted);
            let is_donor = entry.peer != self.us && entry.free > 0;
            if is_donor && (wraps || range.overlaps(wanted)) {
                *free.entry(entry.peer).or_default() += u64::from(entry.free);
            }
        }

        let weighed = free.into_iter().map(|(peer, free)| {
            let weight = free as f64 * rng.random::<f64>();
            (weight, peer)
        });
        let mut weighed: Vec<(f64, PeerName)> = weighed.collect();
        weighed.sort_by(|a, b| b.0.total_cmp(&a.0));
        weighed.into_iter().map(|(_, peer)| peer).collect()
    }

    /// Panics if the ring is malformed.
    pub fn assert_invariants(&self) {
        if let Err(error) = check(self.universe, &self.entries) {
            panic!("broken ring of {}: {error}", self.us);
        }
    }

    /// Whether all of the range is ours.
    fn owns(&self, range: Range) -> bool {
        let inside = self
            .segments()
            .filter(|(segment, _)| segment.overlaps(range));
        let mut inside = inside.peekable();
        inside.peek().is_some() && inside.all(|(_, owner)| owner == self.us)
    }

    /// Index of the entry that begins at `token`, or where it would be inserted.
    fn position(&self, token: u32) -> Result<usize, usize> {
        self.entries
            .binary_search_by_key(&token, |entry| entry.token)
    }

    /// Returns the addresses below the first token, which belong to the last entry. The range is often empty.
    fn below_first(&self) -> Range {
        let end = self
            .entries
            .first()
            .map_or(self.universe.start, |entry| entry.token);
        Range::new(self.universe.start, end)
    }

    /// Returns where an entry ends, ignoring any part that wraps around.
    fn end_of(&self, index: usize) -> u32 {
        let next = self.entries.get(index + 1);
        next.map_or(self.universe.end, |entry| entry.token)
    }

    /// How many addresses an entry has.
    fn distance(&self, index: usize) -> u32 {
        distance_after(self.universe, &self.entries, index)
    }
}

/// Returns the entry that contains an address of the universe.
fn around(entries: &[Entry], address: u32) -> Option<&Entry> {
    let after = entries.partition_point(|entry| entry.token <= address);
    let index = after.checked_sub(1);
    index.map_or_else(|| entries.last(), |index| entries.get(index))
}

/// Returns the first version of the generation that contains `version`.
const fn first_of_generation(version: u32) -> u32 {
    version - version % GENERATION
}

/// Returns the version that is `step` above the first of `version`'s generation. Saturates at the greatest version.
const fn version_after(version: u32, step: u32) -> u32 {
    first_of_generation(version).saturating_add(step)
}

/// How many addresses lie between an entry and the next, around the end of the universe.
fn distance_after(universe: Range, entries: &[Entry], index: usize) -> u32 {
    let from = entries[index].token;
    let to = entries.get(index + 1).unwrap_or(&entries[0]).token;
    if to > from {
        return to - from;
    }
    (universe.end - from) + (to - universe.start)
}

/// Validates the entries of a ring, in the order of docs/protocol/ipam.md 2.
fn check(universe: Range, entries: &[Entry]) -> Result<(), RingError> {
    let in_order = |test: fn(&u32, &u32) -> bool| {
        let mut pairs = entries.windows(2);
        pairs.all(|pair| test(&pair[0].token, &pair[1].token))
    };
    if !in_order(u32::le) {
        return Err(RingError::NotSorted);
    }
    if !in_order(u32::lt) {
        return Err(RingError::TokenTwice);
    }
    if !entries.iter().all(|entry| universe.contains(entry.token)) {
        return Err(RingError::TokenOutOfRange);
    }

    for (index, entry) in entries.iter().enumerate() {
        let distance = distance_after(universe, entries, index);
        if entry.free > distance {
            return Err(RingError::TooMuchFree {
                token: entry.token,
                next: entries.get(index + 1).unwrap_or(&entries[0]).token,
                free: entry.free,
                distance,
            });
        }
    }
    Ok(())
}

/// Displays a range in CIDR notation, or by its first and last address if it is not a prefix.
pub(crate) struct Prefix(pub(crate) Range);

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_cidr() {
            Some(cidr) => cidr.fmt(f),
            None => self.0.fmt(f),
        }
    }
}

/// Most seeds a text names; of a longer list the rest is left out.
const SEEDS_SHOWN_MAX: usize = 32;

fn seeds_text(
    received: &[PeerName],
    ours: &[PeerName],
    nickname: &dyn Fn(PeerName) -> String,
) -> String {
    let list = |peers: &[PeerName]| {
        let shown = peers.iter().take(SEEDS_SHOWN_MAX);
        let shown = shown.map(|peer| format!("{peer}({})", nickname(*peer)));
        let rest = (peers.len() > SEEDS_SHOWN_MAX).then(|| "...".to_owned());
        shown.chain(rest).collect::<Vec<_>>().join(" ")
    };
    format!(
        "IP allocation was seeded by different peers (received: [{}], ours: [{}])",
        list(received),
        list(ours)
    )
}

#[cfg(test)]
mod tests;
