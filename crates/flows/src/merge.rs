//! Joins the rows of all hosts into flows. Both hosts of a connection count it, and each is sure only of its own end's name.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use api::v1::flows::{End, Flow, Kind, LOOKUP, Page, Party, Tuple, Verdict};

use crate::Nodes;

/// The most rows and parties of all hosts together, and the most holders of one page.
const ITEMS_MAX: usize = 200_000;
const HOLDERS_MAX: usize = 256;
/// The limits of what is kept of an end.
const ADDRESSES_MAX: usize = 256;
const NAMES_MAX: usize = 64;
const TEXT_BYTES_MAX: usize = 320;

type Mac = [u8; 6];

#[derive(Clone)]
struct Row {
    ends: [Arc<Party>; 2],
    verdict: Verdict,
    counts: [u64; 2],
    ages_secs: [u64; 2],
    /// For how long its host has counted.
    observed_secs: u64,
}

impl Row {
    /// Returns whether the client's host has let these connections leave.
    fn was_sent(&self) -> bool {
        !self.ends[1].is_local && self.verdict != Verdict::Blocked
    }

    /// Returns whether the server's host has received these connections from elsewhere.
    fn has_arrived(&self) -> bool {
        self.ends[1].is_local && !self.ends[0].is_local
    }

    /// Takes the bytes and the time of the last packet from the client's host. It reads its counters when a container ends,
    /// so it tells the holders of an address apart better than the server's host.
    fn take_traffic_from_sender(&mut self, rows: &[&Self]) {
        let mut sent = rows.iter().filter(|it| it.was_sent());
        if let (Some(sent), None) = (sent.next(), sent.next())
            && self.verdict != Verdict::Blocked
        {
            (self.counts[1], self.ages_secs[1]) = (sent.counts[1], sent.ages_secs[1]);
        }
    }
}

fn connections<'a>(rows: impl Iterator<Item = &'a Row>) -> u64 {
    rows.map(|it| it.counts[0]).fold(0, u64::saturating_add)
}

/// Each host decides for itself when a client has too many rows. These connections have a separate row on only one host,
/// and are in a merged row on the other.
#[derive(Default, Clone, Copy)]
struct Overlap {
    only_sent: u64,
    only_arrived: u64,
}

/// Collects pages.
#[derive(Default)]
pub struct Merger {
    rows: BTreeMap<Tuple, Vec<Row>>,
    /// The ends that their own hosts have named, by address and MAC address.
    owners: BTreeMap<(IpAddr, Mac), Arc<Party>>,
    holders: BTreeMap<IpAddr, (Arc<Party>, u64)>,
    nodes: BTreeMap<IpAddr, End>,
    items: usize,
}

/// Drops what exceeds the limits, and makes the name safe for a terminal.
fn bounded(mut end: End) -> End {
    let fits = |text: &String| text.len() <= TEXT_BYTES_MAX;
    end.name
        .truncate(end.name.floor_char_boundary(TEXT_BYTES_MAX));
    end.name = end.name.replace(char::is_control, "?");
    end.addresses.clear();
    end.dns_names = end
        .dns_names
        .into_iter()
        .filter(fits)
        .take(NAMES_MAX)
        .collect();
    end.containers = end
        .containers
        .into_iter()
        .filter(fits)
        .take(NAMES_MAX)
        .collect();
    // A part of the labels would select more pods.
    if end.labels.len() > NAMES_MAX || !end.labels.iter().all(|it| fits(it.0) && fits(it.1)) {
        end.labels.clear();
    }
    end
}

impl Merger {
    /// Sets the cluster's Nodes, which name the addresses that a host has left without a name.
    pub fn set_nodes(&mut self, nodes: &Nodes) {
        self.nodes = nodes.ends();
    }

    /// Adds a page of any host. Returns `false` if there is no room for it.
    pub fn add(&mut self, page: Page) -> bool {
        let items = self.items + page.rows.len() + page.parties.len();
        if items > ITEMS_MAX {
            return false;
        }
        self.items = items;
        let share = |party: Party| {
            Arc::new(Party {
                end: bounded(party.end),
                ..party
            })
        };
        let parties = Vec::from_iter(page.parties.into_iter().map(share));
        for row in page.rows {
            let [Some(from), Some(to)] = row.ends.map(|at| parties.get(at).cloned()) else {
                continue;
            };
            for (address, party) in [(row.tuple.0, &from), (row.tuple.1, &to)] {
                if let Some(mac) = party.mac.filter(|_| party.is_local) {
                    // A container can connect before its names are known.
                    let rank = |it: &Party| (!it.end.name.is_empty(), it.end.dns_names.len());
                    let known = self
                        .owners
                        .entry((address, mac))
                        .or_insert_with(|| Arc::clone(party));
                    if rank(known) < rank(party) {
                        *known = Arc::clone(party);
                    }
                }
            }
            self.rows.entry(row.tuple).or_default().push(Row {
                ends: [from, to],
                verdict: row.verdict,
                counts: row.counts,
                ages_secs: row.ages_secs,
                observed_secs: page.observed_secs,
            });
        }
        for (end, held_secs) in page.holders.into_iter().take(HOLDERS_MAX) {
            let addresses = Vec::from_iter(end.addresses.iter().copied().take(2));
            let party = share(Party {
                mac: None,
                is_local: true,
                end,
            });
            self.holders.extend(
                addresses
                    .into_iter()
                    .map(|it| (it, (Arc::clone(&party), held_secs))),
            );
        }
        true
    }

    /// Returns the flows, in which each connection counts once.
    pub fn finish(self) -> Vec<Flow> {
        let mut flows = BTreeMap::new();
        for (&tuple, rows) in &self.rows {
            // The names come first, because the choice below drops rows that know them.
            let witnesses = [0, 1].map(|side| {
                let local = rows
                    .iter()
                    .filter(|it| it.ends[side].is_local && !it.ends[1 - side].is_local);
                BTreeMap::from_iter(local.map(|it| (it.ages_secs[1], &it.ends[side])))
            });
            let clients = self.by_client(tuple, rows);
            for (&mac, rows) in &clients {
                let named = rows.iter().map(|&row| {
                    let ends = [0, 1].map(|side| self.name(tuple, row, side, &witnesses[side]));
                    (ends, row.clone())
                });
                let mut kept = if tuple.1.is_unspecified() {
                    merged_once_each(named.collect(), self.overlap(tuple, mac))
                } else {
                    once_each(named.collect())
                };
                if let [(_, only)] = &mut kept[..]
                    && clients.len() > 1
                {
                    only.take_traffic_from_sender(rows);
                }
                for (ends, row) in kept {
                    add_to(&mut flows, tuple, ends, &row);
                }
            }
        }
        without_implied_lookups(flows.into_values().collect())
    }

    /// Divides the rows of a tuple among the holders of the client's address, by their MAC addresses. They stay together if
    /// a packet was routed, and so has lost its MAC address.
    fn by_client<'a>(&self, tuple: Tuple, rows: &'a [Row]) -> BTreeMap<Option<Mac>, Vec<&'a Row>> {
        let is_client = |mac| self.owners.contains_key(&(tuple.0, mac));
        let mut counted = rows
            .iter()
            .filter(|it| it.has_arrived() && it.counts[0] > 0);
        let is_bridged = counted.all(|it| it.ends[0].mac.is_some_and(is_client));
        // A row with only bytes has no MAC address.
        let known = rows.iter().filter(|it| it.ends[0].mac.is_some());
        let latest = known.min_by_key(|it| it.ages_secs[1]);
        let mut clients = BTreeMap::<_, Vec<_>>::new();
        for row in rows {
            let mac = row.ends[0].mac.or_else(|| latest?.ends[0].mac);
            let client = clients.entry(mac.filter(|_| is_bridged));
            client.or_default().push(row);
        }
        clients
    }

    /// Compares the separate rows of a client on its own host and on those of its servers. They follow its `merged` tuple.
    fn overlap(&self, merged: Tuple, mac: Option<Mac>) -> Overlap {
        let mut overlap = Overlap::default();
        let all = self.rows.range(merged..).skip(1);
        for (tuple, rows) in all.take_while(|it| it.0.0 == merged.0) {
            let own = rows
                .iter()
                .filter(|it| mac.is_none() || it.ends[0].mac == mac);
            let sent = connections(own.clone().filter(|it| it.was_sent()));
            let arrived = connections(own.filter(|it| it.has_arrived()));
            if sent == 0 {
                overlap.only_arrived = overlap.only_arrived.saturating_add(arrived);
            } else if arrived == 0 && self.holders.contains_key(&tuple.1) {
                overlap.only_sent = overlap.only_sent.saturating_add(sent);
            }
        }
        overlap
    }

    /// Returns one end of a row as its own host names it, if that is known.
    fn name<'a>(
        &'a self,
        tuple: Tuple,
        row: &'a Row,
        side: usize,
        witnesses: &BTreeMap<u64, &'a Arc<Party>>,
    ) -> &'a End {
        let (address, party, age) = ([tuple.0, tuple.1][side], &row.ends[side], row.ages_secs[1]);
        let owner = |party: &Party| self.owners.get(&(address, party.mac?));
        let witness = || {
            let near = [
                witnesses.range(..=age).next_back(),
                witnesses.range(age..).next(),
            ];
            let (_, &nearest) = near
                .into_iter()
                .flatten()
                .min_by_key(|it| it.0.abs_diff(age))?;
            owner(nearest).or(Some(nearest))
        };
        let holder = || {
            self.holders
                .get(&address)
                .filter(|it| age <= it.1)
                .map(|it| &it.0)
        };
        let found = owner(party).or_else(|| party.is_local.then_some(party));
        let end = &found.or_else(witness).or_else(holder).unwrap_or(party).end;

        let is_unnamed = end.kind == Kind::Address && end.name.is_empty();
        let node = self.nodes.get(&address).filter(|_| is_unnamed);
        node.unwrap_or(end)
    }
}

/// Leaves out the lookups that a connection of the same client to that name shows already.
fn without_implied_lookups(mut flows: Vec<Flow>) -> Vec<Flow> {
    let mut implied = BTreeSet::new();
    for flow in flows.iter().filter(|flow| flow.protocol != LOOKUP) {
        for name in flow
            .to
            .dns_names
            .iter()
            .filter(|_| flow.to.kind == Kind::Domain)
        {
            let verdicts = [Verdict::Allowed, flow.verdict];
            implied.extend(verdicts.map(|verdict| (flow.from.name.clone(), name.clone(), verdict)));
        }
    }

    flows.retain(|flow| {
        flow.protocol != LOOKUP
            || !implied.contains(&(flow.from.name.clone(), flow.to.name.clone(), flow.verdict))
    });
    flows
}

type Named<'a> = ([&'a End; 2], Row);

/// Chooses among the rows of one tuple. The server's host has the last word on a connection, so its rows count. Those of the
/// client's host count if there are no others or if it blocked the connection, and they say what its own audit found.
fn once_each(rows: Vec<Named<'_>>) -> Vec<Named<'_>> {
    let (sent, kept): (Vec<_>, Vec<_>) = rows.into_iter().partition(|it| it.1.was_sent());
    let mut arrived = kept.iter().map(|it| &it.1).filter(|it| it.has_arrived());
    // A restarted server's host has forgotten the earlier ones. If it blocks now, it may have blocked those too.
    // If it has counted only bytes, the client's host supplies the connections too.
    let oldest = sent.iter().map(|it| it.1.ages_secs[0]).max();
    let reported = connections(arrived.clone());
    if arrived.clone().next().is_none() {
        [kept, sent].concat()
    } else if reported == 0
        || arrived.all(|row| {
            row.verdict != Verdict::Blocked && Some(row.observed_secs.saturating_add(1)) < oldest
        })
    {
        add_unreported(kept, sent, reported)
    } else {
        apply_audits(kept, &sent)
    }
}

/// Chooses among the merged rows of one client. Their connections went to many servers, of which only some may have reported them.
fn merged_once_each(rows: Vec<Named<'_>>, overlap: Overlap) -> Vec<Named<'_>> {
    let (sent, mut kept): (Vec<_>, Vec<_>) = rows.into_iter().partition(|it| it.1.was_sent());
    let mut listed = overlap.only_sent;
    kept.retain_mut(|(_, row)| {
        if !row.has_arrived() {
            return true;
        }
        let twice = listed.min(row.counts[0]);
        (listed, row.counts[0]) = (listed - twice, row.counts[0] - twice);
        row.counts[0] > 0
    });
    let arrived = connections(kept.iter().map(|it| &it.1).filter(|it| it.has_arrived()));
    add_unreported(kept, sent, arrived.saturating_add(overlap.only_arrived))
}

/// Adds the connections that the client's host has sent beyond the `reported` ones.
fn add_unreported<'a>(
    mut kept: Vec<Named<'a>>,
    sent: Vec<Named<'a>>,
    mut reported: u64,
) -> Vec<Named<'a>> {
    let bytes = kept.iter().map(|it| it.1.counts[1]);
    let bytes = bytes.fold(0, u64::saturating_add);
    for (ends, mut row) in sent {
        let twice = reported.min(row.counts[0]);
        (reported, row.counts[0]) = (reported - twice, row.counts[0] - twice);
        row.counts[1] = row.counts[1].saturating_sub(bytes);
        kept.extend((row.counts[0] > 0).then_some((ends, row)));
    }
    kept
}

/// Marks those of the server's allowed connections that the client's host has audited.
fn apply_audits<'a>(mut kept: Vec<Named<'a>>, sent: &[Named<'a>]) -> Vec<Named<'a>> {
    // For each client: whether its host allowed any, and how many more it audited than the server's host.
    let mut clients = BTreeMap::<&str, (bool, u64)>::new();
    for ([from, _], row) in sent {
        let (has_allowed, audited) = clients.entry(&from.name).or_default();
        match row.verdict {
            Verdict::WouldBlock => *audited = audited.saturating_add(row.counts[0]),
            Verdict::Allowed | Verdict::Blocked => *has_allowed = true,
        }
    }
    let mut moved = Vec::new();
    kept.sort_by_key(|(_, row)| std::cmp::Reverse(row.verdict));
    for (ends, row) in kept.iter_mut().filter(|(_, row)| !row.ends[0].is_local) {
        match (clients.get_mut(&*ends[0].name), row.verdict) {
            (Some((_, audited)), Verdict::WouldBlock) => {
                *audited = audited.saturating_sub(row.counts[0])
            }
            (Some((has_allowed, audited)), Verdict::Allowed) if !*has_allowed || *audited > 0 => {
                if !*has_allowed || *audited >= row.counts[0] {
                    (*audited, row.verdict) =
                        (audited.saturating_sub(row.counts[0]), Verdict::WouldBlock);
                    continue;
                }
                let is_audit = |(ends_of, row): &&Named<'_>| {
                    ends_of[0].name == ends[0].name && row.verdict == Verdict::WouldBlock
                };
                let ages_secs = sent
                    .iter()
                    .find(is_audit)
                    .map_or(row.ages_secs, |it| it.1.ages_secs);
                let counts = [*audited, row.counts[1] / row.counts[0] * *audited];
                moved.push((
                    *ends,
                    Row {
                        verdict: Verdict::WouldBlock,
                        counts,
                        ages_secs,
                        ..row.clone()
                    },
                ));
                (*audited, row.counts) =
                    (0, [row.counts[0] - counts[0], row.counts[1] - counts[1]]);
            }
            _ => {}
        }
    }
    [kept, moved].concat()
}

type FlowKey = ([(String, Kind); 2], Option<u16>, String, Verdict);

/// Adds a row to the flow with its names, which can have several addresses and both families.
fn add_to(flows: &mut BTreeMap<FlowKey, Flow>, tuple: Tuple, ends: [&End; 2], row: &Row) {
    let addresses = [tuple.0, tuple.1];
    let names = [0, 1].map(|side| match ends[side] {
        _ if addresses[side].is_unspecified() => ("(others)".to_owned(), Kind::Others),
        End { name, kind, .. } if !name.is_empty() => (name.clone(), *kind),
        // A container can end before its runtime has reported its name.
        End {
            kind: Kind::Container,
            ..
        } => (addresses[side].to_string(), Kind::Container),
        _ => (addresses[side].to_string(), Kind::Address),
    });
    let (protocol, has_port) = match tuple.2 {
        _ if addresses.iter().any(IpAddr::is_unspecified) => ("any".to_owned(), false),
        _ if tuple.is_of_lookups() => (LOOKUP.to_owned(), false),
        1 | 58 => ("icmp".to_owned(), false),
        6 => ("tcp".to_owned(), true),
        17 => ("udp".to_owned(), true),
        132 => ("sctp".to_owned(), true),
        other => (other.to_string(), false),
    };
    let key = (names, has_port.then_some(tuple.3), protocol, row.verdict);
    let flow = flows
        .entry(key)
        .or_insert_with_key(|(names, port, protocol, verdict)| {
            let [from, to] = names.clone().map(|(name, kind)| End {
                kind,
                name,
                ..End::default()
            });
            Flow {
                from,
                to,
                protocol: protocol.clone(),
                port: *port,
                verdict: *verdict,
                connections: 0,
                bytes: 0,
                first_secs: 0,
                last_secs: u64::MAX,
            }
        });
    let is_latest = row.ages_secs[1] <= flow.last_secs;
    flow.connections = flow.connections.saturating_add(row.counts[0]);
    flow.bytes = flow.bytes.saturating_add(row.counts[1]);
    flow.first_secs = flow.first_secs.max(row.ages_secs[0]);
    flow.last_secs = flow.last_secs.min(row.ages_secs[1]);
    for (side, end) in [&mut flow.from, &mut flow.to].into_iter().enumerate() {
        let has_address = end.kind != Kind::Others && !(side == 1 && tuple.is_of_lookups());
        if has_address && end.addresses.len() < ADDRESSES_MAX {
            end.addresses.insert(addresses[side]);
        }
        end.is_node |= end.kind == Kind::Address && ends[side].is_node;
        if end.dns_names.len() < NAMES_MAX {
            end.dns_names.extend(ends[side].dns_names.iter().cloned());
        }
        if end.containers.len() < ADDRESSES_MAX {
            end.containers.extend(ends[side].containers.iter().cloned());
        }
        if !ends[side].labels.is_empty() && (is_latest || end.labels.is_empty()) {
            end.labels.clone_from(&ends[side].labels);
        }
    }
}
