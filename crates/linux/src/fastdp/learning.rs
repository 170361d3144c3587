//! What the programs find out by themselves: where machines are, who has an address, which neighbours get frames.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aya::Ebpf;
use aya::maps::{HashMap, IterableMap as _, MapData, RingBuf};
use wire::PeerName;
use wire::ethernet::MacAddr;

use super::object::{FastdpError, failed, take};
use super::values::{peer, six_bytes, uptime};

/// How long the programs remember an Ethernet address.
const EXPIRY: Duration = Duration::from_secs(600);
/// Records taken from a ring at once; about as many as one holds.
const RECORDS_MAX: usize = 1024;
/// Room for a frame in `struct answer`, bytes.
const QUESTION_BYTES: usize = 88;

/// `struct place`: the peer, the millisecond when the machine was seen, and what matters to the programs alone.
pub(super) type MacEntry = [u64; 8];

/// The table of where Ethernet addresses are; cheap to clone.
#[derive(Clone)]
pub struct MacMap(Arc<Mutex<HashMap<MapData, u64, MacEntry>>>);

impl MacMap {
    pub(super) fn of(ebpf: &mut Ebpf) -> Result<Self, FastdpError> {
        let map = HashMap::try_from(take(ebpf, "places"));
        let map = map.map_err(|error| failed("places", error))?;
        Ok(Self(Arc::new(Mutex::new(map))))
    }

    pub(super) fn add(&self, places: BTreeMap<u64, MacEntry>) {
        let mut map = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (mac, place) in places {
            // Else it is learned again.
            let _ = map.insert(mac, place, 0);
        }
    }

    /// Each address, where it was last seen, and how long ago. Those that the programs no longer go by are removed.
    pub fn all(&self) -> Vec<(MacAddr, PeerName, Duration)> {
        let mut map = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (now, mut known) = (uptime(), Vec::new());
        for (mac, [at, seen_millis, ..]) in all_entries(&map) {
            let age = now.saturating_sub(Duration::from_millis(seen_millis));
            if age < EXPIRY {
                known.push((MacAddr(six_bytes(mac)), peer(at), age));
            } else {
                // Else it makes room when that is needed.
                let _ = map.remove(&mac);
            }
        }
        known
    }
}

/// They change under our hands, and an iteration may begin anew for that.
pub(super) fn all_entries(map: &HashMap<MapData, u64, MacEntry>) -> BTreeMap<u64, MacEntry> {
    let entries = map.map().info().map_or(0, |info| info.max_entries());
    map.iter()
        .take(entries as usize)
        .filter_map(Result::ok)
        .collect()
}

/// A machine was seen at another peer for the first time (`struct arrival`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LearnedMac {
    /// Its address.
    pub mac: MacAddr,
    /// Where.
    pub peer: PeerName,
    /// Where it was before.
    pub was_at: Option<PeerName>,
}

/// An ARP request or a neighbour solicitation was answered on this host (`struct answer`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProxyReply {
    /// What was asked for, as IPv6 has it.
    pub target: [u8; 16],
    /// Who was said to have it.
    pub mac: MacAddr,
    /// When, by the clock of the programs.
    pub time_millis: u64,
    /// The frame that asked, and zeros behind it.
    pub request: [u8; QUESTION_BYTES],
}

/// What the programs tell, through rings. What finds its ring full is not told, and a question is then not answered.
pub struct BpfEvents {
    learned_macs: RingBuf<MapData>,
    busy_neighbours: RingBuf<MapData>,
    destinations: RingBuf<MapData>,
    proxy_replies: RingBuf<MapData>,
    /// `struct binding`: the MAC, the millisecond when it said so, flags.
    bindings: HashMap<MapData, [u8; 16], [u64; 3]>,
}

impl BpfEvents {
    pub(super) fn of(ebpf: &mut Ebpf) -> Result<Self, FastdpError> {
        let bindings = HashMap::try_from(take(ebpf, "bindings"));
        let mut ring =
            |name| RingBuf::try_from(take(ebpf, name)).map_err(|error| failed(name, error));
        Ok(Self {
            learned_macs: ring("arrivals")?,
            busy_neighbours: ring("busy_neighbours")?,
            destinations: ring("destinations")?,
            proxy_replies: ring("answers")?,
            bindings: bindings.map_err(|error| failed("bindings", error))?,
        })
    }

    /// One of these is readable while there are any.
    pub fn descriptors(&self) -> [BorrowedFd<'_>; 4] {
        [
            &self.learned_macs,
            &self.busy_neighbours,
            &self.destinations,
            &self.proxy_replies,
        ]
        .map(AsFd::as_fd)
    }

    /// Machines that are new or have moved since the last call.
    pub fn learned_macs(&mut self) -> impl Iterator<Item = LearnedMac> {
        records(&mut self.learned_macs).map(|record: [u8; 24]| LearnedMac {
            mac: MacAddr(six_bytes(word(&record, 0))),
            peer: peer(word(&record, 1)),
            was_at: Some(word(&record, 2)).filter(|was| *was != 0).map(peer),
        })
    }

    /// Neighbours that frames went to, floods aside; each is named twice a second for as long as that goes on.
    pub fn busy_neighbours(&mut self) -> BTreeSet<PeerName> {
        records(&mut self.busy_neighbours)
            .map(u64::from_ne_bytes)
            .map(peer)
            .collect()
    }

    /// Peers that this host has sent unicast IP frames to, by whatever next hop. Each is named once a second.
    pub fn destinations(&mut self) -> impl Iterator<Item = PeerName> {
        records(&mut self.destinations)
            .map(u64::from_ne_bytes)
            .map(peer)
    }

    /// Answers given since the last call.
    pub fn proxy_replies(&mut self) -> impl Iterator<Item = ProxyReply> {
        records(&mut self.proxy_replies).map(|record: [u8; 32 + QUESTION_BYTES]| ProxyReply {
            target: std::array::from_fn(|at| record[at]),
            mac: MacAddr(six_bytes(word(&record, 2))),
            time_millis: word(&record, 3),
            request: std::array::from_fn(|at| record[32 + at]),
        })
    }

    /// Who has said since an answer that it has the address.
    pub fn owner_since(&self, answer: &ProxyReply) -> Option<MacAddr> {
        let [mac, stated_millis, _] = self.bindings.get(&answer.target, 0).ok()?;
        (stated_millis >= answer.time_millis).then(|| MacAddr(six_bytes(mac)))
    }
}

fn records<const N: usize>(ring: &mut RingBuf<MapData>) -> impl Iterator<Item = [u8; N]> {
    std::iter::from_fn(|| ring.next()?.first_chunk().copied()).take(RECORDS_MAX)
}

/// The number at such a place of a record, counted in numbers.
fn word(record: &[u8], at: usize) -> u64 {
    u64::from_ne_bytes(record.as_chunks().0[at])
}
