//! Measures the CPU cost of each encrypted path on this host.

use std::time::Duration;

use overlay::costs::{sleeve_workload, wireguard_workload};
use overlay::offer::CryptoCosts;
use overlay::protection::Cipher;

use crate::clock;

/// The number of runs for each path. The fastest counts, because other load can only add time.
const RUNS: usize = 20;
/// The packets in one run: far longer than reading the clock, and far shorter than a scheduler time slice.
const PACKETS: u32 = 32;

/// Measures the cost of each path, which takes a few milliseconds. The paths alternate, so that all see the same load.
pub fn measure_costs() -> CryptoCosts {
    let mut trials: [(&mut dyn FnMut(), Duration); 3] = [
        (&mut wireguard_workload(), Duration::MAX),
        (&mut sleeve_workload(Cipher::AesGcm), Duration::MAX),
        (&mut sleeve_workload(Cipher::Secretbox), Duration::MAX),
    ];
    for _ in 0..RUNS {
        for (send, least) in &mut trials {
            let start = clock::now();
            (0..PACKETS).for_each(|_| send());
            *least = (clock::now() - start).min(*least);
        }
    }
    let [wireguard_ns, aes_gcm_ns, secretbox_ns] =
        trials.map(|(_, least)| (least / PACKETS).as_nanos().try_into().unwrap_or(u32::MAX));
    CryptoCosts {
        wireguard_ns,
        aes_gcm_ns,
        secretbox_ns,
    }
}
