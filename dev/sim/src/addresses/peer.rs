//! One simulated peer: its allocator while it runs, its disk, its clock, and who asked it what.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use ipam::address::merge_ranges;
use ipam::refusal::Dispute;
use ipam::rows::RowWrite;
use ipam::status::EntryStatus;
use ipam::{Allocate, Claim, Init, Ipam, IpamConfig, Refusal, Request, Ticket, WaitPolicy};
use wire::{DuplicateEvidence, DuplicatePeer, PeerName, Range};

use super::allocator::Running;
use super::ledger::Promises;
use super::plan::{Plan, Site};
use super::weave::WeavePeer;

/// How long the ring of a new neighbour may be under way.
pub const NEWS_TAKE: Duration = Duration::from_secs(25);
/// So many generations later is what begins anew after a lost disk (docs/internals/ipam.md).
const ANEW: u32 = 1;

/// What became of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// It runs, or will again.
    Here,
    /// It handed its ranges over; it may come back with an empty disk.
    Left,
    /// Its host burnt down.
    Perished,
}

/// A request that was not answered yet.
#[derive(Debug, Clone)]
pub struct Waiting {
    /// What was asked.
    pub request: Request,
    /// When, by the peer's clock.
    pub since: Instant,
    /// Whether an answer `Cancelled` is right: the caller hung up, or its container died.
    pub may_be_cancelled: bool,
    /// Whether what it gets may be given back already: nothing is promised.
    pub is_void: bool,
    /// What a `Free` or `Delete` must find.
    pub must_succeed: bool,
}

impl Waiting {
    /// Whether somebody asked it.
    pub fn is_by(&self, who: &str) -> bool {
        match &self.request {
            Request::Allocate(Allocate { ident, .. }) | Request::Claim(Claim { ident, .. }) => {
                ident == who
            }
            Request::Prime(_)
            | Request::Keep(_)
            | Request::Lookup(_)
            | Request::List
            | Request::Free(_)
            | Request::Delete(_)
            | Request::Leave
            | Request::Recall(_)
            | Request::Remember(_)
            | Request::Seed
            | Request::TakeOver(_) => false,
        }
    }
}

/// What a peer gave another one.
pub struct Gift {
    /// Who gave it.
    pub giver: usize,
    /// In which of its runs.
    pub run: u32,
    /// Who has it now.
    pub heir: usize,
    /// What.
    pub range: Range,
    /// Whether it had been taken from the giver already, which could not know.
    pub was_lost: bool,
}

/// One peer.
pub struct Peer {
    /// How it is configured.
    pub site: Site,
    /// Its number.
    pub number: usize,
    /// Its allocator, while it runs.
    pub ipam: Option<Running>,
    /// How often it was started.
    pub run: u32,
    /// What is durable.
    pub rows: BTreeMap<String, Vec<u8>>,
    /// Whether writes fail.
    pub is_disk_full: bool,
    /// Rows that it could not write. They are lost when it ends.
    pub unsaved: Vec<RowWrite>,
    /// What became of it.
    pub fate: Fate,
    /// Whether it perished and will be back.
    pub comes_back: bool,
    /// The part of the network it is in.
    pub side: u8,
    /// The others its mesh reaches, as far as that knows.
    pub known: BTreeSet<usize>,
    /// When it came to know each of them.
    pub met: BTreeMap<usize, Duration>,
    /// When its timer event is due.
    pub armed: Option<Duration>,
    /// It dies after so many outputs.
    pub doomed: Option<usize>,
    /// Its next start finds an empty disk.
    pub is_to_be_wiped: bool,
    /// Whether another machine has its name.
    pub has_namesake: bool,
    /// Its containers: whether they run.
    pub containers: BTreeMap<String, bool>,
    /// What containers have since before their host lost its disk, which does not know it yet.
    pub living: BTreeMap<u32, String>,
    /// Requests not answered yet.
    pub waiting: BTreeMap<Ticket, Waiting>,
    /// What it promised.
    pub promises: Promises,
    /// What it owns by its own ring, ascending.
    pub owned: Vec<Range>,
    /// When it last ended.
    pub ended_at: Duration,
    /// What it owned when it last ended.
    pub left: Vec<Range>,
    /// Its ring when it last ended; empty if it had none.
    left_ring: Vec<EntryStatus>,
    /// Its latest run that began with an empty disk.
    pub blank_run: u32,
    /// The owners it knew when it last held back what it had before its disk was lost, and did not yet begin it anew.
    pub asked: BTreeSet<PeerName>,
    /// Whether it began anew in a run that has ended, since its disk was last lost.
    began_anew: bool,
    /// Whether its holdings may have changed since they were checked.
    pub is_touched: bool,
    /// Whether it uses addresses of other owners, of which it may say at any step that they clash.
    pub has_displaced: bool,
    /// Whether its ranges were taken over although it may still use them: then no promise binds it or
    /// others about them.
    pub is_outlaw: bool,
    /// Whether it ever could not know what is its own.
    pub has_strayed: bool,
    /// Whether somebody ran `rmpeer` for it.
    pub is_taken_over: bool,
    /// Since when it does not run, or is in the smaller part of the network.
    pub absent_since: Option<Duration>,
    /// Until when others may take by vote what it has: they missed it for long, and may not have heard that it is back.
    pub missed_until: Duration,
    /// Until when rings that are told to it are lost.
    pub deaf_until: Duration,
    /// Whether it was on the smaller side when the network was divided, and that lasts.
    pub is_parted: bool,
    base: Instant,
    /// When its present run began.
    pub started_at: Duration,
    /// What it was given or took over since then, and when.
    pub gained: Vec<(Range, Duration)>,
    tickets: u64,
}

impl Peer {
    /// A peer that was never started.
    pub fn new(number: usize, site: Site, base: Instant) -> Self {
        Self {
            site,
            number,
            ipam: None,
            run: 0,
            rows: BTreeMap::new(),
            is_disk_full: false,
            unsaved: Vec::new(),
            fate: Fate::Here,
            comes_back: false,
            side: 0,
            known: BTreeSet::new(),
            met: BTreeMap::new(),
            armed: None,
            doomed: None,
            is_to_be_wiped: false,
            has_namesake: false,
            containers: BTreeMap::new(),
            living: BTreeMap::new(),
            waiting: BTreeMap::new(),
            promises: Promises::default(),
            owned: Vec::new(),
            ended_at: Duration::ZERO,
            left: Vec::new(),
            left_ring: Vec::new(),
            blank_run: 0,
            asked: BTreeSet::new(),
            began_anew: false,
            is_touched: false,
            has_displaced: false,
            is_outlaw: false,
            has_strayed: false,
            is_taken_over: false,
            absent_since: None,
            missed_until: Duration::ZERO,
            deaf_until: Duration::ZERO,
            is_parted: false,
            base,
            started_at: Duration::ZERO,
            gained: Vec::new(),
            tickets: 0,
        }
    }

    /// Whether it runs.
    pub fn is_running(&self) -> bool {
        self.ipam.is_some()
    }

    /// Starts the allocator from what is durable.
    ///
    /// # Errors
    ///
    /// When it does not accept what it wrote itself.
    pub fn start(&mut self, plan: &Plan, seed: [u8; 32], now: Duration) -> Result<(), String> {
        self.run += 1;
        self.started_at = now;
        self.gained.clear();
        self.armed = None;
        self.doomed = None;

        let config = IpamConfig {
            name: self.site.name,
            nickname: nickname(self.number),
            uid: u64::from_le_bytes(*seed.first_chunk().expect("32 bytes")),
            universe: plan.universe,
            default_subnet: plan.default_subnet,
            init: self.site.init.clone(),
            reclaim_after: plan.reclaim_after,
        };

        let local = self.local(now);
        self.ipam = Some(if self.site.is_weave_net {
            Running::new(WeavePeer::new(config, &self.rows, seed, local)?)
        } else {
            let rows = self.rows.clone().into_iter().collect();
            Running::new(Ipam::new(config, rows, seed, local).map_err(|error| error.to_string())?)
        });
        Ok(())
    }

    /// Ends the allocator. Whoever waits is not answered any more.
    pub fn stop(&mut self) {
        if !self.is_running() {
            return;
        }
        self.began_anew = self.has_begun_anew();
        self.left_ring = self.ring().to_vec();
        self.ipam = None;
        self.armed = None;
        self.doomed = None;
        self.known.clear();
        self.unsaved.clear();
        self.waiting.clear();
        self.left = std::mem::take(&mut self.owned);
    }

    /// Its disk is empty at the next start. Whoever may decide alone would do so once more, so such a
    /// peer is told to wait for the ring of the others.
    pub fn forget(&mut self) {
        self.rows.clear();
        self.blank_run = self.run + 1;
        self.asked.clear();
        self.began_anew = false;
        if matches!(self.site.init, Init::Seed(_) | Init::Consensus(Some(1))) {
            self.site.init = Init::Observer;
        }
    }

    /// What its clock says.
    pub fn local(&self, now: Duration) -> Instant {
        let elapsed = now.saturating_sub(self.started_at);
        self.base + elapsed * self.site.clock_rate / 1000
    }

    /// When its clock will say so; never too early.
    pub fn virtual_time(&self, at: Instant) -> Duration {
        let elapsed = at.saturating_duration_since(self.base);
        self.started_at + elapsed * 1000 / self.site.clock_rate + Duration::from_nanos(2)
    }

    /// Notes a request; its ticket.
    pub fn ticket(&mut self, request: &Request, must_succeed: bool, now: Duration) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let waiting = Waiting {
            request: request.clone(),
            since: self.local(now),
            may_be_cancelled: false,
            is_void: false,
            must_succeed,
        };
        self.waiting.insert(ticket, waiting);
        ticket
    }

    /// Whether somebody waits for any address.
    pub(super) fn waits_for_any(&self) -> bool {
        let mut waiting = self.waiting.values();
        waiting.any(|waiting| matches!(waiting.request, Request::Allocate(_)))
    }

    /// Somebody gives back what it has or gets by what it asked so far.
    pub fn void(&mut self, ident: &str) {
        self.living.retain(|_, user| user != ident);
        for waiting in self.waiting.values_mut().filter(|w| w.is_by(ident)) {
            waiting.is_void = true;
        }
    }

    /// Makes rows durable.
    pub fn persist(&mut self, changes: Vec<RowWrite>) {
        for change in changes {
            match change.value {
                Some(value) => self.rows.insert(change.name, value),
                None => self.rows.remove(&change.name),
            };
        }
    }

    /// What somebody here uses that is not known to be ours.
    pub(super) fn displaced_of(&self, ident: &str) -> Vec<u32> {
        let status = self.ipam.as_ref().map(|ipam| ipam.status());
        let displaced = status.into_iter().flat_map(|status| &status.displaced);
        let displaced = displaced.filter(|lost| lost.ident == ident);
        displaced
            .map(|lost| lost.cidr.address().to_bits())
            .collect()
    }

    /// Another machine that is called so too.
    pub(super) fn namesake(&self) -> DuplicatePeer {
        let trace = DuplicateEvidence::Met {
            nickname: "copy".to_owned(),
            address: Ipv4Addr::LOCALHOST.into(),
        };
        DuplicatePeer {
            name: self.site.name,
            evidence: trace,
        }
    }

    /// Whether it takes part in elections.
    pub fn is_voter(&self) -> bool {
        matches!(self.site.init, Init::Consensus(_))
    }

    /// Its ring, as it is or was when it last ended; empty if it has none.
    pub(super) fn ring(&self) -> &[EntryStatus] {
        let Some(ipam) = &self.ipam else {
            return &self.left_ring;
        };
        ipam.status().entries.as_deref().unwrap_or_default()
    }

    /// Whether it knows a ring, and does if it is started again: a crash may have come before its disk had one.
    pub(super) fn remembers_ring(&self) -> bool {
        let mut rows = self.rows.keys();
        let is_durable = self.site.is_weave_net || rows.any(|row| row.starts_with("ipam/ring/"));
        is_durable && !self.ring().is_empty()
    }

    /// How often the range with this address was taken over or began anew, as far as it knows.
    pub(super) fn generation(&self, address: u32) -> u32 {
        let around = self.entry_around(address);
        around.map_or(0, |entry| entry.generation())
    }

    /// Whether anything of its own is of a later generation than all that was when it last ended, or has begun anew itself; or was so in an earlier run on this disk.
    pub(super) fn has_begun_anew(&self) -> bool {
        let latest = |ring: &[EntryStatus]| {
            let own = ring.iter().filter(|entry| entry.peer == self.site.name);
            own.map(EntryStatus::generation).max()
        };
        // The latest of all may have been lost with the disk, unheard.
        let is_later = |entry: &EntryStatus| {
            let mut before = self.left_ring.iter();
            let was = before.rfind(|was| was.token <= entry.token);
            was.is_some_and(|was| {
                let is_own = [was, entry]
                    .iter()
                    .all(|version| version.peer == self.site.name);
                is_own && entry.generation() == was.generation() + ANEW
            })
        };
        self.began_anew
            || latest(self.ring()) > latest(&self.left_ring).or(Some(0))
            || self.ring().iter().any(is_later)
    }

    /// The entry of its ring with this address.
    pub(super) fn entry_around(&self, address: u32) -> Option<&EntryStatus> {
        let mut ring = self.ring().iter();
        ring.find(|entry| (entry.token..entry.token + entry.size).contains(&address))
    }

    /// Whether it knows a ring.
    pub fn has_ring(&self) -> bool {
        self.ipam
            .as_ref()
            .is_some_and(|ipam| ipam.status().entries.is_some())
    }

    /// Whether it owns a range, all of it, but does not use it yet.
    pub(super) fn holds(&self, range: Range) -> bool {
        self.held_in(range) == range.size()
    }

    /// Ranges it says nobody may use for now, and that nobody may.
    pub(super) fn blocked(&self) -> Vec<Range> {
        let Some(status) = self.ipam.as_ref().map(|ipam| ipam.status()) else {
            return Vec::new();
        };
        let contested = status.contested.iter().map(|contest| contest.range);
        merge_ranges(
            contested
                .chain(status.unconfirmed.iter().copied())
                .collect(),
        )
    }

    /// How many addresses of a range it owns but does not use yet.
    pub(super) fn held_in(&self, range: Range) -> u32 {
        let status = self.ipam.as_ref().map(|ipam| ipam.status());
        let held = status.map_or_default(|status| status.unconfirmed.clone());
        let inside = merge_ranges(held)
            .into_iter()
            .filter_map(|held| held.intersection(range));
        inside.map(Range::size).sum()
    }
}

/// How long a request may wait, if it is short of patience.
pub fn is_short(request: &Request) -> bool {
    match request {
        Request::Prime(wait)
        | Request::Allocate(Allocate { wait, .. })
        | Request::Claim(Claim { wait, .. }) => *wait != WaitPolicy::Forever,
        Request::Keep(_)
        | Request::Lookup(_)
        | Request::List
        | Request::Free(_)
        | Request::Delete(_)
        | Request::Leave
        | Request::Recall(_)
        | Request::Remember(_)
        | Request::Seed
        | Request::TakeOver(_) => false,
    }
}

/// Whether a reason for which a request has to wait says all there is to say: with few peers there are
/// never so many contests that some are not kept.
pub fn says_what_is_missing(refusal: &Refusal) -> bool {
    !matches!(refusal, Refusal::Disputed(Dispute::Unlisted { .. }))
}

/// What people call a peer.
pub fn nickname(number: usize) -> String {
    format!("host{number}")
}
