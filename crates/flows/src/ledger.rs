//! The rows of one host: what its kernel has counted, under the names that the ends had then.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use api::v1::flows::{self as v1, End, Kind, Page, PageRequest, Party, Tuple, Verdict};
use serde::{Deserialize, Serialize};

use crate::increments::Increment;

/// The most rows in the ledger.
pub(crate) const ROWS_MAX: usize = 65_536;
/// The most rows of one client. All outside clients count as one.
pub(crate) const CLIENT_ROWS_MAX: usize = 1000;
/// How long an idle row is kept. That covers a weekly job.
const RETENTION: Duration = Duration::from_hours(8 * 24);
/// The number of hours for which a row has separate counts.
const HOURS: u64 = 24;
/// The size of a page as JSON. A reply may have 256 KiB, and the list of current containers (`Page::holders`) takes
/// up to a third of that.
const PAGE_BYTES_MAX: usize = 128 << 10;
/// The start of Linux's default range of ephemeral ports.
const EPHEMERAL_PORT: u16 = 32_768;

/// What the four counters have gained between two readings.
#[derive(Debug, Default)]
pub struct Change {
    /// The bytes in both directions. See [`policy::counters::Counter`] for all four.
    pub bytes: Vec<Increment>,
    /// The connections that have passed the host's rules.
    pub passed: Vec<Increment>,
    /// The connections that passed only because policy is audited.
    pub audited: Vec<Increment>,
    /// The attempts that policy has dropped.
    pub blocked: Vec<Increment>,
}

/// A container whose number of rows is limited. Where it is optional, `None` stands for all outside clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Client {
    address: IpAddr,
    mac: Option<[u8; 6]>,
    /// Whether the rows are those of its DNS lookups, which have their own limit.
    is_for_lookups: bool,
}

/// The counts for one tuple, pair of ends and verdict.
#[derive(Debug, Serialize, Deserialize)]
struct Row {
    /// The client and the server.
    ends: [Arc<Party>; 2],
    verdict: Verdict,
    /// The time of the first count.
    first: Duration,
    /// The time of the last packet.
    last: Duration,
    /// The connections and the bytes since the row was created.
    total: [u64; 2],
    /// The connections and the bytes in each hour of the last day that had any, with the number of the hour.
    hours: Vec<(u64, [u64; 2])>,
}

/// The rows of one host.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Ledger {
    /// By their tuple and a serial number.
    #[serde(with = "crate::as_pairs")]
    rows: BTreeMap<(Tuple, u64), Row>,
    /// The serial number of the newest row.
    serial: u64,
    /// The time from which on nothing is missing.
    complete_since: Duration,
    /// The audited connections of the last reading that had not been counted as passed yet.
    #[serde(with = "crate::as_pairs")]
    unmatched: BTreeMap<(Tuple, Option<[u8; 6]>), u64>,
    /// The number of rows of each client.
    #[serde(skip)]
    clients: BTreeMap<Option<Client>, usize>,
    /// One copy of each party.
    #[serde(skip)]
    parties: BTreeSet<Arc<Party>>,
    /// When idle rows are next removed.
    #[serde(skip)]
    sweep_at: Duration,
}

/// Returns whose limit a row counts against.
fn client_of(tuple: Tuple, from: &Party) -> Option<Client> {
    let is_container = from.is_local || from.mac.is_some();
    is_container.then_some(Client {
        address: tuple.0,
        mac: from.mac,
        is_for_lookups: tuple.is_of_lookups(),
    })
}

const fn unspecified(like: IpAddr) -> IpAddr {
    match like {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    }
}

/// Returns the party that stands for all the ends that were merged because of a limit.
fn others(is_local: bool) -> Party {
    let end = End {
        kind: Kind::Others,
        ..End::default()
    };
    Party {
        mac: None,
        is_local,
        end,
    }
}

fn add_counts(sum: &mut [u64; 2], counts: [u64; 2]) {
    for (total, count) in sum.iter_mut().zip(counts) {
        *total = total.saturating_add(count);
    }
}

impl Ledger {
    /// Records that connections before this time may be missing.
    pub fn mark_gap(&mut self, at: Duration) {
        self.complete_since = self.complete_since.max(at);
    }

    /// Adds a reading. `parties` names the two ends of an increment, or returns `None` for traffic that is not listed.
    pub fn record(
        &mut self,
        change: &Change,
        parties: &dyn Fn(&Increment) -> Option<[Party; 2]>,
        now: Duration,
    ) {
        if self.sweep_at <= now {
            self.sweep(now);
        }

        // An audited connection is also counted as passed, in this reading or in the next.
        let mut audited_now = BTreeMap::<_, u64>::new();
        for increment in &change.audited {
            *audited_now
                .entry((increment.tuple, increment.mac))
                .or_default() += increment.count;
        }
        let mut audited_earlier = std::mem::take(&mut self.unmatched);

        let mut add_connections = |increment: &Increment, verdict, connections| {
            if let Some(ends) = parties(increment)
                && connections > 0
            {
                self.add(increment, ends, verdict, [connections, 0]);
            }
        };
        for increment in &change.passed {
            let mut allowed = increment.count;
            for unmatched in [&mut audited_earlier, &mut audited_now] {
                if let Some(audited) = unmatched.get_mut(&(increment.tuple, increment.mac)) {
                    let matched = allowed.min(*audited);
                    allowed -= matched;
                    *audited -= matched;
                }
            }
            add_connections(increment, Verdict::Allowed, allowed);
            add_connections(increment, Verdict::WouldBlock, increment.count - allowed);
        }
        for increment in &change.blocked {
            add_connections(increment, Verdict::Blocked, increment.count);
        }

        audited_now.retain(|_, count| *count > 0);
        self.unmatched = audited_now;

        for increment in &change.bytes {
            if let Some(ends) = parties(increment) {
                self.add_bytes(increment, ends);
            }
        }
    }

    /// Adds connections or lookups that the daemon has counted itself.
    pub fn record_handled(&mut self, increment: &Increment, ends: [Party; 2], verdict: Verdict) {
        self.add(increment, ends, verdict, [increment.count, 0]);
    }

    /// Adds bytes to the latest unblocked row with their tuple. A connection that is older than the observation gets a new row.
    fn add_bytes(&mut self, increment: &Increment, ends: [Party; 2]) {
        let tuple = increment.tuple;
        let rows = self.rows.range_mut((tuple, 0)..=(tuple, u64::MAX));
        let passed = rows
            .map(|(_, row)| row)
            .filter(|row| row.verdict != Verdict::Blocked);
        if let Some(row) = passed.max_by_key(|row| row.last) {
            return row.count([0, increment.count], increment.at);
        }

        // Conntrack can mistake the server of an older connection for its client. An ephemeral port and a row in the opposite
        // direction are the signs of that.
        let Tuple(client, server, protocol, port) = tuple;
        let reversed = |port| (Tuple(server, client, protocol, port), 0);
        if port < EPHEMERAL_PORT
            || self
                .rows
                .range(reversed(0)..=reversed(u16::MAX))
                .next()
                .is_none()
        {
            self.add(increment, ends, Verdict::Allowed, [0, increment.count]);
        }
    }

    /// Adds connections and bytes to the row with these ends and this verdict, which is created if necessary.
    fn add(
        &mut self,
        increment: &Increment,
        [from, mut to]: [Party; 2],
        verdict: Verdict,
        counts: [u64; 2],
    ) {
        // Beyond a client's rate limit, the kernel counts its connections under one key without a server address. If
        // that client is on another host, the packets can only have come here for a local server.
        to.is_local |= to.end.kind == Kind::Others && !from.is_local;

        // The bridge floods some frames to hosts that have neither end.
        if !from.is_local && !to.is_local {
            return;
        }

        let mut tuple = increment.tuple;
        let mut ends = [from, to];
        let client = client_of(tuple, &ends[0]);

        // Beyond the limit, a container's further servers share one row, and so do the outside clients of a server.
        let is_at_limit = self
            .clients
            .get(&client)
            .is_some_and(|rows| *rows >= CLIENT_ROWS_MAX);
        if is_at_limit && self.find(tuple, &ends, verdict).is_none() {
            let any = unspecified(tuple.0);
            if client.is_some() {
                tuple = Tuple(tuple.0, any, 0, 0);
                ends[1] = others(ends[1].is_local);
            } else {
                tuple = Tuple(any, tuple.1, 0, 0);
                ends[0] = others(false);
            }
        }

        if let Some(row) = self.find(tuple, &ends, verdict) {
            return row.count(counts, increment.at);
        }

        if self.rows.len() >= ROWS_MAX {
            self.evict();
        }
        *self.clients.entry(client).or_default() += 1;
        let mut row = Row {
            ends: ends.map(|party| intern(&mut self.parties, Arc::new(party))),
            verdict,
            first: increment.at,
            last: increment.at,
            total: [0; 2],
            hours: Vec::with_capacity(1),
        };
        row.count(counts, increment.at);
        self.serial += 1;
        self.rows.insert((tuple, self.serial), row);
    }

    fn find(&mut self, tuple: Tuple, ends: &[Party; 2], verdict: Verdict) -> Option<&mut Row> {
        let rows = self.rows.range_mut((tuple, 0)..=(tuple, u64::MAX));
        let mut newest_first = rows.rev().map(|(_, row)| row);
        newest_first.find(|row| {
            row.verdict == verdict && *row.ends[0] == ends[0] && *row.ends[1] == ends[1]
        })
    }

    /// Removes the sixteenth of the rows that have been idle longest.
    fn evict(&mut self) {
        // The serial number breaks ties between rows with the same time.
        let mut times = Vec::from_iter(
            self.rows
                .iter()
                .map(|((_, serial), row)| (row.last, *serial)),
        );
        let (_, &mut cutoff, _) = times.select_nth_unstable(ROWS_MAX / 16);
        self.rows
            .retain(|(_, serial), row| (row.last, *serial) > cutoff);

        let (last_evicted, _) = cutoff;
        self.mark_gap(last_evicted);
        self.reindex();
    }

    /// Removes the rows that have been idle for the retention time.
    fn sweep(&mut self, now: Duration) {
        self.sweep_at = now + Duration::from_hours(1);
        self.rows.retain(|_, row| now < row.last + RETENTION);
        self.mark_gap(now.saturating_sub(RETENTION));
        self.reindex();
    }

    /// Rebuilds what is derived from the rows.
    fn reindex(&mut self) {
        self.clients.clear();
        self.parties.clear();

        for ((tuple, _), row) in &mut self.rows {
            let client = client_of(*tuple, &row.ends[0]);
            *self.clients.entry(client).or_default() += 1;
            row.ends = row
                .ends
                .clone()
                .map(|party| intern(&mut self.parties, party));
        }
    }

    /// Returns a page of rows. The caller fills in `Page::holders`.
    pub fn page(&self, request: PageRequest, now: Duration) -> Page {
        let since = request
            .since_secs
            .map(|secs| now.saturating_sub(Duration::from_secs(secs)));
        let age = |at: Duration| now.saturating_sub(at).as_secs();
        let mut page = Page {
            observed_secs: age(self.complete_since),
            ..Page::default()
        };

        let start = request.from.map_or(Bound::Unbounded, Bound::Included);
        let rows = self.rows.range((start, Bound::Unbounded));
        let recent = rows.filter(|(_, row)| since.is_none_or(|since| since <= row.last));

        let mut positions = BTreeMap::<&Party, usize>::new();
        let mut bytes = 0;
        for (key, row) in recent {
            if bytes > PAGE_BYTES_MAX {
                page.next = Some(*key);
                break;
            }

            // A page lists each party once, and its rows refer to the parties by position.
            let ends = row.ends.each_ref().map(|party| {
                *positions.entry(party).or_insert_with(|| {
                    bytes += api::json::compact(&**party).len();
                    page.parties.push(Party::clone(party));
                    page.parties.len() - 1
                })
            });

            let row = v1::Row {
                tuple: key.0,
                ends,
                verdict: row.verdict,
                counts: row.counts_since(since, now),
                ages_secs: [row.first, row.last].map(age),
            };
            bytes += api::json::compact(&row).len();
            page.rows.push(row);
        }
        page
    }
}

/// Returns the one shared copy of a party.
fn intern(all: &mut BTreeSet<Arc<Party>>, party: Arc<Party>) -> Arc<Party> {
    if let Some(known) = all.get(&party) {
        return Arc::clone(known);
    }
    all.insert(Arc::clone(&party));
    party
}

const fn hour_of(at: Duration) -> u64 {
    at.as_secs() / 3600
}

impl Row {
    fn count(&mut self, counts: [u64; 2], at: Duration) {
        self.last = self.last.max(at);
        add_counts(&mut self.total, counts);

        let hour = hour_of(self.last);
        match self.hours.last_mut() {
            Some((last_hour, sum)) if *last_hour == hour => add_counts(sum, counts),
            Some(_) | None => {
                self.hours.retain(|(earlier, _)| hour <= earlier + HOURS);
                self.hours.reserve_exact(1);
                self.hours.push((hour, counts));
            }
        }
    }

    /// Returns the counts of the whole hours from a time on, or the total if that time is more than a day ago.
    fn counts_since(&self, since: Option<Duration>, now: Duration) -> [u64; 2] {
        let Some(first_hour) = since
            .map(hour_of)
            .filter(|hour| hour_of(now) <= hour + HOURS)
        else {
            return self.total;
        };

        let mut sum = [0; 2];
        for &(hour, counts) in &self.hours {
            if hour >= first_hour {
                add_counts(&mut sum, counts);
            }
        }
        sum
    }
}
