//! Repository commands: `cargo xtask tidy|bpf|test|demo|dist|package|race|allocations|attaching|starts|upkeep|lookups|tunnels|crash|soak|fuzz|histories`.
//!
//! Depends on next to nothing but the standard library, so that it builds in seconds on a fresh clone.
//!
//! # Size
//!
//! Far past its plan, which was tidy and packaging: the race, the crash and soak ordeals, the fuzz driver
//! and the test suite are commands of the repository too, and share the stage on which hosts are laid out.
//! None of it is part of what is shipped. What they share with the kernel tests is in `lab`.
#![expect(clippy::print_stdout, reason = "a command line tool talks to its user")]

mod allocations;
mod attaching;
mod bench;
mod bpf;
mod chance;
mod crash;
mod demo;
mod dist;
mod docker;
mod engine;
mod findings;
mod fuzz;
mod histories;
mod kernels;
mod lookups;
mod options;
mod package;
mod promtool;
mod race;
mod reliability;
mod soak;
mod stage;
mod starts;
mod stopwatch;
mod suite;
mod tidy;
mod traffic;
mod tunnels;
mod upkeep;

use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask <command>

  demo [--keep | --remove] [--name WORD] [--weft PATH]
                       three hosts and their containers on this machine, explained step by step;
                       --keep leaves them running, --remove removes what was kept; demos with
                       different names can run at the same time
  dist [--weft PATH]   the release binary, stripped, and its symbols, in target/dist; fails above 13 MB
  package [--check] [--weft PATH] [--into DIRECTORY]
                       a package for Debian and Ubuntu and an image for Docker, of a static binary, in target/dist.
                       --check: lintian; installed, upgraded and purged in a fresh Debian 11; a second build is equal
  test [word]...       every test there is, or the test programs whose name contains a word, and only
                       those are built; ends with a summary and `N passed, N failed, N skipped`
  test --vm [--kernel VERSION]... [--script NAME] [--asleep SECONDS] [--weft PATH]
                       one script on this machine's kernel and on Debian's 5.10, 6.1, 6.12 and 6.18, which are
                       fetched and emulated: traffic, firewall, names, a killed daemon, clocks that jump,
                       sleep (for 30 s), snapshots; or on these versions only. If WEFT_PEER_WEAVER names the
                       original router's daemon, also both in one network by the kernel alone, on 6.1. There
                       the kernel's WireGuard is also a peer of `weft wg`, and originals are taken over. --script: only
                       that one of crates/xtask/src/kernels
  race [--rounds N] [--seconds N] [--only PART,...] [--check] [--write] [--weft PATH] [--weight N]
                       throughput, CPU cost and round trips beside the raw network, and beside the
                       original router if WEFT_PEER_WEAVER names its daemon. Parts: tcp, flows,
                       packets, many, relay, trips, paths (each encrypted one), mixed (to a Weft and to an
                       original at once), wireguard (beside what WEFT_PEER_WIREGUARD_GO,
                       WEFT_PEER_GOTATUN, WEFT_PEER_BORINGTUN and WEFT_PEER_NEBULA name), overhead (what
                       a packet costs besides its cipher; needs perf), fastdp (in clear, by the kernel). --check fails
                       if a goal is missed, or the engine it speaks of is absent;
                       --write puts the tables into docs/performance.md; --weft
                       measures that binary; --weight N gives the test N shares of a core beside
                       others, if the machine is not quiet
  allocations [--rounds N] [--count N] [--check] [--write] [--weft PATH]
                       addresses given out per second to 32 clients and the wait of one, beside the original
                       router if WEFT_PEER_WEAVER names its daemon
  attaching [--rounds N] [--count N] [--check] [--write] [--weft PATH] [--before PATH]
                       how long it takes to attach one container, and many at once, beside the `ip`
                       commands that do as much, and beside another binary of Weft
  starts [--rounds N] [--count N] [--check] [--write] [--weft PATH]
                       how long it takes until a Docker container runs its program, and until many do,
                       through the proxy and without, and through the original's if WEFT_PEER_WEAVER
                       names its daemon and WEFT_PEER_WAIT its `weavewait`
  upkeep [--containers N] [--check] [--write] [--weft PATH]
                       what a daemon costs that looks after many containers, a bridge that is deleted again
                       and again, and a container with 20,000 addresses of its own
  lookups [--rounds N] [--seconds N] [--names N] [--weight N] [--check] [--write] [--weft PATH]
                       answers to questions about names per second, CPU time and wait, beside dnsmasq, and
                       beside the original router if WEFT_PEER_WEAVER names its daemon
  tunnels [--minutes N] [--check] [--write] [--weft PATH]
                       what interfaces of `weft wg` bear: many peers, many allowed addresses, strangers who
                       flood them; memory beside wireguard-go, which WEFT_PEER_WIREGUARD_GO names. With
                       --minutes: traffic for so long, while both ends lose their keys again and again; one of
                       them is that wireguard-go, if it is named
  crash [--kills N] [--seed N] [--write] [--weft PATH]
                       kills daemons at random moments under traffic, measures how they come back, and
                       looks for what reset leaves; --write records it in docs/reliability.md
  profile [--seconds N] [--packets RATE] [--write] [--weft PATH] [--weight N]
                       where the CPU time of an encrypted TCP stream goes, by perf; --packets sends
                       small ones at a rate per second instead
  soak [--minutes N] [--seed N] [--write] [--weft PATH]
                       six peers, half of them originals if WEFT_PEER_WEAVER names their daemon, under
                       traffic and faults; nothing may be altered, leak or stay broken
  fuzz [--seconds N] [--write] [TARGET...]
                       the fuzz targets one after the other, ten minutes each unless told otherwise;
                       --write keeps what they found in fuzz/corpus
  histories [--million | --count N] [--seed N] [--write]
                       simulated histories from a new seed: so many of addresses, a tenth as many of the
                       mesh, a thousandth among liars; --write records the result in docs/reliability.md
  bpf                  compiles the programs that the kernel runs (bpf/), by clang-14
  tidy                 the architecture rules of ARCHITECTURE.md
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match words.as_slice() {
        ["demo", plan @ ..] => demo::run_demo(plan),
        ["dist", plan @ ..] => dist::run_dist(plan),
        ["package", plan @ ..] => package::run_package(plan),
        ["allocations", plan @ ..] => allocations::run_allocations(plan),
        ["attaching", plan @ ..] => attaching::run_attaching(plan),
        ["starts", plan @ ..] => starts::run_starts(plan),
        ["upkeep", plan @ ..] => upkeep::run_upkeep(plan),
        ["tunnels", plan @ ..] => tunnels::run_tunnels(plan),
        ["lookups", plan @ ..] => lookups::run_lookups(plan),
        ["crash", plan @ ..] => crash::run_crash(plan),
        ["soak", plan @ ..] => soak::run_soak(plan),
        ["fuzz", plan @ ..] => fuzz::run_fuzz(plan),
        ["histories", plan @ ..] => histories::run_histories(plan),
        ["race", plan @ ..] => race::run_race(plan),
        ["profile", plan @ ..] => race::profile::run_profile(plan),
        ["tidy"] => tidy::run(),
        ["bpf"] => bpf::run(),
        ["traffic", rest @ ..] => inside(traffic::run(rest)),
        ["probe", "agent", rest @ ..] => inside(soak::run_agent(rest)),
        ["probe", rest @ ..] => inside(crash::probe::run(rest)),
        ["test", "--vm", plan @ ..] => kernels::run_kernels(plan),
        ["test", only @ ..] => suite::run(only),
        ["help" | "--help" | "-h"] => {
            print!("{USAGE}");
            ExitCode::SUCCESS
        }
        _ => {
            eprint!("{USAGE}");
            ExitCode::from(2)
        }
    }
}

/// The end of a program that ran inside a namespace.
fn inside(result: Result<String, String>) -> ExitCode {
    match result {
        Ok(said) => {
            println!("{said}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
