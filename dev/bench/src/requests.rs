//! `cargo xtask bench requests`: requests between Docker containers on two hosts, over a named network of Weft, and over Docker's
//! bridges joined by wireguard-go or VXLAN.
//!
//! Each way has its own two hosts with Docker Engine, and so with its firewall. Weft's daemons have the CPU weight of `weft.service`.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use lab::Outcome;
use lab::dockerd::{BUSYBOX_IMAGE, Dockerd, PLUGIN_SOCKETS, remove_plugin_sockets};
use lab::host::Host;
use lab::polling::try_for;
use lab::program::output;
use lab::setup::{self, Program, program};
use lab::testbed::{Testbed, cable};

use crate::frame::{Benchmark, between, peer_program};
use crate::machine;
use crate::meter::{Meter, WEIGHT_MAX, busy_seconds};
use crate::table::{Column, Table};

pub(crate) const PROGRAMS: &[Program] = &[
    program("wrk", "wrk"),
    program("wg", "wireguard-tools"),
    program("nginx", "nginx-light"),
    program("redis-server", "redis-server"),
    program("redis-benchmark", "redis-tools"),
    program("pg_createcluster", "postgresql"),
];

/// The hosts' addresses.
const UNDERLAY: [&str; 2] = ["192.168.77.1", "192.168.77.2"];
/// The containers run this machine's programs.
const OPTIONS: &str = "-d --log-driver none --stop-timeout 0 --tmpfs /data -w /data -e LC_ALL=C \
    -v /usr:/usr:ro -v /lib:/lib:ro -v /lib64:/lib64:ro -v /etc/passwd:/etc/passwd:ro -v /etc/group:/etc/group:ro";
const FIND_POSTGRES: &str = "PATH=$(ls -d /usr/lib/postgresql/*/bin | sort -V | tail -n 1):$PATH";

const START_SERVERS: &str = r#"chmod 777 /data; redis-server --save "" --protected-mode no --daemonize yes --pidfile ""
head -c 200 /dev/zero >small; head -c 1000000 /dev/zero >large
echo "user root; pid /data/pid; events {} http { access_log off; keepalive_requests 1000000; open_file_cache max=2;
    $(printf "%s_temp_path /data;" client_body proxy fastcgi uwsgi scgi) server { root /data; } }" >nginx.conf
nginx -e /data/log -c /data/nginx.conf"#;
const START_POSTGRES: &str = r#"initdb -N -A trust /data/postgres; echo host all all all trust >>/data/postgres/pg_hba.conf
pg_ctl -D /data/postgres -l /data/postgres.log -o "-h 0.0.0.0 -k /data" start; pgbench -h /data -i postgres"#;

const COLUMNS: [Column; 6] = [
    Column::new("Redis, 1 client", 0),
    Column::new("Redis, 50", 0),
    Column::new("HTTP, kept alive", 0),
    Column::new("HTTP, new connections", 0),
    Column::new("pgbench", 0),
    Column::new("HTTP, 1 MB", 0),
];
/// For each column, the command that sends requests to `$0`, and prints their number.
const LOADS: [&str; 6] = [
    "redis-benchmark -q -t set -c 1 -n 15000 -h $0 >/dev/null; echo 15000",
    "redis-benchmark -q -t set -c 50 -n 75000 -h $0 >/dev/null; echo 75000",
    r#"wrk -t1 -c50 -d2 http://$0:80/small | sed -n "s/ requests in.*//p""#,
    r#"wrk -t1 -c50 -d2 -H "Connection: close" http://$0:80/small | sed -n "s/ requests in.*//p""#,
    r#"pgbench -h $0 -U postgres -n -S -c 10 -T 2 postgres | sed -n "s/.*actually processed: //p""#,
    r#"wrk -t1 -c10 -d2 http://$0:80/large | sed -n "s/ requests in.*//p""#,
];

#[derive(Args)]
pub(crate) struct Options {
    /// Runs of each load on each way; the tables show their median
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = between(1, 100))]
    rounds: u64,
}

impl Benchmark for Options {
    const TESTBED: &str = "weft_requests";
    const PROGRAMS: &[&[Program]] = &[setup::FOR_DEMO, setup::DOCKER, PROGRAMS];

    fn measure(&self, testbed: &Testbed) -> Outcome<()> {
        let wireguard_go = peer_program("wireguard-go", "WEFT_PEER_WIREGUARD_GO");
        let tables = measure(testbed, Self::TESTBED, wireguard_go.as_deref(), self.rounds)?;
        let (rounds, machine) = (self.rounds, machine::describe());
        println!("\n## Requests\n\nMedians of {rounds} rounds, on {machine}.\n\n{tables}");
        Ok(())
    }
}

/// How two hosts' containers are connected.
#[derive(Clone, Copy)]
enum Way<'a> {
    Weft { is_encrypted: bool },
    WireguardGo(&'a Path),
    Vxlan,
}

impl Way<'_> {
    const fn name(self) -> &'static str {
        match self {
            Self::Weft { is_encrypted: true } => "Weft, encrypted",
            Self::Weft { .. } => "Weft, unencrypted",
            Self::WireguardGo(_) => "wireguard-go",
            Self::Vxlan => "VXLAN",
        }
    }
}

/// A host with Docker Engine, and the container `end` on its network `shop`.
struct Side {
    // Before the host, so that it stops before the host's processes are killed.
    engine: Dockerd,
    host: Host,
}

impl Drop for Side {
    fn drop(&mut self) {
        self.engine.remove_containers();
        remove_plugin_sockets(self.host.namespace.name());
    }
}

/// Returns the tables of requests a second and of CPU time. `name` is that of the testbed.
pub(crate) fn measure(
    testbed: &Testbed,
    name: &str,
    wireguard_go: Option<&Path>,
    rounds: u64,
) -> Outcome<String> {
    let ways = [
        Some(Way::Weft { is_encrypted: true }),
        wireguard_go.map(Way::WireguardGo),
        Some(Way::Weft {
            is_encrypted: false,
        }),
        Some(Way::Vxlan),
    ];
    let ways = Vec::from_iter(ways.into_iter().flatten());
    let services = Meter::new(name, WEIGHT_MAX);
    let mut pairs = Vec::new();
    for (number, way) in ways.iter().enumerate() {
        pairs.push(build(testbed, &services, number, *way)?);
    }

    let names = Vec::from_iter(ways.iter().map(|way| way.name()));
    let [mut rates, mut costs] = [(); 2].map(|()| Table::new(&COLUMNS, &names));
    for _ in 0..rounds {
        let mut samples = vec![(Vec::new(), Vec::new()); pairs.len()];
        for load in LOADS {
            for (([client, _], server), (rates, costs)) in pairs.iter().zip(&mut samples) {
                let (rate, cost) = client.send(load, server)?;
                rates.push(rate);
                costs.push(cost);
            }
        }
        for (row, (rate, cost)) in samples.into_iter().enumerate() {
            rates.add(row, rate);
            costs.add(row, cost);
        }
    }
    Ok(format!(
        "{}\n{}",
        rates.render("Requests a second", &[]),
        costs.render("CPU µs for each request", &[])
    ))
}

/// Returns the client's and the server's side of a way, and the server's address.
fn build(
    testbed: &Testbed,
    services: &Meter,
    number: usize,
    way: Way<'_>,
) -> Outcome<([Side; 2], String)> {
    let start = |own: usize| -> Outcome<Side> {
        let host = testbed.host(&format!("w{number}h{own}"), own + 1)?;
        let engine = Dockerd::start_on(&host, "172.21.5.1/24")?;
        host.set_environment("DOCKER_HOST", &engine.url());
        Ok(Side { engine, host })
    };
    let sides = [start(0)?, start(1)?];
    let [first, second] = UNDERLAY.map(|address| format!("{address}/24"));
    cable((&sides[0].host, &first), (&sides[1].host, &second))?;
    for (own, side) in sides.iter().enumerate() {
        side.join(way, own, services)?;
    }
    for side in &sides {
        side.run(&format!(
            "docker run {OPTIONS} --name end --network shop {BUSYBOX_IMAGE} sleep 100000"
        ))?;
    }

    let [client, server] = &sides;
    server.exec("root", START_SERVERS, "")?;
    server.exec("postgres", START_POSTGRES, "")?;
    let address =
        server.run("docker inspect -f '{{.NetworkSettings.Networks.shop.IPAddress}}' end")?;
    let address = address.trim().to_owned();
    try_for(way.name(), Duration::from_secs(60), || {
        client.exec("root", "redis-cli -h $0 ping", &address)
    })?;
    Ok((sides, address))
}

impl Side {
    fn run(&self, script: &str) -> Outcome<String> {
        let answer = self.host.shell(script);
        match answer.code {
            0 => Ok(answer.out),
            _ => Err(format!("{script}: {}{}", answer.out, answer.err)),
        }
    }

    /// Runs a script without single quotes in the container.
    fn exec(&self, user: &str, script: &str, argument: &str) -> Outcome<String> {
        self.run(&format!(
            "docker exec -u $(id -u {user}) end sh -ec '{FIND_POSTGRES}\n{script}' '{argument}'"
        ))
    }

    /// Creates the network `shop` on the host with this index.
    fn join(&self, way: Way<'_>, own: usize, services: &Meter) -> Outcome<()> {
        let (other, space) = (1 - own, self.host.namespace.name());
        let (here, there) = (UNDERLAY[own], UNDERLAY[other]);
        let bridge = |mtu: u32| {
            let option = "-o com.docker.network";
            format!(
                "docker network create shop {option}.bridge.name=shop {option}.driver.mtu={mtu} {option}.bridge.enable_ip_masquerade=false"
            )
        };

        let script = match way {
            Way::Weft { is_encrypted } => {
                self.host.set_password(is_encrypted.then_some(lab::PASSWORD));
                // All Engines of a machine share one directory of drivers.
                let socket = format!("--plugin-mesh-socket={PLUGIN_SOCKETS}/{space}.sock");
                let peers = if own == 0 { &[][..] } else { &[there] };
                let launch = self.host.launch_command(&[&["--plugin-socket=", &socket], peers].concat());
                output(&mut services.inside("services", space, &launch))?;
                format!("docker network create -d weft-{space} --ipam-driver weft-{space} shop")
            }
            Way::WireguardGo(program) => format!(
                "{} --subnet 10.99.{own}.0/24
                key() {{ printf %032d $((1010 * ($1 + 1))) | base64; }}
                {} wgrequests{own} </dev/null >/dev/null 2>&1
                key {own} | wg set wgrequests{own} listen-port 51820 private-key /dev/stdin \
                    peer $(key {other} | wg pubkey) endpoint {there}:51820 allowed-ips 10.99.{other}.0/24
                ip link set wgrequests{own} up; ip route add 10.99.{other}.0/24 dev wgrequests{own}
                iptables -I DOCKER-USER -i wgrequests{own} -j ACCEPT",
                bridge(1420),
                program.display()
            ),
            Way::Vxlan => format!(
                "{} --subnet 10.99.0.0/16 --ip-range 10.99.{own}.0/24 --gateway 10.99.{own}.1
                ip link add tunnel up mtu 1450 master shop type vxlan id 1 local {here} remote {there} dstport 4789 dev eth0",
                bridge(1450)
            ),
        };
        self.run(&script).map(drop)
    }

    /// Runs a load, and returns its requests a second, and the machine's CPU time for each in microseconds.
    fn send(&self, load: &str, server: &str) -> Outcome<(f64, f64)> {
        // The marks are read inside the container, so that the cost of `docker exec` does not count.
        let mark = "cat /proc/uptime; head -n 1 /proc/stat";
        let text = self.exec("root", &format!("{mark}; {load}; {mark}"), server)?;
        let first_number = |line: &str| {
            let number = line
                .split_whitespace()
                .next()
                .and_then(|word| word.parse::<f64>().ok());
            number
                .filter(|number| *number > 0.0)
                .ok_or_else(|| format!("{load}: {text}"))
        };

        let [began, before, count, ended, after] = Vec::from_iter(text.lines())[..] else {
            return Err(format!("{load}: {text}"));
        };
        let count = first_number(count)?;
        let seconds = first_number(ended)? - first_number(began)?;
        let cpu_seconds = busy_seconds(after) - busy_seconds(before);
        Ok((count / seconds, cpu_seconds * 1e6 / count))
    }
}
