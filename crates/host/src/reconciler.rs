//! When to look at the host, what to do about what was found, and what the operator hears.
//!
//! Whoever breaks something once has it back at once. Whoever goes on breaking it, a script or another
//! daemon that wants it otherwise, meets pauses that double up to ten seconds; so does what fails.
//! Nothing is ever given up.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use crate::change::{Change, Repair, Resource};

/// Time between two looks when nothing is heard of.
const LOOK_PERIOD: Duration = Duration::from_secs(10);
/// Changes come in crowds: how long one is left to gather the others.
const EVENT_PAUSE: Duration = Duration::from_millis(20);
/// Least time between a look and the next, unless more is to be made: hundreds of things, each with a time of its
/// own to try again, share looks.
const LOOK_PAUSE: Duration = Duration::from_millis(500);
/// First and longest pause before a thing is put right again.
const REPAIR_PAUSE_MIN: Duration = Duration::from_millis(250);
const REPAIR_PAUSE_MAX: Duration = Duration::from_secs(10);
/// After so long without trouble a thing begins anew.
const CALM: Duration = Duration::from_secs(60);

/// Something the operator should hear.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// It was made or changed while the host was set up, or for the first time.
    SetUp {
        /// What.
        resource: Resource,
    },
    /// Somebody changed it, and it was put right; told at the first time, the second, the fourth ….
    Repaired {
        /// What.
        resource: Resource,
        /// What was wrong.
        why: String,
        /// How many times lately.
        times: u32,
    },
    /// It cannot be put right; told once for each reason.
    Failing {
        /// What.
        resource: Resource,
        /// What is wrong.
        why: String,
        /// Why it stays so.
        error: String,
    },
    /// What could not be put right is well.
    Recovered {
        /// What.
        resource: Resource,
    },
}

/// Something that is not as it should be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// What.
    pub resource: Resource,
    /// What is wrong.
    pub why: String,
    /// Why it could not be put right, if that was tried.
    pub error: Option<String>,
}

/// Memory of what was wrong, and the clock of looks. Performs no I/O.
///
/// Look when [`poll_timeout`](Self::poll_timeout) says so, give what was found to
/// [`handle_look`](Self::handle_look), do what it returns, tell the result of each to
/// [`handle_result`](Self::handle_result), log every [`poll_notice`](Self::poll_notice).
#[derive(Debug)]
pub struct Reconciler {
    records: BTreeMap<Resource, Record>,
    due: (Instant, &'static str),
    looked_at: Option<Instant>,
    /// Whether a look has ever found nothing to do.
    is_set_up: bool,
    /// A new bridge has no ports and no addresses: what the next look finds is no news.
    follows_new_bridge: [bool; 2],
    notices: VecDeque<Notice>,
}

/// What is known of a thing that was wrong lately.
#[derive(Debug)]
struct Record {
    why: String,
    is_wrong: bool,
    error: Option<String>,
    /// Whether it is so only because the bridge is a new one.
    follows_bridge: bool,
    /// Attempts since it was last calm.
    times: u32,
    tried_at: Option<Instant>,
}

impl Record {
    /// When it may be tried again.
    fn next_try(&self) -> Option<Instant> {
        let doublings = self.times.checked_sub(1)?;
        let pause = REPAIR_PAUSE_MIN.saturating_mul(1 << doublings.min(16));
        Some(self.tried_at? + pause.min(REPAIR_PAUSE_MAX))
    }

    fn is_calm(&self, now: Instant) -> bool {
        !self.is_wrong && self.tried_at.is_none_or(|at| now - at >= CALM)
    }
}

impl Reconciler {
    /// Of a host nobody has looked at.
    pub const fn new(now: Instant) -> Self {
        Self {
            records: BTreeMap::new(),
            due: (now, "first look"),
            looked_at: None,
            is_set_up: false,
            follows_new_bridge: [false; 2],
            notices: VecDeque::new(),
        }
    }

    /// When to look, and why.
    pub const fn poll_timeout(&self) -> (Instant, &'static str) {
        self.due
    }

    /// Something changed on the host.
    pub fn handle_event(&mut self, now: Instant) {
        let rested = self.looked_at.map_or(now, |at| at + LOOK_PAUSE);
        self.look_by(rested.max(now + EVENT_PAUSE), "something changed");
    }

    /// Nothing could be seen: all that is known stays as it was.
    pub fn handle_blindness(&mut self, now: Instant) {
        self.looked_at = Some(now);
        self.due = (now + LOOK_PERIOD, "usual look");
    }

    /// Takes what a look found and returns what to do about it now, in order.
    pub fn handle_look(&mut self, found: Vec<Repair>, now: Instant) -> Vec<Repair> {
        self.looked_at = Some(now);
        self.due = (now + LOOK_PERIOD, "usual look");
        self.follows_new_bridge = [false, self.follows_new_bridge[0]];
        self.close(&found, now);
        let mut repairs = Vec::new();
        for repair in found {
            let record = self.records.entry(repair.resource.clone());
            let record = record.or_insert_with(|| Record {
                why: String::new(),
                is_wrong: false,
                error: None,
                follows_bridge: false,
                times: 0,
                tried_at: None,
            });
            if !record.is_wrong {
                record.follows_bridge = self.follows_new_bridge[1];
            }
            record.is_wrong = true;
            record.why.clone_from(&repair.why);
            match record.next_try().filter(|at| *at > now) {
                Some(at) => self.look_by(at.max(now + LOOK_PAUSE), "time to try again"),
                None => repairs.push(repair),
            }
        }
        if !self.is_set_up && repairs.is_empty() {
            // That things were made is no trouble with them.
            self.records.retain(|_, record| record.is_wrong);
            self.is_set_up = true;
        }
        repairs
    }

    /// What is found no more is well.
    fn close(&mut self, found: &[Repair], now: Instant) {
        let notices = &mut self.notices;
        let found: BTreeSet<&Resource> = found.iter().map(|repair| &repair.resource).collect();
        self.records.retain(|resource, record| {
            let is_wrong = found.contains(resource);
            if record.is_wrong && !is_wrong && record.error.take().is_some() {
                notices.push_back(Notice::Recovered {
                    resource: resource.clone(),
                });
            }
            record.is_wrong &= is_wrong;
            !record.is_calm(now)
        });
    }

    /// Takes how a repair went. Afterwards it is time to look: at what depends on it, and whether it
    /// holds.
    pub fn handle_result(&mut self, repair: &Repair, result: Result<(), String>, now: Instant) {
        let Some(record) = self.records.get_mut(&repair.resource) else {
            return;
        };
        record.times += 1;
        record.tried_at = Some(now);
        let (resource, why) = (repair.resource.clone(), repair.why.clone());
        match result {
            Ok(()) => {
                let is_bridge = repair.change == Change::MakeBridge;
                self.follows_new_bridge[0] |= is_bridge;
                let pause = if is_bridge || !self.is_set_up {
                    Duration::ZERO
                } else {
                    LOOK_PAUSE
                };
                if !self.is_set_up || why.is_empty() {
                    self.notices.push_back(Notice::SetUp { resource });
                } else if !record.follows_bridge && record.times.is_power_of_two() {
                    let times = record.times;
                    self.notices.push_back(Notice::Repaired {
                        resource,
                        why,
                        times,
                    });
                }
                self.look_by(now + pause, "something was put right");
            }
            Err(error) => {
                if record.error.as_ref() != Some(&error) {
                    record.error = Some(error.clone());
                    self.notices.push_back(Notice::Failing {
                        resource,
                        why,
                        error,
                    });
                }
                if let Some(at) = record.next_try() {
                    self.look_by(at.max(now + LOOK_PAUSE), "time to try again");
                }
            }
        }
    }

    /// The next thing to log.
    pub fn poll_notice(&mut self) -> Option<Notice> {
        self.notices.pop_front()
    }

    /// What was not as it should be at the last look and is not known to have been put right.
    pub fn troubles(&self) -> impl Iterator<Item = Trouble> + '_ {
        let is_trouble =
            |record: &Record| record.is_wrong && (!record.why.is_empty() || record.error.is_some());
        let wrong = self
            .records
            .iter()
            .filter(move |(_, record)| is_trouble(record));
        wrong.map(|(resource, record)| Trouble {
            resource: resource.clone(),
            why: record.why.clone(),
            error: record.error.clone(),
        })
    }

    fn look_by(&mut self, at: Instant, why: &'static str) {
        if at < self.due.0 {
            self.due = (at, why);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::fake::{Host, secs};

    /// Damage, and what the operator is told first.
    type Damage = (&'static str, fn(&mut Host), &'static str);

    /// Everything that others do to a host.
    const DAMAGES: &[Damage] = &[
        (
            "bridge deleted",
            |host| host.delete("weave"),
            "bridge weave was missing",
        ),
        (
            "bridge down",
            |host| host.link("weave").up = false,
            "bridge weave was down",
        ),
        (
            "bridge has another address",
            |host| host.link("weave").mac = None,
            "bridge weave had the wrong MAC address",
        ),
        (
            "bridge has another MTU",
            |host| host.link("weave").mtu_bytes = 900,
            "bridge weave had the wrong MTU",
        ),
        (
            "bridge builds larger packets",
            |host| host.link("weave").gso_max_bytes = Some(65_536),
            "bridge weave had the wrong GSO size limit",
        ),
        (
            "bridge snoops",
            |host| host.link("weave").multicast_snooping = Some(true),
            "bridge weave filtered multicast",
        ),
        (
            "data plane's port unplugged",
            |host| host.link("vethwe-bridge").master = None,
            "port vethwe-bridge was not attached to the bridge",
        ),
        (
            "data plane's port in another bridge",
            |host| host.link("vethwe-bridge").master = Some(99),
            "port vethwe-bridge was not attached to the bridge",
        ),
        (
            "data plane's port down",
            |host| host.link("vethwe-bridge").up = false,
            "port vethwe-bridge was down",
        ),
        (
            "data plane's port narrow",
            |host| host.link("vethwe-bridge").mtu_bytes = 576,
            "port vethwe-bridge had the wrong MTU",
        ),
        (
            "container unplugged",
            |host| host.link("vethwepl7").master = None,
            "container interface vethwepl7 was not attached to the bridge",
        ),
        (
            "host end of a container down",
            |host| host.link("vethwepl7").up = false,
            "container interface vethwepl7 was down",
        ),
        (
            "container does not reach itself",
            |host| host.link("vethwepl7").hairpin = Some(false),
            "container interface vethwepl7 had hairpin mode off",
        ),
        (
            "interface of a container deleted",
            |host| host.cut_off("vethwepl7"),
            "container interface vethwepl7 was missing",
        ),
        (
            "host end of a container without its label",
            |host| host.link("vethwepl7").label = None,
            "container interface vethwepl7 had lost its label",
        ),
        (
            "multicast route of a container gone",
            |host| host.inside("vethwepl7").lacks_route = true,
            "container behind vethwepl7 lost its multicast route",
        ),
        (
            "host end of a container narrow",
            |host| host.link("vethwepl7").mtu_bytes = 576,
            "container interface vethwepl7 had too small an MTU",
        ),
        (
            "host end of a container takes larger packets",
            |host| host.link("vethwepl7").gso_max_bytes = Some(65_536),
            "container interface vethwepl7 had the wrong GSO size limit",
        ),
        (
            "address of a container gone",
            |host| host.inside("vethwepl7").addresses.clear(),
            "container behind vethwepl7 lost its address 10.32.1.7/24",
        ),
        (
            "rules of a container flushed",
            |host| host.inside("vethwepl7").guard = crate::Rules::Missing,
            "container behind vethwepl7 lost its multicast rules",
        ),
        (
            "exposed address gone",
            |host| host.observed.exposed.clear(),
            "exposed address 10.32.1.254/24 was missing",
        ),
        (
            "own rules flushed",
            |host| host.observed.table = crate::Rules::Missing,
            "firewall table inet weft was modified",
        ),
        (
            "forwarding closed",
            |host| host.observed.forwarding = crate::Rules::Missing,
            "FORWARD chain may drop container traffic",
        ),
    ];

    #[test]
    fn whatever_others_take_away_or_change_is_back_at_once_and_told_once() {
        for (name, damage, told) in DAMAGES {
            let mut host = Host::set_up();
            let healthy = host.observed.clone();
            host.run(secs(100));
            assert_eq!(host.told(), Vec::<String>::new(), "{name}: in peace");
            damage(&mut host);
            host.notice();
            host.run(secs(1));
            assert_eq!(host.normal(), Host::normalised(&healthy), "{name}");
            assert_eq!(host.told(), [*told], "{name}");
            assert_eq!(host.reconciler.troubles().count(), 0, "{name}");
        }
    }

    #[test]
    fn an_interface_that_is_being_set_up_is_left_to_who_does() {
        let mut host = Host::set_up();
        let mut links = host.observed.links.iter_mut();
        let port = links.find(|link| link.name == "vethwepl7");
        port.expect("it is there").master = None;
        host.observed.changing.insert("vethwepl7".to_owned());
        assert_eq!(crate::differences(&host.desired, &host.observed), []);
        host.observed.changing.clear();
        assert_eq!(crate::differences(&host.desired, &host.observed).len(), 1);
    }

    #[test]
    fn what_nobody_told_of_is_found_by_the_usual_look() {
        for (name, damage, told) in DAMAGES {
            let mut host = Host::set_up();
            host.run(secs(3));
            damage(&mut host);
            host.run(secs(11));
            assert_eq!(host.told(), [*told], "{name}");
        }
    }

    #[test]
    fn a_bridge_that_is_deleted_every_second_costs_few_looks_and_lines_and_is_back_soon_after() {
        let mut host = Host::set_up();
        let healthy = host.observed.clone();
        host.looks = 0;
        for _ in 0..60 {
            host.delete("weave");
            host.notice();
            host.run(secs(1));
        }
        assert!(host.looks <= 60 * 5, "{} looks", host.looks);
        host.run(secs(20));
        assert_eq!(host.normal(), Host::normalised(&healthy));
        let told = host.told();
        assert!(told.len() <= 10, "{told:?}");
    }

    #[test]
    fn what_fails_is_tried_for_ever_with_pauses_of_at_most_ten_seconds_and_told_once() {
        let mut host = Host::set_up();
        host.refusal = Some("no space left");
        host.link("weave").up = false;
        host.tries = 0;
        host.run(secs(3600));
        assert!((360..400).contains(&host.tries), "{}", host.tries);
        assert_eq!(host.told(), ["bridge weave was down: no space left"]);
        let trouble = host.reconciler.troubles().next().expect("it is still down");
        assert_eq!(trouble.error.as_deref(), Some("no space left"));
        host.refusal = None;
        host.run(secs(11));
        assert_eq!(host.told(), ["bridge weave is well"]);
        assert_eq!(host.reconciler.troubles().count(), 0);
    }

    #[test]
    fn a_thing_left_in_peace_for_a_minute_begins_anew() {
        let mut host = Host::set_up();
        for _ in 0..3 {
            host.link("weave").up = false;
            host.notice();
            host.run(secs(75));
        }
        assert_eq!(host.told(), ["bridge weave was down"; 3]);
    }
}
