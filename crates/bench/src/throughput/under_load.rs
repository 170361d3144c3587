//! Round trips beside four bulk TCP streams: the part `load`, and its table in the performance report.

use std::path::Path;

use lab::Outcome;
use lab::testbed::Testbed;

use super::measure::Bench;
use super::network::{Ground, Lane, Shape, Underlay};
use super::plan::Part;
pub(crate) use super::plan::{LOADED_STREAMS as THROUGHPUT, LOADED_TRIP as LOADED};
use super::variants;
use crate::meter::Meter;
use crate::table::Table;

/// The rows that the report compares.
pub(crate) const WEFT: &str = "Weft, encrypted (default path)";
pub(crate) const PREVIOUS: &str = "Previous release, encrypted (default path)";
pub(crate) const WIREGUARD_GO: &str = "wireguard-go";

/// The names of the part's variants in the report.
const NAMES: [&str; Part::Load.variants().len()] = [
    "Linux bridge and VXLAN, unencrypted",
    PREVIOUS,
    WEFT,
    "Weft, encrypted (userspace WireGuard)",
    WIREGUARD_GO,
];
/// The length of the streams in the report.
const SECONDS: u64 = 4;

/// Measures one round of one path, with a value for each column.
pub(super) fn sample(bench: &Bench<'_>, lane: &Lane<'_>) -> Outcome<Vec<f64>> {
    let idle = bench.round_trips(lane)?;
    let (streams, loaded) = bench.round_trips_under_load(lane)?;
    Ok(vec![
        streams.gbits_per_second,
        streams.cpu_seconds_per_gbit,
        idle.median_micros,
        loaded.median_micros,
        loaded.slow_micros,
    ])
}

/// Measures the report's table. `previous` is the binary of the previous release.
pub(crate) fn for_report(
    testbed: &Testbed,
    meter: &Meter,
    rounds: u64,
    previous: &Path,
) -> Outcome<Table> {
    let ground = Ground {
        testbed,
        meter,
        shape: Shape::Pair,
        underlay: Underlay::Veth,
    };
    let networks = variants::set_up(ground, Some(previous), Part::Load.variants())?;
    assert_eq!(networks.len(), NAMES.len(), "no variant is skipped");
    let bench = Bench {
        testbed,
        meter,
        seconds: SECONDS,
    };
    let mut table = Table::new(Part::Load.columns(), &NAMES);
    for round in 1..=rounds {
        for (row, network) in networks.iter().enumerate() {
            let sample = sample(&bench, &network.lane())?;
            println!(
                "under load, round {round} of {rounds}: {}: {sample:.2?}",
                NAMES[row]
            );
            table.add(row, sample);
        }
    }
    Ok(table)
}
