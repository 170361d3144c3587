//! `cargo xtask bench report`: measures and writes all of `docs/performance.md` and its chart in one run.
//!
//! The measurements are those of the other benchmarks. The text of the page is `report/page.md.in`, in which each
//! `{name}` is replaced by a value.

mod chart;

use std::fs;
use std::path::Path;

use clap::Args;
use lab::Outcome;
use lab::program::output;
use lab::setup::{self, Program};
use lab::testbed::Testbed;

use crate::frame::{self, Benchmark, between};
use crate::meter::Meter;
use crate::table::{Comparison, Table};
use crate::throughput::typical::{self, Measured, THROUGHPUT};
use crate::throughput::{peers, under_load};
use crate::{attach, dns, idle_cost, ipam, machine, requests};

const TEMPLATE: &str = include_str!("report/page.md.in");
const PAGE: &str = "docs/performance.md";
const CHART: &str = "docs/images/throughput.svg";

/// Length of each TCP stream and of each run of dnsperf.
const SECONDS: u64 = 2;
/// Most rounds of the tables of the services.
const SHORT_ROUNDS_MAX: u64 = 3;
const ATTACHED_AT_ONCE: u64 = 50;
const ADDRESSES: u64 = 1000;
const DNS_NAMES: u64 = 1000;
const IDLE_CONTAINERS: u64 = 100;

/// An unmodified `weaver` does not start on a kernel without `dummy` interfaces.
const WEAVER_PATCH: &str = "\n  This kernel has no `dummy` interface type, so the router is built from source with one change: \
    it sets its\n  bridge's MTU with a temporary veth instead. Its forwarding code is unchanged.";

/// The names in the template, and their values.
type Values = Vec<(&'static str, String)>;

#[derive(Args)]
pub(crate) struct Options {
    /// Rounds of the tables of throughput and latency; the other tables have at most 3
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = between(1, 100))]
    rounds: u64,
    /// Replace docs/performance.md and docs/images/throughput.svg
    #[arg(long)]
    write: bool,
}

impl Benchmark for Options {
    const TESTBED: &str = "weft_report";
    const PROGRAMS: &[&[Program]] = &[
        setup::FOR_THROUGHPUT,
        setup::FOR_REDIS_REQUESTS,
        setup::FOR_DNS,
        setup::DOCKER,
        requests::PROGRAMS,
    ];

    fn measure(&self, testbed: &Testbed) -> Outcome<()> {
        let weaver = frame::weaver().ok_or("the report needs Weave Net")?;
        let wireguard_go = frame::peer_program("wireguard-go", "WEFT_PEER_WIREGUARD_GO");
        let wireguard_go = wireguard_go.ok_or("the report needs wireguard-go")?;
        let mut values = describe_programs(testbed, &weaver, &wireguard_go)?;
        let meter = Meter::new(Self::TESTBED, 1);
        let measured = typical::measure(testbed, &meter, self.rounds, SECONDS)?;
        values.extend(describe_throughput(&measured));
        testbed.clear()?;
        let [beside_peers, loaded] = under_load::for_report(testbed, &meter, self.rounds, SECONDS)?;
        values.extend(describe_one_core_each(&beside_peers, &loaded));
        let rounds = self.rounds.min(SHORT_ROUNDS_MAX);
        values.extend(measure_services(testbed, &meter, rounds)?);
        // This comes last, because it raises the weight of the testbed's control group.
        testbed.clear()?;
        let tables = requests::measure(testbed, Self::TESTBED, Some(&wireguard_go), self.rounds)?;
        values.push(("requests", tables));
        let numbers = [
            ("rounds", self.rounds),
            ("short_rounds", rounds),
            ("seconds", SECONDS),
            ("attached", ATTACHED_AT_ONCE),
            ("addresses", ADDRESSES),
            ("names", DNS_NAMES),
        ];
        values.extend(numbers.map(|(name, number)| (name, number.to_string())));
        let page = fill(TEMPLATE, &values);
        println!("\n{page}");
        if self.write {
            write(PAGE, &page)?;
            write(CHART, &chart::render(&bars(&measured)))?;
        }
        Ok(())
    }
}

/// The machine, and the versions of the measured programs.
fn describe_programs(testbed: &Testbed, weaver: &Path, wireguard_go: &Path) -> Outcome<Values> {
    let namespace = testbed.namespace("versions")?;
    let version = |program: &Path| -> Outcome<String> {
        let mut command = namespace.command(program);
        let text = output(command.arg("--version").env("CHECKPOINT_DISABLE", "1"))?;
        let version = text
            .lines()
            .next()
            .and_then(|line| line.split_whitespace().last());
        let version = version.map(|word| word.trim_start_matches('v').to_owned());
        version.ok_or_else(|| format!("{} prints no version", program.display()))
    };
    let has_dummy = namespace
        .try_ip(&["link", "add", "probe", "type", "dummy"])
        .is_ok();
    let patch = if has_dummy { "" } else { WEAVER_PATCH };
    Ok(vec![
        ("machine", machine::describe()),
        ("weft_version", version(testbed.weft())?),
        ("weaver_version", version(weaver)?),
        ("wireguard_go_version", version(wireguard_go)?),
        ("weaver_patch", patch.to_owned()),
    ])
}

fn describe_throughput(measured: &Measured) -> Values {
    vec![
        ("throughput", measured.table.render("Network", &[])),
        ("default_path", measured.default_path.to_owned()),
        ("counted", format!("{:.0}", measured.counted.median * 100.0)),
    ]
}

fn describe_one_core_each(beside_peers: &Table, loaded: &Table) -> Values {
    let comparison = Comparison {
        words: "",
        weft: under_load::WEFT,
        other: under_load::WIREGUARD_GO,
    };
    let ratio = |table: &Table, column| {
        table
            .ratio(&comparison, column)
            .expect("both were measured")
    };
    let times = |table, column| format!("{:.1}", ratio(table, column));
    let percent = |table, column| format!("{:.0}", ratio(table, column) * 100.0);

    vec![
        ("beside_peers", beside_peers.render("Network", &[])),
        ("stream_ratio", times(beside_peers, &peers::STREAM)),
        ("stream_cpu_percent", percent(beside_peers, &peers::CPU)),
        ("packets_ratio", times(beside_peers, &peers::SMALL_PACKETS)),
        ("requests_ratio", times(beside_peers, &peers::REQUESTS)),
        ("under_load", loaded.render("Network", &[])),
        ("load_percent", percent(loaded, &under_load::LOADED)),
        ("go_ratio", times(loaded, &under_load::THROUGHPUT)),
    ]
}

/// The tables of the services. Each is measured while no other's daemons run.
fn measure_services(testbed: &Testbed, meter: &Meter, rounds: u64) -> Outcome<Values> {
    testbed.clear()?;
    let dns = dns::for_report(testbed, meter, rounds, (SECONDS, DNS_NAMES))?;
    testbed.clear()?;
    let ipam = ipam::for_report(testbed, rounds, ADDRESSES)?;
    testbed.clear()?;
    let attach = attach::for_report(testbed, rounds, ATTACHED_AT_ONCE)?;
    testbed.clear()?;
    Ok(vec![
        ("dns", dns.render("Server", &[])),
        ("ipam", ipam.render("Daemon", &[])),
        ("attach", attach.render("Method", &[])),
        ("idle", idle_cost::for_report(testbed, IDLE_CONTAINERS)?),
    ])
}

fn bars(measured: &Measured) -> Vec<chart::Bar> {
    let bar = |name: &'static str| chart::Bar {
        name,
        gbits: measured
            .table
            .summary(name, &THROUGHPUT)
            .expect("it was measured"),
        is_weft: name.starts_with("Weft"),
    };
    typical::names().map(bar).into()
}

fn fill(template: &str, values: &[(&str, String)]) -> String {
    values
        .iter()
        .fold(template.to_owned(), |text, (name, value)| {
            text.replace(&format!("{{{name}}}"), value.trim_end())
        })
}

fn write(name: &str, text: &str) -> Outcome<()> {
    let file = lab::cargo::workspace_root().join(name);
    fs::create_dir_all(file.parent().expect("it is in docs/"))
        .and_then(|()| fs::write(&file, text))
        .map_err(|error| format!("{}: {error}", file.display()))?;
    println!("wrote {name}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_occurrence_of_a_name_is_replaced() {
        let values = [("a", "1\n".to_owned()), ("ab", "2".to_owned())];
        assert_eq!(fill("{a} {ab} {a}\n", &values), "1 2 1\n");
    }

    /// An edit of the page alone would be lost in the next run.
    #[test]
    fn the_page_has_the_text_of_the_template() {
        let page = fs::read_to_string(lab::cargo::workspace_root().join(PAGE)).unwrap();
        assert!(!page.contains('{'), "a name has no value");
        let mut rest = page.as_str();
        for text in TEMPLATE.split(['{', '}']).step_by(2) {
            let found = rest.split_once(text);
            rest = found
                .unwrap_or_else(|| panic!("{PAGE} differs from page.md.in at: {text}"))
                .1;
        }
        assert_eq!(rest, "");
    }
}
