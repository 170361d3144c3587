//! Saves and restores a connection's tunnels and their health across a handover (docs/internals/upgrade.md).

use std::time::Instant;

use wire::handover::{Reader, Writer};

use super::{PathSelector, choose_tunnel};
use crate::path_state::MarkFaults;
use crate::tunnel::Direction;

/// The blocked directions, indexed by their number in a handover record.
const BLOCKED: [Option<Direction>; 4] = [
    None,
    Some(Direction::Outward),
    Some(Direction::Inward),
    Some(Direction::Both),
];

impl PathSelector {
    /// Serialises the state and health of every tunnel for the next process in a handover.
    pub(crate) fn save_state(&self, out: &mut Writer) {
        // The TCP tunnel's connection is not handed over, and release 0.1.0 does not know the kind.
        let entries = || self.entries.iter().filter(|entry| !entry.is_last_resort());
        out.put(&self.established).put(&entries().count());
        for entry in entries() {
            let health = entry.health;
            let machine = entry
                .machine
                .as_ref()
                .map(|machine| machine.save_state(entry.path.save()));
            let blocked = BLOCKED
                .iter()
                .position(|direction| *direction == health.blocked);
            out.bytes(entry.kind.name().as_bytes())
                .put(&(health.is_alive, health.on_hold))
                .put(&(health.established, blocked.unwrap_or_default()))
                .put(&(entry.is_in_reserve, entry.has_worked))
                .put(&(entry.is_heard, entry.trusted_at.is_some()))
                .part(machine.as_ref());
        }

        // Earlier releases neither write nor read the rest.
        out.put(&self.moves.is_source_pinned);
        for entry in entries() {
            let faults = entry.path.limits().mark_faults;
            out.put(&faults.drops_lanes)
                .put(&(faults.marks_inbound, faults.marks_outbound));
        }
    }

    /// Restores the state instead of [`Self::confirm`]. Returns `None` if the saved tunnels differ in kind or order.
    pub(crate) fn resume(&mut self, from: &mut Reader<'_>, now: Instant) -> Option<()> {
        self.established = from.take()?;
        let (last_resort, others): (Vec<_>, Vec<_>) = self
            .entries
            .iter_mut()
            .partition(|entry| entry.is_last_resort());
        for entry in last_resort {
            entry.machine.as_mut()?.resume(Reader::new(&[]), now)?;
        }
        from.take::<usize>()
            .filter(|count| *count == others.len())?;
        for entry in others {
            from.bytes()
                .filter(|name| *name == entry.kind.name().as_bytes())?;
            let (blocked, is_on_probation): (usize, bool);
            (entry.health.is_alive, entry.health.on_hold) = from.take()?;
            (entry.health.established, blocked) = from.take()?;
            (entry.is_in_reserve, entry.has_worked) = from.take()?;
            (entry.is_heard, is_on_probation) = from.take()?;
            entry.health.blocked = *BLOCKED.get(blocked)?;
            entry.trusted_at = self
                .probation
                .filter(|_| is_on_probation)
                .map(|time| now + time);
            let Some(part) = from.part()? else {
                entry.machine = None;
                continue;
            };
            let path = entry.machine.as_mut()?.resume(part, now)?;
            if let Some(overhead) = entry.overhead() {
                entry.path.handle_move(overhead, now);
            }
            if entry.health.is_alive && !entry.is_in_reserve {
                entry.path.resume(path, entry.health.blocked, now);
            }
        }
        // The flag is not saved: a connection that has a working tunnel but is not established must have a silent
        // peer.
        self.is_silent = !self.established && self.health().iter().any(|health| health.established);
        self.resume_faults(from, now);
        self.start_translating(now);
        self.say_hello(true);

        let best = choose_tunnel(&self.health())?;
        self.best = Some(best);
        self.loss.handle_established(best, now);
        Some(())
    }

    /// Restores the part of the record that earlier releases lack.
    fn resume_faults(&mut self, from: &mut Reader<'_>, now: Instant) {
        self.moves.is_source_pinned = from.take().unwrap_or(true);
        for entry in self
            .entries
            .iter_mut()
            .filter(|entry| !entry.is_last_resort())
        {
            let (drops_lanes, (marks_inbound, marks_outbound)) = from.take().unwrap_or_default();
            let faults = MarkFaults {
                drops_lanes,
                marks_inbound,
                marks_outbound,
            };
            entry.path.restore_faults(faults, now);
        }
    }
}
