//! `cargo xtask bench ipam`: how many addresses per second a daemon allocates, beside Weave Net.
//!
//! Each daemon has a host of its own and is alone in its ring. Both keep their state on the same file system and get
//! the same HTTP requests, in interleaved rounds.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use lab::control::ADDRESS;
use lab::host::Host;
use lab::polling::try_for;
use lab::program::output;
use lab::setup::{self, Program};
use lab::testbed::Testbed;
use lab::weaver::{self, Setting};
use lab::{Outcome, generator};

use crate::frame::{self, Benchmark, WEAVE_NET, between};
use crate::machine;
use crate::table::{Column, Comparison, Ratio, Table};

const LIMIT: Duration = Duration::from_secs(30);
const RING: [&str; 4] = [
    "--ipalloc-range",
    "10.32.0.0/12",
    "--ipalloc-init",
    "consensus=1",
];
/// Concurrent clients in the first measurement of a round.
const CLIENTS: u64 = 32;

const RATE: Column = Column::new("Addresses per second, 32 clients", 0)
    .ratio(Ratio::Times("the rate with 32 clients"));
const LATENCY_ALONE: Column =
    Column::new("Median latency, 1 client, µs", 0).ratio(Ratio::Of("the median latency with one"));
const COLUMNS: &[Column] = &[
    RATE,
    Column::new("Median latency, µs", 0),
    Column::new("99th percentile", 0),
    LATENCY_ALONE,
    Column::new("99th percentile, 1 client", 0),
];

const WEFT: &str = "Weft";
const COMPARISON: Comparison = Comparison {
    words: "Weft to Weave Net",
    weft: WEFT,
    other: WEAVE_NET,
};

#[derive(Args)]
pub(crate) struct Options {
    /// Rounds; the table shows their median
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = between(1, 100))]
    rounds: u64,
    /// Addresses per round for 32 clients; a single client then allocates a quarter as many
    #[arg(long, value_name = "N", default_value_t = 2000, value_parser = between(CLIENTS, 100_000))]
    count: u64,
}

impl Benchmark for Options {
    const TESTBED: &str = "weft_ipam";
    const PROGRAMS: &[&[Program]] = &[setup::FOR_DEMO];

    fn measure(&self, testbed: &Testbed) -> Outcome<()> {
        println!("\n{}", self.report(&self.table(testbed)?));
        Ok(())
    }
}

/// The table of the performance report, with `count` addresses per round.
pub(crate) fn for_report(testbed: &Testbed, rounds: u64, count: u64) -> Outcome<Table> {
    let table = Options { rounds, count }.table(testbed)?;
    Ok(table.select(&[RATE, LATENCY_ALONE]))
}

impl Options {
    fn table(&self, testbed: &Testbed) -> Outcome<Table> {
        let weft = testbed.host("weft", 1)?;
        output(&mut weft.launch_command(&RING))?;
        let mut hosts = vec![(WEFT, weft)];
        if let Some(weaver) = frame::weaver() {
            let host = testbed.host("weave", 1)?;
            start_weaver(&host, &weaver)?;
            hosts.push((WEAVE_NET, host));
        }
        let names: Vec<_> = hosts.iter().map(|(name, _)| *name).collect();
        let mut table = Table::new(COLUMNS, &names);
        for round in 1..=self.rounds {
            for (row, (name, host)) in hosts.iter().enumerate() {
                let concurrent = allocate(host, CLIENTS, self.count)?;
                let [_, alone @ ..] = allocate(host, 1, self.count / 4)?;
                let sample = [&concurrent[..], &alone].concat();
                println!("round {round} of {}: {name}: {sample:.0?}", self.rounds);
                table.add(row, sample);
            }
        }
        Ok(table)
    }

    fn report(&self, table: &Table) -> String {
        format!(
            "## Address allocation\n\n\
             Each daemon is alone in its ring, with its state on the same \
             file system. {CLIENTS} concurrent clients allocate {} addresses, then one client allocates {}; releasing \
             them is not measured. Medians of {} interleaved rounds (lowest–highest), {}.\n\n{}",
            self.count,
            self.count / 4,
            self.rounds,
            machine::describe(),
            table.render("daemon", &[COMPARISON]),
        )
    }
}

fn start_weaver(host: &Host, weaver: &Path) -> Outcome<()> {
    weaver::spawn_on(host, (weaver, Setting::Alone), &RING, |command| command)?;
    try_for("Weave Net to allocate an address", LIMIT, || {
        allocate(host, 1, 1)
    })
    .map(drop)
}

/// Addresses per second, and the median and 99th percentile of the latency in microseconds.
fn allocate(host: &Host, clients: u64, count: u64) -> Outcome<[f64; 3]> {
    let arguments = [
        "allocations",
        ADDRESS,
        &clients.to_string(),
        &count.to_string(),
    ];
    generator::numbers(&output(&mut generator::command(
        &host.namespace,
        &arguments,
    ))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::parse;

    #[test]
    fn rate_and_latency_are_compared_by_their_medians() {
        let mut table = Table::new(COLUMNS, &[WEFT, WEAVE_NET]);
        for factor in [1.0, 3.0, 2.0] {
            table.add(0, vec![100.0 * factor, 1.0, 1.0, 50.0 * factor, 1.0]);
            table.add(1, vec![10.0 * factor, 1.0, 1.0, 100.0 * factor, 1.0]);
        }
        let text = parse::<Options>(&[]).unwrap().report(&table);
        assert!(text.contains("| Weft | 200 (100–300) |"), "{text}");
        let ratios = "10.00 times the rate with 32 clients, 0.50 of the median latency with one.";
        assert!(text.contains(ratios), "{text}");
    }

    #[test]
    fn mistakes_on_the_command_line_are_named() {
        assert!(parse::<Options>(&["--count"]).is_err());
        assert!(parse::<Options>(&["--fast"]).is_err_and(|error| error.contains("--fast")));
    }
}
