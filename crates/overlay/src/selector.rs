//! Path selection for one connection, which Weave Net calls the overlay switch: it negotiates the kinds of tunnel that
//! both ends have, selects the one that carries traffic, and fails over between them.
//!
//! Rules and messages: docs/protocol/fastdp.md 1. Negotiation and selection are the same for all kinds. Everything
//! specific to a kind is in its [`TunnelStateMachine`].

mod avoidance;
mod choice;
mod handover;
mod idle;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tracing::{info, warn};
use wire::message::OverlayControl;

use crate::kind::{Kind, NeighbourTunnels, TunnelEventKind, TunnelParams, TunnelProbe};
use crate::liveness::TunnelLiveness;
use crate::loss::LossWatch;
use crate::machine::{MachineOutput, Ranking, TunnelStateMachine};
use crate::protection::Protection;
use crate::renewal::RenewalError;
use crate::tunnel::{Direction, StreamRequest, TunnelConfig};
pub use choice::{SelectionReason, TunnelHealth, choose_tunnel, selection_reason};
use idle::IdleWatch;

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
    Probe(TunnelProbe),
    /// Open or close the TCP connection of the TCP tunnel.
    Stream(StreamRequest),
    /// A tunnel works, and none did before.
    Established,
    /// The last working tunnel is now blocked.
    Blocked,
    /// The connection's entry in the forwarding table has changed.
    Changed,
    /// All tunnels have failed. No output follows.
    Failed(SelectorError),
}

/// One kind of the common list.
#[derive(Debug)]
struct Entry {
    kind: Kind,
    /// Its place in that list, by which messages name it; `None` in compatibility mode.
    index: Option<u8>,
    health: TunnelHealth,
    /// When its probation ends.
    trusted_at: Option<Instant>,
    /// Whether it waits to be needed before it begins.
    is_in_reserve: bool,
    /// Whether it was ever established.
    has_worked: bool,
    /// Whether it heard the peer since another one said that something is lost.
    is_heard: bool,
    /// `None`: could not be prepared. It keeps its index, and its messages are dropped.
    machine: Option<TunnelStateMachine>,
}

/// Owns all tunnels of one connection, and selects the one that carries traffic.
#[derive(Debug)]
pub struct PathSelector {
    remote_label: String,
    /// The remote announced no list: one tunnel, no indices on the wire.
    compatibility: bool,
    /// How many indices the peer may use. The TCP tunnel's is among them even if this end has none: a reload can take
    /// it from a link without the peer knowing.
    indices: usize,
    /// The first choice first.
    entries: Vec<Entry>,
    probation: Option<Duration>,
    best: Option<usize>,
    /// Between peers that keep idle tunnels quiet.
    idle: Option<IdleWatch>,
    loss: LossWatch,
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
            prepare(
                *kind,
                index.filter(|_| theirs.is_some()),
                is_in_reserve,
                config,
            )
        };
        let mut selector = Self {
            remote_label: config.remote_label.clone(),
            compatibility: theirs.is_none(),
            indices,
            entries: ranking.kinds.iter().map(entry).collect(),
            probation: ranking.hold_down,
            best: None,
            idle: config.idle_ticks.map(IdleWatch::new),
            loss: LossWatch::new(&ranking.kinds, config.idle_ticks.is_some()),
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
        self.idle.iter_mut().for_each(|idle| idle.start(now));
        self.drain_machines(now);
        if self.best.is_none() && !self.failed {
            self.choose_or_fail(None);
        }
    }

    /// Handles a control message from the link. Anything that the peer should not have sent is ignored.
    pub fn handle_control(&mut self, control: &OverlayControl, now: Instant) {
        let peer = &self.remote_label;
        if self.compatibility != control.index.is_none() {
            let tag = control.tag;
            return warn!(peer, tag, "ignoring overlay control of the other mode");
        }
        let mut entries = self.entries.iter();
        let Some(position) = entries.position(|entry| entry.index == control.index) else {
            let index = control.index;
            // Not all of that list are used by every connection.
            if index.is_some_and(|index| usize::from(index) >= self.indices) {
                warn!(
                    peer,
                    index, "ignoring overlay control beyond the common list"
                );
            }
            return;
        };
        if self.entries[position].is_in_reserve {
            // The other end needs it.
            self.entries[position].begin(now);
        }
        self.deliver_control(position, control, now);
        self.drain_machines(now);
    }

    /// Passes a data-plane event to the tunnel of its kind. Traffic on one tunnel makes all of them probe more often,
    /// because another may have to take over.
    pub fn handle_event(&mut self, event: TunnelEventKind, now: Instant) {
        if event.is_busy() {
            self.loss.handle_busy(now);
            self.each_machine(now, |machine| machine.handle_busy(now));
        } else {
            self.each_machine(now, |machine| machine.handle_event(event, now));
        }
    }

    /// Sends probes now, to check on demand whether frames get through. [`Self::liveness`] and [`Self::loss`] show the
    /// result.
    pub fn probe_now(&mut self, now: Instant) {
        self.loss.measure_now(now);
        let entry = self.probed_index().map(|index| &mut self.entries[index]);
        if let Some(machine) = entry.and_then(|entry| entry.machine.as_mut()) {
            machine.probe_now(now);
        }
        self.drain_machines(now);
    }

    /// Switches to the connection's new keys.
    pub fn rekey(&mut self, protection: &Protection, now: Instant) {
        self.each_machine(now, |machine| machine.rekey(protection));
    }

    /// Returns when the peer was last heard on any tunnel, and the round-trip time of the active one. Until that has
    /// been measured, another tunnel's is used.
    pub fn liveness(&self) -> TunnelLiveness {
        let pulses = || self.machines().map(TunnelStateMachine::liveness);
        let witness = self.probed_index().map(|index| &self.entries[index]);
        let own = witness.and_then(|entry| entry.machine.as_ref());
        let own = own.map(TunnelStateMachine::liveness).unwrap_or_default();
        let others = || pulses().find_map(|liveness| liveness.round_trip);
        TunnelLiveness {
            heard_at: pulses().filter_map(|liveness| liveness.heard_at).max(),
            acked_at: own.acked_at,
            liveness_acks: own.liveness_acks,
            round_trip: own.round_trip.or_else(others),
            rtt: own
                .rtt
                .or_else(|| pulses().find_map(|liveness| liveness.rtt)),
        }
    }

    /// Returns the kind of tunnel whose round-trip time [`Self::liveness`] reports.
    pub fn rtt_kind(&self) -> Option<Kind> {
        self.probed_index().map(|index| self.entries[index].kind)
    }

    /// Makes the next [`Self::handle_timeout`] probe again instead of giving up. Called after CPU starvation.
    pub fn postpone_failure(&mut self, now: Instant) {
        self.idle.iter_mut().for_each(IdleWatch::forget_probe);
        self.each_machine(now, |machine| machine.postpone_failure(now));
    }

    /// Runs the timers that have expired.
    pub fn handle_timeout(&mut self, now: Instant) {
        let chosen = self
            .best
            .and_then(|best| self.entries[best].machine.as_mut());
        if let Some((idle, chosen)) = self.idle.as_mut().zip(chosen)
            && idle.handle_timeout(chosen, now)
        {
            self.loss.suspect(now);
            self.each_machine(now, |machine| machine.recheck_path(now));
        }
        self.each_machine(now, |machine| machine.handle_timeout(now));
        self.measure_loss(now);
        let is_over = |entry: &mut Entry| entry.trusted_at.take_if(|at| *at <= now).is_some();
        if self
            .entries
            .iter_mut()
            .map(is_over)
            .fold(false, |any, one| any | one)
        {
            self.choose_again();
        }
    }

    /// Returns when to call [`Self::handle_timeout`], and the name of that timer.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        if self.failed {
            return None;
        }
        let probations = self.entries.iter().filter_map(|entry| entry.trusted_at);
        let probations = probations.map(|at| (at, "end of a probation"));
        let machines = self.machines().filter_map(TunnelStateMachine::poll_timeout);
        let idle = self.idle.as_ref().zip(self.chosen());
        let idle = idle.and_then(|(idle, chosen)| Some((idle.poll_timeout(chosen)?, "idle probe")));
        let loss = self.loss.poll_timeout().map(|at| (at, "loss probe"));
        machines.chain(probations).chain(idle).chain(loss).min()
    }

    /// Returns the next pending output.
    pub fn poll_output(&mut self) -> Option<SelectorOutput> {
        self.outputs.pop_front()
    }

    /// Returns the parameters of all tunnels, whether or not they work.
    pub fn tunnels(&self) -> NeighbourTunnels {
        self.machines().map(TunnelStateMachine::params).collect()
    }

    /// Returns the parameters of the selected tunnel, which carries any traffic routed over this connection.
    pub fn active_tunnel(&self) -> Option<TunnelParams> {
        self.chosen().map(TunnelStateMachine::params)
    }

    /// Returns whether the selected tunnel delivers single datagrams but drops GSO batches.
    pub fn drops_gso_batches(&self) -> bool {
        self.chosen()
            .is_some_and(TunnelStateMachine::drops_gso_batches)
    }

    /// Returns the address from which the peer's sleeve datagrams come, or are expected before the first has arrived.
    pub fn sleeve_address(&self) -> Option<SocketAddr> {
        self.machines().find_map(TunnelStateMachine::sleeve_address)
    }

    /// Returns the kind of the selected tunnel.
    pub fn active_kind(&self) -> Option<Kind> {
        self.best.map(|best| self.entries[best].kind)
    }

    /// Returns why the selected tunnel was chosen.
    pub fn reason(&self) -> SelectionReason {
        let health = self.health();
        if let Some(preferred) = choose_tunnel(&health).filter(|it| Some(*it) != self.best)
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
            let machine = self.entries[*index].machine.as_ref();
            machine.is_some_and(|machine| !machine.lacks_acks())
        })
    }

    fn chosen(&self) -> Option<&TunnelStateMachine> {
        self.entries[self.best?].machine.as_ref()
    }

    fn kinds(&self) -> Vec<Kind> {
        self.entries.iter().map(|entry| entry.kind).collect()
    }

    /// Returns the health of each tunnel. One without acknowledgements cannot detect a lost path or a lower MTU, so it
    /// inherits those findings from the others.
    fn health(&self) -> Vec<TunnelHealth> {
        let mut entries = self.entries.iter();
        let lost = entries.find(|entry| entry.has_worked && entry.health.blocked.is_some());
        let lost = lost.map(|entry| entry.health);
        let path_mtu_bytes = self
            .machines()
            .filter_map(TunnelStateMachine::path_mtu_bytes)
            .max();
        let judge = |entry: &Entry| {
            let health = TunnelHealth {
                on_hold: entry.health.on_hold || entry.is_in_reserve,
                // Any other tunnel that works is better than the last resort, even on probation.
                in_hold_down: entry.trusted_at.is_some() || entry.is_last_resort(),
                ..entry.health
            };
            let Some(machine) = entry
                .machine
                .as_ref()
                .filter(|machine| machine.lacks_acks())
            else {
                return health;
            };
            // Either end may have ended the other tunnel alone, which then never reports recovery. While that tunnel
            // lives and only our direction is lost, hearing the peer proves nothing.
            let stands =
                |lost: &TunnelHealth| lost.is_alive && lost.blocked == Some(Direction::Outward);
            let lost = lost.filter(|lost| stands(lost) || !entry.is_heard);
            let lost = lost.and_then(|lost| lost.blocked);
            let is_narrow = path_mtu_bytes < machine.packet_bytes() && path_mtu_bytes.is_some();
            TunnelHealth {
                established: health.established && lost.is_none(),
                blocked: health.blocked.or(lost),
                on_hold: health.on_hold || is_narrow,
                ..health
            }
        };
        self.entries.iter().map(judge).collect()
    }

    fn machines(&self) -> impl Iterator<Item = &TunnelStateMachine> {
        self.entries
            .iter()
            .filter_map(|entry| entry.machine.as_ref())
    }

    fn each_machine(&mut self, now: Instant, act: impl FnMut(&mut TunnelStateMachine)) {
        self.entries
            .iter_mut()
            .filter_map(|entry| entry.machine.as_mut())
            .for_each(act);
        self.drain_machines(now);
    }

    /// Turns what the machines say into outputs and, if their health changed, a new choice.
    fn drain_machines(&mut self, now: Instant) {
        let was_established = self.established;
        for index in 0..self.entries.len() {
            let is_out = |entry: &Entry| !entry.health.is_alive || entry.health.blocked.is_some();
            if self.entries[index].is_in_reserve && self.entries[..index].iter().all(is_out) {
                self.entries[index].begin(now);
            }
            if self.entries[index].is_last_resort() {
                self.tell_last_resort(index, now);
            }
            while let Some(output) = self.entries[index].next_output() {
                self.follow(index, output, now);
            }
        }
        if was_established && !self.established {
            self.loss.handle_failure(now);
        }
    }

    /// It is needed once a tunnel has been found blocked and none works, and while all that work keep losing packets.
    fn tell_last_resort(&mut self, index: usize, now: Instant) {
        let others = || self.entries[..index].iter().map(|entry| entry.health);
        let is_blocked = others().any(|it| it.blocked.is_some())
            && !others().any(|it| it.established && !it.on_hold);
        let is_needed = is_blocked || self.are_all_lossy(index);
        if let Some(machine) = &mut self.entries[index].machine {
            machine.set_needed(is_needed, now);
        }
    }

    fn follow(&mut self, index: usize, output: MachineOutput, now: Instant) {
        if self.failed {
            return;
        }
        let named = self.entries[index].index;
        let control = |tag, body| OverlayControl {
            index: named,
            tag,
            body,
        };
        match output {
            MachineOutput::Control { tag, body } => {
                self.outputs
                    .push_back(SelectorOutput::Control(control(tag, body)));
            }
            MachineOutput::ControlLater { tag } => {
                let control = control(tag, Vec::new());
                self.outputs
                    .push_back(SelectorOutput::ControlLater(control));
            }
            MachineOutput::Probe(probe) => self.outputs.push_back(SelectorOutput::Probe(probe)),
            MachineOutput::Stream(request) => {
                self.outputs.push_back(SelectorOutput::Stream(request))
            }
            MachineOutput::Changed => {
                self.outputs.push_back(SelectorOutput::Changed);
                self.choose_again();
            }
            MachineOutput::Established => {
                let entry = &mut self.entries[index];
                let probation = self.probation.filter(|_| entry.has_worked);
                entry.trusted_at = probation.map(|time| now + time);
                entry.has_worked = true;
                (entry.health.established, entry.health.blocked) = (true, None);
                self.loss.handle_established(index, now);
                self.choose_again();
                self.say_whether_established();
            }
            MachineOutput::Heard => {
                if !std::mem::replace(&mut self.entries[index].is_heard, true) {
                    self.choose_again();
                    self.say_whether_established();
                }
            }
            MachineOutput::Blocked(direction) => self.follow_blocked(index, direction),
            MachineOutput::OnHold => {
                let entry = &mut self.entries[index];
                let is_news = !std::mem::replace(&mut entry.health.on_hold, true);
                let blocked = entry.health.blocked;
                if let Some(direction) = blocked.filter(|_| is_news && entry.may_await_handshake())
                {
                    warn_blocked(&self.remote_label, entry.kind, direction);
                }
                self.choose_or_fail(None);
            }
            MachineOutput::Released => {
                self.entries[index].health.on_hold = false;
                self.choose_again();
            }
            MachineOutput::Failed(why) => self.follow_failed(index, why),
        }
    }

    fn follow_blocked(&mut self, index: usize, direction: Direction) {
        self.entries
            .iter_mut()
            .for_each(|entry| entry.is_heard = false);
        let entry = &mut self.entries[index];
        (entry.health.established, entry.trusted_at) = (false, None);
        if !entry.is_last_resort() {
            entry.health.blocked = Some(direction);
            if entry.may_await_handshake() {
                let (peer, overlay) = (&self.remote_label, entry.kind.name());
                info!(peer, overlay, "the tunnel does not work yet");
            } else {
                warn_blocked(&self.remote_label, entry.kind, direction);
            }
        }
        self.choose_again();
        self.say_whether_established();
    }

    fn follow_failed(&mut self, index: usize, why: String) {
        let entry = &mut self.entries[index];
        (entry.health.is_alive, entry.health.established) = (false, false);
        let (peer, overlay) = (&self.remote_label, entry.kind.name());
        warn!(peer, overlay, error = why, "overlay failed");
        self.choose_or_fail(Some(why));
        if !self.failed {
            self.say_whether_established();
        }
    }

    fn say_whether_established(&mut self) {
        let established = self.health().iter().any(|health| health.established);
        if std::mem::replace(&mut self.established, established) != established {
            self.outputs.push_back(if established {
                SelectorOutput::Established
            } else {
                SelectorOutput::Blocked
            });
        }
    }

    fn choose_again(&mut self) {
        let best = self.choose();
        if let Some(best) = best {
            // Nothing better is available, so end its probation: another tunnel must not take over merely because it
            // recovered first.
            self.entries[best].trusted_at = None;
        }
        if best == self.best {
            return;
        }
        self.best = best;
        if let Some(kind) = self.active_kind() {
            let peer = &self.remote_label;
            info!(
                peer,
                overlay = kind.name(),
                reason = %self.reason(),
                "overlay switched"
            );
        }
        self.outputs.push_back(SelectorOutput::Changed);
    }

    /// Chooses after a tunnel was lost; `why` if it is lost for good.
    fn choose_or_fail(&mut self, why: Option<String>) {
        self.choose_again();
        if self.best.is_some() {
            return;
        }
        self.failed = true;
        let error = match why.filter(|_| self.compatibility) {
            Some(why) => SelectorError::OnlyTunnel(why),
            None => SelectorError::NoWorkingForwarder(self.remote_label.clone()),
        };
        self.outputs.push_back(SelectorOutput::Failed(error));
    }
}

impl Entry {
    fn is_last_resort(&self) -> bool {
        self.machine
            .as_ref()
            .is_some_and(TunnelStateMachine::is_last_resort)
    }

    /// WireGuard repeats a handshake only after 5 s, and the first is lost if the other end is still settling on this link.
    /// Until it has worked once, its silence is therefore worth a warning only when it is put on hold.
    fn may_await_handshake(&self) -> bool {
        self.kind == Kind::Wireguard && !self.has_worked
    }

    fn begin(&mut self, now: Instant) {
        self.is_in_reserve = false;
        if let Some(machine) = &mut self.machine {
            machine.confirm(now);
        }
    }

    fn next_output(&mut self) -> Option<MachineOutput> {
        self.machine.as_mut()?.poll_output()
    }
}

fn warn_blocked(peer: &str, kind: Kind, direction: Direction) {
    let overlay = kind.name();
    match direction {
        Direction::Outward => warn!(peer, overlay, "UDP traffic to the peer is blocked"),
        Direction::Both => warn!(peer, overlay, "UDP traffic to and from the peer is blocked"),
        Direction::Inward => warn!(peer, overlay, "UDP traffic from the peer is blocked"),
    }
}

fn prepare(kind: Kind, index: Option<u8>, is_in_reserve: bool, config: &TunnelConfig) -> Entry {
    let machine = TunnelStateMachine::prepare(kind, config);
    let machine = machine.inspect_err(|error| {
        let peer = &config.remote_label;
        let overlay = kind.name();
        warn!(peer, overlay, %error, "unable to use overlay for connection");
    });
    Entry {
        kind,
        index,
        trusted_at: None,
        is_in_reserve,
        health: TunnelHealth {
            is_alive: machine.is_ok(),
            ..TunnelHealth::default()
        },
        has_worked: false,
        is_heard: false,
        machine: machine.ok(),
    }
}

#[cfg(test)]
mod tests;
