//! What a packet costs besides its cipher, for engines whose ciphers differ.

use std::thread;

use super::measure::Bench;
use super::network::Lane;
use super::plan::Part;
use super::profile::{self, MARGIN};
use super::samples::Work;
use crate::stage::Outcome;
use lab::setup;

/// Whether `perf` is here and may sample, if the part is wanted at all.
pub(super) fn can_be_measured(parts: &[Part]) -> Outcome<()> {
    if !parts.contains(&Part::Overhead) {
        return Ok(());
    }
    let missing = setup::ensure(setup::FOR_PROFILE);
    if !missing.is_empty() {
        return Err(format!("please install: {}", missing.join(" ")));
    }
    let file = std::env::temp_dir().join(format!("weft-perf-{}", std::process::id()));
    let tried = profile::try_perf(&file);
    let _ = std::fs::remove_file(&file);
    tried
}

/// One round of one lane: packets, the cipher, all else, and how much of the machine's time was counted.
pub(super) fn sample(bench: &Bench<'_>, lane: &Lane, daemon: &str) -> Outcome<Vec<f64>> {
    let file = bench.stage.directory().join("perf.data");
    let longer = Bench {
        seconds: bench.seconds + 2 * MARGIN.as_secs(),
        ..*bench
    };
    let mut processes = Vec::new();
    let stream = thread::scope(|scope| {
        let stream = scope.spawn(|| longer.tcp(lane, 1));
        thread::sleep(MARGIN);
        let recording = profile::record(&file, &bench.seconds.to_string(), || {
            processes.extend(bench.meter.processes(lane.name));
        });
        let stream = stream.join().expect("a measurement does not panic");
        recording.and(stream)
    })?;
    let tally = profile::sort(&profile::read_samples(&file)?, &processes, daemon);
    if tally.busy() == 0 {
        return Err("perf saw nothing of the test".to_owned());
    }
    if tally.of(Work::Cipher) == 0 {
        return Err(format!(
            "perf saw no cipher in {daemon}; a stripped binary needs its weft.debug beside it"
        ));
    }
    let gbits_per_packet = stream.segment * 8.0 / 1e9;
    // As `perf` counts: with interrupts on idle cores.
    let nanos = stream.cpu_seconds_per_gbit / stream.counted * gbits_per_packet * 1e9;
    let cipher = nanos * tally.of(Work::Cipher) as f64 / tally.busy() as f64;
    Ok(vec![
        stream.gbits_per_second / gbits_per_packet / 1e3,
        cipher,
        nanos - cipher,
        stream.counted,
    ])
}
