//! What every benchmark has in common: `--weft`, the programs it needs, and a testbed that is removed however the
//! command ends.

use std::path::PathBuf;

use clap::Args;
use clap::builder::RangedU64ValueParser;
use lab::Outcome;
use lab::cargo::build_release;
use lab::setup::{self, Program};
use lab::testbed::Testbed;

use crate::guard::Guard;

/// How the results and rows of Weave Net are labelled.
pub(crate) const WEAVE_NET: &str = "Weave Net";

/// The options of one benchmark or trial, and what it does with them.
pub(crate) trait Benchmark: Args {
    /// The name of its testbed. Only one command at a time can use it.
    const TESTBED: &str;
    /// The system programs it runs.
    const PROGRAMS: &[&[Program]];
    /// Whether it runs the binary, which takes long to build.
    const RUNS_WEFT: bool = true;

    /// Measures, and prints the results.
    fn measure(&self, testbed: &Testbed) -> Outcome<()>;
}

/// The command line of a benchmark.
#[derive(Args)]
pub(crate) struct Invocation<B: Benchmark> {
    #[command(flatten)]
    options: B,
    /// Use this binary instead of building a release binary
    #[arg(long, value_name = "PATH", value_parser = binary)]
    weft: Option<PathBuf>,
}

impl<B: Benchmark> Invocation<B> {
    pub(crate) fn run(self) -> Outcome<()> {
        lab::privileges::require()?;
        B::PROGRAMS.iter().copied().try_for_each(install)?;
        let unused = (!B::RUNS_WEFT).then(PathBuf::new);
        let weft = self.weft.or(unused).map_or_else(build_release, Ok)?;
        let _guard = Guard::start(B::TESTBED)?;
        let testbed = Testbed::new(B::TESTBED, &weft)?;
        testbed.clear()?;
        self.options.measure(&testbed)
    }
}

/// Installs the programs that are missing, or says which could not be installed.
pub(crate) fn install(programs: &[Program]) -> Outcome<()> {
    setup::require(programs)
}

/// The program that an environment variable names. If it is not set, says that `what` is skipped.
pub(crate) fn peer_program(what: &str, variable: &str) -> Option<PathBuf> {
    let Some(program) = std::env::var_os(variable).map(PathBuf::from) else {
        println!("skipped: {what}; set {variable} to its program");
        return None;
    };
    // Some are started in another directory. A bare name is looked up in the search path.
    let absolute = std::path::absolute(&program).ok();
    Some(absolute.filter(|path| path.is_file()).unwrap_or(program))
}

/// Weave Net's `weaver`, as [`peer_program`] finds it.
pub(crate) fn weaver() -> Option<PathBuf> {
    peer_program(WEAVE_NET, lab::weaver::VARIABLE)
}

/// Parses the path of a binary, which must exist.
pub(crate) fn binary(path: &str) -> Outcome<PathBuf> {
    let path = std::path::absolute(path).map_err(|error| error.to_string())?;
    path.is_file()
        .then_some(path)
        .ok_or_else(|| "no such file".to_owned())
}

/// Parses a number from `min` to `max`.
pub(crate) fn between(min: u64, max: u64) -> RangedU64ValueParser {
    RangedU64ValueParser::new().range(min..=max)
}

/// Parses the options of one benchmark.
#[cfg(test)]
pub(crate) fn parse<B: Args>(arguments: &[&str]) -> Outcome<B> {
    let command = B::augment_args(clap::Command::new("bench").no_binary_name(true));
    let matches = command.try_get_matches_from(arguments);
    let options = matches.and_then(|matches| B::from_arg_matches(&matches));
    options.map_err(|error| error.to_string())
}
