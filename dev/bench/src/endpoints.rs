//! `cargo xtask bench endpoints`: the cost of listing many endpoints and of collecting them, beside another build of Weft.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use clap::Args;
use lab::Outcome;
use lab::host::Host;
use lab::polling::Stopwatch;
use lab::program::output;
use lab::setup::{self, Program};
use lab::testbed::Testbed;

use crate::figures::cpu_seconds;
use crate::frame::{Benchmark, between, binary};
use crate::machine;

/// How many listings one figure is the mean of. The kernel counts CPU time in steps of 10 ms.
const LISTINGS: u32 = 20;
/// The pause after the last endpoint was added, in which the daemon finishes its reconcile passes.
const SETTLE: Duration = Duration::from_secs(5);

#[derive(Args)]
pub(crate) struct Options {
    /// Endpoints, each in a namespace of its own
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = between(1, 1000))]
    count: u64,
    /// Also measure this binary, such as an earlier release
    #[arg(long, value_name = "PATH", value_parser = binary)]
    baseline: Option<PathBuf>,
}

impl Benchmark for Options {
    const TESTBED: &str = "weft_endpoints";
    const PROGRAMS: &[&[Program]] = &[setup::FOR_DNS];

    fn measure(&self, testbed: &Testbed) -> Outcome<()> {
        let baseline = self.baseline.as_deref().map(|path| ("baseline", path));
        let mut rows = String::new();
        for (name, program) in baseline.into_iter().chain([("Weft", testbed.weft())]) {
            let (listing_ms, gc_secs) = self.measure_one(testbed, name, program)?;
            rows += &format!("| {name} | {listing_ms:.0} | {gc_secs:.1} |\n");
        }
        println!(
            "\n## Endpoints\n\n\
             The daemon's CPU time for `GET /v1/endpoints` with {} endpoints (the mean of {LISTINGS}), and the time of one \
             `POST /v1/endpoints/gc` that deletes them all, {}.\n\n\
             | program | Listing, ms of CPU | Garbage collection, s |\n|---|---|---|\n{rows}",
            self.count,
            machine::describe(),
        );
        Ok(())
    }
}

impl Options {
    /// Returns the milliseconds of CPU time for one listing, and the seconds of the garbage collection.
    fn measure_one(&self, testbed: &Testbed, name: &str, program: &Path) -> Outcome<(f64, f64)> {
        let host = testbed.host(name, 1)?;
        host.set_program(program);
        output(&mut host.launch_command(&["--ipalloc-init", "consensus=1"]))?;
        let mut namespaces = Vec::new();
        for number in 0..self.count {
            let namespace = testbed.namespace(&format!("{name}{number}"))?;
            let id = format!(
                r#"{{"runtime": "bench", "network": "weave", "container": "c{number}", "interface": "eth0"}}"#
            );
            let netns = lab::netns::path(namespace.name());
            call(
                &host,
                "/add",
                Some(&format!(r#"{{"id": {id}, "netns": {netns:?}}}"#)),
            )?;
            namespaces.push(namespace);
        }
        thread::sleep(SETTLE);
        let pid = host
            .daemon_pid()
            .ok_or("the daemon has ended")?
            .cast_unsigned();
        let before = cpu_seconds(pid)?;
        for _ in 0..LISTINGS {
            expect_endpoints(&host, self.count)?;
        }
        let listing_ms = (cpu_seconds(pid)? - before) * 1e3 / f64::from(LISTINGS);
        let time = Stopwatch::start();
        call(
            &host,
            "/gc",
            Some(r#"{"runtime": "bench", "network": "weave", "keep": []}"#),
        )?;
        let gc_secs = time.elapsed().as_secs_f64();
        expect_endpoints(&host, 0)?;
        host.try_weft(&["stop"])?;
        Ok((listing_ms, gc_secs))
    }
}

fn expect_endpoints(host: &Host, count: u64) -> Outcome<()> {
    match call(host, "", None)?.matches("\"owner\"").count() as u64 {
        listed if listed == count => Ok(()),
        listed => Err(format!("{listed} endpoints are listed instead of {count}")),
    }
}

/// Sends a request below `/v1/endpoints`. One with a body is a POST.
fn call(host: &Host, path: &str, body: Option<&str>) -> Outcome<String> {
    let mut curl = lab::program::command("curl");
    curl.args(["--silent", "--show-error", "--fail", "--unix-socket"]);
    curl.arg(host.path("run/weft.sock"));
    if let Some(body) = body {
        curl.args(["--header", "Content-Type: application/json", "--data", body]);
    }
    output(curl.arg(format!("http://localhost/v1/endpoints{path}")))
}
