//! A peer that does with names what the original does (docs/protocol/dns.md 2 and 3), as far as others can tell.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use names::Live;
use wire::PeerName;
use wire::nameserver::{self, Entry};

use crate::violation::Violation;

/// How far a message may be dated from our time, seconds.
const WINDOW_SECS: u64 = 900;
/// How long deletions are kept at least, and how often they are looked at, seconds.
pub const TOMBSTONE_SECS: i64 = 1800;

/// Its table: hostname as spelled, origin, container and address are what an entry is known by.
type Table = BTreeMap<(String, PeerName, String, Ipv4Addr), (i64, i64)>;

/// The peer.
#[derive(Debug, Clone)]
pub struct WeavePeer {
    us: PeerName,
    table: Table,
}

/// What a message brought.
#[derive(Debug, Default)]
pub struct Received {
    /// How it was dated.
    pub timestamp: i64,
    /// What was new: told to some neighbours if it came from one.
    pub news: Vec<Entry>,
    /// All of it: passed on if it was broadcast.
    pub all: Vec<Entry>,
    /// What an earlier run of ours left: to be broadcast as it is now.
    pub corrected: Vec<Entry>,
}

/// Why a link ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockSkew(pub i64);

impl WeavePeer {
    /// One that knows no name.
    pub fn new(us: PeerName) -> Self {
        Self {
            us,
            table: Table::new(),
        }
    }

    /// Registers a name; what is to be broadcast.
    pub fn add(&mut self, hostname: String, container: String, address: Ipv4Addr) -> Vec<Entry> {
        let key = (hostname, self.us, container, address);
        let (version, tombstone) = self.table.entry(key.clone()).or_insert((-1, 1));
        if *tombstone == 0 {
            return Vec::new();
        }
        (*version, *tombstone) = (*version + 1, 0);
        vec![entry(&key, (*version, 0))]
    }

    /// Deletes some of our own; what is to be broadcast.
    pub fn remove(&mut self, unix: i64, is_meant: impl Fn(&Entry) -> bool) -> Vec<Entry> {
        let mut deleted = Vec::new();
        for (key, state) in &mut self.table {
            if key.1 == self.us && state.1 == 0 && is_meant(&entry(key, *state)) {
                *state = (state.0 + 1, unix);
                deleted.push(entry(key, *state));
            }
        }
        deleted
    }

    /// All it says every half minute, and to whom it meets.
    pub fn gossip(&self, unix: i64) -> Vec<u8> {
        let entries = self.table.iter().map(|(key, state)| entry(key, *state));
        nameserver::encode(unix, entries.collect())
    }

    /// Hears a message.
    ///
    /// # Errors
    ///
    /// When the message would end its process.
    pub fn receive(
        &mut self,
        payload: &[u8],
        unix: i64,
        known: &BTreeSet<PeerName>,
    ) -> Result<Result<Received, ClockSkew>, Violation> {
        let gossip = nameserver::decode(payload).map_err(|error| error.to_string())?;
        let skew = gossip.timestamp - unix;
        if skew.unsigned_abs() > WINDOW_SECS {
            return Ok(Err(ClockSkew(skew)));
        }
        let mut seen = BTreeSet::new();
        let mut received = Received {
            timestamp: gossip.timestamp,
            ..Received::default()
        };
        for told in gossip.entries {
            let key = (
                told.hostname.clone(),
                told.origin,
                told.container.clone(),
                told.address,
            );
            if !seen.insert(key.clone()) {
                return Err(format!("an original is told {} twice", told.hostname));
            }
            if !known.contains(&told.origin) {
                continue;
            }
            let theirs = (told.version, told.tombstone);
            let ours = self.table.get(&key).copied();
            if told.origin == self.us {
                let corrected = match ours {
                    Some(ours) if theirs.0 > ours.0 || theirs.0 == ours.0 && theirs.1 != ours.1 => {
                        Some((theirs.0 + 1, ours.1))
                    }
                    None if theirs.1 == 0 => Some((theirs.0 + 1, unix)),
                    None | Some(_) => None,
                };
                if let Some(state) = corrected {
                    received.corrected.push(entry(&key, state));
                    self.table.insert(key, state);
                    continue;
                }
            }
            if ours.is_none_or(|ours| theirs > ours) {
                self.table.insert(key, theirs);
                received.news.push(told.clone());
            }
            received.all.push(told);
        }
        Ok(Ok(received))
    }

    /// Peers are gone.
    pub fn forget(&mut self, known: &BTreeSet<PeerName>) {
        self.table.retain(|key, _| known.contains(&key.1));
    }

    /// Every half hour.
    pub fn expire(&mut self, unix: i64) {
        self.table
            .retain(|_, state| state.1 == 0 || unix - state.1 <= TOMBSTONE_SECS);
    }

    /// Names that live, once for each container that has one.
    pub fn names(&self) -> Vec<Live> {
        let live = self.table.iter().filter(|(_, state)| state.1 == 0);
        let live = live.map(|((hostname, origin, container, address), _)| {
            let hostname = names::Hostname::parse(hostname).expect("names make sense here");
            let live = Live {
                hostname,
                address: *address,
            };
            ((live, *origin, container.clone()), ())
        });
        let distinct: BTreeMap<_, ()> = live.collect();
        distinct.into_keys().map(|(live, ..)| live).collect()
    }

    /// Entries that are deleted and still told.
    pub fn tombstones(&self) -> usize {
        self.table.values().filter(|state| state.1 != 0).count()
    }
}

fn entry(key: &(String, PeerName, String, Ipv4Addr), state: (i64, i64)) -> Entry {
    Entry {
        hostname: key.0.clone(),
        origin: key.1,
        container: key.2.clone(),
        address: key.3,
        version: state.0,
        tombstone: state.1,
    }
}
