//! Which host has the valid copy of each volume and directory of a Compose project (docs/internals/compose.md#the-ledger). It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use api::v1::compose::{DataCopy, HostParts, Part};
use docker::compose::placement::ServiceHosts;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The generation of a copy that was started against the guard, and so has none of the service's data.
const VOID: u64 = 0;
/// How long a copy's directory may be missing. Docker creates it only after the guard has let the container start.
const ARRIVAL_SECS: i64 = 120;
/// The most projects of another host, and the most copies or services of each, that are remembered.
const PROJECTS_MAX: usize = 256;
const ITEMS_MAX: usize = 256;

/// A volume or a directory that a container on this host can write to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    pub(super) project: String,
    pub(super) name: String,
    pub(super) owner: String,
    pub(super) path: PathBuf,
    /// When the directory was created, if it exists. One that is created again is another copy.
    pub(super) born: Option<Timestamp>,
}

impl Place {
    pub(super) fn is(&self, copy: &DataCopy) -> bool {
        self.name == copy.name && self.owner == copy.owner
    }

    fn is_same_storage(&self, other: &Self) -> bool {
        (&self.project, &self.name, &self.owner) == (&other.project, &other.name, &other.owner)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct OwnCopy {
    place: Place,
    generation: u64,
    entered: Timestamp,
    /// The nickname of the host from which it is still being copied, or to which it has been given. No container may use it.
    #[serde(default)]
    moving_host: Option<String>,
    /// Whether that host has taken it over. Other hosts then no longer hear of it.
    #[serde(default)]
    is_replaced: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Other {
    host: HostParts,
    /// When this host first heard of each of its parts.
    known_since: BTreeMap<String, Timestamp>,
}

/// What outlasts the daemon.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    own: Vec<OwnCopy>,
    /// The other hosts that have parts, by their peer names.
    others: BTreeMap<String, Other>,
}

/// A container of a guarded project on this host that has run.
#[derive(Debug, Clone, Default)]
pub(super) struct Member {
    pub(super) project: String,
    pub(super) name: String,
    /// The placement as its files or the settings have it. It is empty if the project is placed only on other hosts.
    pub(super) placement: ServiceHosts,
    pub(super) places: Vec<Place>,
    pub(super) running_since: Option<i64>,
    /// Whether it was kept out of DNS when it was last examined.
    pub(super) is_outranked: bool,
}

/// Another host's copy.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rival<'a> {
    pub(super) host: &'a HostParts,
    pub(super) copy: &'a DataCopy,
}

/// How a copy on this host compares with those of others. A greater value is worse.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standing {
    /// The ledger does not have it.
    Unknown,
    Valid,
    /// The host with this nickname has a better one.
    Outranked(String),
    /// It was started without its data, is half copied, or has been given away. The host with this nickname has the data.
    Void(String),
}

/// The copies of all hosts, as far as this one knows.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// This host's peer name and nickname.
    pub(super) us: (String, String),
    pub(super) record: Record,
    /// The members, by the ids of their containers.
    pub(super) members: BTreeMap<String, Member>,
}

/// Returns the copies of a place's storage on these hosts.
pub(super) fn rivals<'a>(
    hosts: impl IntoIterator<Item = &'a HostParts>,
    place: &Place,
) -> Vec<Rival<'a>> {
    let of_host = |host: &'a HostParts| {
        let copies = &host.parts.get(&place.project)?.copies;
        let copy = copies.iter().find(|copy| place.is(copy))?;
        (copy.generation != VOID).then_some(Rival { host, copy })
    };
    hosts.into_iter().filter_map(of_host).collect()
}

/// Returns the generation that is higher than those of all these copies.
pub(super) fn generation_above(rivals: &[Rival<'_>]) -> u64 {
    let highest = rivals.iter().map(|rival| rival.copy.generation).max();
    highest.unwrap_or(VOID).saturating_add(1)
}

impl Rival<'_> {
    pub(super) fn running_since(&self) -> Option<i64> {
        self.copy.running_since.filter(|_| !self.host.is_absent)
    }
}

impl Ledger {
    /// Takes every other host for absent, until it is reachable.
    pub(super) fn new(us: (String, String), mut record: Record) -> Self {
        for other in record.others.values_mut() {
            other.host.is_absent = true;
        }
        Self {
            us,
            record,
            members: BTreeMap::new(),
        }
    }

    pub(super) fn others(&self) -> impl Iterator<Item = &HostParts> {
        self.record.others.values().map(|other| &other.host)
    }

    /// Returns whether any host has a part of this project.
    pub(super) fn knows(&self, project: &str) -> bool {
        let mut own = self.record.own.iter();
        own.any(|copy| copy.place.project == project)
            || self.is_placed(project)
            || self.others().any(|host| host.parts.contains_key(project))
    }

    /// Returns whether this host has had containers of a project that were placed.
    pub(super) fn is_placed(&self, project: &str) -> bool {
        let mut members = self.members.values();
        members.any(|member| member.project == project && !member.placement.is_empty())
    }

    /// Records what a host says of itself. With `only`, it has spoken of that project alone.
    pub(super) fn hear(&mut self, mut host: HostParts, only: Option<&str>, now: Timestamp) {
        let mut other = self.record.others.remove(&host.name).unwrap_or_default();
        if let Some(project) = only {
            other.host.parts.remove(project);
            host.parts.append(&mut other.host.parts);
        }

        host.parts = host.parts.into_iter().take(PROJECTS_MAX).collect();
        for part in host.parts.values_mut() {
            part.containers.clear();
            part.copies.truncate(ITEMS_MAX);
            part.copies
                .iter_mut()
                .for_each(|copy| copy.fingerprint = None);
            let placement = std::mem::take(&mut part.placement);
            part.placement = placement.into_iter().take(ITEMS_MAX).collect();
        }

        let since = |project: &String| {
            let since = other.known_since.get(project).copied().unwrap_or(now);
            (project.clone(), since)
        };
        let known_since = host.parts.keys().map(since).collect();
        if !host.parts.is_empty() {
            let name = host.name.clone();
            self.record.others.insert(name, Other { host, known_since });
        }
    }

    /// Records which peers can be reached.
    pub(super) fn set_reachable(&mut self, is_reachable: impl Fn(&str) -> bool) {
        for (name, other) in &mut self.record.others {
            other.host.is_absent = !is_reachable(name);
        }
    }

    /// Forgets what absent hosts had of a project.
    pub(super) fn forget_absent(&mut self, project: &str) {
        self.record.others.retain(|_, other| {
            if other.host.is_absent {
                other.host.parts.remove(project);
            }
            !other.host.parts.is_empty()
        });
    }

    /// Returns this host's parts, as others learn them.
    pub(super) fn own_parts(&self) -> HostParts {
        let mut parts = BTreeMap::<String, Part>::new();
        for member in self.members.values() {
            if !member.placement.is_empty() {
                let part = parts.entry(member.project.clone()).or_default();
                part.placement.extend(member.placement.clone());
            }
        }
        for own in self
            .record
            .own
            .iter()
            .filter(|own| own.generation != VOID && !own.is_replaced)
        {
            let part = parts.entry(own.place.project.clone()).or_default();
            part.copies.push(DataCopy {
                name: own.place.name.clone(),
                owner: own.place.owner.clone(),
                generation: own.generation,
                running_since: self.running_since(&own.place),
                fingerprint: None,
            });
        }
        HostParts {
            name: self.us.0.clone(),
            nickname: self.us.1.clone(),
            is_absent: false,
            parts,
        }
    }

    pub(super) fn own_places(&self) -> Vec<Place> {
        Vec::from_iter(self.record.own.iter().map(|own| own.place.clone()))
    }

    fn own(&self, place: &Place) -> Option<&OwnCopy> {
        let mut copies = self.record.own.iter();
        let own = copies.find(|own| own.place.is_same_storage(place))?;
        // The replicas of a service on one host have anonymous volumes of their own.
        let is_same = own.place.born.is_none() || own.place.born == place.born;
        (is_same || own.place.path != place.path).then_some(own)
    }

    fn running_since(&self, place: &Place) -> Option<i64> {
        let uses = |member: &&Member| member.places.iter().any(|own| own.is_same_storage(place));
        let users = self.members.values().filter(uses);
        users.filter_map(|member| member.running_since).min()
    }

    /// Compares a copy with those of other hosts. Of two with one generation, the one that has been in use for longer is better.
    pub(super) fn standing(&self, place: &Place) -> Standing {
        let Some(own) = self.own(place) else {
            return Standing::Unknown;
        };
        if let Some(host) = &own.moving_host {
            return Standing::Void(host.clone());
        }
        let since = self.running_since(place).unwrap_or(i64::MAX);
        let is_better = |rival: &&Rival<'_>| {
            let is_earlier = |theirs| (theirs, &rival.host.name) < (since, &self.us.0);
            rival.copy.generation > own.generation
                || rival.copy.generation == own.generation
                    && rival.running_since().is_some_and(is_earlier)
        };

        let rivals = rivals(self.others(), place);
        let better = rivals.iter().filter(is_better);
        match better.max_by_key(|rival| rival.copy.generation) {
            Some(rival) if own.generation == VOID => Standing::Void(rival.host.nickname.clone()),
            Some(rival) => Standing::Outranked(rival.host.nickname.clone()),
            None if own.generation == VOID => Standing::Unknown,
            None => Standing::Valid,
        }
    }

    /// Enters a copy on this host, in place of any other of its storage.
    pub(super) fn enter(&mut self, place: Place, generation: u64, now: Timestamp) {
        let copies = &mut self.record.own;
        copies.retain(|own| !own.place.is_same_storage(&place));
        copies.push(OwnCopy {
            place,
            generation,
            entered: now,
            moving_host: None,
            is_replaced: false,
        });
    }

    /// Records that a place is being filled from another host.
    pub(super) fn begin_copy(&mut self, place: Place, from: &str, now: Timestamp) {
        self.enter_moving(place, VOID, from, now);
    }

    /// Records that another host has a whole copy, and may use it. This one stays known, so that no third host starts without both.
    pub(super) fn give_up(&mut self, place: Place, to: &str, now: Timestamp) {
        let generation = self.generation_of(&place);
        self.enter_moving(place, generation, to, now);
    }

    fn enter_moving(&mut self, place: Place, generation: u64, host: &str, now: Timestamp) {
        self.enter(place, generation, now);
        if let Some(own) = self.record.own.last_mut() {
            own.moving_host = Some(host.to_owned());
        }
    }

    /// Returns whether a place has only a part of a copy.
    pub(super) fn is_partial(&self, place: &Place) -> bool {
        self.own(place)
            .is_some_and(|own| own.generation == VOID && own.moving_host.is_some())
    }

    /// Returns the generation of a copy. One that the ledger lacks has the first.
    pub(super) fn generation_of(&self, place: &Place) -> u64 {
        self.own(place).map_or(1, |own| own.generation)
    }

    /// Returns the host whose copy is better than this one's, unless this one has only begun to give it to the host `to`.
    pub(super) fn holder_besides(&self, place: &Place, to: &str) -> Option<String> {
        let generation = self.generation_of(place);
        let rivals = rivals(self.others(), place);
        let newer = rivals
            .iter()
            .find(|rival| rival.copy.generation > generation);
        match self.standing(place) {
            Standing::Void(host) if host == to && generation != VOID => {
                newer.map(|rival| rival.host.nickname.clone())
            }
            Standing::Void(host) | Standing::Outranked(host) => Some(host),
            Standing::Unknown => rivals.first().map(|rival| rival.host.nickname.clone()),
            Standing::Valid => None,
        }
    }

    /// Enters the copy of a container that is found running, because nothing has asked the guard. `is_guarded` says whether its
    /// service is meant to run here, or at least shares its networks with other hosts.
    pub(super) fn discover(&mut self, place: &Place, is_guarded: bool, now: Timestamp) {
        let rivals = rivals(self.others(), place);
        let known_since = |rival: &Rival<'_>| {
            let other = self.record.others.get(&rival.host.name)?;
            other.known_since.get(&place.project).copied()
        };
        let first_heard = rivals.iter().filter_map(known_since).min();
        // A deploy may replace a directory while its container runs.
        let born = place.born.map(Timestamp::as_second);
        let is_replaced = self
            .running_since(place)
            .is_some_and(|since| born > Some(since));
        let is_newer = first_heard.is_some() && place.born >= first_heard && !is_replaced;
        let highest = generation_above(&rivals) - 1;

        match self.standing(place) {
            Standing::Unknown if is_newer => self.enter(place.clone(), VOID, now),
            Standing::Unknown if is_guarded => self.enter(place.clone(), highest.max(1), now),
            // The project has left Weft, and runs on this host alone.
            Standing::Valid if !is_guarded && rivals.is_empty() => {
                let copies = &mut self.record.own;
                copies.retain(|own| !own.place.is_same_storage(place));
            }
            // Compose has given the service a new anonymous volume, or its directory has moved.
            Standing::Valid => {
                let mut copies = self.record.own.iter_mut();
                if let Some(own) = copies.find(|own| own.place.is_same_storage(place)) {
                    own.place = place.clone();
                }
            }
            Standing::Unknown | Standing::Outranked(_) | Standing::Void(_) => {}
        }
    }

    /// Forgets a copy whose directory is gone. `born` says when the directory at its path was created, if there is one.
    pub(super) fn check_place(&mut self, place: &Place, born: Option<Timestamp>, now: Timestamp) {
        self.record.own.retain_mut(|own| {
            if own.place != *place {
                return true;
            }
            own.place.born = own.place.born.or(born);
            let is_awaited = now.as_second() < own.entered.as_second() + ARRIVAL_SECS;
            own.place.born == born && (born.is_some() || is_awaited)
        });
    }

    /// Raises the generation of each copy that has won a tie, so that it stays valid when its container restarts.
    pub(super) fn settle_ties(&mut self, now: Timestamp) {
        for own in self.record.own.clone() {
            let rivals = rivals(self.others(), &own.place);
            let is_tied = rivals.iter().any(|rival| {
                rival.copy.generation == own.generation && rival.running_since().is_some()
            });
            if is_tied && self.standing(&own.place) == Standing::Valid {
                self.enter(own.place, own.generation.saturating_add(1), now);
            }
        }
    }

    /// Stops counting the copies that a better one has replaced: those that this host has given away, and those of absent hosts.
    /// They would otherwise stand in the way when a deploy creates the better one's directory again.
    pub(super) fn retire_replaced(&mut self) {
        let mut highest = BTreeMap::<_, u64>::new();
        for host in [&self.own_parts()].into_iter().chain(self.others()) {
            for (project, part) in &host.parts {
                for copy in &part.copies {
                    let known = highest
                        .entry([project, &copy.name, &copy.owner].map(String::clone))
                        .or_default();
                    *known = copy.generation.max(*known);
                }
            }
        }
        let is_replaced = |key: [&String; 3], generation| {
            highest.get(&key.map(String::clone)) > Some(&generation)
        };

        for own in self
            .record
            .own
            .iter_mut()
            .filter(|own| own.moving_host.is_some())
        {
            let Place {
                project,
                name,
                owner,
                ..
            } = &own.place;
            own.is_replaced |= is_replaced([project, name, owner], own.generation);
        }
        let others = self.record.others.values_mut();
        for (project, part) in others
            .filter(|other| other.host.is_absent)
            .flat_map(|other| &mut other.host.parts)
        {
            part.copies
                .retain(|copy| !is_replaced([project, &copy.name, &copy.owner], copy.generation));
        }
    }

    /// Returns whether another host has a better copy of some of these places.
    pub(super) fn is_outranked(&self, places: &[Place]) -> bool {
        let is_worse = |place| !matches!(self.standing(place), Standing::Valid | Standing::Unknown);
        places.iter().any(is_worse)
    }

    /// Returns the ids of the running members whose standing has changed since they were examined.
    pub(super) fn outdated_members(&self) -> Vec<String> {
        let outdated = self.members.iter().filter(|(_, member)| {
            member.running_since.is_some()
                && member.is_outranked != self.is_outranked(&member.places)
        });
        outdated.map(|(id, _)| id.clone()).collect()
    }

    /// Describes each running container of this host that has a second copy beside it, or is one. Each comes with its name.
    pub(super) fn second_copies(&self) -> BTreeSet<(String, String)> {
        let mut found = BTreeSet::new();
        let running = self.members.values();
        for member in running.filter(|member| member.running_since.is_some()) {
            let describe = |place: &Place| {
                let Place { name, project, .. } = place;
                let remark = match self.standing(place) {
                    Standing::Outranked(host) | Standing::Void(host) => {
                        format!("is out of DNS, because {host} has the valid copy of {name}")
                    }
                    Standing::Valid => {
                        let rivals = rivals(self.others(), place);
                        let rival = rivals
                            .iter()
                            .find(|rival| rival.running_since().is_some())?;
                        let host = &rival.host.nickname;
                        format!(
                            "has the valid copy of {name}, but a container on {host} uses another"
                        )
                    }
                    Standing::Unknown => return None,
                };
                Some(format!("{} of the project {project} {remark}", member.name))
            };
            let evidence = member.places.iter().find_map(describe);
            found.extend(evidence.map(|evidence| (member.name.clone(), evidence)));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn data(born: i64) -> Place {
        Place {
            project: "shop".to_owned(),
            name: "data".to_owned(),
            owner: String::new(),
            path: "/volumes/data".into(),
            born: Some(at(born)),
        }
    }

    fn host(name: &str) -> Ledger {
        Ledger::new((name.to_owned(), name.to_owned()), Record::default())
    }

    /// Starts the container `db` without the guard's check.
    fn run(ledger: &mut Ledger, place: &Place, second: i64) {
        let member = Member {
            name: "db".to_owned(),
            places: vec![place.clone()],
            running_since: Some(second),
            ..Member::default()
        };
        ledger.members.insert("1".to_owned(), member);
        ledger.discover(place, true, at(second));
    }

    fn meet(a: &mut Ledger, b: &mut Ledger, second: i64) {
        for _ in 0..2 {
            a.hear(b.own_parts(), None, at(second));
            b.hear(a.own_parts(), None, at(second));
            a.settle_ties(at(second));
            b.settle_ties(at(second));
            a.retire_replaced();
            b.retire_replaced();
        }
    }

    #[test]
    fn of_two_copies_that_meet_the_one_in_use_for_longer_stays_valid() {
        let (mut a, mut b) = (host("a"), host("b"));
        run(&mut a, &data(1), 20);
        run(&mut b, &data(2), 10);
        meet(&mut a, &mut b, 30);
        assert_eq!(a.outdated_members(), ["1"]);
        assert_eq!((a.second_copies().len(), b.second_copies().len()), (1, 1));

        run(&mut b, &data(2), 40);
        meet(&mut a, &mut b, 50);
        assert_eq!(a.standing(&data(1)), Standing::Outranked("b".to_owned()));
        assert_eq!(b.standing(&data(2)), Standing::Valid);

        b.check_place(&data(2), None, at(60));
        meet(&mut a, &mut b, 60);
        assert_eq!(a.standing(&data(1)), Standing::Valid);
    }

    #[test]
    fn storage_that_is_newer_than_the_news_of_another_copy_is_void_even_after_a_restart() {
        let (mut a, mut b) = (host("a"), host("b"));
        run(&mut a, &data(1), 1);
        meet(&mut a, &mut b, 10);

        let stored = serde_json::to_string(&b.record).unwrap();
        let mut b = Ledger::new(b.us, serde_json::from_str(&stored).unwrap());
        run(&mut b, &data(20), 20);
        assert_eq!(b.standing(&data(20)), Standing::Void("a".to_owned()));
        assert!(b.own_parts().parts.is_empty());
        assert_eq!(b.standing(&data(30)), Standing::Unknown);
    }

    #[test]
    fn at_no_step_of_a_move_can_two_copies_start() {
        let (mut a, mut b) = (host("a"), host("b"));
        run(&mut a, &data(1), 1);
        let can_start = |a: &Ledger, b: &Ledger| {
            (
                a.standing(&data(1)) == Standing::Valid,
                !b.is_outranked(&[data(2)]),
            )
        };

        b.begin_copy(data(2), "a", at(2));
        assert_eq!(can_start(&a, &b), (true, false));
        a.give_up(data(1), "b", at(3));
        assert_eq!(can_start(&a, &b), (false, false));
        assert_eq!(a.holder_besides(&data(1), "b"), None);
        assert_eq!(a.holder_besides(&data(1), "c").as_deref(), Some("b"));

        b.enter(data(2), 2, at(4));
        meet(&mut a, &mut b, 5);
        assert_eq!(can_start(&a, &b), (false, true));
        assert_eq!(a.holder_besides(&data(1), "b").as_deref(), Some("b"));

        // A third host cannot send its stray storage, and a fresh clone on the new host meets no rival.
        let mut c = host("c");
        meet(&mut b, &mut c, 6);
        assert_eq!(c.holder_besides(&data(6), "a").as_deref(), Some("b"));
        run(&mut b, &data(7), 8);
        assert_eq!(b.standing(&data(7)), Standing::Valid);
    }

    #[test]
    fn a_directory_that_is_replaced_under_its_running_container_is_not_void() {
        let (mut a, mut b) = (host("a"), host("b"));
        run(&mut a, &data(1), 1);
        meet(&mut a, &mut b, 2);
        run(&mut b, &data(20), 10);
        assert!(matches!(b.standing(&data(20)), Standing::Outranked(_)));
    }

    #[test]
    fn an_older_project_of_the_same_name_neither_loses_nor_wins() {
        let (mut a, mut b) = (host("a"), host("b"));
        run(&mut a, &data(5), 5);
        meet(&mut a, &mut b, 10);
        b.discover(&data(1), false, at(20));
        meet(&mut a, &mut b, 30);
        assert_eq!(a.standing(&data(5)), Standing::Valid);
        assert_eq!(b.standing(&data(1)), Standing::Unknown);
    }
}
