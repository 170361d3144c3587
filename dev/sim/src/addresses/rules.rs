//! Counts how often each rule of allocation was applied. The histories say nothing about a rule that they never reach.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write as _};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::Summary;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// The message that an allocator logs for each rule that it applies.
const RULES: [&str; 58] = [
    "donating addresses",
    "telling the new owner of a range about a split that it has not seen",
    "holding a split-off range until the new owner confirms the split",
    "asking for space in a range that only the donor owns",
    "a newly reachable peer must also confirm our held ranges",
    "a witness has reconnected; restarting its timeout",
    "asking newly reachable peers whether they took over the same ranges",
    "holding ranges that another peer took over too, until it accepts our ring",
    "not returning a range before the other witnesses have answered",
    "not returning a range that a third peer contests",
    "not returning a range that its former owner may have donated since",
    "returning a range without waiting for other witnesses, because its former owner keeps objecting",
    "returning a range to a peer that objected while it was held",
    "no longer waiting for a witness that agrees to the owner but never merges our ring",
    "a received ring contests a range that is in use here",
    "the set of conflicting ranges changed",
    "ring: repair inconsistent data by accepting token",
    "range is not used until its previous owner confirms the transfer",
    "returning a range that its owner did not donate",
    "the rings assign an entry to two different peers",
    "ignoring an older version of our entry",
    "received a version of our entry from before our state was lost",
    "the sender has not seen that our range was split",
    "received a donation from an earlier generation of the range",
    "no longer waiting for an unreachable witness that owns nothing",
    "no longer waiting for a silent witness that owns nothing",
    "no longer waiting for a witness that was removed",
    "a witness has confirmed our ranges",
    "donating addresses that a peer claimed while they were held",
    "reserving a held address for the peer that uses it",
    "a received ring lists held addresses that its sender uses",
    "taking over the ranges of a removed peer",
    "holding the ranges of a removed peer until all reachable peers confirm the takeover",
    "holding ranges that returned to us until all reachable peers confirm them",
    "another peer claims our entry in a different generation",
    "giving up a range that another peer has taken over",
    "accepting a donation that predates our takeover",
    "rejecting a donation that predates our takeover, because we use its addresses",
    "reassigning an entry of a removed peer to the peer that took it over",
    "holding ranges that we owned before our state was lost",
    "a later ring assigns us ranges that we may have owned before our state was lost",
    "not updating the free count of a frozen entry",
    "restoring a version of our entry from before our state was lost",
    "keeping an address that was found in use",
    "allocating from newly donated space while our earlier ranges are held",
    "asking a donor for its ring before asking for space",
    "starting a new generation of confirmed ranges",
    "address was taken over by another peer while this peer was unreachable",
    "address in use now belongs to this peer",
    "address conflict: the peer that owns the address also uses it",
    "our entry wins a tie between equal versions",
    "handing ranges over",
    "range not handed over, because another peer may own it: run rmpeer on a remaining peer",
    "starting a vote on reclaiming the ranges of an unreachable peer",
    "pausing the reclaim timer, because no majority is reachable",
    "a peer refused our proposal to reclaim ranges",
    "reclaimed the addresses of a peer that is gone",
    "releasing addresses of a dead container",
];

/// The codes of all that an allocator refuses. `disabled` is said by a node that has none, and `not-managed` would take a
/// subnet of fewer than four addresses, which does not parse.
const REFUSALS: [&str; 19] = [
    "ambiguous-peer",
    "cancelled",
    "disputed",
    "exhausted",
    "in-use",
    "is-us",
    "name-taken",
    "no-ring",
    "not-held",
    "nothing-held",
    "other-range",
    "out-of-range",
    "owned-elsewhere",
    "owned-here",
    "peer-in-reach",
    "peers-silent",
    "peers-unreachable",
    "too-many-waiting",
    "unknown-peer",
];

/// All that befalls peers, by the names that the world counts it under.
const FAULTS: [&str; 24] = [
    "blank",
    "blank, with a gift that nobody who runs knows",
    "bound again",
    "crash",
    "crash among outputs",
    "deaf",
    "leave",
    "leave during takeover",
    "leave with other ranges held",
    "namesake",
    "outlawed",
    "perish",
    "return",
    "revive",
    "revive when removed",
    "revive when removed, beside another",
    "ring of another range",
    "ring of other seeds",
    "rumour",
    "split",
    "takeover",
    "takeover again",
    "takeover at a second peer",
    "takeover of a taker",
];

static COUNTS: [AtomicU64; RULES.len()] = [const { AtomicU64::new(0) }; RULES.len()];

/// Counts events that bear the words of a rule.
pub struct Counter;

impl<S: Subscriber> Layer<S> for Counter {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        event.record(&mut Words);
    }
}

struct Words;

impl Visit for Words {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        if field.name() == "message" {
            let words = format!("{value:?}");
            let rule = RULES.iter().position(|message| *message == words);
            if let Some(rule) = rule {
                COUNTS[rule].fetch_add(1, Relaxed);
            }
        }
    }
}

/// A table of all rules, and of what was refused, what befell peers and how these histories were set up.
pub fn table(histories: &Summary) -> String {
    let mut table = "| rule | times |\n|---|---|\n".to_owned();
    for (rule, count) in RULES.iter().zip(&COUNTS) {
        let _ = writeln!(table, "| {rule} | {} |", count.load(Relaxed));
    }

    let mut refusals = BTreeMap::from(REFUSALS.map(|code| (code, 0)));
    refusals.extend(&histories.refusals);
    let mut faults = BTreeMap::from(FAULTS.map(|fault| (fault, 0)));
    faults.extend(&histories.faults);

    for (head, counts) in [
        ("refused as", &refusals),
        ("what befell peers", &faults),
        ("histories with", &histories.circumstances),
    ] {
        let _ = writeln!(table, "\n| {head} | times |\n|---|---|");
        for (label, count) in counts {
            let _ = writeln!(table, "| {label} | {count} |");
        }
    }
    table
}
