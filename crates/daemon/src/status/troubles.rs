//! What is wrong with this daemon at the moment, by the kinds of the catalogue (`report::troubles`), and telling the log
//! when that changes.

use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use api::report::Trouble;
use host::Resource;
use ipam::refusal::Peer;
use ipam::status::IpamStatus;
use names::Skew;
use node::NodeStatus;
use overlay::switch::Reason;
use report::troubles::{Kind, line, listed};
use wire::quote::printable;

use crate::base::clock::Calendar;

/// A trouble as it is found: its kind, and what exactly is so.
pub type Found = (Kind, String);

/// All there are, as they are shown: those of the node, and what was found `outside` of it.
pub(crate) fn all(status: &NodeStatus, mut outside: Vec<Found>) -> Vec<Trouble> {
    outside.extend(of_node(status));
    listed(outside)
}

fn of_node(status: &NodeStatus) -> Vec<Found> {
    let clash = status.namesake.iter();
    let clash = clash.map(|namesake| (Kind::NameClash, namesake.to_string()));
    let unresolved = status.mesh.unresolved.iter().map(|text| {
        let what = format!("cannot resolve peer {}", printable(text));
        (Kind::PeersUnresolved, what)
    });
    let skews = status.names.iter().flat_map(|names| names.skews());
    clash
        .chain(status.ipam.iter().flat_map(of_addresses))
        .chain(of_tunnels(status))
        .chain(unresolved)
        .chain(skews.map(of_clock))
        .collect()
}

fn of_addresses(status: &IpamStatus) -> Vec<Found> {
    let contested = status.contested.iter().map(|contest| {
        let (ours, theirs) = (contest.ours, contest.theirs);
        let range = range_in_words(contest.range);
        format!("both {ours} and {theirs} are reported to own {range}")
    });
    let clashes = status.displaced.iter().filter_map(|displaced| {
        let (address, ident) = (displaced.cidr, &displaced.ident);
        let clash = displaced.clash.as_ref()?;
        Some(printable(&format!("{address} of {ident}: {clash}")))
    });
    let contested = contested.chain(clashes);
    let contested = contested.map(|what| (Kind::AddressesContested, what));
    let refused = refused_rings(status).map(|what| (Kind::RangesDiffer, what));
    contested
        .chain(owned_elsewhere(status))
        .chain(refused)
        .collect()
}

/// Addresses in use here whose owner has neither given them to us nor refused them.
fn owned_elsewhere(status: &IpamStatus) -> impl Iterator<Item = Found> {
    let open = status.displaced.iter().filter(|it| it.clash.is_none());
    open.filter_map(|displaced| {
        let (cidr, ident) = (displaced.cidr, &displaced.ident);
        let address = cidr.address().to_bits();
        let mut entries = status.entries.iter().flatten();
        let owner = entries.find(|entry| address.wrapping_sub(entry.token) < entry.size)?;
        let (name, nickname) = (owner.peer, &owner.nickname);
        let what = format!(
            "{cidr} of {ident} belongs to peer {name}({nickname}), which has not released it"
        );
        Some((Kind::AddressOwnedElsewhere, printable(&what)))
    })
}

/// Why rings are none of ours, each reason once, and who told them.
pub(crate) fn refused_rings(status: &IpamStatus) -> impl Iterator<Item = String> {
    let mut tellers = std::collections::BTreeMap::<&str, Vec<&Peer>>::new();
    for (peer, text) in &status.refused {
        tellers.entry(text).or_default().push(peer);
    }
    let lines = tellers.into_iter().map(|(text, peers)| match peers[..] {
        [peer] => format!("{text}, reported by {peer}"),
        [peer, ..] => format!("{text}, reported by {peer} and {} more", peers.len() - 1),
        [] => text.to_owned(),
    });
    lines.map(|line| printable(&line))
}

/// A range as people read it: one prefix where it is one, else first and last address.
pub(crate) fn range_in_words(range: wire::Range) -> String {
    let address = std::net::Ipv4Addr::from_bits;
    match range.as_cidr() {
        Some(cidr) => cidr.to_string(),
        None => format!(
            "{}-{}",
            address(range.start),
            address(range.end.wrapping_sub(1))
        ),
    }
}

fn of_tunnels(status: &NodeStatus) -> impl Iterator<Item = Found> {
    status.tunnels.iter().filter_map(|tunnel| {
        let way = match tunnel.reason {
            Reason::BlockedOut => "to",
            Reason::BlockedIn => "from",
            Reason::Blocked => "to and from",
            Reason::NoWorkingTunnel
            | Reason::NotEstablished
            | Reason::Compatibility
            | Reason::OnlyCommon
            | Reason::Preferred
            | Reason::Unusable(_)
            | Reason::OnHold(_)
            | Reason::Unestablished(_)
            | Reason::Recovering(_)
            | Reason::Lost(_) => return None,
        };
        let mut connections = status.mesh.connections.iter();
        let connection = connections.find(|connection| connection.link == tunnel.link)?;
        let (name, nickname) = (connection.remote, &connection.remote_nickname);
        let address = connection.remote_address.ip();
        let what = format!("UDP traffic {way} {name}({nickname}) at {address} is blocked");
        Some((Kind::UdpBlocked, what))
    })
}

/// Originals end links for less.
fn of_clock(Skew { peer, theirs, ours }: &Skew) -> Found {
    let [theirs, ours] = [*theirs, *ours].map(|secs| {
        let secs = u64::try_from(secs).unwrap_or_default();
        Calendar::from_unix(Duration::from_secs(secs)).rfc3339()
    });
    let what = format!("the clock of {peer} reads {theirs}, but this host's reads {ours}");
    (Kind::ClockSkew, what)
}

/// Something on this host that is not as it should be.
pub(crate) fn of_host(
    host::Trouble {
        resource,
        why,
        error,
    }: host::Trouble,
) -> Found {
    let kind = match resource {
        Resource::Table | Resource::Forwarding => Kind::FirewallNotOurs,
        Resource::Bridge(_)
        | Resource::Port(_)
        | Resource::Container(_)
        | Resource::Inside(_)
        | Resource::Exposed(_) => Kind::BridgeNotOurs,
    };
    match error {
        Some(error) => (kind, format!("{resource} {why}: {error}")),
        None => (kind, format!("{resource} {why}")),
    }
}

/// Why the directory of state cannot be written, if its file system says so.
pub fn of_state(directory: &Path) -> Option<Found> {
    let no_inodes = || {
        let what = format!(
            "the file system of {} is out of inodes",
            directory.display()
        );
        crate::base::store::is_out_of_inodes(directory).then_some(what)
    };
    Some((
        Kind::StateNotWritable,
        crate::base::store::obstacle(directory).or_else(no_inodes)?,
    ))
}

/// Writes a trouble to the log, as `status` has it.
pub fn log(trouble: &Trouble) {
    tracing::warn!("Trouble: {}", line(trouble));
}

/// The troubles of the last look. The log hears of a kind when it comes and when it goes, so that nobody fills it by
/// changing the particulars.
#[derive(Debug, Default)]
pub(crate) struct Known(Mutex<(Option<Instant>, Vec<Trouble>)>);

impl Known {
    /// These are the troubles by a look that began `at`. Looks overtake each other; the older is passed over.
    pub(crate) fn note(&self, now: &[Trouble], at: Instant) {
        let (looked_at, known) = &mut *self.lock();
        if Some(at) < *looked_at {
            return;
        }
        *looked_at = Some(at);
        for kind in Kind::ALL {
            let first = now.iter().find(|trouble| trouble.id == kind.id());
            match (kind.is_among(known), first) {
                (false, Some(trouble)) => log(trouble),
                (true, None) => tracing::info!("Trouble is over: [{}]", kind.id()),
                (true, Some(_)) | (false, None) => {}
            }
        }
        *known = now.to_vec();
    }

    /// As of the last look.
    pub(crate) fn get(&self) -> Vec<Trouble> {
        self.lock().1.clone()
    }

    fn lock(&self) -> MutexGuard<'_, (Option<Instant>, Vec<Trouble>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_that_was_overtaken_changes_nothing() {
        let (known, earlier) = (Known::default(), crate::base::clock::now());
        let troubles = [Kind::ClockSkew.trouble("a day".to_owned())];
        known.note(&troubles, earlier + Duration::from_secs(1));
        known.note(&[], earlier);
        assert_eq!(known.get(), troubles);
    }
}
