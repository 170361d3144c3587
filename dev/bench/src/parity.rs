//! `cargo xtask bench parity`: long random histories on a bridge and on Weft, with the probes of [`lab::parity`].

use std::path::PathBuf;

use clap::Args;
use lab::Outcome;
use lab::bundle::{self, COMPOSE, NEWER_ENGINE, PODMAN};
use lab::parity::{Comparison, Runtime, case};
use lab::polling::Stopwatch;
use lab::seeded_random::Chance;
use lab::setup::{self, Program};
use lab::testbed::Testbed;

use crate::frame::Benchmark;

#[derive(Args)]
pub(crate) struct Options {
    /// Compare with Podman's bridge instead of Docker's
    #[arg(long)]
    podman: bool,
    /// Give Docker Engine `--firewall-backend nftables`, which needs version 29
    #[arg(long, conflicts_with = "podman")]
    nftables: bool,
    /// First run the cases of the tests, or only those whose title contains this text
    #[arg(long, value_name = "TEXT", num_args = 0..=1, default_missing_value = "")]
    cases: Option<String>,
    /// First run the cases in this file, such as a shortened history
    #[arg(long, value_name = "PATH")]
    file: Option<PathBuf>,
    /// The number of histories
    #[arg(long, value_name = "N", default_value_t = 10)]
    count: u64,
    /// The steps of each history
    #[arg(long, value_name = "N", default_value_t = 50)]
    steps: usize,
    /// The first seed [default: a new one]
    #[arg(long, value_name = "N", env = "WEFT_FRESH_SEED")]
    seed: Option<u64>,
}

impl Options {
    fn runtime(&self) -> Outcome<Runtime> {
        if self.podman {
            return PODMAN.get().map(Runtime::Podman);
        }
        NEWER_ENGINE.get()?;
        COMPOSE.get()?;
        Ok(Runtime::Docker {
            path: bundle::newer_engine_path().ok_or("Docker Engine is missing")?,
            uses_nftables: self.nftables,
        })
    }

    /// Returns the cases that run before the histories.
    fn fixed_cases(&self, runtime: &Runtime) -> Outcome<Vec<case::Case>> {
        let mut cases = Vec::new();
        if let Some(text) = &self.cases {
            cases = runtime.cases()?;
            cases.retain(|case| case.title.contains(text));
        }
        if let Some(path) = &self.file {
            let text = std::fs::read_to_string(path);
            let text = text.map_err(|error| format!("{}: {error}", path.display()))?;
            cases.extend(case::parse(&text)?);
        }
        Ok(cases)
    }
}

impl Benchmark for Options {
    const TESTBED: &str = "weft_parity";
    const PROGRAMS: &[&[Program]] = &[setup::FOR_TEST, setup::DOCKER, setup::FOR_IMAGES];

    fn measure(&self, testbed: &Testbed) -> Outcome<()> {
        let runtime = self.runtime()?;
        let cases = self.fixed_cases(&runtime)?;
        let mut comparison = Comparison::start(testbed, &runtime)?;

        let mut failures = 0;
        let mut passes = |case: &case::Case| -> Outcome<bool> {
            let watch = Stopwatch::start();
            let faults = comparison.run(case)?;
            let verdict = if faults.is_empty() { "ok" } else { "FAILED" };
            println!("{verdict}: {} ({watch})", case.title);
            for fault in &faults {
                println!("    {fault}");
            }
            failures += usize::from(!faults.is_empty());
            Ok(faults.is_empty())
        };

        for case in &cases {
            passes(case)?;
        }
        let first_seed = self.seed.unwrap_or_else(Chance::fresh_seed);
        for seed in (first_seed..).take(self.count as usize) {
            let history = runtime.history(seed, self.steps);
            if !passes(&case::parse(&history)?[0])? {
                println!("for --file:\n{history}\n");
            }
        }

        (failures == 0).ok_or_else(|| format!("{failures} cases differ from the bridge"))
    }
}
