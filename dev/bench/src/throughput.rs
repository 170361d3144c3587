//! `cargo xtask bench throughput`: throughput, CPU cost and latency of each path, side by side.
//!
//! Every path is a set of hosts (namespaces joined by veths) with a container each. The paths of a part
//! stand all at once and are measured in turn, round after round, so that whatever else the machine does hits
//! all alike. Mode "one core per host": what arrives at a host is processed by one core (RPS), and so
//! are its daemon and its programs; a path between two hosts cannot be faster than one core.
//!
//! `--underlay nic` lets packets of the MTU's size cross the cables, as through network cards, and `jumbo` those
//! of 9000 bytes; with `free` hosts have both cores; `typical` is the set-up of the performance report;
//! `--before PATH` measures another binary of Weft beside this one.

mod cost;
mod fastdp;
mod firewall;
mod measure;
mod network;
mod overhead;
mod paced;
pub(crate) mod peers;
mod plan;
pub(crate) mod profile;
mod rates;
mod samples;
mod turns;
pub(crate) mod typical;
pub(crate) mod under_load;
mod variants;

use lab::Outcome;
use lab::setup::{self, Program};
use lab::testbed::Testbed;

use crate::frame::{self, Benchmark};
use crate::machine;
use crate::meter::Meter;
use crate::table::Table;
use fastdp::Loads;
use measure::{Bench, Flood};
use network::{Ground, Lane, Network, TESTBED, Underlay};
pub(crate) use plan::Options;
use plan::{COMPARISONS, Part, Variant};
use turns::Together;

impl Benchmark for Options {
    const TESTBED: &str = TESTBED;
    const PROGRAMS: &[&[Program]] = &[setup::FOR_THROUGHPUT];

    fn measure(&self, testbed: &Testbed) -> Outcome<()> {
        if std::thread::available_parallelism().map_or(1, usize::from) < 2 {
            return Err("this benchmark needs two cores, one per host".to_owned());
        }
        let parts = measurable(self)?;
        let meter = Meter::new(TESTBED, self.weight);
        let bench = Bench {
            testbed,
            meter: &meter,
            seconds: self.seconds,
        };
        for underlay in self.underlays() {
            for parts in parts.chunk_by(|a, b| a.shares_hosts_with(*b)) {
                testbed.clear()?;
                let words: Vec<&str> = parts.iter().map(|part| part.word()).collect();
                println!("setting up: {} ({})", words.join(", "), underlay.word());
                let ground = Ground {
                    testbed,
                    meter: &meter,
                    shape: parts[0].shape(),
                    underlay,
                };
                let networks =
                    variants::set_up(ground, self.before.as_deref(), parts[0].variants())?;
                let lanes: Vec<Lane<'_>> = networks.iter().map(Network::lane).collect();
                for &part in parts {
                    let table = measure_part(&bench, &lanes, part, self.rounds)?;
                    println!("\n{}", section(part, underlay, self, &table));
                }
            }
        }
        Ok(())
    }
}

/// The parts to measure. One that cannot be measured here is an error if `--only` names it, and is skipped otherwise.
fn measurable(options: &Options) -> Outcome<Vec<Part>> {
    let mut parts = Vec::new();
    for part in options.parts() {
        let checked = if matches!(part, Part::Overhead | Part::Cost) {
            overhead::check_perf()
        } else if part == Part::Peers {
            frame::install(setup::FOR_REDIS_REQUESTS)
        } else if part == Part::Mixed && frame::weaver().is_none() {
            Err("it needs Weave Net".to_owned())
        } else {
            Ok(())
        };
        match checked {
            Ok(()) => parts.push(part),
            Err(error) if options.only.is_empty() => println!("skipped: {}; {error}", part.word()),
            Err(error) => return Err(format!("cannot measure {}: {error}", part.word())),
        }
    }
    Ok(parts)
}

/// The result of a part: its title, method, table and ratios.
fn section(part: Part, underlay: Underlay, plan: &Options, table: &str) -> String {
    let (rounds, seconds) = (plan.rounds, plan.seconds);
    let plural = if rounds == 1 { "round" } else { "rounds" };
    let mode = underlay.title();
    format!(
        "### {}{mode}\n\n{}\n\nMedians of {rounds} interleaved {plural} of {seconds} s (lowest–highest), with CUBIC, {}{}.\n\n{table}",
        part.title(),
        part.about(),
        machine::describe(),
        machine::weight(plan.weight),
    )
}

/// Runs all rounds of a part and returns its table with the ratios.
fn measure_part(bench: &Bench<'_>, lanes: &[Lane<'_>], part: Part, rounds: u64) -> Outcome<String> {
    let floods = rates::floods(bench, lanes, part)?;
    let loads = (part == Part::Fastdp).then(|| Loads::find(bench, &lanes[0]));
    let loads = loads.transpose()?;
    let names: Vec<&'static str> = lanes.iter().map(|lane| lane.name).collect();
    let mut table = Table::new(part.columns(), &names);
    let mut missing = vec![0; lanes.len()];
    for round in 1..=rounds {
        if part == Part::Cost {
            println!("cost round {round} of {rounds}");
            let rows = cost::round(bench, lanes)?.into_iter().enumerate();
            rows.for_each(|(index, row)| table.add(index, row));
            continue;
        }

        let together = together(bench, lanes, part, loads.as_ref())?;
        for (at, lane) in lanes.iter().enumerate() {
            println!("{} round {round} of {rounds}: {}", part.word(), lane.name);
            match sample(
                bench,
                lane,
                part,
                (floods.get(at), loads.as_ref(), &together),
            ) {
                Ok(values) => {
                    println!("    {values:.2?}");
                    table.add(at, values);
                }
                // A path that hangs now and then is measured by its other rounds.
                Err(error) if (missing[at] + 1) * 2 <= rounds => {
                    println!("    NOT COUNTED: {error}");
                    missing[at] += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }
    let mut text = table.render("path", &COMPARISONS);
    if part == Part::Overhead {
        text.extend(overhead::sentence(&table));
    }
    for (lane, missing) in lanes
        .iter()
        .zip(missing)
        .filter(|(_, missing)| *missing > 0)
    {
        let name = lane.name;
        text.push_str(&format!("\n{name} failed in {missing} of the rounds.\n"));
    }
    if let (Part::Flows, Some(flood)) = (part, floods.first()) {
        let offered = flood.per_second as f64 / 1e3;
        text = format!("Offered: {offered:.0} thousand datagrams per second.\n\n{text}");
    }
    if let Some(loads) = loads {
        text = format!("{}\n\n{text}", loads.sentence());
    }
    Ok(text)
}

/// What a round measures of lanes that take turns, where a part has that.
fn together(
    bench: &Bench<'_>,
    lanes: &[Lane<'_>],
    part: Part,
    loads: Option<&Loads>,
) -> Outcome<Together> {
    // At full speed only Weft's paths take turns: they are close, and work that Weave Net leaves would fall into the next turn.
    let others = [Variant::Raw, Variant::WeaveEncrypted].map(Variant::name);
    let wefts = lanes.iter().filter(|lane| !others.contains(&lane.name));
    let wefts: Vec<&Lane<'_>> = wefts.collect();
    let in_turns = || match (part, loads) {
        (Part::Paths, _) => turns::speeds(bench, &wefts),
        (_, Some(loads)) => loads.costs(bench, lanes),
        _ => Ok(Together::default()),
    };
    in_turns().or_else(|error| {
        println!("    NOT COUNTED: {error}");
        in_turns()
    })
}

/// One round of one lane, a value for each column of the part.
fn sample(
    bench: &Bench<'_>,
    lane: &Lane<'_>,
    part: Part,
    (flood, loads, together): (Option<&Flood>, Option<&Loads>, &Together),
) -> Outcome<Vec<f64>> {
    Ok(match part {
        Part::Fastdp => loads
            .expect("they were found")
            .sample(bench, lane, together)?,
        Part::Tcp | Part::Wireguard => streams_and_trips(bench, lane)?,
        Part::Paths => {
            let in_turns = together.beside(lane, Variant::WeftWireguardNarrow);
            [in_turns.to_vec(), streams_and_trips(bench, lane)?].concat()
        }
        Part::Flows => {
            let flood = flood.expect("every lane has a rate");
            let got = bench.datagrams(lane, *flood)?;
            vec![
                got.delivered / 1e3,
                got.megabits_per_second,
                got.lost * 100.0,
                got.flows_seen,
                got.cpu_seconds_per_million,
                got.counted,
            ]
        }
        Part::Packets => {
            let flood = flood.expect("every lane has a rate");
            let got = bench.datagrams(lane, *flood)?;
            vec![
                got.delivered / 1e3,
                got.offered / 1e3,
                got.lost * 100.0,
                got.cpu_seconds_per_million,
                got.counted,
            ]
        }
        Part::Load => under_load::sample(bench, lane)?,
        Part::Peers => peers::sample(bench, lane, *flood.expect("every lane has a rate"))?,
        Part::Cost => unreachable!("its lanes are measured together"),
        Part::Overhead => overhead::sample(bench, lane)?,
        Part::Mixed => {
            let (a, c) = lane.from.split_at(1);
            let rates = [a, c, &lane.from].map(|places| bench.tcp_back_to(lane, places));
            rates.into_iter().collect::<Outcome<Vec<_>>>()?.concat()
        }
        Part::Many => {
            let all = bench.tcp_from_all(lane)?;
            vec![all.gbits_per_second, all.cpu_seconds_per_gbit, all.counted]
        }
        Part::Relay => {
            let one = bench.tcp(lane, 1)?;
            let trips = bench.round_trips(lane)?;
            vec![
                one.gbits_per_second,
                one.cpu_seconds_per_gbit,
                trips.median_micros,
                one.counted,
            ]
        }
        Part::Latency => {
            let trips = bench.round_trips(lane)?;
            vec![
                trips.median_micros,
                trips.slow_micros,
                trips.cpu_seconds_per_million,
                trips.counted,
            ]
        }
    })
}

/// One stream, four, and round trips.
fn streams_and_trips(bench: &Bench<'_>, lane: &Lane<'_>) -> Outcome<Vec<f64>> {
    let (one, four) = (bench.tcp(lane, 1)?, bench.tcp(lane, 4)?);
    Ok(vec![
        one.gbits_per_second,
        four.gbits_per_second,
        one.cpu_seconds_per_gbit,
        four.cpu_seconds_per_gbit,
        bench.round_trips(lane)?.median_micros,
        one.counted,
    ])
}
