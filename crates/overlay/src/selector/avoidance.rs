//! Connects the path selector to the loss measurement: sends the probes, and replaces a tunnel that keeps losing packets.

use std::time::Instant;

use wire::message::OverlayControl;

use super::{PathSelector, SelectorOutput, TunnelHealth, choose_tunnel};
use crate::loss::{LinkLoss, LossWatch};

impl PathSelector {
    /// Records how many bytes of frames the link has sent so far.
    pub fn handle_sent_bytes(&mut self, bytes: u64, now: Instant) {
        self.loss.handle_sent_bytes(bytes, now);
    }

    /// Returns the loss from this host to the peer.
    pub fn loss(&self) -> LinkLoss {
        let tunnels = choose_tunnel(&self.health()).zip(self.best);
        tunnels.map_or_else(LinkLoss::default, |(preferred, active)| {
            self.loss.status(preferred, active)
        })
    }

    /// Ends the connection, and returns its findings if the next one to the same peer should know them.
    pub(crate) fn into_loss_findings(self) -> Option<LossWatch> {
        Some(self.loss).filter(LossWatch::has_finding)
    }

    /// Continues with the findings of the previous connection.
    pub(crate) fn inherit_loss_findings(&mut self, previous: LossWatch, now: Instant) {
        self.loss.inherit(previous, now);
    }

    /// Returns the tunnel to use: the preferred one, unless that is avoided and another is clean.
    pub(super) fn choose(&self) -> Option<usize> {
        let health = self.health();
        let preferred = choose_tunnel(&health)?;
        if !self.loss.is_avoided(preferred) {
            return Some(preferred);
        }
        Some(self.replacement(&health).unwrap_or(preferred))
    }

    /// Returns whether the tunnels before `last_resort` offer no escape from one that is avoided.
    pub(super) fn are_all_lossy(&self, last_resort: usize) -> bool {
        let is_avoided = |index| self.loss.is_avoided(index);
        if !(0..last_resort).any(is_avoided) {
            return false;
        }
        let health = &self.health()[..last_resort];
        choose_tunnel(health).is_some_and(is_avoided) && self.replacement(health).is_none()
    }

    fn replacement(&self, health: &[TunnelHealth]) -> Option<usize> {
        (0..health.len()).find(|index| {
            let is_working = health[*index].established && !health[*index].on_hold;
            is_working && self.loss.may_replace(*index, self.best == Some(*index))
        })
    }

    /// Passes a control message to a tunnel, and counts it if it acknowledges a probe.
    pub(super) fn deliver_control(&mut self, index: usize, control: &OverlayControl, now: Instant) {
        let Some(machine) = &mut self.entries[index].machine else {
            return;
        };
        if let Some(id) = machine.acknowledged_loss_probe(control.tag, &control.body) {
            self.loss.handle_ack(index, id, now);
        }
        let before = machine.liveness().liveness_acks;
        machine.handle_control(control.tag, &control.body, now);
        let liveness = machine.liveness();
        if let Some(rtt) = liveness.rtt.filter(|_| liveness.liveness_acks != before) {
            self.loss.handle_liveness_ack(index, rtt, now);
        }
    }

    /// Runs the timers of the loss measurement.
    pub(super) fn measure_loss(&mut self, now: Instant) {
        if self.failed || self.loss.poll_timeout().is_none_or(|at| now < at) {
            return;
        }
        // A tunnel that loses much is often reported as blocked for a moment, so it is probed then too.
        let is_usable = |index: &usize| {
            let entry = &self.entries[*index];
            entry.has_worked && entry.health.is_alive && !entry.health.on_hold
        };
        let usable = Vec::from_iter((0..self.entries.len()).filter(is_usable));
        for probe in self.loss.handle_timeout(self.best, &usable, now) {
            let machine = self.entries[probe.tunnel].machine.as_ref();
            let probe = machine.and_then(|it| it.loss_probe(probe.id, probe.is_large));
            self.outputs.extend(probe.map(SelectorOutput::Probe));
        }
        self.choose_again();
        self.drain_machines(now);
    }
}
