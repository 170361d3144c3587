//! `cargo xtask bench cni`: the time of CNI's ADD plus DEL, beside the reference plugins `bridge` and `host-local`.

use clap::Args;
use lab::Outcome;
use lab::bundle::{CNI_PLUGINS, CONTAINERD};
use lab::cni::{self, Attachment, Plugins};
use lab::host::Host;
use lab::polling::Stopwatch;
use lab::program::output;
use lab::setup::{self, Program};
use lab::testbed::Testbed;

use crate::frame::{Benchmark, between};
use crate::machine;
use crate::table::{Column, Comparison, Ratio, Table};

const REFERENCE: &str = "`bridge` with `host-local`";
const WEFT: &str = "Weft";

const COLUMNS: &[Column] = &[
    Column::new("One container, ms", 1).ratio(Ratio::Of("the time for one")),
    Column::new("All at once, ms", 0).ratio(Ratio::Of("the time for all at once")),
];

const COMPARISONS: [Comparison; 1] = [Comparison {
    words: "Weft to the reference plugins",
    weft: WEFT,
    other: REFERENCE,
}];

#[derive(Args)]
pub(crate) struct Options {
    /// Rounds; the table shows their median
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = between(1, 100))]
    rounds: u64,
    /// Containers that are added at once
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = between(2, 250))]
    count: u64,
}

/// A plugin with its configuration, on a host of its own.
struct Network {
    plugins: Plugins,
    plugin: &'static str,
    configuration: String,
}

impl Benchmark for Options {
    const TESTBED: &str = "weft_cni";
    const PROGRAMS: &[&[Program]] = &[setup::FOR_DEMO];

    fn measure(&self, testbed: &Testbed) -> Outcome<()> {
        let (reference, weft) = (testbed.host("reference", 1)?, testbed.host("weft", 1)?);
        let networks = networks(&reference, &weft)?;
        let mut table = Table::new(COLUMNS, &[REFERENCE, WEFT]);
        for round in 1..=self.rounds {
            for (row, network) in networks.iter().enumerate() {
                let namespaces =
                    (0..self.count).map(|number| testbed.namespace(&format!("c{number}")));
                let namespaces = namespaces.collect::<Outcome<Vec<_>>>()?;
                let attachments =
                    Vec::from_iter(namespaces.iter().zip(1_u64..).map(|(namespace, number)| {
                        Attachment {
                            container: format!(
                                "{:016x}",
                                number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
                            )
                            .repeat(4),
                            netns: lab::netns::path(namespace.name()),
                        }
                    }));
                let singly = attachments
                    .chunks(1)
                    .take(20)
                    .map(|one| network.add_and_delete(one));
                let mut singly = singly.collect::<Outcome<Vec<_>>>()?;
                singly.sort_by(f64::total_cmp);
                let (one, many) = (
                    singly[singly.len() / 2],
                    network.add_and_delete(&attachments)?,
                );
                println!(
                    "round {round} of {}: {}: one {one:.1} ms, all {many:.0} ms",
                    self.rounds, network.plugin
                );
                table.add(row, vec![one, many]);
            }
        }
        println!(
            "\n## CNI\n\n\
             ADD and then DEL, of one container and of {} at once. Both networks give the container a default route through \
             the host. Medians of {} interleaved rounds (lowest–highest), {}.\n\n{}",
            self.count,
            self.rounds,
            machine::describe(),
            table.render("plugin", &COMPARISONS),
        );
        Ok(())
    }
}

fn networks(reference: &Host, weft: &Host) -> Outcome<[Network; 2]> {
    let bundle = CONTAINERD
        .ensure()?
        .ok_or_else(|| format!("missing: {}", CONTAINERD.wanted()))?;
    output(&mut weft.launch_command(&["--ipalloc-init", "consensus=1"]))?;
    let ipam = format!(
        r#"{{"type": "host-local", "subnet": "10.32.0.0/12", "dataDir": {:?}}}"#,
        reference.path("leases")
    );
    let bridge = format!(r#""isDefaultGateway": true, "hairpinMode": true, "ipam": {ipam}"#);
    let network = |host, plugin, keys: &str| {
        Ok::<_, String>(Network {
            plugins: Plugins::new(host, Some(bundle.join(CNI_PLUGINS)))?,
            plugin,
            configuration: format!(
                r#"{{"cniVersion": "1.0.0", "name": "bench", "type": "{plugin}", {keys}}}"#
            ),
        })
    };
    Ok([
        network(reference, "bridge", &bridge)?,
        network(weft, "weave-net", r#""hairpinMode": true"#)?,
    ])
}

impl Network {
    /// Returns the milliseconds that it takes to add these containers at once, and then to delete them at once.
    fn add_and_delete(&self, attachments: &[Attachment]) -> Outcome<f64> {
        let time = Stopwatch::start();
        for operation in ["ADD", "DEL"] {
            let started = attachments.iter().map(|attachment| {
                let mut command = self
                    .plugins
                    .command(self.plugin, operation, Some(attachment));
                cni::start(&mut command, &self.configuration)
            });
            for child in started.collect::<Outcome<Vec<_>>>()? {
                let output = child
                    .wait_with_output()
                    .map_err(|error| error.to_string())?;
                if !output.status.success() {
                    return Err(format!(
                        "{} {operation}: {}",
                        self.plugin,
                        lab::program::text(&output.stdout)
                    ));
                }
            }
        }
        Ok(time.elapsed().as_secs_f64() * 1e3)
    }
}
