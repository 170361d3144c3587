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

use crate::{AddressRecord, Hostname, ZoneChange};

/// Seconds since the registry began.
pub(crate) type Secs = u32;

/// How long a deletion is told to others, from when it was first heard of: as the original.
pub(crate) const TOMBSTONE_LIFE: Duration = Duration::from_secs(30 * 60);
/// How long after nobody told it any more a deletion is forgotten. Until then it is not taken for news;
/// an original that still has it tells it to each neighbour within some rounds of 30 s.
pub(crate) const EXPIRED_RETENTION: Duration = Duration::from_secs(60 * 60);

/// Bits of a mark: as many as it has on the wire.
const DIGEST_MASK: u64 = (1 << 48) - 1;

/// Which entry of a peer.
#[derive(Clone, Debug)]
pub(crate) struct EntryKey {
    pub(crate) hostname: Hostname,
    pub(crate) container: Arc<str>,
    pub(crate) address: Ipv4Addr,
}

impl EntryKey {
    /// Order of the table (docs/protocol/dns.md 2), whatever the spelling.
    fn cmp_folded(&self, other: &Self) -> Ordering {
        let container = || self.container.cmp(&other.container);
        let address = || self.address.cmp(&other.address);
        let hostname = self.hostname.cmp(&other.hostname);
        hostname.then_with(container).then_with(address)
    }

    /// Whether both are one name, container and address, however it is spelled.
    pub(crate) fn eq_ignore_case(&self, other: &Self) -> bool {
        self.cmp_folded(other).is_eq()
    }

    fn live(&self) -> AddressRecord {
        AddressRecord {
            hostname: self.hostname.clone(),
            address: self.address,
        }
    }
}

impl Ord for EntryKey {
    fn cmp(&self, other: &Self) -> Ordering {
        let spelling = || self.hostname.as_str().cmp(other.hostname.as_str());
        self.cmp_folded(other).then_with(spelling)
    }
}

impl PartialOrd for EntryKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for EntryKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for EntryKey {}

/// What peers tell of an entry, in the order in which it wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Revision {
    /// Grows with each change.
    pub(crate) version: u64,
    /// Unix seconds of its deletion, by the clock of its peer; 0 if it lives.
    pub(crate) tombstone: i64,
}

impl Revision {
    pub(crate) fn is_live(self) -> bool {
        self.tombstone == 0
    }
}

/// An entry as we have it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryState {
    pub(crate) revision: Revision,
    /// A hash of entry and version.
    pub(crate) digest: u64,
    /// When this was first heard; of a deletion nobody is told any more, when it was last.
    pub(crate) since: Secs,
    /// Whether a deletion had its time: it only keeps older news out.
    pub(crate) is_expired: bool,
}

/// Entries by identity.
pub(crate) type Entries = BTreeMap<EntryKey, EntryState>;

/// All entries of one peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct OriginTable {
    entries: Arc<Entries>,
    live: usize,
    /// Sum of the marks of what lives.
    hash: u64,
}

/// What became of something heard.
#[derive(Debug)]
pub(crate) enum MergeOutcome {
    /// It was new, and may have changed whether a name lives.
    Newer(Option<ZoneChange>),
    /// We know as much.
    Same,
    /// We know better.
    Older(EntryState),
}

impl OriginTable {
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

    pub(crate) fn get(&self, key: &EntryKey) -> Option<&EntryState> {
        self.entries.get(key)
    }

    /// All entries.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&EntryKey, &EntryState)> {
        self.entries.iter()
    }

    /// Entries that live.
    pub(crate) fn live(&self) -> impl Iterator<Item = (&EntryKey, &EntryState)> {
        self.iter().filter(|(_, state)| state.revision.is_live())
    }

    /// Every spelling of a name that the container has or had for the address.
    pub(crate) fn spellings<'a>(
        &'a self,
        key: &'a EntryKey,
    ) -> impl Iterator<Item = (&'a EntryKey, &'a EntryState)> {
        let below = self.entries.range::<EntryKey, _>(..key).rev();
        let above = self.entries.range::<EntryKey, _>(key..);
        let means = |(other, _): &(&EntryKey, &EntryState)| other.eq_ignore_case(key);
        below.take_while(means).chain(above.take_while(means))
    }

    /// Whether any spelling lives.
    pub(crate) fn has(&self, key: &EntryKey) -> bool {
        self.spellings(key)
            .any(|(_, state)| state.revision.is_live())
    }

    /// Takes over what is told, if that wins.
    pub(crate) fn merge(&mut self, key: EntryKey, revision: Revision, now: Secs) -> MergeOutcome {
        let Some(known) = self.entries.get(&key) else {
            return MergeOutcome::Newer(self.put(key, revision, now));
        };
        let both_dead = !revision.is_live() && !known.revision.is_live();
        if both_dead && revision.version == known.revision.version {
            // Peers may date it differently. It ages from when it was first heard of all the same.
            if revision > known.revision || known.is_expired {
                let known = Arc::make_mut(&mut self.entries).get_mut(&key);
                let known = known.expect("looked at just now");
                known.revision = known.revision.max(revision);
                known.since = if known.is_expired { now } else { known.since };
            }
            return MergeOutcome::Same;
        }
        match revision.cmp(&known.revision) {
            Ordering::Less => MergeOutcome::Older(*known),
            Ordering::Equal => MergeOutcome::Same,
            Ordering::Greater => MergeOutcome::Newer(self.put(key, revision, now)),
        }
    }

    /// Sets an entry; whether its name came or went by that.
    pub(crate) fn put(
        &mut self,
        key: EntryKey,
        revision: Revision,
        now: Secs,
    ) -> Option<ZoneChange> {
        let lived = self.has(&key);
        let state = EntryState {
            revision,
            digest: digest(&key, revision.version),
            since: now,
            is_expired: false,
        };
        let old = Arc::make_mut(&mut self.entries).insert(key.clone(), state);
        if let Some(old) = old.filter(|old| old.revision.is_live()) {
            self.live -= 1;
            self.hash = self.hash.wrapping_sub(old.digest);
        }
        if revision.is_live() {
            self.live += 1;
            self.hash = self.hash.wrapping_add(state.digest);
        }
        match (lived, self.has(&key)) {
            (false, true) => Some(ZoneChange::Added(key.live())),
            (true, false) => Some(ZoneChange::Removed(key.live())),
            _ => None,
        }
    }

    /// Every name that lives, once for each container that has it.
    pub(crate) fn names(&self) -> impl Iterator<Item = AddressRecord> {
        let mut last: Option<&EntryKey> = None;
        let live = self.live().map(|(key, _)| key);
        let distinct = live.filter(move |key| {
            let is_new = last.is_none_or(|last| !last.eq_ignore_case(key));
            last = Some(key);
            is_new
        });
        distinct.map(EntryKey::live)
    }

    /// Forgets what was heard until a time.
    pub(crate) fn forget_until(&mut self, until: Secs) {
        let entries = self.entries.iter();
        let kept = entries.filter(|(_, state)| state.since > until);
        let kept: Entries = kept.map(|(key, state)| (key.clone(), *state)).collect();
        let live = kept.values().filter(|state| state.revision.is_live());
        self.live = live.clone().count();
        self.hash = live.fold(0, |sum, state| sum.wrapping_add(state.digest));
        self.entries = Arc::new(kept);
    }

    /// Forgets deletions nobody is told of any more.
    pub(crate) fn forget_expired(&mut self) {
        if self.live < self.entries.len() {
            Arc::make_mut(&mut self.entries).retain(|_, state| !state.is_expired);
        }
    }

    /// Panics if the sums are not those of the entries.
    pub(crate) fn assert_sums(&self) {
        let live = self.live();
        let sums = live.fold((0, 0_u64), |(count, hash), (key, state)| {
            assert_eq!(state.digest, digest(key, state.revision.version));
            (count + 1, hash.wrapping_add(state.digest))
        });
        assert_eq!(
            sums,
            (self.live, self.hash),
            "sums are kept with each change"
        );
    }

    /// Lets deletions age; the greatest version of those forgotten now, if any.
    pub(crate) fn expire_tombstones(&mut self, now: Secs) -> Option<u64> {
        if self.live == self.entries.len() {
            return None;
        }
        let mut forgotten = None;
        Arc::make_mut(&mut self.entries).retain(|_, state| {
            let age = Duration::from_secs(u64::from(now.saturating_sub(state.since)));
            if state.revision.is_live() {
                return true;
            }
            if state.is_expired && age >= EXPIRED_RETENTION {
                forgotten = forgotten.max(Some(state.revision.version));
                return false;
            }
            if !state.is_expired && age >= TOMBSTONE_LIFE {
                state.is_expired = true;
                state.since = now;
            }
            true
        });
        forgotten
    }
}

/// A hash over an entry and its version, the same in every process.
fn digest(key: &EntryKey, version: u64) -> u64 {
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
    mix(mix(hash ^ u64::from(key.address.to_bits())) ^ version) & DIGEST_MASK
}

#[cfg(test)]
mod tests;
