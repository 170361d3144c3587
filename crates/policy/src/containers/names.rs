//! The DNS names by which rules match each address. When a host becomes unreachable, its names are called hidden, and
//! still match for a short time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::rule::Pattern;

/// How long the names of an unreachable host still count. That covers a restart of its daemon, or of this one.
const GRACE: Duration = Duration::from_secs(10);
/// When an address with hidden names gets a live name again, how long its other names have to reappear.
const RETURN_TIME: Duration = Duration::from_secs(2);
/// How long the names of an unreachable host are remembered, to notice that another container has their address.
const REMEMBERED_FOR: Duration = Duration::from_secs(3600);

/// Names in lower case and without the final dot.
#[derive(Debug, Default)]
pub struct Names {
    /// A name is listed once for each registration.
    live: BTreeMap<Ipv4Addr, Vec<String>>,
    hidden: BTreeMap<Ipv4Addr, Hidden>,
    /// The deadlines of `hidden`.
    deadlines: BTreeSet<(Instant, Ipv4Addr)>,
    /// The addresses whose names have changed, each with the names that it may have lost for good.
    changed: BTreeMap<Ipv4Addr, BTreeSet<String>>,
}

/// The names that an address had when its host became unreachable.
#[derive(Debug)]
struct Hidden {
    names: BTreeSet<String>,
    phase: Phase,
    /// When the current phase ends.
    until: Instant,
    /// Whether the names come from the sets of the previous daemon. Their deletion may have been missed.
    is_inherited: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The names still count, for [`GRACE`].
    Counting,
    /// They no longer count, and are kept for [`REMEMBERED_FOR`].
    Remembered,
    /// The address has a live name again. The hidden names that are not back within [`RETURN_TIME`] are lost.
    Returning,
}

impl Names {
    /// Adds a name. The hidden names of its address stop counting, because it may have another holder now.
    pub fn add(&mut self, address: Ipv4Addr, name: String, now: Instant) {
        self.live.entry(address).or_default().push(name);
        self.changed.entry(address).or_default();
        self.enter(address, Phase::Returning, now + RETURN_TIME);
    }

    /// Removes a name that its host has deleted.
    pub fn remove(&mut self, address: Ipv4Addr, name: &str) {
        if self.take(address, name) {
            self.changed
                .entry(address)
                .or_default()
                .insert(name.to_owned());
        }
    }

    /// Removes a name whose host cannot be reached. It counts for ten more seconds.
    pub fn hide(&mut self, address: Ipv4Addr, name: &str, now: Instant) {
        if self.take(address, name) {
            self.keep(address, name, now);
        }
    }

    /// Takes over an address from the previous daemon's set for a pattern. If the address has no DNS name yet, it
    /// keeps matching the pattern for ten seconds. Without a matching name by then, it counts as having lost that
    /// name.
    pub fn inherit(&mut self, address: Ipv4Addr, pattern: &Pattern, now: Instant) {
        let name = pattern.as_str();
        if self.live.contains_key(&address) {
            let lost = self.changed.entry(address).or_default();
            lost.insert(name.to_owned());
            return;
        }
        self.keep(address, name, now);
        let hidden = self.hidden.entry(address);
        hidden.and_modify(|hidden| hidden.is_inherited = true);
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) has something to do.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Ends the phases of hidden names whose time is over.
    pub fn handle_timeout(&mut self, now: Instant) {
        while let Some(&(at, address)) = self.deadlines.first().filter(|(at, _)| *at <= now) {
            let hidden = &self.hidden[&address];
            if hidden.phase == Phase::Counting && !hidden.is_inherited {
                self.enter(address, Phase::Remembered, now + REMEMBERED_FOR);
                self.changed.entry(address).or_default();
                continue;
            }

            self.deadlines.remove(&(at, address));
            let hidden = self.hidden.remove(&address);
            if let Some(hidden) = hidden.filter(|hidden| hidden.phase != Phase::Remembered) {
                self.changed
                    .entry(address)
                    .or_default()
                    .extend(hidden.names);
            }
        }
    }

    /// Returns the names that count for an address.
    pub fn of(&self, address: Ipv4Addr) -> impl Iterator<Item = &str> {
        let hidden = self
            .hidden
            .get(&address)
            .filter(|hidden| hidden.phase == Phase::Counting);
        let live = self.live.get(&address).into_iter().flatten();
        live.chain(hidden.into_iter().flat_map(|hidden| &hidden.names))
            .map(String::as_str)
    }

    /// Returns the addresses that have a live name, in ascending order.
    pub fn addresses_of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = Ipv4Addr> + 'a {
        let named = self
            .live
            .iter()
            .filter(move |(_, all)| all.iter().any(|live| live == name));
        named.map(|(address, _)| *address)
    }

    /// Removes and returns the addresses whose names have changed, each with the names that it may have lost for good.
    pub(super) fn take_changed(&mut self) -> BTreeMap<Ipv4Addr, BTreeSet<String>> {
        std::mem::take(&mut self.changed)
    }

    /// Removes one registration of a live name. Returns whether there was one.
    fn take(&mut self, address: Ipv4Addr, name: &str) -> bool {
        let Some(names) = self.live.get_mut(&address) else {
            return false;
        };
        let taken = names
            .iter()
            .position(|live| live == name)
            .map(|at| names.remove(at));
        if names.is_empty() {
            self.live.remove(&address);
        }
        taken.is_some()
    }

    /// Adds a hidden name, and restarts the grace period of its address.
    fn keep(&mut self, address: Ipv4Addr, name: &str, now: Instant) {
        let hidden = self.hidden.entry(address).or_insert(Hidden {
            names: BTreeSet::new(),
            phase: Phase::Counting,
            until: now,
            is_inherited: false,
        });
        if hidden.phase != Phase::Counting {
            hidden.names.clear();
            hidden.is_inherited = false;
        }

        hidden.names.insert(name.to_owned());
        self.changed.entry(address).or_default();
        self.enter(address, Phase::Counting, now + GRACE);
    }

    /// Moves the hidden names of an address, if it has any, to a new phase with a new deadline.
    fn enter(&mut self, address: Ipv4Addr, phase: Phase, until: Instant) {
        if let Some(hidden) = self.hidden.get_mut(&address) {
            self.deadlines.remove(&(hidden.until, address));
            hidden.phase = phase;
            hidden.until = until;
            self.deadlines.insert((until, address));
        }
    }
}
