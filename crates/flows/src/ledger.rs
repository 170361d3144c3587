//! The rows of one host: what its kernel has counted, under the names that the ends had then.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use api::v1::flows::{self as v1, End, Kind, Page, PageRequest, Party, Tuple, Verdict};
use serde::{Deserialize, Serialize};

use crate::increments::Increment;

/// The most rows, and the most of one client. All outside clients count as one.
pub(crate) const ROWS_MAX: usize = 65_536;
pub(crate) const CLIENT_ROWS_MAX: usize = 1000;
/// How long an idle row is kept. That covers a weekly job.
const RETENTION: Duration = Duration::from_hours(8 * 24);
/// The number of hours for which a row has separate counts.
const HOURS: u64 = 24;
/// The size of a page as JSON. A reply may have 256 KiB, and the holders take up to a third of that.
const PAGE_BYTES_MAX: usize = 128 << 10;
/// A TCP port from which on Linux chooses those of clients.
const EPHEMERAL_PORT: u16 = 32_768;

/// What the four counters have gained between two readings.
#[derive(Debug, Default)]
pub struct Change {
    /// See [`policy::counters::Counter`].
    pub bytes: Vec<Increment>,
    /// The same.
    pub passed: Vec<Increment>,
    /// The same.
    pub audited: Vec<Increment>,
    /// The same.
    pub blocked: Vec<Increment>,
}

/// A container's address and MAC address, and whether the rows are those of its lookups, which have their own limit.
type Client = Option<(IpAddr, Option<[u8; 6]>, bool)>;

#[derive(Debug, Serialize, Deserialize)]
struct Row {
    ends: [Arc<Party>; 2],
    verdict: Verdict,
    first: Duration,
    last: Duration,
    /// The connections and the bytes: in all, and in each hour of the last day that had any.
    total: [u64; 2],
    hours: Vec<(u64, [u64; 2])>,
}

/// The rows of one host.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Ledger {
    /// By their tuple and a serial number.
    #[serde(with = "crate::as_pairs")]
    rows: BTreeMap<(Tuple, u64), Row>,
    serial: u64,
    /// The time from which on nothing is missing.
    complete_since: Duration,
    /// The audited connections of the last reading that had not been counted as passed yet.
    #[serde(with = "crate::as_pairs")]
    unmatched: BTreeMap<(Tuple, Option<[u8; 6]>), u64>,
    #[serde(skip)]
    clients: BTreeMap<Client, usize>,
    /// One copy of each party.
    #[serde(skip)]
    parties: BTreeSet<Arc<Party>>,
    #[serde(skip)]
    sweep_at: Duration,
}

/// Returns whose limit a row counts against.
fn client_of(tuple: Tuple, from: &Party) -> Client {
    (from.is_local || from.mac.is_some()).then_some((tuple.0, from.mac, tuple.is_of_lookups()))
}

const fn unspecified(like: IpAddr) -> IpAddr {
    match like {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    }
}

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

fn add(sum: &mut [u64; 2], counts: [u64; 2]) {
    *sum = [0, 1].map(|at| sum[at].saturating_add(counts[at]));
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
        let mut fresh = BTreeMap::<_, u64>::new();
        for it in &change.audited {
            *fresh.entry((it.tuple, it.mac)).or_default() += it.count;
        }
        let mut earlier = std::mem::take(&mut self.unmatched);
        let mut count = |it: &Increment, verdict, connections| {
            let ends = parties(it).filter(|_| connections > 0);
            ends.map(|ends| self.add(it, ends, verdict, [connections, 0]))
        };
        for it in &change.passed {
            let mut allowed = it.count;
            for audited in [&mut earlier, &mut fresh]
                .map(|all| all.get_mut(&(it.tuple, it.mac)))
                .into_iter()
                .flatten()
            {
                let taken = allowed.min(*audited);
                (allowed, *audited) = (allowed - taken, *audited - taken);
            }
            count(it, Verdict::Allowed, allowed);
            count(it, Verdict::WouldBlock, it.count - allowed);
        }
        for it in &change.blocked {
            count(it, Verdict::Blocked, it.count);
        }
        fresh.retain(|_, count| *count > 0);
        self.unmatched = fresh;
        for it in &change.bytes {
            if let Some(ends) = parties(it) {
                self.add_bytes(it, ends);
            }
        }
    }

    /// Adds connections or lookups that the daemon has counted itself.
    pub fn record_handled(&mut self, increment: &Increment, ends: [Party; 2], verdict: Verdict) {
        self.add(increment, ends, verdict, [increment.count, 0]);
    }

    /// Adds bytes to the row whose connection was the last with their tuple. One from before the observation gets a row.
    fn add_bytes(&mut self, it: &Increment, ends: [Party; 2]) {
        let Tuple(client, server, protocol, port) = it.tuple;
        let rows = self.rows.range_mut((it.tuple, 0)..=(it.tuple, u64::MAX));
        let passed = rows
            .map(|it| it.1)
            .filter(|it| it.verdict != Verdict::Blocked);
        if let Some(row) = passed.max_by_key(|it| it.last) {
            return row.count([0, it.count], it.at);
        }
        // Conntrack can take the server of such a connection for its client.
        let [first, last] = [0, u16::MAX].map(|port| (Tuple(server, client, protocol, port), 0));
        if port < EPHEMERAL_PORT || self.rows.range(first..=last).next().is_none() {
            self.add(it, ends, Verdict::Allowed, [0, it.count]);
        }
    }

    fn add(
        &mut self,
        it: &Increment,
        [from, mut to]: [Party; 2],
        verdict: Verdict,
        counts: [u64; 2],
    ) {
        // The kernel's merged key says nothing of the server. If the client is elsewhere, the server is here.
        to.is_local |= to.end.kind == Kind::Others && !from.is_local;
        // The bridge floods some frames to hosts that have neither end.
        if !from.is_local && !to.is_local {
            return;
        }
        let (mut tuple, mut ends) = (it.tuple, [from, to]);
        let client = client_of(tuple, &ends[0]);
        let is_over = self
            .clients
            .get(&client)
            .is_some_and(|it| *it >= CLIENT_ROWS_MAX);
        if is_over && self.find(tuple, &ends, verdict).is_none() {
            let any = unspecified(tuple.0);
            if client.is_some() {
                (tuple, ends[1]) = (Tuple(tuple.0, any, 0, 0), others(ends[1].is_local));
            } else {
                (tuple, ends[0]) = (Tuple(any, tuple.1, 0, 0), others(false));
            }
        }
        if let Some(row) = self.find(tuple, &ends, verdict) {
            return row.count(counts, it.at);
        }
        if self.rows.len() >= ROWS_MAX {
            self.evict();
        }
        *self.clients.entry(client).or_default() += 1;
        let mut row = Row {
            ends: ends.map(|it| share(&mut self.parties, Arc::new(it))),
            verdict,
            first: it.at,
            last: it.at,
            total: [0; 2],
            hours: Vec::with_capacity(1),
        };
        row.count(counts, it.at);
        self.serial += 1;
        self.rows.insert((tuple, self.serial), row);
    }

    fn find(&mut self, tuple: Tuple, ends: &[Party; 2], verdict: Verdict) -> Option<&mut Row> {
        let rows = self.rows.range_mut((tuple, 0)..=(tuple, u64::MAX));
        let mut rows = rows.rev().map(|it| it.1);
        rows.find(|it| it.verdict == verdict && *it.ends[0] == ends[0] && *it.ends[1] == ends[1])
    }

    /// Removes the sixteenth of the rows that have been idle longest.
    fn evict(&mut self) {
        let mut times = Vec::from_iter(self.rows.iter().map(|(key, row)| (row.last, key.1)));
        let newest = *times.select_nth_unstable(ROWS_MAX / 16).1;
        self.rows.retain(|key, row| (row.last, key.1) > newest);
        self.mark_gap(newest.0);
        self.index();
    }

    fn sweep(&mut self, now: Duration) {
        self.sweep_at = now + Duration::from_hours(1);
        self.rows.retain(|_, row| now < row.last + RETENTION);
        self.mark_gap(now.saturating_sub(RETENTION));
        self.index();
    }

    /// Rebuilds what is derived from the rows.
    fn index(&mut self) {
        (self.clients, self.parties) = Default::default();
        for ((tuple, _), row) in &mut self.rows {
            *self
                .clients
                .entry(client_of(*tuple, &row.ends[0]))
                .or_default() += 1;
            row.ends = row.ends.clone().map(|it| share(&mut self.parties, it));
        }
    }

    /// Returns a page, without its holders.
    pub fn page(&self, request: PageRequest, now: Duration) -> Page {
        let since = request
            .since_secs
            .map(|it| now.saturating_sub(Duration::from_secs(it)));
        let age = |at: Duration| now.saturating_sub(at).as_secs();
        let mut page = Page {
            observed_secs: age(self.complete_since),
            ..Page::default()
        };
        let (mut positions, mut bytes) = (BTreeMap::<&Party, usize>::new(), 0);
        let start = request
            .from
            .map_or(std::ops::Bound::Unbounded, std::ops::Bound::Included);
        let rows = self.rows.range((start, std::ops::Bound::Unbounded));
        for (key, row) in rows.filter(|it| since.is_none_or(|since| since <= it.1.last)) {
            if bytes > PAGE_BYTES_MAX {
                page.next = Some(*key);
                break;
            }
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

fn share(all: &mut BTreeSet<Arc<Party>>, party: Arc<Party>) -> Arc<Party> {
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
        add(&mut self.total, counts);
        let hour = hour_of(self.last);
        match self.hours.last_mut().filter(|it| it.0 == hour) {
            Some((_, sum)) => add(sum, counts),
            None => {
                self.hours.retain(|it| hour <= it.0 + HOURS);
                self.hours.reserve_exact(1);
                self.hours.push((hour, counts));
            }
        }
    }

    /// Returns the counts of the whole hours from a time on, or the total if that time is more than a day ago.
    fn counts_since(&self, since: Option<Duration>, now: Duration) -> [u64; 2] {
        let Some(first) = since.map(hour_of).filter(|it| hour_of(now) <= it + HOURS) else {
            return self.total;
        };
        let mut sum = [0; 2];
        let hours = self.hours.iter().filter(|it| it.0 >= first);
        hours.for_each(|it| add(&mut sum, it.1));
        sum
    }
}
