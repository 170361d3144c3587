//! What names cost a full mesh of Wefts: bytes on links beyond those of the topology, memory, and what a
//! peer hears that was away for a while.

use std::fmt;
use std::time::Duration;

use super::come_to_rest;
use super::plan::{Event, Named, Plan, Setting};
use super::world::World;
use crate::memory::resident_bytes;
use crate::violation::Violation;

/// By then all links stand and are silent.
const JOINED_AFTER: Duration = Duration::from_secs(10);
/// Between two changes in the whole network.
const CHANGE_EVERY: Duration = Duration::from_secs(1);
/// How long changes are made: some rounds of gossip.
const STEADY: Duration = Duration::from_secs(120);
/// How long one peer is away.
const AWAY: Duration = Duration::from_secs(30);
/// How long it is listened to what it hears once it is back.
const BACK: Duration = Duration::from_secs(10);

/// The head of a table of costs.
pub const HEAD: &str = "\
| peers | names | all known after, s | joining: kB sent per peer | one change a second: B/s per peer (the busiest) | \
kB to a peer that was away 30 s | memory per peer, MB |
|---|---|---|---|---|---|---|
";

/// What was measured. Bytes are those of links, with frames and authenticators.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Cost {
    /// Peers of the mesh.
    pub peers: usize,
    /// Names of all of them.
    pub names: usize,
    /// Seconds from the start until all know all names.
    pub whole_after_secs: f64,
    /// Bytes each peer sent in the first ten seconds, mean.
    pub joining_bytes: f64,
    /// Bytes each peer sent per second with one change a second in the whole network, mean.
    pub steady_bytes: f64,
    /// The same: the peer that sent most.
    pub busiest_bytes: f64,
    /// Bytes a peer received in the ten seconds after it was away for thirty, changes going on.
    pub return_bytes: u64,
    /// Memory of a peer's table, bytes; 0 where the system does not tell.
    pub memory_bytes: u64,
}

/// Measures a mesh in which each peer has so many names.
///
/// # Errors
///
/// When a rule is broken, or not all learn all names.
pub fn measure(peers: usize, names_each: u8) -> Result<Cost, Violation> {
    let plan = Plan::full_mesh(peers);
    let before = resident_bytes();
    let mut world = World::new(&plan, &Setting::default(), None);
    let hostnames: Vec<&'static str> = (0..names_each)
        .map(|number| &*format!("service-{number}").leak())
        .collect();
    let named = |number: u8| Named {
        hostname: hostnames[usize::from(number)],
        container: number,
        address: number,
    };
    let all = (0..peers).flat_map(|site| (0..names_each).map(move |number| (site, number)));
    for (site, number) in all {
        world.befall(&Event::Add(site, named(number)))?;
    }
    come_to_rest(&mut world)?;
    let whole_after_secs = world.now().as_secs_f64();
    world.run_until(JOINED_AFTER)?;
    let (joining, _) = sent(&world, &vec![(0, 0); peers]);
    let memory_bytes = resident_bytes().saturating_sub(before) / peers as u64;

    let before = world.traffic.clone();
    let change = |world: &mut World<'_>, count: usize| {
        // Each name goes and comes again a while later.
        let site = count * 7 % peers;
        let number = (count / 2 % usize::from(names_each)) as u8;
        let event = if count.is_multiple_of(2) {
            Event::Remove(site, named(number))
        } else {
            Event::Add((count - 1) * 7 % peers, named(number))
        };
        world.befall(&event)?;
        world.run_until(world.now() + CHANGE_EVERY)
    };
    let steady_secs = STEADY.as_secs() as usize;
    for count in 0..steady_secs {
        change(&mut world, count)?;
    }
    let (mean, most) = sent(&world, &before);

    let away = peers - 1;
    world.befall(&Event::Split((0..peers).map(|n| n == away).collect()))?;
    for other in 0..away {
        world.befall(&Event::Break(other, away))?;
    }
    let away_secs = AWAY.as_secs() as usize;
    let back_secs = BACK.as_secs() as usize;
    for count in 0..away_secs {
        change(&mut world, steady_secs + count)?;
    }
    let before = world.traffic[away].1;
    world.befall(&Event::Heal)?;
    for count in 0..back_secs {
        change(&mut world, steady_secs + away_secs + count)?;
    }
    let return_bytes = world.traffic[away].1 - before;
    come_to_rest(&mut world)?;
    Ok(Cost {
        peers,
        names: peers * usize::from(names_each),
        whole_after_secs,
        joining_bytes: joining,
        steady_bytes: mean / STEADY.as_secs_f64(),
        busiest_bytes: most / STEADY.as_secs_f64(),
        return_bytes,
        memory_bytes,
    })
}

/// Bytes each peer sent since then: the mean, and the most.
fn sent(world: &World<'_>, before: &[(u64, u64)]) -> (f64, f64) {
    let sent = world.traffic.iter().zip(before);
    let sent: Vec<u64> = sent.map(|(now, then)| now.0 - then.0).collect();
    let sum: u64 = sent.iter().sum();
    let most = sent.iter().max().copied().unwrap_or_default();
    (sum as f64 / sent.len() as f64, most as f64)
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "| {} | {} | {:.1} | {:.0} | {:.0} ({:.0}) | {:.1} | {:.1} |",
            self.peers,
            self.names,
            self.whole_after_secs,
            self.joining_bytes / 1000.0,
            self.steady_bytes,
            self.busiest_bytes,
            self.return_bytes as f64 / 1000.0,
            self.memory_bytes as f64 / 1e6,
        )
    }
}
