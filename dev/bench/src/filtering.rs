//! `cargo xtask bench filtering`: what the rules of containers and the counting of flows cost, beside hosts that have only Docker's firewall.

use std::io::{self, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use clap::Args;
use lab::Outcome;
use lab::dockerd::Dockerd;
use lab::host::Host;
use lab::namespace::Namespace;
use lab::polling::{Stopwatch, try_for};
use lab::program::output;
use lab::setup::{self, Program};
use lab::testbed::{Testbed, cable};

use crate::frame::{Benchmark, between};
use crate::machine;
use crate::table::{Column, Comparison, Ratio, Table};

/// The containers with rules on the first host of a pair.
const CONTAINERS: usize = 100;
pub(crate) const TURN: Duration = Duration::from_millis(100);
const LIMIT: Duration = Duration::from_secs(30);
const STREAM_PORT: u16 = 5001;
const CONNECT_PORT: u16 = 5002;

/// Each kind of host, with the flags of its daemon.
const HOSTS: [(&str, &[&str]); 3] = [
    ("Docker's firewall", &[]),
    ("`--policy`", &["--policy"]),
    ("`--flows`", &["--flows"]),
];
const COLUMNS: &[Column] = &[
    Column::new("On one host, Gbit/s", 2).ratio(Ratio::Of("the throughput on one host")),
    Column::new("Between hosts, Gbit/s", 2).ratio(Ratio::Of("the throughput between hosts")),
    Column::new("New connections a second", 0).ratio(Ratio::Of("the rate of connections")),
    Column::new("Attach, ms", 1),
];
const COMPARISONS: [Comparison; 2] = [
    Comparison {
        words: "With policy to without",
        weft: HOSTS[1].0,
        other: HOSTS[0].0,
    },
    Comparison {
        words: "With flows to without",
        weft: HOSTS[2].0,
        other: HOSTS[0].0,
    },
];

#[derive(Args)]
pub(crate) struct Options {
    /// Rounds, each with one turn for each figure; the table shows their median
    #[arg(long, value_name = "N", default_value_t = 60, value_parser = between(1, 1000))]
    rounds: u64,
}

/// Two hosts with Docker Engine. The first has the server and many other containers, and each has a client.
struct Pair {
    streams: Vec<TcpStream>,
    clients: Vec<Namespace>,
    server: String,
    newcomer: Namespace,
    has_rules: bool,
    _idle: Vec<Namespace>,
    _engines: Vec<Dockerd>,
    hosts: [Host; 2],
}

/// Attaches a namespace under a name, and returns its address. Its rules differ from those of every other container.
fn attach(host: &Host, namespace: &Namespace, name: &str, has_rules: bool) -> Outcome<String> {
    let ingress = format!("{name}-peer:80 client:{STREAM_PORT}-{CONNECT_PORT}");
    let egress = format!("*.{name}.example.com:443 server:{STREAM_PORT}-{CONNECT_PORT}");
    let rules = ["--ingress", &ingress, "--egress", &egress];
    let rules = if has_rules { &rules[..] } else { &[] };
    let address = host.try_weft(&[&["attach", "--netns", namespace.name()], rules].concat())?;
    Ok(address.trim().to_owned())
}

impl Pair {
    fn start(testbed: &Testbed, row: usize) -> Outcome<Self> {
        let flags = HOSTS[row].1;
        let hosts = [
            testbed.host(&format!("a{row}"), 1)?,
            testbed.host(&format!("b{row}"), 2)?,
        ];
        cable(
            (&hosts[0], "192.168.77.1/24"),
            (&hosts[1], "192.168.77.2/24"),
        )?;
        let mut engines = Vec::new();
        for host in &hosts {
            engines.push(Dockerd::start_on(host, "172.17.0.1/16")?);
            output(&mut host.launch_command(
                &[flags, &["--plugin=false", "192.168.77.1", "192.168.77.2"]].concat(),
            ))?;
        }
        let has_rules = flags.contains(&"--policy");
        let add = |host: &Host, id: &str, name: &str| {
            let namespace = testbed.namespace(&format!("{row}{id}"))?;
            let address = attach(host, &namespace, name, has_rules)?;
            host.try_weft(&[
                "dns-add",
                "--netns",
                namespace.name(),
                "-h",
                &format!("{name}.weave.local"),
            ])?;
            Ok::<_, String>((namespace, address))
        };
        let (server, address) = add(&hosts[0], "server", "server")?;
        serve(&server).map_err(|error| error.to_string())?;
        let clients = vec![
            add(&hosts[0], "near", "client")?.0,
            add(&hosts[1], "far", "client")?.0,
        ];
        let connect = |client: &Namespace| {
            let connect = || TcpStream::connect((address.as_str(), STREAM_PORT));
            try_for("a connection", LIMIT, || {
                client.within(connect).map_err(|error| error.to_string())
            })
        };
        let idle = (2..CONTAINERS)
            .map(|number| format!("c{number}"))
            .map(|name| Ok(add(&hosts[0], &name, &name)?.0));
        Ok(Self {
            _idle: idle.chain([Ok(server)]).collect::<Outcome<_>>()?,
            streams: clients.iter().map(connect).collect::<Outcome<_>>()?,
            newcomer: testbed.namespace(&format!("{row}new"))?,
            clients,
            server: address,
            has_rules,
            _engines: engines,
            hosts,
        })
    }

    /// Returns a row of [`COLUMNS`].
    fn measure(&mut self) -> Outcome<Vec<f64>> {
        let mut sample = self
            .streams
            .iter_mut()
            .map(pour)
            .collect::<io::Result<Vec<_>>>()
            .map_err(|error| error.to_string())?;
        let rate = self.clients[1].within(|| connect_often(&self.server));
        sample.push(rate.map_err(|error| error.to_string())?);
        let time = Stopwatch::start();
        attach(&self.hosts[0], &self.newcomer, "new", self.has_rules)?;
        sample.push(time.elapsed().as_secs_f64() * 1e3);
        self.hosts[0].try_weft(&["detach", "--netns", self.newcomer.name()])?;
        // The removal of the rules must not fall into the next turn.
        std::thread::sleep(TURN);
        Ok(sample)
    }
}

/// Reads the streams on one port, and closes the connections on the other.
fn serve(namespace: &Namespace) -> io::Result<()> {
    let bind = |port| namespace.within(|| TcpListener::bind(("0.0.0.0", port)));
    let (streams, connections) = (bind(STREAM_PORT)?, bind(CONNECT_PORT)?);
    std::thread::spawn(move || {
        for stream in streams.incoming().flatten() {
            std::thread::spawn(move || {
                io::copy(
                    &mut io::BufReader::with_capacity(1 << 18, stream),
                    &mut io::sink(),
                )
            });
        }
    });
    std::thread::spawn(move || connections.incoming().for_each(drop));
    Ok(())
}

/// Sends for one turn, and returns the gigabits per second.
pub(crate) fn pour(stream: &mut TcpStream) -> io::Result<f64> {
    let (block, time, mut bytes) = (vec![0; 1 << 17], Stopwatch::start(), 0);
    while time.elapsed() < TURN {
        bytes += stream.write(&block)?;
    }
    Ok(bytes as f64 * 8e-9 / time.elapsed().as_secs_f64())
}

/// Makes one connection after the other for one turn, and returns their rate.
fn connect_often(server: &str) -> io::Result<f64> {
    let (time, mut count) = (Stopwatch::start(), 0_u32);
    while time.elapsed() < TURN {
        // The server closes first, so the client's ports are free again at once.
        io::copy(
            &mut TcpStream::connect((server, CONNECT_PORT))?,
            &mut io::sink(),
        )?;
        count += 1;
    }
    Ok(f64::from(count) / time.elapsed().as_secs_f64())
}

impl Benchmark for Options {
    const TESTBED: &str = "weft_filter";
    const PROGRAMS: &[&[Program]] = &[setup::FOR_DEMO, setup::DOCKER];

    fn measure(&self, testbed: &Testbed) -> Outcome<()> {
        let mut pairs = (0..HOSTS.len())
            .map(|row| Pair::start(testbed, row))
            .collect::<Outcome<Vec<_>>>()?;
        let mut table = Table::new(COLUMNS, &HOSTS.map(|host| host.0));
        for _ in 0..self.rounds {
            for (row, pair) in pairs.iter_mut().enumerate() {
                table.add(row, pair.measure()?);
            }
        }
        println!(
            "\n## Filtering\n\nHosts with Docker Engine and {CONTAINERS} containers, which have rules under `--policy`. One TCP connection at a time, \
             unencrypted, in alternating turns of {TURN:?}. Medians of {} rounds (lowest–highest), {}.\n\n{}",
            self.rounds,
            machine::describe(),
            table.render("host", &COMPARISONS),
        );
        Ok(())
    }
}
