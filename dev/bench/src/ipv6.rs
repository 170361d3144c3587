//! `cargo xtask bench ipv6`: TCP over IPv6 beside IPv4 between the same two containers.

use clap::Args;
use lab::Outcome;
use lab::host::Host;
use lab::namespace::Namespace;
use lab::polling::try_for;
use lab::program::{Running, output};
use lab::setup::{self, Program};
use lab::testbed::{Testbed, cable};

use crate::frame::{Benchmark, between};
use crate::machine;
use crate::table::{Column, Comparison, Ratio, Table};

/// The flag that gives the containers their IPv6 addresses.
pub(crate) const PREFIX: &str = "--ipv6-prefix=fd32::/96";
const LIMIT: std::time::Duration = std::time::Duration::from_secs(30);
/// Each family, with the server's address.
const FAMILIES: [(&str, &str); 2] = [("IPv4", "10.32.0.2"), ("IPv6", "fd32::a20:2")];

const COLUMNS: &[Column] = &[
    Column::new("Plain, Gbit/s", 2).ratio(Ratio::Of("the plain throughput")),
    Column::new("Encrypted, Gbit/s", 2).ratio(Ratio::Of("the encrypted throughput")),
];
const COMPARISON: Comparison = Comparison {
    words: "IPv6 to IPv4",
    weft: "IPv6",
    other: "IPv4",
};

#[derive(Args)]
pub(crate) struct Options {
    /// Rounds, each with one transfer for each family and network; the table shows their median
    #[arg(long, value_name = "N", default_value_t = 40, value_parser = between(1, 1000))]
    rounds: u64,
}

/// Two hosts with a container each, of which the second runs the server.
struct Pair {
    client: Namespace,
    _iperf: Running,
    _others: (Namespace, [Host; 2]),
}

impl Pair {
    fn start(testbed: &Testbed, name: &str, password: Option<&str>) -> Outcome<Self> {
        let [a, b] = [1, 2].map(|number| testbed.host(&format!("{name}{number}"), number));
        let (a, b) = (a?, b?);
        cable((&a, "192.168.77.1/24"), (&b, "192.168.77.2/24"))?;
        let [client, server] = [(&a, 1), (&b, 2)].map(|(host, number)| -> Outcome<Namespace> {
            host.set_password(password);
            output(&mut host.launch_command(&[PREFIX, "192.168.77.1"]))?;
            let container = testbed.namespace(&format!("{name}{number}-c"))?;
            host.try_weft(&[
                "attach",
                &format!("10.32.0.{number}/12"),
                "--netns",
                container.name(),
            ])?;
            Ok(container)
        });
        let (client, server) = (client?, server?);
        let iperf =
            Running::start(
                server
                    .entered("iperf3")
                    .args(["-s", "--logfile", "/dev/null"]),
            )?;
        Ok(Self {
            client,
            _iperf: iperf,
            _others: (server, [a, b]),
        })
    }

    /// Returns the gigabits per second of one transfer. It is short, so that both families meet the same speed of a shared core.
    fn transfer(&self, address: &str) -> Outcome<f64> {
        try_for("iperf3", LIMIT, || {
            let said = self
                .client
                .try_run("iperf3", &["-J", "-n", "256M", "-c", address])?;
            let report: serde_json::Value =
                serde_json::from_str(&said).map_err(|error| error.to_string())?;
            let rate = report["end"]["sum_received"]["bits_per_second"].as_f64();
            rate.map(|rate| rate / 1e9).ok_or(said)
        })
    }
}

impl Benchmark for Options {
    const TESTBED: &str = "weft_ipv6";
    const PROGRAMS: &[&[Program]] = &[setup::FOR_THROUGHPUT];

    fn measure(&self, testbed: &Testbed) -> Outcome<()> {
        let pairs = [
            Pair::start(testbed, "plain", None)?,
            Pair::start(testbed, "encrypted", Some(lab::PASSWORD))?,
        ];
        let mut table = Table::new(COLUMNS, &FAMILIES.map(|family| family.0));
        // Round 0 waits for the tunnels, and does not count.
        for round in 0..=self.rounds {
            let mut samples = [Vec::new(), Vec::new()];
            for pair in &pairs {
                for row in if round % 2 == 0 { [0, 1] } else { [1, 0] } {
                    samples[row].push(pair.transfer(FAMILIES[row].1)?);
                }
            }
            for (row, sample) in samples.into_iter().enumerate().filter(|_| round > 0) {
                table.add(row, sample);
            }
        }
        println!(
            "\n## IPv6\n\nOne `iperf3` stream moves 256 MiB. Medians of {} interleaved rounds (lowest–highest), {}.\n\n{}",
            self.rounds,
            machine::describe(),
            table.render("family", &[COMPARISON]),
        );
        Ok(())
    }
}
