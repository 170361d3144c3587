//! The allocator itself: ties ring, space and election together and serves requests.
//!
//! Every call from outside is one event: it changes the state, collects messages and answers, and ends in
//! [`Ipam::finish`], which turns the changes into rows and outputs them before everything else. So nothing is sent that
//! a restart could forget.

mod allocate;
mod choose;
mod claim;
mod departure;
mod displaced;
mod disputes;
mod donate;
mod donors;
mod election;
mod establish;
mod explain;
mod foreign_rings;
mod gossip;
mod holdings;
mod objections;
mod outside;
mod ranges;
mod reclaim;
mod remote_use;
mod requesters;
mod requests;
mod shortages;
mod store;
mod takeback;
mod unsaved;
mod unsettled;
mod waiting;
mod weave;
mod weave_conflicts;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::StdRng;
use tracing::{debug, info, warn};
use wire::ipam::Cut;
use wire::message::Delivery;
use wire::{DuplicatePeer, Ipv4Cidr, PeerName, Range};

use crate::address::{Subnet, merge_ranges, overlaps_any};
use crate::refusal::Peer;
use crate::ring::Ring;
use crate::rows::RestoreError;
use crate::space::{RecentlyReleased, Remembered, Space};
use crate::{ContainerEvent, Init, IpamConfig, IpamOutput, Outcome, Request, Ticket};
use displaced::Displaced;
use disputes::Disputes;
use donors::Donors;
use election::Election;
use holdings::Holdings;
use objections::Objections;
use reclaim::Victims;
use requesters::Requesters;
use store::{Foreign, Occupants, Saved, Store, damaged};
use unsaved::Unpolled;
use waiting::Queues;
pub use waiting::WAITING_MAX;
pub use weave::{ExportError, export, import};
use weave_conflicts::WeaveConflicts;

/// The interval at which pending requests are retried and dead containers are checked.
const TICK: Duration = Duration::from_secs(5);

/// One peer's address allocator (docs/protocol/ipam.md).
///
/// Neither advances time nor touches the network on its own. Call any `handle_*`, then take
/// everything from `poll_output` **in order** and carry it out, then wait until `poll_timeout` at
/// most and call `handle_timeout`. An `IpamOutput::Persist` must be durable before what comes
/// behind it is done; if it cannot be, see [`Self::handle_write_failure`].
#[derive(Debug)]
pub struct Ipam {
    config: IpamConfig,
    rng: StdRng,
    ring: Ring,
    /// Invariant: it owns the ranges that the ring assigns to us, and the addresses in use are those of `holdings`.
    space: Space,
    /// The order in which addresses were released, for allocating the one that has been free longest.
    recently_released: RecentlyReleased,
    remembered: Remembered,
    /// When each peer was last denied the addresses that this one keeps, because a third peer has free ones.
    kept_denied_at: BTreeMap<PeerName, Instant>,
    /// The addresses allocated on this host, by container or other identifier.
    holdings: Holdings,
    /// Addresses in use on this host in ranges that we are not known to own.
    displaced: Displaced,
    election: Election,
    mesh: MeshView,
    /// Local requests that cannot be served yet.
    queues: Queues,
    /// The peers that we asked for space.
    donors: Donors,
    /// The peers that asked us for space.
    requesters: Requesters,
    /// Addresses in our ranges that are in use on other hosts.
    occupants: Occupants,
    /// The [unsettled] cuts that are gossiped with the ring: the unheard ones, then the most recently heard.
    cuts: Vec<Cut>,
    /// Ranges that we own but hold back (do not allocate from), because another peer may use them.
    disputes: Disputes,
    weave_conflicts: WeaveConflicts,
    /// Former owners that say they still own a range that we hold back.
    objections: Objections,
    /// Unreachable owners of ranges, and the votes on reclaiming those ranges.
    victims: Victims,
    /// The subnets in which a request was refused for lack of addresses, and when; the latest is last.
    refused_subnets: Vec<(Subnet, Instant)>,
    event: Event,
}

/// The mesh's view of other peers. Snapshots share the large parts.
#[derive(Debug, Clone, Default)]
struct MeshView {
    /// The reachable peers, including us.
    reachable: Arc<BTreeSet<PeerName>>,
    /// The nicknames of all peers that are reachable or in the ring, and of any others gossiped since the last pruning.
    nicknames: Arc<BTreeMap<PeerName, String>>,
    /// Peers to which our ring could not be sent. A joining peer asks for it before the mesh has a route to that peer.
    owed: BTreeSet<PeerName>,
}

/// The effects of the current event, and the state left by earlier events.
#[derive(Debug, Clone, Default)]
struct Event {
    store: Store,
    /// Messages and answers, which are output after the rows.
    effects: Vec<IpamOutput>,
    outputs: VecDeque<IpamOutput>,
    /// Whether the ring may differ from the stored one.
    is_ring_dirty: bool,
    /// Whether the ranges that we own may have changed.
    is_ownership_dirty: bool,
    /// Whether free counts may have changed.
    is_space_dirty: bool,
    /// Whether waiting requests should be retried.
    should_retry: bool,
    /// Our ranges, as last reported in `IpamOutput::RangesChanged`.
    reported_ranges: Vec<Range>,
    /// When the next tick is due; `None` while nothing waits for one.
    next_tick: Option<Instant>,
    /// Whether we handed everything over and serve nobody any more.
    is_leaving: bool,
    /// Another machine that claims our name, while there is one.
    name_conflict: Option<DuplicatePeer>,
    /// Whether requests for new addresses wait until a peer has accepted our name.
    is_paused: bool,
    /// Why rows cannot be written, while that is so.
    write_failure: Option<String>,
    unpolled: Unpolled,
}

impl Ipam {
    /// Creates an allocator from the stored rows: all rows with a prefix of [`crate::rows`], or none. The seed drives
    /// every random choice.
    pub fn new(
        config: IpamConfig,
        mut rows: Vec<(String, Vec<u8>)>,
        seed: [u8; 32],
        now: Instant,
    ) -> Result<Self, RestoreError> {
        let recently_released = RecentlyReleased::restore(&mut rows);
        let remembered = Remembered::restore(&mut rows);
        let (store, saved) = Store::open(rows, config.name, config.universe)?;
        let (saved, foreign) = match saved {
            Ok(saved) => (saved, None),
            Err(foreign) => (Saved::default(), Some(foreign)),
        };

        let universe = config.universe.range();
        let mut ipam = Self {
            rng: StdRng::from_seed(seed),
            ring: Ring::new(universe, config.name),
            space: Space::new(),
            recently_released,
            remembered,
            kept_denied_at: BTreeMap::new(),
            holdings: Holdings::default(),
            displaced: Displaced::default(),
            election: Election::new(config.uid),
            mesh: MeshView::default(),
            queues: Queues::default(),
            donors: Donors::default(),
            requesters: Requesters::new(config.universe.size()),
            occupants: Occupants::new(),
            cuts: Vec::new(),
            disputes: Disputes::default(),
            weave_conflicts: WeaveConflicts::default(),
            objections: Objections::default(),
            victims: Victims::default(),
            refused_subnets: Vec::new(),
            event: Event {
                store,
                ..Event::default()
            },
            config,
        };

        let name = ipam.config.name;
        let nickname = ipam.config.nickname.clone();
        Arc::make_mut(&mut ipam.mesh.reachable).insert(name);
        Arc::make_mut(&mut ipam.mesh.nicknames).insert(name, nickname);

        ipam.restore(saved)?;
        ipam.begin(foreign);
        ipam.finish(now);
        Ok(ipam)
    }

    /// Restores the stored state.
    fn restore(&mut self, saved: Saved) -> Result<(), RestoreError> {
        let universe = self.config.universe.range();
        let us = self.config.name;
        self.ring = Ring::restore(universe, us, saved.entries, saved.seeds)
            .map_err(|error| damaged("ipam/ring", error))?;
        for range in self.ring.owned_ranges(us) {
            self.space.own(range);
        }

        self.disputes.unknown = saved.unknown;
        self.disputes.unconfirmed = saved.unconfirmed;
        self.occupants = saved.occupants;
        self.cuts = saved.cuts;
        if saved.has_lost_state {
            self.disputes.record_lost_state();
        }

        for held in saved.owned {
            let address = held.cidr.address().to_bits();
            let row = format!("ipam/owned/{}", held.cidr);
            if universe.contains(address) && !self.space.mark(address) {
                return Err(damaged(
                    &row,
                    "the stored ring assigns the address to another peer",
                ));
            }
            if self.holdings.holder(held.cidr.address()).is_some() {
                return Err(damaged(&row, "the address is allocated to something else"));
            }
            self.holdings.add(&held.ident, held.cidr, held.is_container);
        }
        self.holdings.take_changes();

        for held in saved.displaced {
            let ident = held.ident;
            let cidr = held.cidr;
            self.displaced.add(ident, cidr, held.is_container);
        }
        self.displaced.take_changes();

        if let Some(votes) = saved.votes {
            self.victims.restore(&votes)?;
        }
        if self.ring.is_empty()
            && let Some(saved) = saved.election
        {
            self.election.restore(us, saved);
        }
        Ok(())
    }

    /// Logs how the allocator is initialised, and divides the ring if seed peers are configured.
    fn begin(&mut self, foreign: Option<Foreign>) {
        match foreign {
            Some(Foreign::Peer(peer)) => {
                self.log_info(format_args!("Deleting persisted data for peername {peer}"));
            }
            Some(Foreign::Range(range)) => self.log_info(format_args!(
                "Deleting persisted data for IPAM range {range}; our range is {}",
                self.config.universe
            )),
            None if self.ring.is_empty() => self.log_info("No valid persisted data"),
            None => {}
        }

        let has_ring = !self.ring.is_empty();
        match self.config.init.clone() {
            Init::Seed(_) if has_ring => {
                self.log_info("Found persisted IPAM data, ignoring supplied IPAM seed");
            }
            _ if has_ring => self.log_info("Initialising with persisted data"),
            Init::Seed(peers) => {
                self.log_info("Initialising with supplied IPAM seed");
                self.create_ring(&peers);
            }
            Init::Consensus(_) => self.log_info("Initialising via deferred consensus"),
            Init::Observer => {
                self.log_info("Initialising as observer - awaiting IPAM data from another peer");
            }
        }

        self.after_blocking_changed();
        self.event.reported_ranges = merge_ranges(self.ring.owned_ranges(self.config.name));
        if !self.event.reported_ranges.is_empty() {
            let ranges = self.event.reported_ranges.clone();
            self.effect(IpamOutput::RangesChanged(ranges));
        }
    }

    /// Returns a copy that makes different random choices from now on, for state-space exploration. Apart from these
    /// choices, an allocator's `Debug` output determines all that it does next.
    #[must_use]
    pub fn fork(&self, seed: [u8; 32]) -> Self {
        Self {
            config: self.config.clone(),
            rng: StdRng::from_seed(seed),
            ring: self.ring.clone(),
            space: self.space.clone(),
            recently_released: self.recently_released.clone(),
            remembered: self.remembered.clone(),
            kept_denied_at: self.kept_denied_at.clone(),
            holdings: self.holdings.clone(),
            displaced: self.displaced.clone(),
            election: self.election.clone(),
            mesh: self.mesh.clone(),
            queues: self.queues.clone(),
            donors: self.donors.clone(),
            requesters: self.requesters.clone(),
            occupants: self.occupants.clone(),
            cuts: self.cuts.clone(),
            objections: self.objections.clone(),
            disputes: self.disputes.clone(),
            weave_conflicts: self.weave_conflicts.clone(),
            victims: self.victims.clone(),
            refused_subnets: self.refused_subnets.clone(),
            event: self.event.clone(),
        }
    }

    /// Handles a request. It gets exactly one `IpamOutput::Answer` with its ticket.
    pub fn handle_request(&mut self, ticket: Ticket, request: Request, now: Instant) {
        self.serve(ticket, request, now);
        self.finish(now);
    }

    /// Cancels a request whose caller is gone. It is refused as `Refusal::Cancelled`, unless it was answered already.
    pub fn handle_cancel(&mut self, ticket: Ticket, now: Instant) {
        self.cancel_ticket(ticket);
        self.finish(now);
    }

    /// Handles gossip on [`crate::CHANNEL`]. The payload of a unicast begins with a byte for its kind; any other is a
    /// gossip state. Malformed input is ignored.
    pub fn handle_gossip(&mut self, delivery: Delivery, payload: &[u8], now: Instant) {
        self.receive(delivery, payload, now);
        self.finish(now);
    }

    /// Gossip of [`crate::WEFT_CHANNEL`], unicast or broadcast.
    pub fn handle_weft(&mut self, from: PeerName, payload: &[u8], now: Instant) {
        self.receive_weft(from, payload, now);
        self.finish(now);
    }

    /// Sets the reachable peers, including us, with their nicknames. Call it at start and after each change.
    pub fn handle_peers(&mut self, known: BTreeMap<PeerName, String>, now: Instant) {
        self.peers_changed(known, now);
        self.note_absences(now);
        self.finish(now);
    }

    /// Sets the number of peer addresses that the mesh keeps dialling. The default quorum follows from it.
    pub fn handle_targets(&mut self, active: usize) {
        self.election.targets = active;
    }

    /// Handles a container's start, death or removal.
    pub fn handle_container(&mut self, ident: &str, event: ContainerEvent, now: Instant) {
        match event {
            ContainerEvent::Started => self.holdings.mark_alive(ident),
            ContainerEvent::Died => self.container_died(ident, now),
            ContainerEvent::Destroyed => {
                self.cancel_ident(ident);
                self.release(ident);
                self.remembered.note_removal(ident);
            }
        }
        self.finish(now);
    }

    /// Takes the containers that are running at start, and releases the addresses of all other containers.
    pub fn handle_running(&mut self, containers: BTreeSet<String>, now: Instant) {
        let mut kept = self.holdings.containers();
        kept.extend(self.displaced.containers());
        for ident in kept.iter().filter(|ident| !containers.contains(*ident)) {
            info!(ident, "releasing addresses of a container that is gone");
            self.release(ident);
        }
        self.finish(now);
    }

    /// Reports that the stored rows come from a backup, and so may lack donations that we have made since. Our ranges are
    /// then held as after a loss of state. Call it before any other event. Returns whether anything is held.
    pub fn handle_restored_state(&mut self, now: Instant) -> bool {
        let others = self.all_other_peers();
        if self.ring.is_empty() || others.is_empty() {
            return false;
        }

        let us = self.config.name;
        self.disputes.record_lost_state();
        self.hold_unknown_ranges(self.ring.owned_ranges(us).into_iter(), us, &others);
        self.finish(now);
        true
    }

    /// Reports that another machine has our peer name, or with `None` that this is over. Meanwhile nothing is allocated
    /// or donated, and requests are refused with that reason.
    pub fn handle_namesake(&mut self, name_conflict: Option<DuplicatePeer>, now: Instant) {
        self.event.name_conflict = name_conflict;
        self.event.should_retry = true;
        self.finish(now);
    }

    /// Makes requests for new addresses wait while a peer decides whether our name is taken, or lets them continue.
    pub fn handle_pause(&mut self, is_paused: bool, now: Instant) {
        self.event.is_paused = is_paused;
        self.event.should_retry |= !is_paused;
        self.finish(now);
    }

    /// Handles an `IpamOutput::Unicast` that could not be sent.
    pub fn handle_unicast_failed(&mut self, to: PeerName, error: &str, now: Instant) {
        self.unicast_failed(to, error, now);
        self.finish(now);
    }

    /// Runs the timers that are due.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.event.next_tick.is_some_and(|at| now >= at) {
            self.event.next_tick = None;
            self.tick(now);
        }

        self.event.should_retry |= self.donors.forget_old(now);
        if self.donors.expire(now) {
            self.repeat_urgent_claims();
            self.event.should_retry = true;
        }

        self.weave_conflicts.expire(now);
        self.answer_due_space_requests(now);
        self.retry(now);
        self.refuse_expired_requests(now);
        self.finish(now);
    }

    /// When `handle_timeout` must be called next, if nothing else happens.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let timers = [
            self.event.next_tick,
            self.queues.next_deadline(),
            self.donors.next_timeout(),
            self.requesters.next_timeout(),
            self.weave_conflicts.next_timeout(),
        ];
        timers.into_iter().flatten().min()
    }

    /// Returns the next output for the caller to carry out.
    pub fn poll_output(&mut self) -> Option<IpamOutput> {
        let output = self.event.outputs.pop_front();
        if self.event.outputs.is_empty() {
            self.event.unpolled = Unpolled::default();
        }
        output
    }

    /// Returns the addresses that an identifier holds.
    pub fn owned(&self, ident: &str) -> Vec<Ipv4Cidr> {
        self.holdings.cidrs(ident).to_vec()
    }

    /// Panics if the ring, the space, the holdings and the store disagree.
    pub fn assert_invariants(&self) {
        let us = self.config.name;
        self.ring.assert_invariants();
        self.holdings.assert_invariants();
        self.space.assert_matches(&self.ring.owned_ranges(us));

        let held = self.holdings.held_in(self.config.universe.range());
        for (ident, cidr) in &held {
            let address = cidr.address().to_bits();
            assert!(self.space.is_used(address), "{cidr} of {ident} is in use");
        }

        let held = held.len() as u64;
        let active = self.space.active();
        assert_eq!(held, active, "what is in use has a holder");

        assert_eq!(self.event.store.ring(), self.ring.entries(), "stored ring");
    }

    /// Queues something to be done after the rows of this event.
    fn effect(&mut self, output: IpamOutput) {
        self.event.effects.push(output);
    }

    fn answer(&mut self, ticket: Option<Ticket>, outcome: Outcome) {
        if let Some(ticket) = ticket {
            self.effect(IpamOutput::Answer { ticket, outcome });
        }
    }

    /// Call after the ring was divided, merged or donated from. Ends the election and has waiting requests retried.
    fn ring_changed(&mut self) {
        self.event.is_ring_dirty = true;
        self.event.is_ownership_dirty = true;
        self.event.is_space_dirty = true;
        self.event.should_retry = true;
        if !self.ring.is_empty() {
            self.election.close();
        }
    }

    /// Call after the disputed ranges have changed. Blocks those ranges, and renews the ranges of unknown history that
    /// are no longer held back.
    fn after_blocking_changed(&mut self) {
        let blocked = self.disputes.blocked();
        self.space.block(blocked);

        // Start a new generation, so that our entries for these ranges are newer than any copies that other peers have.
        let confirmed = merge_ranges(self.disputes.take_confirmed_unknown());
        if self.ring.renew(&confirmed) {
            debug!(
                ranges = confirmed.len(),
                "starting a new generation of confirmed ranges"
            );
            self.ring_changed();
            // Broadcast now. If we crashed before others heard of it, a Weave Net peer that took over our ranges would
            // use a lower version than ours.
            self.effect(IpamOutput::Broadcast);

            // A peer that arrives late may tell an owner of a donation that the owner never heard of. The owner must
            // know the new generation by then.
            let witnesses = self.ring.owners();
            let mut ours = self.ring.owned_ranges(self.config.name);
            ours.retain(|range| overlaps_any(&confirmed, *range));
            self.hold_until_confirmed(&merge_ranges(ours), &witnesses, self.config.name);
        }

        // Report the free counts that were frozen during the conflict.
        self.event.is_space_dirty = true;
        self.event.should_retry = true;
    }

    /// Runs every 5 s while a request waits or a container is dead.
    fn tick(&mut self, now: Instant) {
        self.release_dead_containers(now);
        // The rest counts rounds of asking peers, and nothing can be sent while the state is unsaved.
        if self.is_unsaved() {
            return;
        }

        self.recover_displaced(now);
        for claim in &mut self.queues.claims {
            claim.request.asked = None;
        }
        self.propose_again();

        let owners = self.ring.owners();
        if self
            .disputes
            .expire_unreachable_witnesses(&self.mesh.reachable, &owners, now)
        {
            self.after_blocking_changed();
        }
        self.disputes.next_round();
        self.objections.next_round();
        self.ask_about_disputes();

        self.note_absences(now);
        self.reclaim_long_gone(now);
        self.event.should_retry = true;
    }

    fn needs_tick(&self) -> bool {
        !self.queues.is_empty()
            || self.holdings.has_dead()
            || self.election.is_awaiting
            || !self.displaced.is_empty()
            || self.disputes.are_open()
            || (self.config.reclaim_after.is_some() && !self.ring.is_empty())
    }

    /// Ends an event: retries waiting requests, reports free counts, and outputs the rows before all other effects.
    fn finish(&mut self, now: Instant) {
        self.retry(now);
        self.report_free();
        if self.event.is_ring_dirty {
            self.forget_relieved_subnets();
        }

        self.collect_rows();
        let mut changes = self.event.store.take_changes();
        changes.extend(self.recently_released.take_changes());
        changes.extend(self.remembered.take_changes());
        if !changes.is_empty() {
            self.event.outputs.push_back(IpamOutput::Persist(changes));
        }

        let mut effects = std::mem::take(&mut self.event.effects);
        if self.is_unsaved() {
            effects.retain(unsaved::is_local);
        }
        self.event.outputs.extend(effects);

        if !self.needs_tick() {
            self.event.next_tick = None;
        } else if self.event.next_tick.is_none() {
            self.event.next_tick = Some(now + TICK);
        }
    }

    /// Tells the ring how many addresses are free, if that may have changed.
    fn report_free(&mut self) {
        if std::mem::take(&mut self.event.is_space_dirty) {
            let space = &self.space;
            let frozen = self.disputes.frozen();
            let free_in = |range| space.free_in(range);
            self.event.is_ring_dirty |= self.ring.report_free_except(&frozen, free_in);
        }
    }

    fn collect_rows(&mut self) {
        let us = self.config.name;
        let store = &mut self.event.store;
        for (cidr, holder) in self.holdings.take_changes() {
            store.save_owned(cidr, holder);
        }
        for (cidr, holder) in self.displaced.take_changes() {
            store.save_displaced(cidr, holder);
        }

        store.save_unconfirmed_ranges(&self.disputes.unconfirmed);
        store.save_occupants(&self.occupants);
        store.save_cuts(&self.cuts);
        store.save_unknown_ranges(&self.disputes.unknown);
        store.save_lost_state(self.disputes.has_lost_state());
        store.save_election(self.election.to_save());
        if let Some(votes) = self.victims.take_changed() {
            store.save_votes(votes);
        }

        let is_first = !store.has_header() && store.has_changes();
        if std::mem::take(&mut self.event.is_ring_dirty) || is_first {
            let entries = self.ring.entries();
            store.save_ring(us, self.config.universe, entries, self.ring.seeds());
        }

        if std::mem::take(&mut self.event.is_ownership_dirty) {
            let ranges = self.ring.owned_ranges(us);
            self.space.assert_matches(&ranges);
            let ranges = merge_ranges(ranges);
            if ranges != self.event.reported_ranges {
                self.event.reported_ranges.clone_from(&ranges);
                self.effect(IpamOutput::RangesChanged(ranges));
            }
        }
    }

    /// Logs a line in Weave Net's format.
    fn log_info(&self, text: impl std::fmt::Display) {
        info!("[allocator {}] {text}", self.config.name);
    }

    /// Like [`Self::log_info`], but logs a warning.
    fn log_warning(&self, text: impl std::fmt::Display) {
        warn!("[allocator {}] {text}", self.config.name);
    }

    fn nickname(&self, peer: PeerName) -> &str {
        self.mesh.nicknames.get(&peer).map_or("", String::as_str)
    }

    /// Returns `name(nickname)`, the form used in lists.
    fn label(&self, peer: PeerName) -> String {
        format!("{peer}({})", self.nickname(peer))
    }

    /// Returns a peer in the form used in messages.
    fn mention(&self, name: PeerName) -> Peer {
        let nickname = self.nickname(name).to_owned();
        Peer { name, nickname }
    }
}
