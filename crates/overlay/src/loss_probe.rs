//! The form of a loss probe and of its acknowledgement in each kind of tunnel (docs/protocol/extensions.md).
//!
//! Sleeve and WireGuard use an MTU test, which every peer acknowledges with its size, so the size is the probe's number.

use wire::ethernet::ETHERNET_HEADER_BYTES as ETHERNET_BYTES;

use crate::sleeve::pmtu::LIVENESS_PROBE_BYTES;

/// How many probe numbers there are. Probing pauses while all are outstanding.
pub(crate) const PROBE_IDS: u8 = 40;
/// The frame length of the small probe with the number 0.
const SMALL_BYTES: usize = LIVENESS_PROBE_BYTES + 1;
/// The bounds of the MTU from which large probes count down. Below the first there are none.
const LARGE_MTU_MIN: usize = 400;
const LARGE_MTU_MAX: usize = 1400;

/// Returns the frame length of a probe in a tunnel with this MTU.
pub(crate) fn frame_bytes(id: u8, is_large: bool, mtu_bytes: usize) -> usize {
    match largest(mtu_bytes).filter(|_| is_large) {
        Some(largest) => largest - usize::from(id),
        None => SMALL_BYTES + usize::from(id),
    }
}

/// Returns the number of the probe that has this frame length, in a tunnel with this MTU.
pub(crate) fn id(frame_bytes: usize, mtu_bytes: usize) -> Option<u8> {
    let valid = |id: usize| u8::try_from(id).ok().filter(|id| *id < PROBE_IDS);
    let small = frame_bytes.checked_sub(SMALL_BYTES).and_then(valid);
    small.or_else(|| valid(largest(mtu_bytes)?.checked_sub(frame_bytes)?))
}

/// Returns the frame length of the large probe with the number 0. It differs from that of a test of the MTU.
fn largest(mtu_bytes: usize) -> Option<usize> {
    (mtu_bytes >= LARGE_MTU_MIN).then(|| mtu_bytes.min(LARGE_MTU_MAX) + ETHERNET_BYTES - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_probe_is_recognised_by_its_size_and_other_tests_are_not() {
        for mtu in [68, 399, 400, 1376, 1400, 1414, 8900, 65_535] {
            for (number, is_large) in (0..PROBE_IDS).flat_map(|it| [(it, false), (it, true)]) {
                let bytes = frame_bytes(number, is_large, mtu);
                assert!(bytes < mtu + ETHERNET_BYTES);
                assert_eq!(id(bytes, mtu), Some(number));
            }
            assert_eq!(id(LIVENESS_PROBE_BYTES, mtu), None);
            assert_eq!(id(mtu + ETHERNET_BYTES, mtu), None);
        }
    }
}
