//! What waits for its time, and when that is.

use std::time::Instant;

use super::change::ChangeState;
use super::clones::Clones;
use super::dials::Dials;
use super::gossiping::GossipState;
use super::roll_call::RollCall;
use super::seniority::Seniority;
use super::table::LinkTable;
use super::topology::Topology;

/// The deadlines of all parts of the mesh, to be read.
pub(super) struct Timers<'a> {
    pub(super) links: &'a LinkTable,
    pub(super) roll_call: &'a RollCall,
    pub(super) dials: &'a Dials,
    pub(super) clones: &'a Clones,
    pub(super) seniority: &'a Seniority,
    pub(super) topology: &'a Topology,
    pub(super) gossip: &'a GossipState,
    pub(super) change: &'a ChangeState,
}

/// What can be due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Duty {
    /// Links that were silent too long, and heartbeats.
    Links,
    /// The link whose turn it is to show that it is not stale.
    RollCall,
    /// Dials nobody answered.
    Dials,
    /// A clone there was no sign of.
    Clone,
    /// Checks of peer names.
    Seniority,
    /// Routes of the data plane.
    Routes,
    /// Which links a large network needs.
    Review,
    /// Peers that cannot be reached.
    Collection,
    /// A short id that is withheld.
    ShortId,
    /// What changed in our own entry.
    Announcement,
    /// Topology news for those who understand them.
    News,
    /// Complete state of all channels.
    Gossip,
    /// Addresses to be dialled.
    Targets,
    /// Introductions to peers that are reached only through others.
    Searches,
    /// Comparisons and reports during a change of the passphrase.
    Change,
}

impl Duty {
    /// All of them, in the order in which they are done.
    pub(super) const ALL: [Self; 15] = [
        Self::Links,
        Self::RollCall,
        Self::Dials,
        Self::Clone,
        Self::Seniority,
        Self::Routes,
        Self::Review,
        Self::Collection,
        Self::ShortId,
        Self::Announcement,
        Self::News,
        Self::Gossip,
        Self::Targets,
        Self::Searches,
        Self::Change,
    ];

    /// What the shell's log says it woke up for.
    fn reason(self) -> &'static str {
        match self {
            Self::Links => "heartbeat or deadline of a link",
            Self::RollCall => "roll call",
            Self::Dials => "dial deadline",
            Self::Clone => "a clone that is gone",
            Self::Seniority => "check of a peer name",
            Self::Routes => "route calculation",
            Self::Review => "review of links",
            Self::Collection => "garbage collection",
            Self::ShortId => "claim of a short id",
            Self::Announcement => "topology announcement",
            Self::News => "topology news",
            Self::Gossip => "gossip",
            Self::Targets => "dial",
            Self::Searches => "search for a direct path",
            Self::Change => "change of the passphrase",
        }
    }
}

impl Timers<'_> {
    /// When the next duty is due, and what it is.
    pub(super) fn next(&self) -> Option<(Instant, &'static str)> {
        let all = Duty::ALL.into_iter();
        let all = all.filter_map(|duty| Some((self.at(duty)?, duty.reason())));
        all.min_by_key(|(at, _)| *at)
    }

    /// Whether the time of a duty has come.
    pub(super) fn is_due(&self, duty: Duty, now: Instant) -> bool {
        self.at(duty).is_some_and(|at| at <= now)
    }

    fn at(&self, duty: Duty) -> Option<Instant> {
        let topology = self.topology.due();
        match duty {
            Duty::Links => self.links.due(),
            Duty::RollCall => self.roll_call.due(),
            Duty::Dials => self.dials.deadline(),
            Duty::Clone => self.clones.due(self.links.connection_count() == 0),
            Duty::Seniority => self.seniority.due(),
            Duty::Routes => topology.routes,
            Duty::Review => self.dials.sparse.due(),
            Duty::Collection => topology.collection,
            Duty::ShortId => topology.short_id,
            Duty::Announcement => topology.announcement,
            Duty::News => self.gossip.news_due(),
            Duty::Gossip => Some(self.gossip.round_due()),
            Duty::Targets => self.dials.maker.next_due(),
            Duty::Searches => self.dials.searches.due(),
            Duty::Change => self.change.due(),
        }
    }
}
