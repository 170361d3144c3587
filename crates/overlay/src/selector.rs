//! Path selection for one connection, which Weave Net calls the overlay switch: it negotiates the kinds of tunnel that
//! both ends have, selects the one that carries traffic, and fails over between them.
//!
//! Rules and messages: docs/protocol/fastdp.md 1. Negotiation and selection are the same for all kinds. Everything
//! specific to a kind is in its [`TunnelStateMachine`], and each tunnel is judged by the estimator of its [path](crate::path).

mod avoidance;
mod choice;
mod dialect;
mod entry;
mod handover;
mod moving;
mod probing;
mod succession;
mod succession_state;
mod verdicts;

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use tracing::warn;
use wire::message::OverlayControl;

use crate::capabilities::Capability;
use crate::kind::{Kind, NeighbourTunnels, ProbeRoute, TunnelEventKind, TunnelParams, TunnelProbe};
use crate::liveness::TunnelLiveness;
use crate::loss::LossWatch;
use crate::machine::{MachineOutput, Ranking, TunnelStateMachine};
use crate::path::activity::{Activity, FrameCounts};
use crate::path::host_load::HostLoad;
use crate::path::log::{ProbeLog, Via};
use crate::path_state::PathLimits;
use crate::probe::{Probe, Purpose};
use crate::protection::Protection;
use crate::renewal::RenewalError;
use crate::sleeve::params::{ReceivedMessage, SleeveEvent};
use crate::tunnel::{StreamRequest, TunnelConfig};
pub use choice::{SelectionReason, TunnelHealth, choose_tunnel, selection_reason};
use dialect::{Dialect, Greeting, TAG_HELLO, TAG_MESSAGE};
use entry::Entry;
use moving::Moves;
use succession_state::Succession;

/// The value of a control message's tunnel index that marks it as key renewal, which concerns all tunnels.
pub(crate) const KEYS_INDEX: u8 = 255;
/// Entries of a common list that the other indices can name.
const COMMON_LIST_MAX: usize = KEYS_INDEX as usize;

/// Why a connection has no usable tunnel.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectorError {
    /// The two ends have no kind of tunnel in common.
    #[error("no overlays in common with peer")]
    NothingInCommon,
    /// Every tunnel has failed. The string is the peer as `name(nick)`.
    #[error("no working forwarders to {0}")]
    NoWorkingForwarder(String),
    /// The peer announced no list of tunnel kinds, and sleeve, the only tunnel, failed with this error.
    #[error("{0}")]
    OnlyTunnel(String),
    /// Key renewal failed, so no tunnel has keys.
    #[error(transparent)]
    Keys(#[from] RenewalError),
    /// The link's TCP connection was reset, and the peer does not reply through a tunnel either.
    #[error("the connection was reset")]
    LinkReset,
}

/// Returns the kinds that both ends support, in our order, or an error if there is none.
pub fn common_kinds(ours: &[Kind], theirs: &[String]) -> Result<Vec<Kind>, SelectorError> {
    let shared = |kind: &Kind| theirs.iter().any(|name| name == kind.name());
    let common: Vec<_> = ours
        .iter()
        .copied()
        .filter(shared)
        .take(COMMON_LIST_MAX)
        .collect();
    if common.is_empty() {
        Err(SelectorError::NothingInCommon)
    } else {
        Ok(common)
    }
}

/// An action or notification from a [`PathSelector`], to be handled in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SelectorOutput {
    /// Send this control message on the link.
    Control(OverlayControl),
    /// Send this control message once earlier changes have been published.
    ControlLater(OverlayControl),
    /// Send this probe through the tunnel of its kind.
    Probe(TunnelProbe, ProbeRoute),
    /// Read the counters of the link, and pass them to [`PathSelector::handle_counts`].
    ReadCounts,
    /// Open or close the TCP connection of the TCP tunnel.
    Stream(StreamRequest),
    /// A tunnel works, and none did before.
    Established,
    /// The last working tunnel is now blocked.
    Blocked,
    /// Whether frames still arrive from the host of a peer that does not respond.
    StillForwarding(bool),
    /// Probing of the tunnels has stopped (`true`) or started (`false`) depending on the TCP link.
    Independent(bool),
    /// The link's TCP connection has stopped working, but a tunnel works. The peer is at this address, if that is known.
    ReplaceLink(Option<IpAddr>),
    /// The connection's entry in the forwarding table has changed.
    Changed,
    /// All tunnels have failed. No output follows.
    Failed(SelectorError),
}

/// Owns all tunnels of one connection, and selects the one that carries traffic.
///
/// Call [`Self::advance`] after every input and at [`Self::poll_timeout`], and then drain [`Self::poll_output`].
#[derive(Debug)]
pub struct PathSelector {
    config: TunnelConfig,
    /// The remote announced no list: one tunnel, no indices on the wire.
    compatibility: bool,
    /// How many indices the peer may use. The TCP tunnel's is among them even if this end has none: a reload can take
    /// it from a link without the peer knowing.
    indices: usize,
    /// The tunnels, in order of preference.
    entries: Vec<Entry>,
    /// The limits of each entry when the last change was announced.
    published_limits: Vec<PathLimits>,
    /// The hold-down time: how long a recovered tunnel must work before it is preferred again.
    hold_down: Option<Duration>,
    /// The index in `entries` of the selected tunnel.
    best: Option<usize>,
    /// Whether probes are sent as Weft's messages or as Weave Net's heartbeats.
    dialect: Dialect,
    greeting: Greeting,
    log: ProbeLog,
    activity: Activity,
    moves: Moves,
    /// The state for replacing the link's TCP connection.
    succession: Succession,
    loss: LossWatch,
    /// When the peer last replied, through any tunnel or over the link.
    replied_at: Option<Instant>,
    /// Whether the peer has stopped replying on all tunnels and on the link.
    is_silent: bool,
    established: bool,
    failed: bool,
    outputs: VecDeque<SelectorOutput>,
}

impl PathSelector {
    /// Negotiates and prepares the tunnels of a connection. `theirs` is the list of tunnel kinds that the peer
    /// announced; without one, only sleeve is used.
    pub fn new(
        ours: &[Kind],
        theirs: Option<&[String]>,
        config: &TunnelConfig,
    ) -> Result<Self, SelectorError> {
        let mut kinds = match theirs {
            Some(theirs) => common_kinds(ours, theirs)?,
            None => vec![Kind::COMPATIBLE],
        };
        let indices = kinds.len() + 1;
        kinds.extend(config.tcp_seed.map(|_| Kind::Tcp));
        let ranking = Ranking::new(&kinds, config);

        let entry = |kind: &Kind| {
            let place = kinds.iter().position(|common| common == kind);
            let index = place.and_then(|place| u8::try_from(place).ok());
            let is_in_reserve = ranking.reserve == Some(*kind);
            Entry::prepare(
                *kind,
                index.filter(|_| theirs.is_some()),
                is_in_reserve,
                config,
            )
        };
        let entries = Vec::from_iter(ranking.kinds.iter().map(entry));

        let mut selector = Self {
            config: config.clone(),
            compatibility: theirs.is_none(),
            indices,
            published_limits: entries.iter().map(|entry| entry.path.limits()).collect(),
            hold_down: ranking.hold_down,
            best: None,
            dialect: Dialect::Awaited,
            greeting: Greeting {
                key: config.hello_key,
                is_sent: false,
                repeat_at: None,
            },
            log: ProbeLog::default(),
            activity: Activity::default(),
            moves: Moves::new(),
            succession: Succession::default(),
            loss: LossWatch::new(&ranking.kinds, entries.iter().any(Entry::lacks_acks)),
            entries,
            replied_at: None,
            is_silent: false,
            established: false,
            failed: false,
            outputs: VecDeque::new(),
        };
        selector.choose_again();
        Ok(selector)
    }

    /// Starts all usable tunnels except the standby one. Called after the mesh has accepted the connection.
    pub fn confirm(&mut self, now: Instant) {
        let begun = self.entries.iter_mut().filter(|entry| !entry.is_in_reserve);
        begun.for_each(|entry| entry.begin(now));
        let expects_hello = self.config.capabilities.contains(Capability::Probes);
        let has_sent_hello = expects_hello && self.say_hello(false);
        if !has_sent_hello {
            self.start_heartbeats(now);
        }
        if self.best.is_none() {
            self.choose_or_fail(None);
        }
    }

    /// Handles a control message from the link. Anything that the peer should not have sent is ignored.
    pub fn handle_control(&mut self, control: &OverlayControl, now: Instant) {
        let peer = &self.config.remote_label;
        if self.compatibility != control.index.is_none() {
            let tag = control.tag;
            return warn!(peer, tag, "ignoring overlay control of the other mode");
        }

        let mut entries = self.entries.iter();
        let Some(position) = entries.position(|entry| entry.index == control.index) else {
            let index = control.index;
            // A connection need not use every tunnel of the common list.
            if index.is_some_and(|index| usize::from(index) >= self.indices) {
                warn!(
                    peer,
                    index, "ignoring overlay control beyond the common list"
                );
            }
            return;
        };

        let entry = &mut self.entries[position];
        if entry.is_in_reserve {
            // The peer uses this standby tunnel, so start it here too.
            entry.begin(now);
        }
        match (entry.kind, control.tag, &mut entry.machine) {
            (Kind::Sleeve, TAG_HELLO, _) => self.handle_hello(&control.body, now),
            (Kind::Sleeve, TAG_MESSAGE, _) => {
                if let Some(received) = ReceivedMessage::parse(&control.body) {
                    self.handle_message(Via::Link, received, None, now);
                }
            }
            (_, tag, Some(machine)) => machine.handle_control(tag, &control.body, now),
            (_, _, None) => {}
        }
    }

    /// Handles an event from the data plane.
    pub fn handle_event(&mut self, event: TunnelEventKind, now: Instant) {
        if event.is_busy() {
            return self.activity.record_frame(now);
        }

        let position = self.position(event.kind());
        let Some(index) = position.filter(|index| self.entries[*index].health.is_alive) else {
            return;
        };
        if let Some((received, from)) = event.message() {
            return self.handle_message(Via::Tunnel(index), received, from, now);
        }

        let entry = &mut self.entries[index];
        if let TunnelEventKind::Sleeve(event) | TunnelEventKind::Wireguard(event) = event {
            match event {
                SleeveEvent::TooBig { path_mtu_bytes } => {
                    entry.path.handle_too_big(path_mtu_bytes, now)
                }
                SleeveEvent::BatchRefused => entry.path.handle_batch_refused(now),
                SleeveEvent::BatchNeeded => self.activity.record_batch(now),
                SleeveEvent::Special { .. } | SleeveEvent::CounterExhausted | SleeveEvent::Busy => {
                }
            }
        }
        if let Some(machine) = &mut entry.machine {
            machine.handle_event(event, now);
        }
    }

    /// Records the counters of the link's frames.
    pub fn handle_counts(&mut self, counts: FrameCounts, now: Instant) {
        self.activity.record_counts(counts, now);
        self.report_forwarding(now);
        self.loss.handle_sent_bytes(counts.sent_bytes, now);
    }

    /// Sends probes now, to check on demand whether frames get through. [`Self::liveness`] and [`Self::loss`] show the
    /// result.
    pub fn probe_now(&mut self, now: Instant) {
        self.loss.measure_now(now);
        if let Some(index) = self.probed_index() {
            let full_size = self.entries[index].path.full_size_probe();
            for probe in [Probe::small(Purpose::Check), full_size] {
                self.send_probe(index, probe, ProbeRoute::default(), now);
            }
        }
    }

    /// Switches to the connection's new keys.
    pub fn rekey(&mut self, protection: &Protection) {
        self.config.protection = protection.clone();
        self.machines_mut()
            .for_each(|machine| machine.rekey(protection));
    }

    /// Draws the conclusions from the inputs so far, and runs the timers that have expired.
    pub fn advance(&mut self, host: &mut HostLoad, now: Instant) {
        if self.failed {
            return;
        }

        if self.greeting.repeat_at.is_some_and(|at| at <= now) {
            self.say_hello(true);
        }
        self.machines_mut()
            .for_each(|machine| machine.handle_timeout(host.is_busy(now), now));
        self.run_moves(now);
        self.run_succession(now);
        self.count_losses(now);
        self.measure_loss(host, now);
        self.end_hold_downs(now);

        // One tunnel's verdict or check can start probes on another, so repeat until nothing changes.
        let mut is_unsettled = true;
        while is_unsettled && !self.failed {
            self.drain_machines(now);
            let in_use = self.probed_index();
            is_unsettled = self.run_paths(host, now);
            if !host.is_busy(now) {
                self.detect_silence(now);
            }
            self.apply_verdicts(now);
            is_unsettled |= self.start_standby_tunnels(now);
            is_unsettled |= self.drain_machines(now) || in_use != self.probed_index();
        }
        if self.activity.take_due_reading(now) && !self.failed {
            self.outputs.push_back(SelectorOutput::ReadCounts);
        }
    }

    /// Returns when the peer was last heard on any tunnel, and the round-trip time of the active one. Until that has
    /// been measured, another tunnel's is used.
    pub fn liveness(&self) -> TunnelLiveness {
        let all = || self.entries.iter().map(|entry| entry.path.liveness());
        let active = self
            .probed_index()
            .map(|index| self.entries[index].path.liveness());
        let active = active.unwrap_or_default();
        TunnelLiveness {
            heard_at: all().filter_map(|other| other.heard_at).max(),
            acked_at: active.acked_at,
            round_trip: active
                .round_trip
                .or_else(|| all().find_map(|other| other.round_trip)),
            rtt: active.rtt.or_else(|| all().find_map(|other| other.rtt)),
        }
    }

    /// Returns the kind of tunnel whose round-trip time [`Self::liveness`] reports.
    pub fn rtt_kind(&self) -> Option<Kind> {
        self.probed_index().map(|index| self.entries[index].kind)
    }

    /// Returns when to call [`Self::advance`], and the name of that timer.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        if self.failed {
            return None;
        }
        let tunnel_timers = self.entries.iter().flat_map(|entry| {
            [
                (entry.path.poll_timeout(), "path probe"),
                (entry.hold_down_until, "end of a probation"),
            ]
        });
        let link_timers = [
            (self.loss.poll_timeout(), "loss probe"),
            (self.log.poll_timeout(), "lost probe"),
            (self.activity.poll_timeout(), "frame counters"),
            (self.moves.poll_timeout(), "change of address"),
            (self.succession.poll_timeout(), "replacement of a link"),
            (self.greeting.repeat_at, "hello"),
        ];

        let timers = tunnel_timers
            .chain(link_timers)
            .filter_map(|(at, name)| Some((at?, name)));
        let machine_timers = self.machines().filter_map(TunnelStateMachine::poll_timeout);
        timers.chain(machine_timers).min()
    }

    /// Returns the next pending output.
    pub fn poll_output(&mut self) -> Option<SelectorOutput> {
        self.outputs.pop_front()
    }

    /// Returns the parameters of all tunnels, whether or not they work.
    pub fn tunnels(&self) -> NeighbourTunnels {
        let params = |entry: &Entry| entry.params(self.moves.is_source_pinned);
        self.entries.iter().filter_map(params).collect()
    }

    /// Returns the parameters of the selected tunnel, which carries any traffic routed over this connection.
    pub fn active_tunnel(&self) -> Option<TunnelParams> {
        self.entries[self.best?].params(self.moves.is_source_pinned)
    }

    /// Returns whether the selected tunnel delivers single datagrams but drops GSO batches.
    pub fn drops_gso_batches(&self) -> bool {
        self.best
            .is_some_and(|best| self.entries[best].path.drops_batches())
    }

    /// Returns the address from which the peer's sleeve datagrams come, or are expected before the first has arrived.
    pub fn sleeve_address(&self) -> Option<SocketAddr> {
        self.machines().find_map(TunnelStateMachine::sleeve_address)
    }

    /// Returns the kind of the selected tunnel.
    pub fn active_kind(&self) -> Option<Kind> {
        self.best.map(|best| self.entries[best].kind)
    }

    /// Returns the kind of tunnel that takes over from the selected one while a daemon is down.
    pub fn standby_kind(&self) -> Option<Kind> {
        Some(self.entries[self.standby_of(self.best?)?].kind)
    }

    /// Returns whether sleeve works and carries the traffic, while the standby that both ends have for it does not work.
    pub fn is_standby_broken(&self) -> bool {
        let carrier = self.best.map(|best| &self.entries[best]);
        carrier.is_some_and(|entry| entry.kind == Kind::Sleeve && entry.health.established)
            && self.entries.iter().any(Entry::is_broken_standby)
    }

    /// Returns why the selected tunnel was chosen.
    pub fn reason(&self) -> SelectionReason {
        if self.is_silent && self.best.is_some() {
            return SelectionReason::NoResponse;
        }

        if let Some(chosen) = self
            .choose()
            .filter(|index| self.stand_in_for(*index).is_some())
        {
            return SelectionReason::PreferredOverdue(self.entries[chosen].kind);
        }

        if self.best.is_some() && self.best == self.preferred_tcp_tunnel() {
            return SelectionReason::TcpPreferred;
        }

        let health = self.health();
        if let Some(preferred) = choose_tunnel(&health).filter(|index| Some(*index) != self.best)
            && self.loss.is_avoided(preferred)
        {
            return SelectionReason::PreferredLossy(self.entries[preferred].kind);
        }

        let reason = selection_reason(&self.kinds(), &health, self.best);
        if self.compatibility && reason == SelectionReason::OnlyCommon {
            SelectionReason::Compatibility
        } else {
            reason
        }
    }

    /// Returns the tunnel that carries traffic or, if that gets no answers, the first that does.
    fn probed_index(&self) -> Option<usize> {
        let mut indices = self.best.into_iter().chain(0..self.entries.len());
        indices.find(|index| {
            let entry = &self.entries[*index];
            entry.machine.is_some() && !entry.lacks_acks()
        })
    }

    fn position(&self, kind: Kind) -> Option<usize> {
        self.entries.iter().position(|entry| entry.kind == kind)
    }

    fn kinds(&self) -> Vec<Kind> {
        self.entries.iter().map(|entry| entry.kind).collect()
    }

    fn machines(&self) -> impl Iterator<Item = &TunnelStateMachine> {
        self.entries
            .iter()
            .filter_map(|entry| entry.machine.as_ref())
    }

    fn machines_mut(&mut self) -> impl Iterator<Item = &mut TunnelStateMachine> {
        self.entries
            .iter_mut()
            .filter_map(|entry| entry.machine.as_mut())
    }

    /// Announces a change if any path's limits differ from those that were announced.
    fn publish_limits(&mut self) {
        let mut has_changed = false;
        for (published, entry) in self.published_limits.iter_mut().zip(&self.entries) {
            let limits = entry.path.limits();
            has_changed |= std::mem::replace(published, limits) != limits;
        }
        if has_changed {
            self.outputs.push_back(SelectorOutput::Changed);
        }
    }

    /// Handles the outputs of the tunnels' state machines. Returns whether there were any.
    fn drain_machines(&mut self, now: Instant) -> bool {
        let mut had_output = false;
        for index in 0..self.entries.len() {
            self.entries[index].sync_tcp_probing(now);
            while let Some(output) = self.entries[index]
                .machine
                .as_mut()
                .and_then(TunnelStateMachine::poll_output)
            {
                had_output = true;
                if !self.failed {
                    self.handle_machine_output(index, output, now);
                }
            }
        }
        had_output
    }

    /// Handles one output of the state machine of tunnel `index`.
    fn handle_machine_output(&mut self, index: usize, output: MachineOutput, now: Instant) {
        let entry = &mut self.entries[index];
        let control = |tag, body| OverlayControl {
            index: entry.index,
            tag,
            body,
        };

        let output = match output {
            MachineOutput::Control { tag, body } => SelectorOutput::Control(control(tag, body)),
            MachineOutput::ControlLater { tag } => {
                SelectorOutput::ControlLater(control(tag, Vec::new()))
            }
            MachineOutput::Probe(probe) => SelectorOutput::Probe(probe, ProbeRoute::default()),
            MachineOutput::Stream(request) => SelectorOutput::Stream(request),
            MachineOutput::Changed => SelectorOutput::Changed,
            MachineOutput::Moved => {
                self.handle_address_change(index, now);
                SelectorOutput::Changed
            }
            MachineOutput::Ready => return entry.path.retry(now),
            MachineOutput::Doubted => return entry.path.probe_as_witness(now),
            MachineOutput::Suspended => return entry.path.block(now),
            MachineOutput::Heard { is_heartbeat } => {
                entry.is_heard = true;
                return entry.path.handle_heard(is_heartbeat, now);
            }
            MachineOutput::Acknowledged { frame_bytes } => {
                return self.handle_acknowledgement(index, frame_bytes, now);
            }
            MachineOutput::Failed(reason) => return self.handle_tunnel_failure(index, reason),
        };
        self.outputs.push_back(output);
    }
}

#[cfg(test)]
mod tests;
