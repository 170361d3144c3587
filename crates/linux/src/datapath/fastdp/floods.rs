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
const SKIP_NONE: u32 = u32::MAX;

/// `struct flood`: the first index, the count, the index to skip, the [`FloodRemainder`], and the lowest MTU or 0.
type Flood = [u32; 5];

/// Both maps, and their current content.
pub(super) struct Floods {
    floods: Table<u64, Flood>,
    copies: Array<MapData, KernelNextHop>,
    /// The lists in use.
    lists: Vec<KernelNextHop>,
    /// The index in `copies` at which they begin: 0 or [`HALF`].
    start: u32,
}

impl Floods {
    pub(super) fn of(ebpf: &mut Ebpf) -> Result<Self, FastdpError> {
        let copies = Array::try_from(take(ebpf, "copies"));
        Ok(Self {
            floods: Table::of(ebpf, "floods")?,
            copies: copies.map_err(|error| failed("copies", error))?,
            lists: Vec::new(),
            start: 0,
        })
    }

    /// Writes the flood lists. Floods in progress still read the half in use, so changed lists go into the other half.
    pub(super) fn write(
        &mut self,
        floods: &BTreeMap<PeerName, (Vec<KernelNextHop>, FloodRemainder)>,
    ) -> Result<(), FastdpError> {
        let (lists, mut floods) = lay_out(floods);
        if lists != self.lists {
            let start = HALF - self.start;
            for (index, hop) in (start..).zip(&lists) {
                let result = self.copies.set(index, hop, 0);
                result.map_err(|error| failed("copies", error))?;
            }
            self.lists = lists;
            self.start = start;
        }

        // The indexes so far are relative to the half in use.
        for [first, _, skipped, ..] in floods.values_mut().filter(|[_, count, ..]| *count > 0) {
            *first += self.start;
            *skipped = skipped.saturating_add(self.start);
        }
        self.floods.write(floods)
    }
}

/// Concatenates the lists, and returns the position of each origin's. At a hub each list has all neighbours except the
/// one that the frame came from, so they share the longest list. Equal lists are shared too.
fn lay_out<'a>(
    floods: &'a BTreeMap<PeerName, (Vec<KernelNextHop>, FloodRemainder)>,
) -> (Vec<KernelNextHop>, BTreeMap<u64, Flood>) {
    let fits = |entries: usize| entries <= HALF as usize;
    let all = floods.values().map(|(copies, _)| copies.as_slice());
    let longest = all
        .filter(|copies| fits(copies.len()))
        .max_by_key(|copies| copies.len());
    let shared = longest.unwrap_or_default();

    let mut lists = shared.to_vec();
    let mut starts: BTreeMap<&[KernelNextHop], u32> = BTreeMap::new();
    let mut place = |copies: &'a [KernelNextHop], remainder: FloodRemainder| {
        let common_prefix = shared
            .iter()
            .zip(copies)
            .take_while(|(a, b)| a == b)
            .count();
        if copies.is_empty() || copies == shared {
            [0, copies.len() as u32, SKIP_NONE, remainder as u32]
        } else if shared.get(common_prefix + 1..) == Some(&copies[common_prefix..]) {
            // This is the shared list without one entry.
            [
                0,
                shared.len() as u32,
                common_prefix as u32,
                remainder as u32,
            ]
        } else if let Some(first) = starts.get(copies) {
            [*first, copies.len() as u32, SKIP_NONE, remainder as u32]
        } else if fits(lists.len() + copies.len()) {
            let first = lists.len() as u32;
            lists.extend(copies);
            starts.insert(copies, first);
            [first, copies.len() as u32, SKIP_NONE, remainder as u32]
        } else {
            // The map is full, so the daemon sends all copies.
            [0, 0, SKIP_NONE, FloodRemainder::All as u32]
        }
    };

    let floods = floods.iter().map(|(origin, (copies, remainder))| {
        let [first, count, skipped, remainder] = place(copies, *remainder);
        let limits = copies.iter().map(|hop| u32::from(hop.mtu_bytes));
        let mtu_bytes = limits.filter(|bytes| *bytes > 0).min().unwrap_or(0);
        let flood = [first, count, skipped, remainder, mtu_bytes];
        (number(origin.to_bytes()), flood)
    });
    let floods = floods.collect();
    (lists, floods)
}
