//! All that one peer registered, with what it deleted of it lately.
//!
//! Two entries are the same if name, container and address are, the name as it was spelled: so do
//! originals tell them apart, and each spelling has its own history. A name lives while any spelling of it
//! does.
//!
//! Of two states of an entry the greater version wins, of two deletions with one version the later, and
//! a deletion over the life of the same version. That is a total order, so peers end with the same
//! whatever they hear first, twice or late.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use wire::digest::mix;

use crate::{Change, Hostname, Live};

/// Seconds since the registry began.
pub(crate) type Secs = u32;

/// How long a deletion is told to others, from when it was first heard of: as the original.
pub(crate) const TOMBSTONE_LIFE: Duration = Duration::from_secs(30 * 60);
/// How long after nobody told it any more a deletion is forgotten. Until then it is not taken for news;
/// an original that still has it tells it to each neighbour within some rounds of 30 s.
pub(crate) const SILENCE: Duration = Duration::from_secs(60 * 60);

/// Bits of a mark: as many as it has on the wire.
const MARK_MASK: u64 = (1 << 48) - 1;

/// Which entry of a peer.
#[derive(Clone, Debug)]
pub(crate) struct Key {
    pub(crate) hostname: Hostname,
    pub(crate) container: Arc<str>,
    pub(crate) address: Ipv4Addr,
}

impl Key {
    /// Order of the table (docs/protocol/dns.md 2), whatever the spelling.
    fn cmp_folded(&self, other: &Self) -> Ordering {
        let container = || self.container.cmp(&other.container);
        let address = || self.address.cmp(&other.address);
        let hostname = self.hostname.cmp(&other.hostname);
        hostname.then_with(container).then_with(address)
    }

    /// Whether both are one name, container and address, however it is spelled.
    pub(crate) fn means(&self, other: &Self) -> bool {
        self.cmp_folded(other).is_eq()
    }

    fn live(&self) -> Live {
        Live {
            hostname: self.hostname.clone(),
            address: self.address,
        }
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        let spelling = || self.hostname.as_str().cmp(other.hostname.as_str());
        self.cmp_folded(other).then_with(spelling)
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Key {}

/// What peers tell of an entry, in the order in which it wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Told {
    /// Grows with each change.
    pub(crate) version: u64,
    /// Unix seconds of its deletion, by the clock of its peer; 0 if it lives.
    pub(crate) tombstone: i64,
}

impl Told {
    pub(crate) fn is_live(self) -> bool {
        self.tombstone == 0
    }
}

/// An entry as we have it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct State {
    pub(crate) told: Told,
    /// A hash of entry and version.
    pub(crate) mark: u64,
    /// When this was first heard; of a deletion nobody is told any more, when it was last.
    pub(crate) since: Secs,
    /// Whether a deletion had its time: it only keeps older news out.
    pub(crate) is_silent: bool,
}

/// Entries by identity.
pub(crate) type Entries = BTreeMap<Key, State>;

/// All entries of one peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shelf {
    entries: Arc<Entries>,
    live: usize,
    /// Sum of the marks of what lives.
    hash: u64,
}

/// What became of something heard.
#[derive(Debug)]
pub(crate) enum Merged {
    /// It was new, and may have changed whether a name lives.
    News(Option<Change>),
    /// We know as much.
    Same,
    /// We know better.
    Older(State),
}

impl Shelf {
    /// Entries, dead ones included.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Entries that live.
    pub(crate) fn live_count(&self) -> usize {
        self.live
    }

    /// A hash over what lives; 0 if nothing does.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// The entries, to be kept by others.
    pub(crate) fn share(&self) -> Arc<Entries> {
        Arc::clone(&self.entries)
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&State> {
        self.entries.get(key)
    }

    /// All entries.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Key, &State)> {
        self.entries.iter()
    }

    /// Entries that live.
    pub(crate) fn live(&self) -> impl Iterator<Item = (&Key, &State)> {
        self.iter().filter(|(_, state)| state.told.is_live())
    }

    /// Every spelling of a name that the container has or had for the address.
    pub(crate) fn spellings<'a>(
        &'a self,
        key: &'a Key,
    ) -> impl Iterator<Item = (&'a Key, &'a State)> {
        let below = self.entries.range::<Key, _>(..key).rev();
        let above = self.entries.range::<Key, _>(key..);
        let means = |(other, _): &(&Key, &State)| other.means(key);
        below.take_while(means).chain(above.take_while(means))
    }

    /// Whether any spelling lives.
    pub(crate) fn has(&self, key: &Key) -> bool {
        self.spellings(key).any(|(_, state)| state.told.is_live())
    }

    /// Takes over what is told, if that wins.
    pub(crate) fn merge(&mut self, key: Key, told: Told, now: Secs) -> Merged {
        let Some(known) = self.entries.get(&key) else {
            return Merged::News(self.put(key, told, now));
        };
        let both_dead = !told.is_live() && !known.told.is_live();
        if both_dead && told.version == known.told.version {
            // Peers may date it differently. It ages from when it was first heard of all the same.
            if told > known.told || known.is_silent {
                let known = Arc::make_mut(&mut self.entries).get_mut(&key);
                let known = known.expect("looked at just now");
                known.told = known.told.max(told);
                known.since = if known.is_silent { now } else { known.since };
            }
            return Merged::Same;
        }
        match told.cmp(&known.told) {
            Ordering::Less => Merged::Older(*known),
            Ordering::Equal => Merged::Same,
            Ordering::Greater => Merged::News(self.put(key, told, now)),
        }
    }

    /// Sets an entry; whether its name came or went by that.
    pub(crate) fn put(&mut self, key: Key, told: Told, now: Secs) -> Option<Change> {
        let lived = self.has(&key);
        let state = State {
            told,
            mark: mark(&key, told.version),
            since: now,
            is_silent: false,
        };
        let old = Arc::make_mut(&mut self.entries).insert(key.clone(), state);
        if let Some(old) = old.filter(|old| old.told.is_live()) {
            self.live -= 1;
            self.hash = self.hash.wrapping_sub(old.mark);
        }
        if told.is_live() {
            self.live += 1;
            self.hash = self.hash.wrapping_add(state.mark);
        }
        match (lived, self.has(&key)) {
            (false, true) => Some(Change::Appeared(key.live())),
            (true, false) => Some(Change::Vanished(key.live())),
            _ => None,
        }
    }

    /// Every name that lives, once for each container that has it.
    pub(crate) fn names(&self) -> impl Iterator<Item = Live> {
        let mut last: Option<&Key> = None;
        let live = self.live().map(|(key, _)| key);
        let distinct = live.filter(move |key| {
            let is_new = last.is_none_or(|last| !last.means(key));
            last = Some(key);
            is_new
        });
        distinct.map(Key::live)
    }

    /// Forgets what was heard until a time.
    pub(crate) fn forget_until(&mut self, until: Secs) {
        let entries = self.entries.iter();
        let kept = entries.filter(|(_, state)| state.since > until);
        let kept: Entries = kept.map(|(key, state)| (key.clone(), *state)).collect();
        let live = kept.values().filter(|state| state.told.is_live());
        self.live = live.clone().count();
        self.hash = live.fold(0, |sum, state| sum.wrapping_add(state.mark));
        self.entries = Arc::new(kept);
    }

    /// Forgets deletions nobody is told of any more.
    pub(crate) fn forget_silent(&mut self) {
        if self.live < self.entries.len() {
            Arc::make_mut(&mut self.entries).retain(|_, state| !state.is_silent);
        }
    }

    /// Panics if the sums are not those of the entries.
    pub(crate) fn assert_sums(&self) {
        let live = self.live();
        let sums = live.fold((0, 0_u64), |(count, hash), (key, state)| {
            assert_eq!(state.mark, mark(key, state.told.version));
            (count + 1, hash.wrapping_add(state.mark))
        });
        assert_eq!(
            sums,
            (self.live, self.hash),
            "sums are kept with each change"
        );
    }

    /// Lets deletions age; the greatest version of those forgotten now, if any.
    pub(crate) fn age(&mut self, now: Secs) -> Option<u64> {
        if self.live == self.entries.len() {
            return None;
        }
        let mut forgotten = None;
        Arc::make_mut(&mut self.entries).retain(|_, state| {
            let age = Duration::from_secs(u64::from(now.saturating_sub(state.since)));
            if state.told.is_live() {
                return true;
            }
            if state.is_silent && age >= SILENCE {
                forgotten = forgotten.max(Some(state.told.version));
                return false;
            }
            if !state.is_silent && age >= TOMBSTONE_LIFE {
                state.is_silent = true;
                state.since = now;
            }
            true
        });
        forgotten
    }
}

/// A hash over an entry and its version, the same in every process.
fn mark(key: &Key, version: u64) -> u64 {
    // FNV-1a, then the finaliser of splitmix64.
    let texts = [
        key.container.as_bytes(),
        &[0],
        key.hostname.as_str().as_bytes(),
    ];
    let bytes = texts.into_iter().flatten();
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    mix(mix(hash ^ u64::from(key.address.to_bits())) ^ version) & MARK_MASK
}

#[cfg(test)]
mod tests;
