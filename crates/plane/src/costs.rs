//! What the encrypted paths cost on this processor.

use std::time::Duration;

use overlay::costs::{sleeve_workload, wireguard_workload};
use overlay::offer::Costs;
use overlay::protection::Cipher;

use crate::clock;

/// Runs of each path. The least counts: whatever else the machine does only adds.
const RUNS: usize = 20;
/// Packets of a run: far more time than a look at the clock, and far less than a turn on a core.
const PACKETS: u32 = 32;

/// Measures them, which takes some milliseconds. The paths take turns, so that all meet the same conditions.
pub fn measure_costs() -> Costs {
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
    Costs {
        wireguard_ns,
        aes_gcm_ns,
        secretbox_ns,
    }
}
