//! How often each rule of allocation was met: an event that never happens in a million histories is not shown to be
//! right by them.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write as _};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::Summary;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// What allocators log when they follow a rule, and which one that is.
const RULES: [(&str, &str); 58] = [
    ("donating addresses", "space is given to who asks for it"),
    (
        "an owner is told of a cut that it never heard of",
        "who hears of an unheard cut tells its owner at once",
    ),
    (
        "a cut waits for the owner that never heard of it",
        "and who has some of it uses none until that owner has",
    ),
    (
        "asking for a part of the donor's own",
        "who holds all it has back, and gets no answer, asks for a part of the donor's own",
    ),
    (
        "who comes into reach is awaited too",
        "who comes into reach while a lost disk is asked about is asked too",
    ),
    (
        "who is awaited is back, and has its time again",
        "who is awaited and comes back has half a minute again",
    ),
    (
        "who comes into reach may have taken over the same",
        "a taker that still holds back asks who comes into reach for its ring",
    ),
    (
        "who took over the same is awaited too",
        "a taker that still holds back waits for another taker that it hears",
    ),
    (
        "a rival gets nothing that others have not agreed to",
        "and gives it nothing while others are awaited",
    ),
    (
        "what is objected to is contested by a third",
        "nor while a third contests it",
    ),
    (
        "who objects may have passed it on",
        "nor to a first owner, who may have passed it on since",
    ),
    (
        "who insists on a range does not wait for others any more",
        "unless that one insists",
    ),
    (
        "an objection that stood is heeded",
        "the objection of who owns nothing stands until then",
    ),
    (
        "who never takes our ring is not awaited any more",
        "an owner that agrees but never takes the ring is not waited for any more",
    ),
    (
        "contest",
        "a ring is left out where it takes addresses in use",
    ),
    (
        "the set of conflicting ranges changed",
        "contested ranges are held, or free again",
    ),
    (
        "ring: repair inconsistent data by accepting token",
        "an unused range is given up to who owns it by another ring",
    ),
    (
        "range is not used until its previous owner confirms the transfer",
        "a range somebody else says is ours waits for its owner",
    ),
    (
        "returning a range that its owner did not donate",
        "a former owner objects",
    ),
    (
        "an entry has two other owners",
        "of two other owners of an entry the later one stays",
    ),
    (
        "an older word about our entry",
        "an older word about an entry of ours is left out",
    ),
    (
        "a word of ours that we forgot",
        "a newer one that we forgot is outbid",
    ),
    (
        "our entry is believed uncut",
        "an entry of ours that is believed uncut is said anew",
    ),
    (
        "a gift of an earlier generation",
        "a gift comes from an earlier generation",
    ),
    (
        "who owns nothing and is gone is not awaited any more",
        "who owns nothing is not awaited when it is gone",
    ),
    (
        "who owns nothing and is silent is not awaited any more",
        "nor when it is silent",
    ),
    (
        "who is removed is not awaited any more",
        "nor when it is removed",
    ),
    ("who was awaited agrees", "who is awaited agrees"),
    (
        "who asked for an address that was held comes first",
        "who asked for one certain address that was held is given it first",
    ),
    (
        "an address that is held is kept for who uses it",
        "and who uses it before who only asks",
    ),
    (
        "a ring names held addresses that its teller uses",
        "also if only its ring says so",
    ),
    ("taking over", "a peer is removed"),
    (
        "what was taken over waits for those in reach",
        "its taker waits for everybody in reach",
    ),
    (
        "what comes in an unheard generation waits for those in reach",
        "so does who is told of a range of its own in a generation that is news",
    ),
    (
        "two successors of different generations",
        "of its heir, its taker and who was voted for the later generation stays",
    ),
    (
        "yielding to who took over",
        "who hears that what it uses was taken over yields",
    ),
    (
        "a peer has this range since before we took it over",
        "its owner agrees to an unheard cut",
    ),
    ("we use a range that was cut unheard", "its owner does not"),
    (
        "remains of a removed peer",
        "what a removed peer kept unheard goes with its range",
    ),
    ("our disk was lost", "who lost its disk holds what it owned"),
    (
        "ours since before our disk was lost, perhaps",
        "and what it hears of only later",
    ),
    (
        "what is frozen is not said anew",
        "it gives that no new versions meanwhile",
    ),
    (
        "a word of ours that we forgot is taken as it is",
        "nor when it hears later words of its own",
    ),
    (
        "keeping an address that was found in use",
        "its containers keep what they have",
    ),
    (
        "using new space while the old is held",
        "it uses new space at once",
    ),
    (
        "asking for a ring before space",
        "it asks for a ring before it asks for space",
    ),
    (
        "a held range begins anew",
        "it uses that when nobody objects",
    ),
    (
        "address was taken over by another peer while this peer was unreachable",
        "who returns gives up addresses in use",
    ),
    (
        "address in use now belongs to this peer",
        "and gets them back",
    ),
    (
        "address conflict: the peer that owns the address also uses it",
        "or says what clashes",
    ),
    (
        "of two equal words ours stands",
        "of two who took over the same one says that it stands",
    ),
    ("handing ranges over", "who leaves has an heir"),
    (
        "range not handed over, because another peer may own it: run rmpeer on a remaining peer",
        "but not for what it holds back",
    ),
    (
        "calling a ballot on a peer that is gone",
        "a vote on who is long gone",
    ),
    (
        "cut off from most: an absence counts no further",
        "who is cut off counts no absence",
    ),
    ("vote refused", "somebody sees the one who is gone"),
    (
        "reclaimed the addresses of a peer that is gone",
        "nobody does",
    ),
    (
        "releasing addresses of a dead container",
        "the dead lose their addresses",
    ),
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
            let rule = RULES.iter().position(|(message, _)| *message == words);
            if let Some(rule) = rule {
                COUNTS[rule].fetch_add(1, Relaxed);
            }
        }
    }
}

/// A table of all rules, and of what was refused, what befell peers and how these histories were set up.
pub fn table(histories: &Summary) -> String {
    let mut table = "| rule | times |\n|---|---|\n".to_owned();
    for ((_, rule), count) in RULES.iter().zip(&COUNTS) {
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
