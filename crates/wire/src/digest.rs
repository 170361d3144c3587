//! How two neighbours find where their tables differ. The topology and the names both have one row for each peer, and both
//! use this (docs/protocol/extensions.md).
//!
//! ```text
//!   digest  ───────────────►  differs from its own
//!           ◄───────────────  128 bucket hashes        these two steps only in
//!   buckets that differ ───►                           a large network
//!           ◄───────────────  its rows in those buckets
//! ```

use crate::compact::Reader;
use crate::{CompactError, PeerName};

const BUCKETS: usize = 128;

/// The first byte of an encoded [`Narrowing`].
const KIND_BUCKETS: u8 = 0;
const KIND_DIFFERING: u8 = 1;

/// A row of a table: the peer, and a hash of what is known about it.
pub type Row = (PeerName, u64);

/// The finaliser of SplitMix64.
pub fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ value >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ value >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ value >> 31
}

/// Returns the digest of a table, which does not depend on the order of the rows.
pub fn digest(rows: impl IntoIterator<Item = Row>) -> u64 {
    rows.into_iter()
        .map(|(name, hash)| mix(name.to_u64() ^ mix(hash)))
        .fold(0, u64::wrapping_add)
}

fn bucket(name: PeerName) -> usize {
    (mix(name.to_u64()) % BUCKETS as u64) as usize
}

fn buckets(rows: impl IntoIterator<Item = Row>) -> [u32; BUCKETS] {
    let mut sums = [0_u32; BUCKETS];
    for row in rows {
        let sum = &mut sums[bucket(row.0)];
        *sum = sum.wrapping_add(digest([row]) as u32);
    }
    sums
}

/// The buckets to which a comparison is limited, one bit each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scope(pub u128);

impl Scope {
    /// The whole table.
    pub const ALL: Self = Self(u128::MAX);

    /// Returns whether a peer's row is compared.
    pub fn contains(self, name: PeerName) -> bool {
        self.0 >> bucket(name) & 1 != 0
    }

    /// Begins a list of rows with one of two kinds: the first if it covers the whole table, else the second and the scope.
    pub(crate) fn begin(self, out: &mut Vec<u8>, [whole, scoped]: [u8; 2]) {
        if self == Self::ALL {
            out.push(whole);
        } else {
            out.push(scoped);
            out.extend(self.0.to_be_bytes());
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>, is_present: bool) -> Result<Self, CompactError> {
        Ok(if is_present {
            Self(u128::from_be_bytes(reader.array()?))
        } else {
            Self::ALL
        })
    }
}

/// A step in narrowing a comparison down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Narrowing {
    /// The sender's hash of each bucket.
    Buckets(Box<[u32; BUCKETS]>),
    /// The reply: the buckets that differ.
    Differing(Scope),
}

/// What a peer does next in a comparison.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    /// It sends this.
    Send(Narrowing),
    /// It lists its rows in this scope.
    List(Scope),
}

impl Narrowing {
    /// Returns the first step after the digests have differed.
    pub fn start(uses_buckets: bool, rows: impl IntoIterator<Item = Row>) -> Next {
        if uses_buckets {
            Next::Send(Self::Buckets(buckets(rows).into()))
        } else {
            Next::List(Scope::ALL)
        }
    }

    /// Returns the next step of a receiver that has these rows.
    pub fn follow(&self, rows: impl IntoIterator<Item = Row>) -> Next {
        match self {
            Self::Differing(scope) => Next::List(*scope),
            Self::Buckets(theirs) => {
                let ours = buckets(rows);
                let bits = (0..BUCKETS).map(|at| u128::from(ours[at] != theirs[at]) << at);
                Next::Send(Self::Differing(Scope(bits.sum())))
            }
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Buckets(sums) => {
                out.push(KIND_BUCKETS);
                out.extend(sums.iter().flat_map(|sum| sum.to_be_bytes()));
            }
            Self::Differing(scope) => {
                out.push(KIND_DIFFERING);
                out.extend(scope.0.to_be_bytes());
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, CompactError> {
        match reader.byte()? {
            KIND_BUCKETS => {
                let sums = reader.bytes(4 * BUCKETS)?.as_chunks().0;
                Ok(Self::Buckets(Box::new(std::array::from_fn(|at| {
                    u32::from_be_bytes(sums[at])
                }))))
            }
            KIND_DIFFERING => Scope::read(reader, true).map(Self::Differing),
            kind => Err(CompactError::UnknownKind(kind)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn narrowing_finds_changed_missing_and_extra_rows_among_few_others() {
        let name = PeerName::from_u64;
        let ours = Vec::from_iter((1..=1000).map(|n| (name(n), n)));
        let theirs = Vec::from_iter((2..=1001).map(|n| (name(n), n + u64::from(n == 500))));
        let mut next = Narrowing::start(true, ours.clone());
        for rows in [theirs, ours] {
            let Next::Send(step) = next else {
                panic!("{next:?}")
            };
            let mut bytes = Vec::new();
            step.encode(&mut bytes);
            next = Narrowing::decode(&mut Reader::new(&bytes))
                .unwrap()
                .follow(rows);
        }
        let Next::List(scope) = next else {
            panic!("{next:?}")
        };
        assert!([1, 500, 1001].into_iter().all(|n| scope.contains(name(n))));
        assert!((1..=1000).filter(|n| scope.contains(name(*n))).count() < 40);
    }
}
