//! The BPF maps for flooding by head-end replication. For each origin, `floods` points to a list of next hops in
//! `copies`.

use std::collections::BTreeMap;

use aya::Ebpf;
use aya::maps::{Array, MapData};
use wire::PeerName;

use super::object::{FastdpError, Table, failed, take};
use super::values::{FloodRemainder, KernelNextHop, number};

/// The size of each half of `copies`. One half is in use while the next lists are written to the other.
const HALF: u32 = 4096;
/// An index that matches no entry of `copies`.
const NOBODY: u32 = u32::MAX;

/// `struct flood`: the first index, the count, the index to skip, the [`FloodRemainder`], and the lowest MTU or 0.
type Flood = [u32; 5];

/// Both maps, and their current content.
pub(super) struct Floods {
    floods: Table<u64, Flood>,
    copies: Array<MapData, KernelNextHop>,
    /// The lists in use, and where they begin.
    written: (Vec<KernelNextHop>, u32),
}

impl Floods {
    pub(super) fn of(ebpf: &mut Ebpf) -> Result<Self, FastdpError> {
        let copies = Array::try_from(take(ebpf, "copies"));
        Ok(Self {
            floods: Table::of(ebpf, "floods")?,
            copies: copies.map_err(|error| failed("copies", error))?,
            written: (Vec::new(), 0),
        })
    }

    /// Writes the flood lists. Floods in progress still read the half in use, so changed lists go into the other half.
    pub(super) fn write(
        &mut self,
        floods: &BTreeMap<PeerName, (Vec<KernelNextHop>, FloodRemainder)>,
    ) -> Result<(), FastdpError> {
        let (lists, mut floods) = lay_out(floods);
        if lists != self.written.0 {
            let start = HALF - self.written.1;
            for (at, hop) in (start..).zip(&lists) {
                let done = self.copies.set(at, hop, 0);
                done.map_err(|error| failed("copies", error))?;
            }
            self.written = (lists, start);
        }
        for [first, _, skipped, ..] in floods.values_mut().filter(|[_, count, ..]| *count > 0) {
            *first += self.written.1;
            *skipped = skipped.saturating_add(self.written.1);
        }
        self.floods.write(floods)
    }
}

/// Concatenates the lists, and returns the position of each origin's. At a hub each list has all neighbours except the
/// one that the frame came from, so they share the longest list. Equal lists are shared too.
fn lay_out<'a>(
    floods: &'a BTreeMap<PeerName, (Vec<KernelNextHop>, FloodRemainder)>,
) -> (Vec<KernelNextHop>, BTreeMap<u64, Flood>) {
    let fits = |places: usize| places <= HALF as usize;
    let all = floods.values().map(|(copies, _)| copies.as_slice());
    let longest = all
        .filter(|copies| fits(copies.len()))
        .max_by_key(|copies| copies.len());
    let shared = longest.unwrap_or_default();
    let mut lists = shared.to_vec();
    let mut starts: BTreeMap<&[KernelNextHop], u32> = BTreeMap::new();
    let mut place = |copies: &'a [KernelNextHop], rest: FloodRemainder| {
        let same = shared
            .iter()
            .zip(copies)
            .take_while(|(a, b)| a == b)
            .count();
        if copies.is_empty() || copies == shared {
            [0, copies.len() as u32, NOBODY, rest as u32]
        } else if shared.get(same + 1..) == Some(&copies[same..]) {
            [0, shared.len() as u32, same as u32, rest as u32]
        } else if let Some(first) = starts.get(copies) {
            [*first, copies.len() as u32, NOBODY, rest as u32]
        } else if fits(lists.len() + copies.len()) {
            let first = lists.len() as u32;
            lists.extend(copies);
            starts.insert(copies, first);
            [first, copies.len() as u32, NOBODY, rest as u32]
        } else {
            [0, 0, NOBODY, FloodRemainder::All as u32]
        }
    };
    let floods = floods.iter().map(|(origin, (copies, rest))| {
        let [first, count, skipped, rest] = place(copies, *rest);
        let limits = copies.iter().map(|hop| u32::from(hop.mtu_bytes));
        let mtu_bytes = limits.filter(|bytes| *bytes > 0).min().unwrap_or(0);
        let flood = [first, count, skipped, rest, mtu_bytes];
        (number(origin.to_bytes()), flood)
    });
    let floods = floods.collect();
    (lists, floods)
}
