//! Writes the rules, or the NetworkPolicy, that allow what was observed of one container or pod.

mod containers;
mod nodes;
mod pods;

use std::collections::{BTreeMap, BTreeSet};

use api::v1::flows::{End, Flow, Flows, Kind, LOOKUP, Verdict};
use policy::{Direction, Protocol};
use serde::Serialize;
use wire::quote::printable;

use crate::text;

const OTHER_INTERFACES: &str = "A Docker container without rules has a second interface for published ports and the outside, which is not observed: audit first.";
/// The most peers that a note names.
const NAMED_MAX: usize = 5;

/// What `weft flows --suggest` prints.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Suggestion {
    /// How long the hosts have observed, and where the rules differ from that. Each is one line.
    pub notes: Vec<String>,
    /// For a container, the values of `weft.ingress` and `weft.egress`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub options: BTreeMap<&'static str, String>,
    /// For a pod, the NetworkPolicy as YAML.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network_policy: Option<String>,
}

/// One observed connection as a rule sees it: the other end, and the server's port.
type Observed<'a> = (&'a End, (Protocol, u16));

impl Suggestion {
    /// Returns it with the notes as comments, which YAML and Docker's `--label-file` both skip.
    pub fn text(&self) -> String {
        let notes = self.notes.iter().map(|note| format!("# {note}\n"));
        let options = self
            .options
            .iter()
            .rev()
            .map(|(key, value)| format!("{key}={value}\n"));
        notes
            .chain(options)
            .chain(self.network_policy.clone())
            .collect()
    }
}

/// Returns the one container or pod that a user's word means. The error is for the user.
fn find_subject<'a>(flows: &'a Flows, word: &str) -> Result<&'a End, String> {
    let ends = flows.flows.iter().flat_map(|flow| [&flow.from, &flow.to]);
    let ends = ends.filter(|end| {
        [Kind::Container, Kind::Pod].contains(&end.kind) && text::is_called(end, word)
    });

    // Of several ends with one name, one with labels is kept.
    let mut found = Vec::from_iter(ends);
    found.sort_by_key(|end| (&end.name, end.labels.is_empty()));
    found.dedup_by_key(|end| &end.name);

    let shown = printable(word);
    match found[..] {
        [subject] => Ok(subject),
        [] => Err(format!(
            "no flow has a container or pod called {shown}: give a name as 'weft flows' shows it"
        )),
        _ => Err(format!(
            "{shown} means {} containers or pods: give one name as 'weft flows' shows it",
            found.len()
        )),
    }
}

/// Returns the suggestion for the container or pod that a user's word means. The error is for the user.
pub fn suggest(flows: &Flows, word: &str, since_secs: Option<u64>) -> Result<Suggestion, String> {
    let subject = find_subject(flows, word)?;

    let mut suggestion = Suggestion {
        notes: text::coverage(flows, since_secs),
        ..Suggestion::default()
    };
    let notes = &mut suggestion.notes;
    // Every note after the first names missing hosts.
    if notes.len() > 1 {
        notes.push("A missing host may have blocked connections that are allowed here.".to_owned());
    }

    if subject.kind == Kind::Pod {
        let selector = pods::Selector::of(subject).ok_or_else(|| {
            let shown = printable(word);
            format!("no labels of the pod {shown} are known, and a NetworkPolicy needs them: label it, and observe it again")
        })?;
        let observed = observed(&flows.flows, &|end| selector.selects(end), notes);
        let node_blocks = nodes::NodeBlocks::new(flows);
        let policy = pods::policy(subject, &selector, &observed, &node_blocks, notes);
        suggestion.network_policy = Some(policy);
    } else {
        let observed = observed(
            &flows.flows,
            &|end| end.kind == subject.kind && end.name == subject.name,
            notes,
        );
        notes.push(OTHER_INTERFACES.to_owned());

        let lookups = flows.flows.iter().filter(|flow| {
            flow.protocol == LOOKUP
                && flow.verdict != Verdict::Blocked
                && flow.from.name == subject.name
        });
        let lookups = Vec::from_iter(lookups.map(|flow| flow.to.name.as_str()));
        suggestion.options =
            containers::options(&observed, &lookups, flows.domain.as_deref(), notes);
    }

    // The notes are printed as YAML comments. YAML treats some non-ASCII characters as line breaks, so those could
    // end the comment.
    let plain = |note: &String| note.replace(|c: char| !c.is_ascii() || c.is_ascii_control(), "?");
    suggestion.notes = suggestion.notes.iter().map(plain).collect();
    Ok(suggestion)
}

/// Returns the connections that passed, for each direction, and notes those that no rule can or should allow.
fn observed<'a>(
    flows: &'a [Flow],
    is_subject: &dyn Fn(&End) -> bool,
    notes: &mut Vec<String>,
) -> [(Direction, Vec<Observed<'a>>); 2] {
    let mut blocked = BTreeSet::new();
    let mut portless = BTreeSet::new();
    let mut merged = BTreeSet::new();

    let by_direction = Direction::BOTH.map(|direction| {
        let mut found = Vec::new();
        for flow in flows {
            let (own, other) = match direction {
                Direction::Ingress => (&flow.to, &flow.from),
                Direction::Egress => (&flow.from, &flow.to),
            };
            let line = || {
                format!(
                    "{} -> {} {}",
                    flow.from.name,
                    flow.to.name,
                    text::port(flow)
                )
            };

            // When a client has too many servers, they are merged into one flow to "(others)". The subject may be
            // among them.
            let is_hidden = direction == Direction::Ingress && own.kind == Kind::Others;
            if !is_subject(own) && !is_hidden {
                continue;
            }
            if flow.verdict == Verdict::Blocked {
                if !is_hidden {
                    blocked.insert(line());
                }
                continue;
            }
            if flow.protocol == LOOKUP {
                continue;
            }

            if is_hidden || other.kind == Kind::Others {
                merged.insert(line());
            } else if let Some(protocol) = Protocol::named(&flow.protocol)
                && let Some(port @ 1..) = flow.port
            {
                found.push((other, (protocol, port)));
            } else {
                portless.insert(line());
            }
        }
        (direction, found)
    });

    note(notes, "Left out, because they were blocked", &blocked);
    note(
        notes,
        "Left out, because only a rule for all protocols and ports allows them",
        &portless,
    );
    note(
        notes,
        "Connections may be missing, because these were too many to list",
        &merged,
    );
    by_direction
}

/// Adds a note that names the first few items, unless there are none.
fn note(notes: &mut Vec<String>, what: &str, items: &BTreeSet<String>) {
    if items.is_empty() {
        return;
    }

    let named = Vec::from_iter(items.iter().map(String::as_str).take(NAMED_MAX)).join(", ");
    let more = (items.len() > NAMED_MAX).then(|| format!(" and {} more", items.len() - NAMED_MAX));
    notes.push(format!("{what}: {named}{}", more.unwrap_or_default()));
}

/// Joins consecutive ports into ranges, each with its first and its last port.
fn ranges(ports: &BTreeSet<(Protocol, u16)>) -> Vec<(Protocol, u16, u16)> {
    let mut ranges = Vec::new();
    for &(protocol, port) in ports {
        match ranges.last_mut() {
            Some((previous, _, last)) if *previous == protocol && *last + 1 == port => *last = port,
            Some(_) | None => ranges.push((protocol, port, port)),
        }
    }
    ranges
}
