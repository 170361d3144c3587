//! The health conditions for a full allocation range, a full subnet, and free addresses that are out of reach.

use std::time::{Duration, Instant};

use ipam::status::{IpamStatus, Shortage};
use report::health::{Condition, Kind};
use wire::quote::printable;

/// How long a refused request counts as evidence of a shortage, if the ring cannot show whether
/// addresses have been freed since.
const REFUSAL_MEMORY: Duration = Duration::from_mins(10);
/// How long after the start the other peers may take to connect.
const CONNECT_TIME: Duration = Duration::from_secs(10);
/// The most peers that a condition names.
const PEERS_NAMED_MAX: usize = 3;

/// Returns the conditions of a daemon that started at `started`.
pub(super) fn conditions(
    status: Option<&IpamStatus>,
    started: Instant,
    now: Instant,
) -> Vec<Condition> {
    let Some(status) = status else {
        return Vec::new();
    };

    let is_current = |shortage: &&Shortage| match shortage.refused_at {
        Some(at) => shortage.is_certain || now < at + REFUSAL_MEMORY,
        None => shortage.unreachable.is_empty() || now >= started + CONNECT_TIME,
    };
    let current = status.shortages.iter().filter(is_current);
    // A shortage in the whole range includes those of its subnets.
    match current
        .clone()
        .find(|shortage| shortage.subnet == status.universe)
    {
        Some(whole) => vec![condition(status, whole)],
        None => current
            .map(|shortage| condition(status, shortage))
            .collect(),
    }
}

fn condition(status: &IpamStatus, shortage: &Shortage) -> Condition {
    let subnet = shortage.subnet;
    let (kind, place) = if subnet == status.universe {
        (Kind::RangeFull, format!("the allocation range {subnet}"))
    } else {
        (Kind::SubnetFull, format!("the subnet {subnet}"))
    };
    if shortage.unreachable.is_empty() {
        let what = if shortage.is_certain {
            format!("every address of {place} is in use")
        } else {
            format!("a request was refused because no peer had a free address in {place}")
        };
        return Condition::new(kind, what);
    }

    let named = shortage.unreachable.iter().take(PEERS_NAMED_MAX);
    let mut peers = Vec::from_iter(named.map(|(peer, free)| {
        let owner = status.owners.iter().find(|owner| owner.peer == *peer);
        let nickname = owner.map_or("", |owner| &owner.nickname);
        format!("{peer}({nickname}) has up to {free}")
    }));
    let others = shortage.unreachable.len() - peers.len();
    peers.extend((others > 0).then(|| format!("and {others} more")));
    let what = format!(
        "only unreachable peers have free addresses in {place}: {}",
        peers.join(", ")
    );
    Condition::new(Kind::FreeAddressesUnreachable, printable(&what))
}
