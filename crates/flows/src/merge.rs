//! Joins the rows of all hosts into flows. Both hosts of a connection count it, and each is sure only of its own end's name.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use api::v1::flows::{End, Flow, Kind, LOOKUP, Page, Party, Tuple, Verdict};
use wire::ethernet::protocol::{ICMP, ICMPV6, TCP, UDP};

use crate::Nodes;

/// The most rows and parties of all hosts together.
const ITEMS_MAX: usize = 200_000;
/// The most current containers (`Page::holders`) that are taken from one page.
const HOLDERS_MAX: usize = 256;
/// The limits of what is kept of an end.
const ADDRESSES_MAX: usize = 256;
const NAMES_MAX: usize = 64;
const TEXT_BYTES_MAX: usize = 320;

/// The IP protocol number of SCTP.
const SCTP: u8 = 132;

/// The positions in an array that has something for both ends of a connection.
const CLIENT: usize = 0;
const SERVER: usize = 1;

type Mac = [u8; 6];

/// What one host has counted for one tuple, pair of ends and verdict.
#[derive(Clone)]
struct Row {
    ends: [Arc<Party>; 2],
    verdict: Verdict,
    connections: u64,
    bytes: u64,
    /// The time since the first packet.
    first_secs: u64,
    /// The time since the last packet.
    last_secs: u64,
    /// For how long its host has counted.
    observed_secs: u64,
}

impl Row {
    fn client(&self) -> &Party {
        &self.ends[CLIENT]
    }

    fn server(&self) -> &Party {
        &self.ends[SERVER]
    }

    /// Subtracts the connections that other rows have counted too, and reduces `duplicates` by as many.
    fn subtract_duplicates(&mut self, duplicates: &mut u64) {
        let subtracted = self.connections.min(*duplicates);
        self.connections -= subtracted;
        *duplicates -= subtracted;
    }

    /// Returns whether the client's host has let these connections leave.
    fn was_sent(&self) -> bool {
        !self.server().is_local && self.verdict != Verdict::Blocked
    }

    /// Returns whether the server's host has received these connections from elsewhere.
    fn has_arrived(&self) -> bool {
        self.server().is_local && !self.client().is_local
    }

    /// Takes the bytes and the time of the last packet from the row of the client's host. That host reads its
    /// counters whenever a container ends. So if several containers had the address in turn, it attributes the
    /// traffic more exactly than the server's host.
    fn take_traffic_from_sender(&mut self, rows: &[&Self]) {
        let mut sent_rows = rows.iter().filter(|row| row.was_sent());
        if let (Some(sent), None) = (sent_rows.next(), sent_rows.next())
            && self.verdict != Verdict::Blocked
        {
            self.bytes = sent.bytes;
            self.last_secs = sent.last_secs;
        }
    }
}

fn connections<'a>(rows: impl Iterator<Item = &'a Row>) -> u64 {
    rows.map(|row| row.connections).fold(0, u64::saturating_add)
}

/// A host merges a client's further connections into one row when that client has too many rows, and each host
/// decides that for itself. This counts the connections that have a separate row on one host and are in the merged
/// row on the other.
#[derive(Default, Clone, Copy)]
struct Overlap {
    /// The connections with a separate row only on the client's host.
    only_sent: u64,
    /// The connections with a separate row only on the server's host.
    only_arrived: u64,
}

/// Collects the pages of all hosts, and merges their rows into flows.
#[derive(Default)]
pub struct Merger {
    rows: BTreeMap<Tuple, Vec<Row>>,
    /// The ends that their own hosts have named, by address and MAC address.
    owners: BTreeMap<(IpAddr, Mac), Arc<Party>>,
    /// The container that has each address now, and for how many seconds it has had the address.
    holders: BTreeMap<IpAddr, (Arc<Party>, u64)>,
    nodes: BTreeMap<IpAddr, End>,
    /// The number of rows and parties so far, which [`ITEMS_MAX`] limits.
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

    // Labels are kept completely or not at all, because a suggested selector with only some of them would match more
    // pods.
    if end.labels.len() > NAMES_MAX
        || !end
            .labels
            .iter()
            .all(|(key, value)| fits(key) && fits(value))
    {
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
            let [Some(from), Some(to)] = row.ends.map(|index| parties.get(index).cloned()) else {
                continue;
            };
            let Tuple(client_address, server_address, ..) = row.tuple;
            self.record_owner(client_address, &from);
            self.record_owner(server_address, &to);

            let [connections, bytes] = row.counts;
            let [first_secs, last_secs] = row.ages_secs;
            self.rows.entry(row.tuple).or_default().push(Row {
                ends: [from, to],
                verdict: row.verdict,
                connections,
                bytes,
                first_secs,
                last_secs,
                observed_secs: page.observed_secs,
            });
        }

        for (end, held_secs) in page.holders.into_iter().take(HOLDERS_MAX) {
            // A holder has at most one address in each family.
            let addresses = Vec::from_iter(end.addresses.iter().copied().take(2));
            let party = share(Party {
                mac: None,
                is_local: true,
                end,
            });
            for address in addresses {
                self.holders
                    .insert(address, (Arc::clone(&party), held_secs));
            }
        }
        true
    }

    /// Records how a party is named by its own host. Parties that are not local to the reporting host are ignored.
    fn record_owner(&mut self, address: IpAddr, party: &Arc<Party>) {
        let Some(mac) = party.mac.filter(|_| party.is_local) else {
            return;
        };

        // A container can connect before its names are known, so the party with the most names wins.
        let rank = |party: &Party| (!party.end.name.is_empty(), party.end.dns_names.len());
        let known = self
            .owners
            .entry((address, mac))
            .or_insert_with(|| Arc::clone(party));
        if rank(known) < rank(party) {
            *known = Arc::clone(party);
        }
    }

    /// Returns the flows, in which each connection counts once.
    pub fn finish(self) -> Vec<Flow> {
        let mut flows = BTreeMap::new();
        for (&tuple, rows) in &self.rows {
            // The ends are named before duplicate rows are dropped, because a dropped row may be the only one that
            // has a name.
            let witnesses = [CLIENT, SERVER].map(|side| {
                let local = rows
                    .iter()
                    .filter(|row| row.ends[side].is_local && !row.ends[1 - side].is_local);
                BTreeMap::from_iter(local.map(|row| (row.last_secs, &row.ends[side])))
            });

            let clients = self.by_client(tuple, rows);
            for (&mac, rows) in &clients {
                let named = rows.iter().map(|&row| {
                    let ends =
                        [CLIENT, SERVER].map(|side| self.name(tuple, row, side, &witnesses[side]));
                    (ends, row.clone())
                });
                let mut kept = if tuple.1.is_unspecified() {
                    deduplicate_merged(named.collect(), self.overlap(tuple, mac))
                } else {
                    deduplicate(named.collect())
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

    /// Groups the rows of a tuple by the client's MAC address, which distinguishes containers that had the same IP
    /// address in turn. All rows stay in one group if a packet was routed, and so has lost its source MAC address.
    fn by_client<'a>(&self, tuple: Tuple, rows: &'a [Row]) -> BTreeMap<Option<Mac>, Vec<&'a Row>> {
        let is_client = |mac| self.owners.contains_key(&(tuple.0, mac));
        let mut counted = rows
            .iter()
            .filter(|row| row.has_arrived() && row.connections > 0);
        let is_bridged = counted.all(|row| row.client().mac.is_some_and(is_client));

        // A row with only bytes has no MAC address.
        let known = rows.iter().filter(|row| row.client().mac.is_some());
        let latest = known.min_by_key(|row| row.last_secs);

        let mut clients = BTreeMap::<_, Vec<_>>::new();
        for row in rows {
            let mac = row.client().mac.or_else(|| latest?.client().mac);
            let client = clients.entry(mac.filter(|_| is_bridged));
            client.or_default().push(row);
        }
        clients
    }

    /// Compares the separate rows of a client on its own host with those on its servers' hosts. `merged` is the tuple
    /// of the client's merged row, which sorts just before its other tuples.
    fn overlap(&self, merged: Tuple, mac: Option<Mac>) -> Overlap {
        let mut overlap = Overlap::default();
        let following = self.rows.range(merged..).skip(1);
        for (tuple, rows) in following.take_while(|(tuple, _)| tuple.0 == merged.0) {
            let own = rows
                .iter()
                .filter(|row| mac.is_none() || row.client().mac == mac);
            let sent = connections(own.clone().filter(|row| row.was_sent()));
            let arrived = connections(own.filter(|row| row.has_arrived()));

            if sent == 0 {
                overlap.only_arrived = overlap.only_arrived.saturating_add(arrived);
            } else if arrived == 0 && self.holders.contains_key(&tuple.1) {
                overlap.only_sent = overlap.only_sent.saturating_add(sent);
            }
        }
        overlap
    }

    /// Returns one end of a row as its own host names it, if that is known. `witnesses` has that end from the rows of its
    /// own host, by the age of their last packet.
    fn name<'a>(
        &'a self,
        tuple: Tuple,
        row: &'a Row,
        side: usize,
        witnesses: &BTreeMap<u64, &'a Arc<Party>>,
    ) -> &'a End {
        let address = [tuple.0, tuple.1][side];
        let party = &row.ends[side];
        let age = row.last_secs;

        let owner = |party: &Party| self.owners.get(&(address, party.mac?));
        let nearest_witness = || {
            let newer = witnesses.range(..=age).next_back();
            let older = witnesses.range(age..).next();
            let candidates = newer.into_iter().chain(older);
            let (_, &nearest) =
                candidates.min_by_key(|(witness_age, _)| witness_age.abs_diff(age))?;
            owner(nearest).or(Some(nearest))
        };
        // The current holder counts only if it already had the address at the row's last packet.
        let holder = || {
            let (holder, held_secs) = self.holders.get(&address)?;
            (age <= *held_secs).then_some(holder)
        };

        let found = owner(party).or_else(|| party.is_local.then_some(party));
        let end = &found
            .or_else(nearest_witness)
            .or_else(holder)
            .unwrap_or(party)
            .end;

        let is_unnamed = end.kind == Kind::Address && end.name.is_empty();
        let node = self.nodes.get(&address).filter(|_| is_unnamed);
        node.unwrap_or(end)
    }
}

/// Leaves out the lookups that a connection of the same client to that name shows already.
fn without_implied_lookups(mut flows: Vec<Flow>) -> Vec<Flow> {
    let mut implied = BTreeSet::new();
    for flow in &flows {
        if flow.protocol == LOOKUP || flow.to.kind != Kind::Domain {
            continue;
        }
        for name in &flow.to.dns_names {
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

/// A row with the best names of its client and its server.
type Named<'a> = ([&'a End; 2], Row);

/// Removes the duplicates among the rows of one tuple. The server's host makes the final decision about a connection,
/// so its rows are kept. The rows of the client's host are kept if the server's host has none, or if the client's
/// host blocked the connection. They also show which connections its egress audit would have blocked.
fn deduplicate(rows: Vec<Named<'_>>) -> Vec<Named<'_>> {
    let (sent, kept): (Vec<_>, Vec<_>) = rows.into_iter().partition(|(_, row)| row.was_sent());
    let mut arrived = kept
        .iter()
        .map(|(_, row)| row)
        .filter(|row| row.has_arrived());
    if arrived.clone().next().is_none() {
        return [kept, sent].concat();
    }

    // A restarted server's host has forgotten the earlier connections. If it blocks now, it may have blocked those too.
    let oldest_secs = sent.iter().map(|(_, row)| row.first_secs).max();
    let may_have_forgotten = |row: &Row| {
        row.verdict != Verdict::Blocked && Some(row.observed_secs.saturating_add(1)) < oldest_secs
    };

    // If the server's host has counted only bytes, the client's host supplies the connections too.
    let reported = connections(arrived.clone());
    if reported == 0 || arrived.all(may_have_forgotten) {
        add_unreported(kept, sent, reported)
    } else {
        apply_audits(kept, &sent)
    }
}

/// Removes the duplicates among the merged rows of one client. These connections went to many servers, and only some
/// of the servers' hosts may have reported them.
fn deduplicate_merged(rows: Vec<Named<'_>>, overlap: Overlap) -> Vec<Named<'_>> {
    let (sent, mut kept): (Vec<_>, Vec<_>) = rows.into_iter().partition(|(_, row)| row.was_sent());

    // The connections that the client's host lists separately must not count again in a server's merged row.
    let mut listed_separately = overlap.only_sent;
    kept.retain_mut(|(_, row)| {
        if !row.has_arrived() {
            return true;
        }
        row.subtract_duplicates(&mut listed_separately);
        row.connections > 0
    });

    let arrived = connections(
        kept.iter()
            .map(|(_, row)| row)
            .filter(|row| row.has_arrived()),
    );
    add_unreported(kept, sent, arrived.saturating_add(overlap.only_arrived))
}

/// Adds the connections that the client's host has sent beyond the `reported` ones.
fn add_unreported<'a>(
    mut kept: Vec<Named<'a>>,
    sent: Vec<Named<'a>>,
    mut reported: u64,
) -> Vec<Named<'a>> {
    let reported_bytes = kept
        .iter()
        .map(|(_, row)| row.bytes)
        .fold(0, u64::saturating_add);

    for (ends, mut row) in sent {
        row.subtract_duplicates(&mut reported);
        row.bytes = row.bytes.saturating_sub(reported_bytes);
        if row.connections > 0 {
            kept.push((ends, row));
        }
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
            Verdict::WouldBlock => *audited = audited.saturating_add(row.connections),
            Verdict::Allowed | Verdict::Blocked => *has_allowed = true,
        }
    }

    // The connections that the server's host has audited too are subtracted first.
    kept.sort_by_key(|(_, row)| std::cmp::Reverse(row.verdict));

    let mut split_off = Vec::new();
    for (ends, row) in kept.iter_mut().filter(|(_, row)| !row.client().is_local) {
        let client_name = &ends[CLIENT].name;
        let Some((has_allowed, audited)) = clients.get_mut(client_name.as_str()) else {
            continue;
        };

        match row.verdict {
            Verdict::WouldBlock => *audited = audited.saturating_sub(row.connections),
            Verdict::Blocked => {}
            Verdict::Allowed if *has_allowed && *audited == 0 => {}
            Verdict::Allowed if !*has_allowed || *audited >= row.connections => {
                *audited = audited.saturating_sub(row.connections);
                row.verdict = Verdict::WouldBlock;
            }
            // Only some of the row's connections were audited. They get a row of their own, with their share of the bytes.
            Verdict::Allowed => {
                let audit = sent.iter().find(|(sent_ends, sent_row)| {
                    sent_ends[CLIENT].name == *client_name
                        && sent_row.verdict == Verdict::WouldBlock
                });
                let mut part = Row {
                    verdict: Verdict::WouldBlock,
                    connections: *audited,
                    bytes: row.bytes / row.connections * *audited,
                    ..row.clone()
                };
                if let Some((_, audit)) = audit {
                    part.first_secs = audit.first_secs;
                    part.last_secs = audit.last_secs;
                }

                row.connections -= part.connections;
                row.bytes -= part.bytes;
                *audited = 0;
                split_off.push((*ends, part));
            }
        }
    }
    [kept, split_off].concat()
}

/// The names and kinds of both ends, the port, the protocol and the verdict. Flows are listed in this order.
type FlowKey = ([(String, Kind); 2], Option<u16>, String, Verdict);

/// Adds a row to the flow with its names, which can have several addresses and both families.
fn add_to(flows: &mut BTreeMap<FlowKey, Flow>, tuple: Tuple, ends: [&End; 2], row: &Row) {
    let addresses = [tuple.0, tuple.1];
    let names = [CLIENT, SERVER].map(|side| match ends[side] {
        _ if addresses[side].is_unspecified() => ("(others)".to_owned(), Kind::Others),
        End { name, kind, .. } if !name.is_empty() => (name.clone(), *kind),
        // A container can end before its runtime has reported its name.
        End {
            kind: Kind::Container,
            ..
        } => (addresses[side].to_string(), Kind::Container),
        _ => (addresses[side].to_string(), Kind::Address),
    });

    let Tuple(_, _, protocol_number, port) = tuple;
    let (protocol, has_port) = match protocol_number {
        _ if addresses.iter().any(IpAddr::is_unspecified) => ("any".to_owned(), false),
        _ if tuple.is_of_lookups() => (LOOKUP.to_owned(), false),
        ICMP | ICMPV6 => ("icmp".to_owned(), false),
        TCP => ("tcp".to_owned(), true),
        UDP => ("udp".to_owned(), true),
        SCTP => ("sctp".to_owned(), true),
        other => (other.to_string(), false),
    };

    let key = (names, has_port.then_some(port), protocol, row.verdict);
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

    let is_latest = row.last_secs <= flow.last_secs;
    flow.connections = flow.connections.saturating_add(row.connections);
    flow.bytes = flow.bytes.saturating_add(row.bytes);
    flow.first_secs = flow.first_secs.max(row.first_secs);
    flow.last_secs = flow.last_secs.min(row.last_secs);

    for (side, end) in [&mut flow.from, &mut flow.to].into_iter().enumerate() {
        let has_address = end.kind != Kind::Others && !(side == SERVER && tuple.is_of_lookups());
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
