//! `cargo xtask race`: throughput, CPU cost and round trips of each path, side by side.
//!
//! Every path is a set of hosts (namespaces joined by veths) with a container each. The paths of a part
//! stand all at once and are measured in turn, round after round, so that whatever else the machine does hits
//! all alike. Mode "one core per host": what arrives at a host is processed by one core (RPS), and so
//! are its daemon and its programs; a path between two hosts cannot be faster than one core.
//!
//! `--underlay nic` lets packets of the MTU's size cross the cables, as through network cards, and `jumbo` those
//! of 9000 bytes; with `free` hosts have both cores;
//! `--before FILE` measures another binary of Weft beside this one.

mod contestants;
pub(crate) mod document;
mod fastdp;
mod goals;
mod guard;
mod measure;
pub(crate) mod meter;
mod network;
mod overhead;
mod paced;
mod plan;
pub(crate) mod profile;
mod rates;
mod samples;
mod table;
mod turns;

use std::process::ExitCode;

use lab::weaver;

use crate::stage::{Outcome, Stage};
use contestants::{Binaries, Ground};
use fastdp::Loads;
use lab::cargo::build_release;
use lab::setup;
use measure::{Bench, Flood};
use meter::Meter;
use network::{Lane, Underlay};
use plan::{Comparison, Contestant, Part, Plan};
use table::Table;
use turns::Together;

const STAGE: &str = "weftrace";

/// What `flows` offers; the rate is found before the first round.
const FLOWS: Flood = Flood {
    flows: 1000,
    bytes: 200,
    per_second: 0,
    millis: 0,
};

/// What `packets` offers; the rate is found before the first round.
const PACKETS: Flood = Flood {
    flows: 1,
    bytes: 64,
    per_second: 0,
    millis: 0,
};

/// Runs the measurement and prints the tables.
pub(crate) fn run_race(arguments: &[&str]) -> ExitCode {
    if arguments == ["--guard"] {
        return guard::watch(STAGE);
    }
    match Plan::read(arguments).and_then(|plan| race(&plan)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            println!("the race failed: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Whether everything that was to be checked is well.
fn race(plan: &Plan) -> Outcome<bool> {
    let missing = setup::ensure(setup::FOR_RACE);
    if !missing.is_empty() {
        return Err(format!("please install: {}", missing.join(" ")));
    }
    let parts = measurable(plan);
    // The goals of a part that is left out are not reached.
    let mut reached = vec![false; plan.parts.len() - parts.len()];
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if cores < 2 {
        return Err("needs two cores, one per host".to_owned());
    }
    let binaries = Binaries {
        weft: plan.weft.clone().map_or_else(build_release, Ok)?,
        before: plan.before.clone(),
    };
    let _guard = guard::post()?;
    let meter = Meter::new(STAGE, plan.weight);
    let mut done = Vec::new();
    for &underlay in &plan.underlays {
        for parts in parts.chunk_by(|a, b| a.shares_stage_with(*b)) {
            let stage = Stage::new(STAGE)?;
            let words: Vec<&str> = parts.iter().map(|part| part.word()).collect();
            println!("setting up: {} ({})", words.join(", "), underlay.word());
            let ground = Ground {
                stage: &stage,
                meter: &meter,
                shape: parts[0].shape(),
                underlay,
            };
            let lanes = contestants::lanes(ground, &binaries, parts[0].contestants())?;
            let bench = Bench {
                stage: &stage,
                meter: &meter,
                seconds: plan.seconds,
            };
            for &part in parts {
                let (table, text) = measure_part(&bench, &lanes, part, plan)?;
                let mut text = section(part, underlay, plan, &text);
                if let Some((words, all)) = goals::verdict(part, underlay, &table) {
                    text.push_str(&format!("\n{words}"));
                    reached.push(all);
                }
                println!("\n{text}");
                done.push(document::Measured {
                    part,
                    underlay,
                    text,
                });
            }
        }
    }
    if plan.write {
        document::write_race(&done)?;
    }
    if plan.check && reached.is_empty() {
        println!("nothing that was measured has goals");
    }
    let is_well = !reached.is_empty() && reached.iter().all(|reached| *reached);
    Ok(!plan.check || is_well)
}

/// The parts that were asked for and can be measured here; says which cannot.
fn measurable(plan: &Plan) -> Vec<Part> {
    let mut parts = plan.parts.clone();
    if let Err(error) = overhead::can_be_measured(&parts) {
        println!("NOT IN THE RACE: {}; {error}", Part::Overhead.word());
        parts.retain(|part| *part != Part::Overhead);
    }
    if parts.contains(&Part::Mixed) && weaver::path().is_none() {
        println!(
            "NOT IN THE RACE: {}; set {} to the original's weaver",
            Part::Mixed.word(),
            weaver::VARIABLE
        );
        parts.retain(|part| *part != Part::Mixed);
    }
    parts
}

/// A part of the document: title, what was done, the table and what follows from it.
fn section(part: Part, underlay: Underlay, plan: &Plan, table: &str) -> String {
    let (rounds, seconds) = (plan.rounds, plan.seconds);
    let plural = if rounds == 1 { "round" } else { "rounds" };
    let [mode, _] = underlay.titles();
    format!(
        "### {}{mode}\n\n{}\n\nMedians of {rounds} interleaved {plural} of {seconds} s (lowest–highest), {}{}.\n\n{table}",
        part.title(),
        part.about(),
        document::machine(),
        document::weight(plan.weight),
    )
}

/// All rounds of a part; the table, and its text with what else is to be said.
fn measure_part(
    bench: &Bench<'_>,
    lanes: &[Lane],
    part: Part,
    plan: &Plan,
) -> Outcome<(Table, String)> {
    let floods = floods(bench, lanes, part)?;
    let loads = (part == Part::Fastdp).then(|| Loads::find(bench, &lanes[0]));
    let loads = loads.transpose()?;
    let names: Vec<&'static str> = lanes.iter().map(|lane| lane.name).collect();
    let mut table = Table::new(part.columns(), &names);
    let mut missing = vec![0; lanes.len()];
    for round in 1..=plan.rounds {
        let together = together(bench, lanes, part, loads.as_ref())?;
        for (at, lane) in lanes.iter().enumerate() {
            println!(
                "{} round {round} of {}: {}",
                part.word(),
                plan.rounds,
                lane.name
            );
            match sample(
                bench,
                lane,
                part,
                (floods.get(at), loads.as_ref(), &together),
                &plan.daemon(),
            ) {
                Ok(values) => {
                    println!("    {values:.2?}");
                    table.add(at, values);
                }
                // A path that hangs now and then is measured by its other rounds.
                Err(error) if (missing[at] + 1) * 2 <= plan.rounds => {
                    println!("    NOT COUNTED: {error}");
                    missing[at] += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }
    let mut text = table.render();
    for (lane, missing) in lanes
        .iter()
        .zip(missing)
        .filter(|(_, missing)| *missing > 0)
    {
        let name = lane.name;
        text.push_str(&format!(
            "\n{name} did not get through in {missing} of the rounds.\n"
        ));
    }
    if let (Part::Flows, Some(flood)) = (part, floods.first()) {
        let offered = flood.per_second as f64 / 1e3;
        text = format!("Offered: {offered:.0} thousand datagrams per second.\n\n{text}");
    }
    if let Some(loads) = loads {
        text = format!("{}\n\n{text}", loads.sentence());
    }
    Ok((table, text))
}

/// What a round measures of lanes that take turns, where a part has that.
fn together(
    bench: &Bench<'_>,
    lanes: &[Lane],
    part: Part,
    loads: Option<&Loads>,
) -> Outcome<Together> {
    // At full speed only Wefts do: they are near each other, and what an original leaves to do would fall into the next one's turn.
    let others = [Contestant::Raw, Contestant::OriginalEncrypted].map(Contestant::name);
    let wefts = lanes.iter().filter(|lane| !others.contains(&lane.name));
    let wefts: Vec<&Lane> = wefts.collect();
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

/// What to offer on each lane, where a part sends datagrams.
fn floods(bench: &Bench<'_>, lanes: &[Lane], part: Part) -> Outcome<Vec<Flood>> {
    let at = |flood: Flood, per_second| Flood {
        per_second,
        millis: bench.seconds * 1000,
        ..flood
    };
    match part {
        Part::Flows => {
            println!("flows: looking for the rate to offer");
            let rate = rates::common(bench, lanes, FLOWS)?;
            Ok(vec![at(FLOWS, rate); lanes.len()])
        }
        Part::Packets => lanes
            .iter()
            .map(|lane| {
                println!("packets: looking for the best rate of {}", lane.name);
                Ok(at(PACKETS, rates::fastest(bench, lane, PACKETS)?.rate))
            })
            .collect(),
        Part::Tcp
        | Part::Many
        | Part::Relay
        | Part::Trips
        | Part::Fastdp
        | Part::Wireguard
        | Part::Paths
        | Part::Mixed
        | Part::Overhead => Ok(Vec::new()),
    }
}

/// One round of one lane, a value for each column of the part.
fn sample(
    bench: &Bench<'_>,
    lane: &Lane,
    part: Part,
    (flood, loads, together): (Option<&Flood>, Option<&Loads>, &Together),
    daemon: &str,
) -> Outcome<Vec<f64>> {
    Ok(match part {
        Part::Fastdp => loads
            .expect("they were found")
            .sample(bench, lane, together)?,
        Part::Tcp | Part::Wireguard => streams_and_trips(bench, lane)?,
        Part::Paths => {
            let in_turns = together.beside(lane, Comparison::PATH_TO_ALONE.other);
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
        Part::Overhead => overhead::sample(bench, lane, daemon)?,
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
        Part::Trips => {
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
fn streams_and_trips(bench: &Bench<'_>, lane: &Lane) -> Outcome<Vec<f64>> {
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
