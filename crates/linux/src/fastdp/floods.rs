//! The tables of who gets a copy of what each peer floods: `floods` points into `copies`.

use std::collections::BTreeMap;

use aya::Ebpf;
use aya::maps::{Array, MapData};
use wire::PeerName;

use super::object::{FastdpError, Table, failed, take};
use super::values::{FloodRemainder, KernelNextHop, number};

/// Places among the copies that are in use at a time. As many others are where the next lists are written.
const HALF: u32 = 4096;
/// No place among them.
const NOBODY: u32 = u32::MAX;

/// `struct flood`: first place, how many, the one that is skipped, and what the daemon is given.
type Flood = [u32; 4];

/// Both tables, and what is in them.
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

    /// Floods under way still read the half in use, so other lists go into the other.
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
        for [first, _, skipped, _] in floods.values_mut().filter(|[_, count, ..]| *count > 0) {
            *first += self.written.1;
            *skipped = skipped.saturating_add(self.written.1);
        }
        self.floods.write(floods)
    }
}

/// All lists one behind the other, and where each origin finds its own. At a hub each has all neighbours but the one it comes by, so
/// they share the longest. Equal lists are shared too.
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
    let floods = floods
        .iter()
        .map(|(origin, (copies, rest))| (number(origin.to_bytes()), place(copies, *rest)));
    let floods = floods.collect();
    (lists, floods)
}
