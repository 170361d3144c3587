//! What a packet costs besides its cipher, for engines whose ciphers differ.

use std::thread;

use lab::{Outcome, setup};

use super::measure::Bench;
use super::network::Lane;
use super::plan::{CIPHER, PACKET_RATE, REST, Variant};
use super::profile::{self, MARGIN};
use super::samples::Work;
use crate::frame::install;
use crate::table::Table;

/// Checks that `perf` is installed and may sample.
pub(super) fn check_perf() -> Outcome<()> {
    install(setup::FOR_PROFILE)?;
    let file = std::env::temp_dir().join(format!("weft-perf-{}", std::process::id()));
    let tried = profile::try_perf(&file);
    let _ = std::fs::remove_file(&file);
    tried
}

/// One round of one lane: packets, the cipher, all else, and how much of the machine's time was counted.
pub(super) fn sample(bench: &Bench<'_>, lane: &Lane<'_>) -> Outcome<Vec<f64>> {
    let daemon = profile::file_name(bench.testbed.weft());
    let file = bench.testbed.directory().join("perf.data");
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
    let tally = profile::sort(&profile::read_samples(&file)?, &processes, &daemon);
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

/// Compares the packet rate of `weft wg` with the rate that sleeve would have if its cipher cost as much as WireGuard's.
pub(super) fn sentence(table: &Table) -> Option<String> {
    let wireguard = |column| table.median(Variant::WeftWireguard.name(), column);
    let sleeve = |column| table.median(Variant::WeftSecretbox.name(), column);
    let rest = sleeve(&REST)?;
    let scaled = sleeve(&PACKET_RATE)? * (rest + sleeve(&CIPHER)?) / (rest + wireguard(&CIPHER)?);
    let ratio = wireguard(&PACKET_RATE)? / scaled;
    Some(format!(
        "\n`weft wg` carries {ratio:.2} of the packets that the sleeve would carry if its cipher cost as much as WireGuard's.\n"
    ))
}

#[cfg(test)]
mod tests {
    use super::super::plan::Part;
    use super::*;

    #[test]
    fn the_sleeve_is_given_wireguards_cipher_before_they_are_compared() {
        let names = ["weft sleeve secretbox", "weft wg"];
        let mut table = Table::new(Part::Overhead.columns(), &names);
        // With a cipher of 1,000 ns the sleeve would carry 200 thousand packets.
        table.add(0, vec![100.0, 3000.0, 1000.0, 1.0]);
        table.add(1, vec![190.0, 1000.0, 1100.0, 1.0]);
        let text = sentence(&table).unwrap();
        assert!(text.contains("carries 0.95 of"), "{text}");
    }
}
