//! `cargo xtask bench named-networks`: what a named network costs a Docker host, in the time to start a container and in the
//! CPU time of a daemon with idle ones.
//!
//! Starts on a bridge and on a named network alternate on one Docker Engine, so both meet the same firewall and the same load.

use std::io::Read;
use std::process::Command;
use std::thread;
use std::time::Duration;

use clap::Args;
use lab::Outcome;
use lab::dockerd::{BUSYBOX_IMAGE as IMAGE, Dockerd, PLUGIN_SOCKETS, remove_plugin_sockets};
use lab::host::Host;
use lab::polling::Stopwatch;
use lab::program::{finish, output, start};
use lab::setup::{self, Program};
use lab::testbed::Testbed;

use crate::figures::{Figure, cpu_seconds, figure, table};
use crate::frame::{Benchmark, between};
use crate::machine;

/// The daemon's flags for each comparison, and whether the host tracks many connections.
const CASES: [(&str, bool); 3] = [("", false), ("--policy", true), ("--flows", true)];
/// Makes the host track 100,000 UDP flows, to addresses of its own loopback interface.
const TRACK: &str = "echo 3600 >/proc/sys/net/netfilter/nf_conntrack_udp_timeout
    for host in 1 2 3 4; do for ((port = 20000; port < 45000; port++)); do echo >/dev/udp/127.0.1.$host/$port; done; done";
/// How long the idle daemon is watched: four of its periods for Docker.
const IDLE_TIME: Duration = Duration::from_secs(120);

#[derive(Args)]
pub(crate) struct Options {
    /// Starts on each network; the table shows their median
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = between(1, 1000))]
    starts: u64,
    /// Idle containers; 0 leaves that part out
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = between(0, 1000))]
    idle: u64,
}

impl Benchmark for Options {
    const TESTBED: &str = "weft_named";
    const PROGRAMS: &[&[Program]] = &[setup::FOR_DEMO, setup::DOCKER, setup::FOR_IMAGES];

    fn measure(&self, testbed: &Testbed) -> Outcome<()> {
        let mut figures = Vec::new();
        let mut version = String::new();
        for (number, (flag, is_busy)) in CASES.into_iter().enumerate() {
            let server = Server::start(testbed, &format!("h{number}"), flag)?;
            version = server.docker(&["version", "--format={{.Server.Version}}"])?;
            let mut case = "default settings".to_owned();
            if is_busy {
                server.host.namespace.try_run("bash", &["-ec", TRACK])?;
                case = format!("`{flag}`, 100,000 tracked connections");
            }
            figures.extend(server.compare_starts(&case, self.starts)?);
        }
        if self.idle > 0 {
            figures.push(Server::start(testbed, "idle", "")?.idle_cost(self.idle)?);
        }

        println!(
            "\n## Named networks\n\n`docker run` until the container's first output, as the median of {} starts on each network, \
             with Docker Engine {}, {}.\n\n{}",
            self.starts,
            version.trim(),
            machine::describe(),
            table(&figures),
        );
        Ok(())
    }
}

/// A host with Docker Engine, Weft, and the networks `local` and `named`.
struct Server {
    // Before the host, so that it stops before the host's processes are killed.
    engine: Dockerd,
    host: Host,
}

impl Server {
    fn start(testbed: &Testbed, name: &str, flag: &str) -> Outcome<Self> {
        let host = testbed.host(name, 1)?;
        let engine = Dockerd::start_on(&host, "172.21.5.1/24")?;
        let server = Self { engine, host };

        // All Engines of a machine share one directory of drivers.
        let mesh = server.host.namespace.name();
        let socket = format!("--plugin-mesh-socket={PLUGIN_SOCKETS}/{mesh}.sock");
        let mut launch = server.host.launch_command(&["--plugin-socket=", &socket]);
        launch.args(flag.split_whitespace());
        output(launch.env("DOCKER_HOST", server.engine.url()))?;

        let driver = format!("weft-{mesh}");
        server.docker(&["network", "create", "local"])?;
        server.docker(&[
            "network",
            "create",
            "-d",
            &driver,
            "--ipam-driver",
            &driver,
            "named",
        ])?;
        Ok(server)
    }

    fn client(&self, words: &[&str]) -> Command {
        let mut command = self.engine.client();
        command.args(words);
        command
    }

    fn docker(&self, words: &[&str]) -> Outcome<String> {
        output(&mut self.client(words))
    }

    fn compare_starts(&self, case: &str, count: u64) -> Outcome<Vec<Figure>> {
        // As on a real host, neither network is empty.
        let mut times = [("local", Vec::new()), ("named", Vec::new())];
        for (network, _) in &times {
            self.start_idle(network)?;
        }
        for _ in 0..count {
            for (network, times) in &mut times {
                times.push(self.time_start(network)?);
            }
        }

        let [bridge, named] = times.map(|(_, mut times)| {
            times.sort_by(f64::total_cmp);
            times[times.len() / 2]
        });
        println!("{case}: {bridge:.0} ms on a bridge, {named:.0} ms on a named network");
        Ok(vec![
            figure(format!("{case}: a start on a bridge"), bridge, "ms"),
            figure(format!("{case}: a start on a named network"), named, "ms"),
        ])
    }

    /// Returns the milliseconds until a container's program says something.
    fn time_start(&self, network: &str) -> Outcome<f64> {
        // What the last container's removal left to do is done by then.
        thread::sleep(Duration::from_millis(300));
        let time = Stopwatch::start();
        let mut client =
            start(&mut self.client(&["run", "--rm", "--network", network, IMAGE, "echo"]))?;
        let output = client.stdout.as_mut().ok_or("a client without output")?;
        let said = output.read_exact(&mut [0]);
        let millis = time.elapsed().as_secs_f64() * 1e3;
        finish(client, "docker run")?;
        said.map(|()| millis).map_err(|error| error.to_string())
    }

    fn start_idle(&self, network: &str) -> Outcome<String> {
        self.docker(&[
            "run",
            "--detach",
            "--network",
            network,
            IMAGE,
            "sleep",
            "86400",
        ])
    }

    fn idle_cost(&self, count: u64) -> Outcome<Figure> {
        for _ in 0..count {
            self.start_idle("named")?;
        }
        let pid = self
            .host
            .daemon_pid()
            .ok_or("no daemon is running")?
            .cast_unsigned();

        // What the starts left to do is done by then.
        thread::sleep(Duration::from_secs(15));
        let before = cpu_seconds(pid)?;
        thread::sleep(IDLE_TIME);
        let percent = (cpu_seconds(pid)? - before) / IDLE_TIME.as_secs_f64() * 100.0;
        Ok(figure(
            format!("the daemon with {count} idle containers"),
            percent,
            "% of a core",
        ))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.engine.remove_containers();
        remove_plugin_sockets(self.host.namespace.name());
    }
}
