//! `cargo xtask bench attach`: how long it takes to attach a container, beside the `ip` commands that do the
//! same to the kernel, and beside another binary of Weft.
//!
//! The commands are those one would type: make the pair, move one end into the namespace, plug the other
//! into the bridge, an address, both ends up, the route for multicast. Weft finds a free address besides,
//! writes it to disk, guards against other subnets' multicast, and waits until packets get through.

use std::path::PathBuf;
use std::process::Command;

use clap::Args;
use lab::host::Host;
use lab::namespace::Namespace;
use lab::polling::Stopwatch;
use lab::program::output;
use lab::setup::{self, Program};
use lab::testbed::Testbed;
use lab::{Outcome, generator};

use crate::frame::{Benchmark, between, binary};
use crate::machine;
use crate::table::{Column, Comparison, Ratio, Table};

const IP: &str = "`ip` commands";
const WEFT: &str = "Weft";
const WITH_IPV6: &str = "Weft with IPv6";
const BEFORE: &str = "weft before";

const COLUMNS: &[Column] = &[
    Column::new("One container, ms", 1).ratio(Ratio::Of("the time for one")),
    Column::new("All at once, ms", 0).ratio(Ratio::Of("the time for all at once")),
];

const COMPARISONS: [Comparison; 3] = [
    Comparison {
        words: "Weft to the `ip` commands",
        weft: WEFT,
        other: IP,
    },
    Comparison {
        words: "Weft to the --before binary",
        weft: WEFT,
        other: BEFORE,
    },
    Comparison {
        words: "Weft with IPv6 to Weft without",
        weft: WITH_IPV6,
        other: WEFT,
    },
];

#[derive(Args)]
pub(crate) struct Options {
    /// Rounds; the table shows their median
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = between(1, 100))]
    rounds: u64,
    /// Containers that are attached at once
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = between(2, 250))]
    count: u64,
    /// Measure a second Weft binary in the same rounds
    #[arg(long, value_name = "PATH", value_parser = binary)]
    before: Option<PathBuf>,
    /// Also measure Weft with an IPv6 prefix
    #[arg(long)]
    ipv6: bool,
}

impl Benchmark for Options {
    const TESTBED: &str = "weft_attach";
    const PROGRAMS: &[&[Program]] = &[setup::FOR_DEMO];

    fn measure(&self, testbed: &Testbed) -> Outcome<()> {
        let table = self.table(testbed)?;
        println!(
            "\n## Attaching containers\n\n\
             Namespaces are attached with any free address by one `weft attach` each, then {} at once by one client. \
             The seven `ip` commands do as much to the kernel, one after another for each namespace. \
             Medians of {} interleaved rounds (lowest–highest), {}.\n\n{}",
            self.count,
            self.rounds,
            machine::describe(),
            table.render("method", &COMPARISONS),
        );
        Ok(())
    }
}

/// The table of the performance report, with `count` containers at once.
pub(crate) fn for_report(testbed: &Testbed, rounds: u64, count: u64) -> Outcome<Table> {
    Options {
        rounds,
        count,
        before: None,
        ipv6: false,
    }
    .table(testbed)
}

impl Options {
    fn table(&self, testbed: &Testbed) -> Outcome<Table> {
        let mut rows = vec![
            (IP, testbed.host("ip", 1)?),
            (WEFT, testbed.host("weft", 1)?),
        ];
        if let Some(before) = &self.before {
            let host = testbed.host("before", 1)?;
            host.set_program(before);
            rows.push((BEFORE, host));
        }
        if self.ipv6 {
            rows.push((WITH_IPV6, testbed.host("ipv6", 1)?));
        }
        let bridged = &rows[0].1.namespace;
        bridged.try_ip(&["link", "add", "weave", "type", "bridge"])?;
        bridged.try_ip(&["link", "set", "weave", "up"])?;
        for (name, host) in &rows[1..] {
            let prefix = (*name == WITH_IPV6).then_some(crate::ipv6::PREFIX);
            output(
                host.launch_command(&["--ipalloc-init", "consensus=1"])
                    .args(prefix),
            )?;
        }
        let names: Vec<_> = rows.iter().map(|(name, _)| *name).collect();
        let mut table = Table::new(COLUMNS, &names);
        for round in 1..=self.rounds {
            for (row, (name, host)) in rows.iter().enumerate() {
                let attacher = Attacher {
                    testbed,
                    host,
                    has_weft: *name != IP,
                };
                let one = attacher.one_after_another(self.count / 5 + 1)? * 1e3;
                let many = attacher.at_once(self.count)? * 1e3;
                println!(
                    "round {round} of {}: {name}: one {one:.1} ms, {} at once {many:.0} ms",
                    self.rounds, self.count
                );
                table.add(row, vec![one, many]);
            }
        }
        Ok(table)
    }
}

/// Attaches containers to one host, by its daemon or by `ip`.
struct Attacher<'a> {
    testbed: &'a Testbed,
    host: &'a Host,
    has_weft: bool,
}

impl Attacher<'_> {
    /// How the names of its containers begin; a number follows.
    fn prefix(&self) -> String {
        format!("{}-c", self.host.name())
    }

    fn containers(&self, count: u64) -> Outcome<Vec<Namespace>> {
        let names = (0..count).map(|number| format!("{}{number}", self.prefix()));
        names.map(|name| self.testbed.namespace(&name)).collect()
    }

    /// Median seconds of one attachment.
    fn one_after_another(&self, count: u64) -> Outcome<f64> {
        let mut times = Vec::new();
        for (number, container) in self.containers(count)?.iter().enumerate() {
            let time = Stopwatch::start();
            if self.has_weft {
                self.host
                    .try_weft(&["attach", "--netns", container.name()])?;
            } else {
                attach_by_ip(self.host.namespace.name(), container.name(), number)?;
            }
            times.push(time.elapsed().as_secs_f64());
        }
        times.sort_by(f64::total_cmp);
        Ok(times[times.len() / 2])
    }

    /// Seconds until many that were asked for at once are attached.
    fn at_once(&self, count: u64) -> Outcome<f64> {
        let (host, containers) = (&self.host.namespace, self.containers(count)?);
        if self.has_weft {
            let prefix = self.testbed.full_name(&self.prefix());
            let socket = self.host.path("run/weft.sock").display().to_string();
            let arguments = ["attachments", &socket, &prefix, &count.to_string()];
            let [seconds] =
                generator::numbers(&output(&mut generator::command(host, &arguments))?)?;
            return Ok(seconds);
        }
        let time = Stopwatch::start();
        std::thread::scope(|scope| {
            let running: Vec<_> = (containers.iter().enumerate())
                .map(|(number, container)| {
                    scope.spawn(move || attach_by_ip(host.name(), container.name(), number))
                })
                .collect();
            let mut ended = running.into_iter().map(|thread| thread.join());
            ended.try_for_each(|end| end.expect("no panic"))
        })?;
        Ok(time.elapsed().as_secs_f64())
    }
}

fn attach_by_ip(host: &str, container: &str, number: usize) -> Outcome<()> {
    let (near, far) = (format!("near{number}"), format!("far{number}"));
    let address = format!("10.32.0.{}/12", number + 1);
    for words in [
        &[
            "-n", host, "link", "add", &near, "type", "veth", "peer", "name", &far,
        ][..],
        &["-n", host, "link", "set", &far, "netns", container],
        &["-n", host, "link", "set", &near, "master", "weave"],
        &["-n", container, "address", "add", &address, "dev", &far],
        &["-n", host, "link", "set", &near, "up"],
        &["-n", container, "link", "set", &far, "up"],
        &["-n", container, "route", "add", "224.0.0.0/4", "dev", &far],
    ] {
        // Not `Namespace::try_ip`, whose changed search path makes a process slower to start.
        output(Command::new("ip").args(words))?;
    }
    Ok(())
}
