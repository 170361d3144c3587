//! Recognises probe datagrams after a VPN has encrypted them, by their sizes.
//!
//! A pattern is a random half of 16 sizes. A VPN adds the same overhead to each and sends all to one address. Other traffic
//! may have some of the chosen sizes too, but it has the sizes that were left out just as often.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

/// The number of possible datagram sizes.
const SIZES: u16 = 16;
/// The smallest UDP payload, in bytes. Acknowledgements and keepalives are smaller.
const PAYLOAD_BYTES_MIN: u16 = 256;
/// The distance between two sizes. It is a multiple of the block to which VPNs pad, so all get the same padding.
const STEP_BYTES: u16 = 32;
/// The largest UDP payload. It fits the MTU of any VPN, also inside Weft.
pub(super) const PAYLOAD_BYTES_MAX: usize = (PAYLOAD_BYTES_MIN + (SIZES - 1) * STEP_BYTES) as usize;
/// The most that the probe's own headers and a VPN together add to a payload.
const OVERHEAD_BYTES_MAX: u16 = 320;
/// The sizes that an encapsulated probe can have.
pub(super) const OUTER_BYTES: RangeInclusive<u16> =
    PAYLOAD_BYTES_MIN..=PAYLOAD_BYTES_MAX as u16 + OVERHEAD_BYTES_MAX;
/// How many sizes may be missing or surplus.
const ERRORS_MAX: u32 = 2;
/// The most destinations that are told apart.
const DESTINATIONS_MAX: usize = 1024;
/// The offset of the destination address in an IPv4 header and in an IPv6 header.
const IPV4_DESTINATION_OFFSET: usize = 16;
const IPV6_DESTINATION_OFFSET: usize = 24;

/// The sizes of one round, as a bit each.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pattern(u16);

impl Pattern {
    /// Chooses the half of the sizes that has the lowest of these random bytes.
    pub(super) fn new(random: [u8; SIZES as usize]) -> Self {
        let mut slots: Vec<usize> = (0..random.len()).collect();
        slots.sort_by_key(|slot| random[*slot]);
        let chosen = &slots[..random.len() / 2];
        Self(chosen.iter().fold(0, |bits, slot| bits | 1 << slot))
    }

    /// Returns the sizes in ascending order, in which UDP segmentation offload cannot merge them.
    pub(super) fn payload_sizes(self) -> impl Iterator<Item = usize> {
        let slots = (0..SIZES).filter(move |slot| self.0 & 1 << slot != 0);
        slots.map(|slot| usize::from(PAYLOAD_BYTES_MIN + slot * STEP_BYTES))
    }
}

/// Where a VPN sends its packets, and by how many bytes they exceed the payload of a probe.
pub(super) type Carrier = (IpAddr, u16);

/// For each possible carrier, the sizes that it was seen to have, as in a [`Pattern`].
#[derive(Debug, Default)]
pub(super) struct Sightings {
    /// By destination address, and then by assumed VPN overhead in bytes, a bit for each size that
    /// was seen.
    by_destination: BTreeMap<IpAddr, [u16; OVERHEAD_BYTES_MAX as usize + 1]>,
    /// The carriers whose sizes have changed since they were last compared.
    changed: BTreeSet<Carrier>,
}

impl Sightings {
    /// Records an IP packet. Anything else is ignored.
    pub(super) fn add(&mut self, packet: &[u8]) {
        let (Some(destination), Ok(bytes)) = (destination(packet), u16::try_from(packet.len()))
        else {
            return;
        };
        let is_full = self.by_destination.len() >= DESTINATIONS_MAX;
        if is_full && !self.by_destination.contains_key(&destination) {
            return;
        }

        let seen = self.by_destination.entry(destination);
        let seen = seen.or_insert([0; OVERHEAD_BYTES_MAX as usize + 1]);
        for slot in 0..SIZES {
            let overhead = bytes.checked_sub(PAYLOAD_BYTES_MIN + slot * STEP_BYTES);
            if let Some(overhead) = overhead.filter(|overhead| *overhead <= OVERHEAD_BYTES_MAX) {
                seen[usize::from(overhead)] |= 1 << slot;
                self.changed.insert((destination, overhead));
            }
        }
    }

    /// Returns the carriers that repeat a pattern, among those that have had a packet since the last call.
    pub(super) fn carriers(&mut self, pattern: Pattern) -> impl Iterator<Item = Carrier> {
        let changed = std::mem::take(&mut self.changed).into_iter();
        changed.filter(move |(destination, overhead)| {
            let seen = self.by_destination[destination][usize::from(*overhead)];
            (seen ^ pattern.0).count_ones() <= ERRORS_MAX
        })
    }
}

fn destination(packet: &[u8]) -> Option<IpAddr> {
    match packet.first()? >> 4 {
        4 => Some(IpAddr::from(
            *packet.get(IPV4_DESTINATION_OFFSET..)?.first_chunk::<4>()?,
        )),
        6 => Some(IpAddr::from(
            *packet.get(IPV6_DESTINATION_OFFSET..)?.first_chunk::<16>()?,
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use wire::digest::mix;

    use super::*;

    fn pattern(seed: u64) -> Pattern {
        Pattern::new(std::array::from_fn(|slot| {
            mix(mix(seed) ^ slot as u64).to_le_bytes()[0]
        }))
    }

    fn packet(host: u8, bytes: usize) -> Vec<u8> {
        let mut packet = vec![0x45; bytes];
        packet[16..20].copy_from_slice(&[10, 32, 0, host]);
        packet
    }

    #[test]
    fn a_pattern_is_recognised_after_padding_with_one_loss_and_among_other_traffic() {
        for seed in 0..100 {
            let (pattern, mut sightings) = (pattern(seed), Sightings::default());
            for bytes in pattern.payload_sizes().skip(1) {
                // As WireGuard does it.
                sightings.add(&packet(1, (bytes + 28).next_multiple_of(16) + 60));
            }
            sightings.add(&packet(1, 300 + seed as usize));
            (256..1000).for_each(|bytes| sightings.add(&packet(2, bytes)));
            let found: Vec<Carrier> = sightings.carriers(pattern).collect();
            assert!(found.contains(&([10, 32, 0, 1].into(), 92)), "{seed}");
        }
    }

    /// The worst case: each size occurs in half of the rounds.
    #[test]
    fn traffic_of_random_sizes_does_not_repeat_three_patterns_in_a_row() {
        let found = |seed: u64| {
            let mut sightings = Sightings::default();
            let sizes = OUTER_BYTES.filter(|bytes| mix(mix(!seed) ^ u64::from(*bytes)) & 1 == 0);
            sizes.for_each(|bytes| sightings.add(&packet(1, bytes.into())));
            sightings.carriers(pattern(seed)).collect::<BTreeSet<_>>()
        };
        let rounds: Vec<_> = (0..100).map(found).collect();
        for three in rounds.windows(3) {
            assert!((&three[0] & &three[1]).is_disjoint(&three[2]));
        }
    }

    #[test]
    fn arbitrary_packets_cause_no_panic_and_take_bounded_memory() {
        let mut sightings = Sightings::default();
        for seed in 0..40_000 {
            let bytes = (0..mix(seed) % 48).map(|at| mix(seed << 8 | at).to_le_bytes()[0]);
            sightings.add(&bytes.collect::<Vec<u8>>());
        }
        sightings.add(&packet(1, 70_000));
        assert_eq!(sightings.by_destination.len(), DESTINATIONS_MAX);
    }
}
