//! Repository commands: `cargo xtask check|tidy|bpf|test|demo|dist|package|release|site|fuzz|bench`.
//!
//! Depends on next to nothing but the standard library, so that it builds in seconds on a fresh clone.
//! Benchmarks and long trials are in the crate `bench`, which is built only when `bench` is called.
#![expect(clippy::print_stdout, reason = "a command line tool talks to its user")]

mod architecture;
mod bench;
mod bpf;
mod check;
mod demo;
mod dist;
mod emulated;
mod fuzz;
mod kernels;
mod options;
mod package;
mod pins;
mod release;
mod site;
mod static_build;
mod suite;
mod tidy;

use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask <command>

  demo [--keep | --remove] [--name WORD] [--weft PATH]
                       three hosts and their containers on this machine, explained step by step;
                       --keep leaves them running, --remove removes what was kept; demos with
                       different names can run at the same time
  demo kubernetes [--name WORD] [--weft PATH]
                       a real Kubernetes cluster on this machine, with Weft as its pod network
  dist [--weft PATH]   the release binary, stripped, and its symbols, in target/dist; prints their sizes
  package [--check] [--weft PATH] [--into DIRECTORY]
                       a package for Debian and Ubuntu and an image for Docker, of a static binary, in target/dist.
                       --check: lintian; installed, upgraded and purged in a fresh Debian 11; a second build is equal
  release [--image REPOSITORY] [--tag vVERSION] [--check] [--amd64 PATH] [--arm64 PATH]
                       all files of a release for amd64 and arm64, in target/dist/release. --image: the image's
                       name in the manifests and the chart. --tag: fail unless the sources are ready for that tag.
                       --check: install each file and send traffic. --amd64, --arm64: use these static binaries
  release --update-pins
                       pin Debian's current packages in packaging/packages.lock
  site                 the manual as a web site with search, in target/site, built by mdBook
  check                formatting, tidy and Clippy
  test                 the quick tests: the crates' own, the command line, some of the simulator's seeds, and real
                       traffic through each tunnel and each main feature
  test --extended [--part core|docker|kubernetes|long]
                       one part of the other tests, or all parts but the long one
  test WORD...         the tests of the crates with these names, and for other words those whose name contains one
  test --kernel VERSION [WORD...]
                       the tests that need root, or those that the words select, in emulated machines with Debian's
                       kernel 5.10 (and nft 0.9.8), 6.1, 6.12 or 6.18
  test --compat [WORD...]
                       builds the previous release from git's history, and runs the tests that need it; also runs
                       its guide tests with this binary. Words select among these tests
  test --vm [--kernel VERSION]... [--script NAME] [--asleep SECONDS] [--weft PATH]
                       scripts on Debian's kernels 5.10, 6.1, 6.12 and 6.18, which are
                       fetched and emulated: the fast datapath, WireGuard, IPsec, clocks that jump,
                       sleep (for 30 s), snapshots; or on these versions only. If WEFT_PEER_WEAVER names
                       Weave Net's router, the scripts also mix both in one network (on 6.1) and migrate Weave Net
                       peers. The kernel's WireGuard is also a peer of `weft wg`. --script: only
                       that one of dev/xtask/src/kernels
  test --arm64 [--only unit|machine] [--weft PATH] [--peer PATH]
                       builds for arm64, runs the unit tests under qemu-user, and boots an emulated arm64 machine
                       that joins peers on this one; --weft is the static arm64 binary, --peer that of the peers
  bench NAME [OPTION]...
                       a benchmark or a long trial; without a name it lists them, and
                       `bench NAME --help` lists the options of one
  fuzz [--seconds N] [--write] [TARGET...]
                       the fuzz targets one after the other, ten minutes each unless told otherwise;
                       --write keeps what they found in fuzz/corpus
  bpf                  compiles the programs that the kernel runs (bpf/), by clang-14
  tidy                 the rules of ARCHITECTURE.md that no standard tool checks
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match words.as_slice() {
        ["demo", plan @ ..] => demo::run_demo(plan),
        ["dist", plan @ ..] => dist::run_dist(plan),
        ["package", plan @ ..] => package::run_package(plan),
        ["release", plan @ ..] => release::run(plan),
        ["fuzz", plan @ ..] => fuzz::run_fuzz(plan),
        ["bench", rest @ ..] => bench::run(rest),
        ["check"] => check::run(),
        ["site"] => site::run(),
        ["tidy"] => tidy::run(),
        ["bpf"] => bpf::run(),
        ["traffic", rest @ ..] => lab::generator::main(rest),
        ["help" | "--help" | "-h"] | ["test" | "check", "--help" | "-h"] => {
            print!("{USAGE}");
            ExitCode::SUCCESS
        }
        ["test", "--vm", plan @ ..] => kernels::run_kernels(plan),
        ["test", "--arm64", plan @ ..] => emulated::run_arm64(plan),
        ["test", only @ ..] => suite::run(only),
        _ => {
            eprint!("{USAGE}");
            ExitCode::from(2)
        }
    }
}
