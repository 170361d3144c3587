//! `cargo xtask bench publish`: a port of `weft publish` beside nginx's `stream` proxy over wireguard-go, and the connections that it
//! loses while replicas are replaced or their host dies.
//!
//! ```text
//!   client ── 192.168.78.0/24 ── entry ── 192.168.77.0/24 ── home, spare: nginx in containers
//! ```
//!
//! All three servers run Docker, and so have its firewall.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use clap::Args;
use lab::dockerd::{Dockerd, PLUGIN_SOCKETS, remove_plugin_sockets};
use lab::host::Host;
use lab::polling::{Stopwatch, try_for};
use lab::program::output;
use lab::setup::{self, Program, program};
use lab::testbed::Testbed;
use lab::{Outcome, image};

use crate::figures::{Figure, figure, table};
use crate::frame::{Benchmark, between, peer_program};
use crate::machine;
use crate::meter::{Meter, WEIGHT_MAX};

/// The entry host's address on the client's link.
const ENTRANCE: &str = "192.168.78.1";
const WEFT_PORT: u16 = 8000;
const PROXY_PORT: u16 = 9000;
const STREAM_MODULE: &str = "/usr/lib/nginx/modules/ngx_stream_module.so";
/// The options of a replica that gets traffic only while it answers.
const REPLICA: &str = "--network name=shop,alias=web --stop-signal SIGQUIT --label weft.dns.require-healthy=true \
    --health-interval 1s --health-cmd 'busybox wget -qO- http://127.0.0.1/'";
/// The pause between two requests of the client that counts failures, how long one may take, and from when it is slow.
const PROBE_PAUSE: Duration = Duration::from_millis(10);
const PROBE_TIME: Duration = Duration::from_secs(3);
const SLOW: Duration = Duration::from_millis(500);

#[derive(Args)]
pub(crate) struct Options {
    /// Runs of wrk on each way; the table shows their median
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = between(1, 100))]
    rounds: u64,
}

/// A host with Docker Engine, Weft and the network `shop`.
struct Server {
    // Before the host, so that it stops before the host's processes are killed.
    engine: Dockerd,
    host: Host,
}

/// A request, with its times since the client's start.
struct Request {
    began: Duration,
    ended: Duration,
    has_failed: bool,
}

impl Request {
    fn is_slow(&self) -> bool {
        self.ended > self.began + SLOW
    }
}

impl Benchmark for Options {
    const TESTBED: &str = "weft_publish";
    const PROGRAMS: &[&[Program]] = &[
        setup::FOR_DEMO,
        setup::DOCKER,
        setup::FOR_IMAGES,
        &[
            program("wrk", "wrk"),
            program("wg", "wireguard-tools"),
            program("nginx", "nginx-light"),
            program(STREAM_MODULE, "libnginx-mod-stream"),
        ],
    ];

    fn measure(&self, testbed: &Testbed) -> Outcome<()> {
        let hosts = [("entry", 1), ("home", 2), ("spare", 3), ("client", 4)];
        let [entry, home, spare, client] = hosts.map(|(name, number)| testbed.host(name, number));
        let [entry, home, spare, client] = [entry?, home?, spare?, client?];
        let switch = testbed.switch("lan")?;
        let _inner = switch.network("192.168.77", &[&entry, &home, &spare])?;
        let _outer = switch.network("192.168.78", &[&entry, &client])?;

        let root = testbed.directory().join("nginx");
        image::fill_with_busybox(&root)?;
        let archive = image::nginx(&root)?;
        let first = entry.address(0);
        let [entry, home, spare] =
            [entry, home, spare].map(|host| Server::start(host, &first, &archive));
        let [entry, home, spare] = [entry?, home?, spare?];

        home.start_replica("web1")?;
        run(
            &entry.host,
            &format!("weft publish {WEFT_PORT} web.shop:80"),
        )?;
        let mut ways = vec![("`weft publish`", WEFT_PORT)];
        if let Some(program) = peer_program("wireguard-go", "WEFT_PEER_WIREGUARD_GO") {
            start_proxy(&entry.host, &home.host, &program)?;
            ways.push(("nginx over wireguard-go", PROXY_PORT));
        }
        let mut figures = self.compare(&client, &ways, "")?;

        let more =
            "for port in $(seq 10000 10998); do weft publish $port web.shop:80 >/dev/null; done";
        run(&entry.host, more)?;
        figures.extend(self.compare(&client, &ways, ", with 1,000 ports")?);

        figures.extend(redeploy(&client, [&home, &spare])?);
        let requests = probe(&client, || {
            // The others see no more than silence.
            run(
                &spare.host,
                &format!("ip link set {} down", spare.host.interfaces()[0]),
            )?;
            thread::sleep(Duration::from_secs(20));
            Ok(())
        })?;
        let last = requests.iter().rfind(|one| one.has_failed || one.is_slow());
        let what = "from a host's death to the end of the last slow or failed request";
        figures.push(figure(
            what.to_owned(),
            last.map_or_default(|one| one.ended.as_secs_f64()),
            "s",
        ));

        println!(
            "\n## Published ports\n\nMedians of {} rounds, on {}.\n\n{}",
            self.rounds,
            machine::describe(),
            table(&figures)
        );
        Ok(())
    }
}

impl Options {
    /// Runs wrk with 50 connections through each way in turn.
    fn compare(&self, client: &Host, ways: &[(&str, u16)], case: &str) -> Outcome<Vec<Figure>> {
        let mut figures = Vec::new();
        for (load, header) in [("kept alive", "keep-alive"), ("new connections", "close")] {
            let mut rates = vec![Vec::new(); ways.len()];
            for _ in 0..self.rounds {
                for ((_, port), rates) in ways.iter().zip(&mut rates) {
                    let wrk = format!(
                        "wrk -t1 -c50 -d3 -H 'Connection: {header}' http://{ENTRANCE}:{port}/"
                    );
                    let report = run(client, &wrk)?;
                    let rate = report
                        .split_once("Requests/sec:")
                        .map(|(_, rest)| rest.split_whitespace());
                    let rate = rate.and_then(|mut words| words.next()?.parse::<f64>().ok());
                    rates.push(rate.filter(|rate| *rate > 0.0).ok_or(report)?);
                }
            }
            for ((way, _), mut rates) in ways.iter().zip(rates) {
                rates.sort_by(f64::total_cmp);
                figures.push(figure(
                    format!("{load}{case}: {way}"),
                    rates[rates.len() / 2],
                    "requests/s",
                ));
            }
        }
        Ok(figures)
    }
}

impl Server {
    fn start(host: Host, first: &str, image: &Path) -> Outcome<Self> {
        let engine = Dockerd::start_on(&host, "172.21.5.1/24")?;
        engine.import(image, "nginx", &image::NGINX_SETTINGS)?;
        host.set_environment("DOCKER_HOST", &engine.url());
        host.set_password(Some(lab::PASSWORD));

        // All Engines of a machine share one directory of drivers.
        let mesh = host.namespace.name();
        let socket = format!("--plugin-mesh-socket={PLUGIN_SOCKETS}/{mesh}.sock");
        let launch = host.launch_command(&["--plugin-socket=", &socket, first]);
        let services = Meter::new(Options::TESTBED, WEIGHT_MAX);
        output(&mut services.inside("services", mesh, &launch))?;
        run(
            &host,
            &format!("docker network create -d weft-{mesh} --ipam-driver weft-{mesh} shop"),
        )?;
        Ok(Self { engine, host })
    }

    fn start_replica(&self, name: &str) -> Outcome<()> {
        run(
            &self.host,
            &format!("docker run -d --name {name} --log-driver none {REPLICA} nginx"),
        )?;
        let health =
            format!("docker inspect -f '{{{{.State.Health.Status}}}}' {name} | grep -x healthy");
        try_for(name, Duration::from_secs(60), || run(&self.host, &health)).map(drop)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.engine.remove_containers();
        remove_plugin_sockets(self.host.namespace.name());
    }
}

/// Runs a script in a host's directory.
fn run(host: &Host, script: &str) -> Outcome<String> {
    let directory = host.directory().display();
    let answer = host.shell(&format!("mkdir -p {directory}; cd {directory}\n{script}"));
    (answer.code == 0).then_some(answer.out).ok_or(answer.err)
}

/// Joins two hosts by wireguard-go, and has nginx on the first pass connections to a port that Docker publishes on the second.
fn start_proxy(entry: &Host, home: &Host, program: &Path) -> Outcome<()> {
    for host in [entry, home] {
        run(host, "umask 077; wg genkey >key")?;
    }
    for (host, other, own) in [(entry, home, 1), (home, entry, 2)] {
        let (program, key, address) = (program.display(), other.path("key"), other.address(0));
        let link = format!("wgpublish{own}");
        let script = format!(
            "{program} {link} </dev/null >/dev/null 2>&1
            wg set {link} listen-port 51820 private-key key peer $(wg pubkey <{}) endpoint {address}:51820 allowed-ips 192.168.79.0/24
            ip address add 192.168.79.{own}/24 dev {link}; ip link set {link} up",
            key.display()
        );
        run(host, &script)?;
    }
    run(home, "docker run -d --log-driver none -p 8080:80 nginx")?;

    let settings = format!(
        "load_module {STREAM_MODULE}; user root; pid $PWD/pid; worker_processes auto; events {{ worker_connections 4096; }}
        stream {{ server {{ listen {PROXY_PORT}; proxy_pass 192.168.79.2:8080; }} }}"
    );
    let start =
        format!("echo \"{settings}\" >proxy.conf; nginx -e $PWD/proxy.log -c $PWD/proxy.conf");
    run(entry, &start).map(drop)
}

/// Replaces each of three replicas twice, by starting its successor first.
fn redeploy(client: &Host, [home, spare]: [&Server; 2]) -> Outcome<[Figure; 3]> {
    let host_of = |number: u32| {
        if number.is_multiple_of(3) {
            spare
        } else {
            home
        }
    };
    for number in 2..=3 {
        host_of(number).start_replica(&format!("web{number}"))?;
    }
    let requests = probe(client, || {
        for old in 1..=6 {
            host_of(old).start_replica(&format!("web{}", old + 3))?;
            run(
                &host_of(old).host,
                &format!("docker stop web{old}; docker rm web{old}"),
            )?;
        }
        Ok(())
    })?;
    Ok([
        ("requests during six replacements", requests.len()),
        (
            "of those, failed",
            requests.iter().filter(|one| one.has_failed).count(),
        ),
        (
            "of those, slower than 0.5 s",
            requests.iter().filter(|one| one.is_slow()).count(),
        ),
    ]
    .map(|(what, count)| figure(what.to_owned(), count as f64, "")))
}

/// Makes one request after another during `work`, each on a new connection.
fn probe(client: &Host, work: impl FnOnce() -> Outcome<()>) -> Outcome<Vec<Request>> {
    let server: SocketAddr = format!("{ENTRANCE}:{WEFT_PORT}")
        .parse()
        .expect("an address");
    let request = || {
        let mut stream = TcpStream::connect_timeout(&server, PROBE_TIME)?;
        stream.set_read_timeout(Some(PROBE_TIME))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        stream.read_exact(&mut [0; "HTTP/1.1 200".len()])
    };

    let (is_done, watch, namespace) = (
        AtomicBool::new(false),
        Stopwatch::start(),
        &client.namespace,
    );
    let load = || {
        let mut requests = Vec::new();
        while !is_done.load(Relaxed) {
            let (began, has_failed) = (watch.elapsed(), request().is_err());
            let ended = watch.elapsed();
            requests.push(Request {
                began,
                ended,
                has_failed,
            });
            thread::sleep(PROBE_PAUSE);
        }
        requests
    };
    thread::scope(|scope| {
        let counts = scope.spawn(|| namespace.within(load));
        let worked = work();
        is_done.store(true, Relaxed);
        worked.map(|()| counts.join().expect("the client does not panic"))
    })
}
