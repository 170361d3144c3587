//! `cargo xtask histories`: simulated histories from a seed that nobody has tried yet.
//!
//! Of addresses alone, of whole meshes, and of meshes among liars. Those that break a rule are printed
//! with what repeats them, shortened, and end none of the others until there are a hundred.

use std::io::{BufRead, BufReader};
use std::process::{ExitCode, Stdio};

use crate::chance::Chance;
use crate::options::{Options, exit_code};
use crate::reliability;
use crate::stage::Outcome;

/// So many seeds lie between two that are drawn: no two runs share any.
pub(crate) const SEEDS_APART: u64 = 10_000_000;
const MILLION: u64 = 1_000_000;

/// What was asked for on the command line.
struct Plan {
    seed: u64,
    /// Histories of addresses.
    addresses: u64,
    write: bool,
}

impl Plan {
    fn read(arguments: &[&str]) -> Outcome<Self> {
        let mut plan = Self {
            seed: SEEDS_APART * Chance::fresh_seed(),
            addresses: 10_000,
            write: false,
        };
        let mut options = Options::of(arguments);
        while let Some(name) = options.next_name() {
            match name {
                "--million" => plan.addresses = MILLION,
                "--count" => plan.addresses = options.number()?,
                "--seed" => plan.seed = options.number()?,
                "--write" => plan.write = true,
                _ => return options.unknown(),
            }
        }
        Ok(plan)
    }
}

/// Lets them happen, and says what came of it.
pub(crate) fn run_histories(arguments: &[&str]) -> ExitCode {
    let outcome = Plan::read(arguments).and_then(|plan| histories(&plan));
    exit_code("the histories broke off", outcome)
}

fn histories(plan: &Plan) -> Outcome<bool> {
    println!("from seed {}", plan.seed);
    let kinds = [
        (
            "of addresses",
            &["--addresses", "--shrink", "--rules"][..],
            1,
        ),
        ("of the mesh", &[], 10),
        ("of the mesh, hostile", &["--hostile"], 1000),
    ];
    let (mut text, mut is_right) = ("```text\n".to_owned(), true);
    for (name, flags, part) in kinds {
        let count = plan.addresses.div_ceil(part);
        let head = format!("{count} histories {name}, from seed {}", plan.seed);
        println!("{head}");
        let (lines, is_ok) = simulate(flags, plan.seed, count)?;
        text += &format!("{head}\n{lines}");
        is_right &= is_ok;
    }
    // What never happened was not shown to be right. Fewer histories are not expected to meet everything.
    let never = text.lines().filter(|line| line.ends_with("| 0 |"));
    for row in never.filter(|_| plan.addresses >= MILLION) {
        println!("NEVER MET: {row}");
        is_right = false;
    }
    text += "```\n";
    if plan.write {
        reliability::write("histories", &text)?;
    }
    Ok(is_right)
}

/// What the simulator prints of so many histories, and whether none broke a rule.
fn simulate(flags: &[&str], seed: u64, count: u64) -> Outcome<(String, bool)> {
    let mut command = lab::cargo::cargo(&["run", "--profile", "fast", "--package", "sim", "--"]);
    command.args(flags);
    let numbers = [seed, count].map(|number| number.to_string());
    command.args(["--seed", &numbers[0], "--histories", &numbers[1]]);
    let broken = |error: std::io::Error| format!("cargo run --package sim: {error}");
    let mut simulator = command.stdout(Stdio::piped()).spawn().map_err(broken)?;
    let output = simulator.stdout.take().expect("it is piped");
    let mut lines = String::new();
    for line in BufReader::new(output).lines() {
        let line = line.map_err(broken)?;
        println!("{line}");
        lines += &format!("{line}\n");
    }
    Ok((lines, simulator.wait().map_err(broken)?.success()))
}
