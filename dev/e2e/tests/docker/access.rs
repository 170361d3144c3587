//! A port of one host leads to a service on others, and a host's programs reach a network by its name.
//!
//! ```text
//!   client ── 192.168.78.0/24 ── host1 ══ Weft ══ host2: web, blue, green, vault
//! ```

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::rc::Rc;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use lab::health_conditions::{wait_over, wait_trouble};
use lab::host::{Answer, Host};
use lab::polling::{wait_for, wait_until};
use linux::netns::{Netns, run_in};

use super::compose_site::Site;
use super::reader::import_nginx;
use crate::addresses::ipv6::PREFIX;

const GUIDE: &str = include_str!("../../../../docs/publish.md");
/// The addresses of host1 and of the client on their own link.
const ENTRANCE: &str = "192.168.78.1";
const CLIENT: &str = "192.168.78.2";
const CREATE_SHOP: &str =
    "docker network create -d weft --ipam-driver weft --subnet 10.44.1.0/24 shop";
pub(super) const PORT: u16 = 7000;
/// How long a probe waits. One that must pass is repeated.
const PROBE_TIME: Duration = Duration::from_secs(1);

pub(super) struct Stage {
    pub(super) site: Site,
    pub(super) client: Rc<Host>,
}

/// A container that tells each client its own name and the client's address.
pub(super) struct Server {
    pub(super) netns: Netns,
    pub(super) address: String,
    /// The sources of the datagrams that have arrived.
    sources: mpsc::Receiver<IpAddr>,
}

#[test]
#[ignore = "needs root, Docker and nginx"]
fn a_published_port_follows_its_service_and_keeps_the_clients_address() {
    let Some(site) = Site::with_flags(2, 252, &[PREFIX]) else {
        return;
    };
    let client = site.lab.host("client");
    site.lab.network("192.168.78", &[&site.hosts[0], &client]);
    for (host, number) in [(&site.hosts[0], 1), (&client, 2)] {
        let link = "$(ip -o route show 192.168.78.0/24 | cut -d' ' -f3)";
        host.shell(&format!(
            "ip address add fd78::{number}/64 dev {link} nodad"
        ))
        .ok();
    }
    import_nginx(&site.engines[1..], site.lab.directory());
    site.follow(GUIDE, |_| String::new());
    let stage = Stage { site, client };

    stage.on(1, CREATE_SHOP).ok();
    let blue = stage.serve(1, "blue", "shop");
    stage
        .on(
            0,
            "weft publish 443 web.shop:7000; weft publish 443/udp web.shop:7000",
        )
        .ok();
    stage.wait_for_servers(ENTRANCE, &[&format!("blue {CLIENT}")]);
    // An older Engine gives a container no default route for IPv6.
    if stage
        .on(1, "docker version -f '{{.Server.Version}}'")
        .ok()
        .as_str()
        >= "28"
    {
        stage.wait_for_servers("[fd78::1]", &["blue fd78::2"]);
    }

    let (home, entrance) = (&stage.site.hosts[1], stage.site.hosts[0].address(0));
    wait_until("the server's own host to be a client", || {
        let stream = connect(&netns_of(home), &format!("{entrance}:443"));
        stream.is_some_and(|stream| ask(&stream) == format!("blue {}", home.address(0)))
    });

    wait_for("the explanation", || {
        let answer = stage.on(0, "weft explain internet 443");
        let is_complete = answer.code == 0 && answer.out.contains("it leads to web.shop:7000");
        is_complete.ok_or(format!("{answer:?}"))
    });

    check_refusals(&stage);
    check_isolation(&stage, &blue);
    check_restarts(&stage);
    check_replicas(&stage);
    check_internal_network(&stage);
    check_closing(&stage);
}

impl Stage {
    pub(super) fn on(&self, host: usize, script: &str) -> Answer {
        self.site.hosts[host].shell(&self.site.translate(host, script))
    }

    /// Starts a container on a network with options, or else with the alias `web`.
    pub(super) fn serve(&self, host: usize, name: &str, network: &str) -> Server {
        let engine = &self.site.engines[host];
        let network = match network.contains('=') {
            true => network.to_owned(),
            false => format!("name={network},alias=web"),
        };
        engine.run_idle(name, &["--network", &network]);
        let pid = engine.docker(&["inspect", "-f", "{{.State.Pid}}", name]);
        let netns = Netns::open(&format!("/proc/{pid}/ns/net")).expect("it runs");
        let streams = inside(&netns, || TcpListener::bind(("::", PORT))).expect("the port is free");
        let datagrams = inside(&netns, || UdpSocket::bind(("::", PORT))).expect("the port is free");

        let name = name.to_owned();
        let address = engine.docker(&[
            "inspect",
            "-f",
            "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}",
            &name,
        ]);
        let greeting = move |client: SocketAddr| format!("{name} {}\n", client.ip().to_canonical());
        let greet = greeting.clone();
        thread::spawn(move || {
            while let Ok((stream, client)) = streams.accept() {
                let text = greet(client);
                let lines = move || {
                    BufReader::new(&stream).lines().try_for_each(|line| {
                        line.and_then(|_| (&stream).write_all(text.as_bytes()))
                    })
                };
                thread::spawn(lines);
            }
        });
        let (sender, sources) = mpsc::channel();
        thread::spawn(move || {
            while let Ok((_, client)) = datagrams.recv_from(&mut [0; 4096]) {
                let _ = sender.send(client.ip().to_canonical());
                let _ = datagrams.send_to(greeting(client).as_bytes(), client);
            }
        });
        Server {
            netns,
            address,
            sources,
        }
    }

    /// Waits until the client's connections and datagrams to port 443 get these greetings, and no others.
    fn wait_for_servers(&self, host: &str, greetings: &[&str]) {
        let (netns, server) = (netns_of(&self.client), format!("{host}:443"));
        let by_tcp = || connect(&netns, &server).map_or_default(|stream| ask(&stream));
        let by_udp = || call(&netns, &server);
        for probe in [&by_tcp as &dyn Fn() -> String, &by_udp] {
            wait_for(&format!("{greetings:?} at {server}"), || {
                let seen = BTreeSet::from_iter((0..4).map(|_| probe()));
                seen.iter().eq(greetings).ok_or_else(|| format!("{seen:?}"))
            });
        }
    }
}

pub(super) fn inside<T: Send>(netns: &Netns, work: impl FnOnce() -> T + Send) -> T {
    run_in(netns, work).expect("the namespace can be entered")
}

pub(super) fn netns_of(host: &Host) -> Netns {
    Netns::named(host.namespace.name()).expect("it exists")
}

pub(super) fn connect(from: &Netns, server: &str) -> Option<TcpStream> {
    let server = server.parse().expect("an address");
    inside(from, || TcpStream::connect_timeout(&server, PROBE_TIME)).ok()
}

/// Returns the greeting, or nothing.
pub(super) fn ask(mut stream: &TcpStream) -> String {
    stream
        .set_read_timeout(Some(30 * PROBE_TIME))
        .expect("it is open");
    let mut line = String::new();
    let _ = writeln!(stream).and_then(|()| BufReader::new(stream).read_line(&mut line));
    line.trim().to_owned()
}

/// Like [`ask`], with a datagram that has to be fragmented.
fn call(from: &Netns, server: &str) -> String {
    let socket = inside(from, || UdpSocket::bind("[::]:0")).expect("it works");
    socket
        .set_read_timeout(Some(PROBE_TIME))
        .expect("it is open");
    let mut reply = [0; 100];
    let sent = socket
        .connect(server)
        .and_then(|()| socket.send(&[0; 3000]));
    let length = sent.and_then(|_| socket.recv(&mut reply)).unwrap_or(0);
    String::from_utf8_lossy(&reply[..length]).trim().to_owned()
}

fn check_refusals(stage: &Stage) {
    for (command, words) in [
        ("publish 6783 web.shop:80", "is in use"),
        ("publish 127.0.0.1:443 web.shop:80", "is in use"),
        (
            "publish 203.0.113.1:80 web.shop:80",
            "does not have the address",
        ),
        ("publish 80 web:80", "expected NAME.NETWORK:PORT"),
        ("unpublish 80", "has not published 80/tcp"),
        ("expose sho", "did you mean shop?"),
        ("expose shop --without-masquerade", "takes no flags"),
    ] {
        let answer = stage.on(0, &format!("weft {command}"));
        assert!(
            answer.code != 0 && answer.err.contains(words),
            "{command}: {answer:?}"
        );
    }
    let host = netns_of(&stage.site.hosts[0]);
    assert!(inside(&host, || TcpListener::bind("0.0.0.0:443")).is_err());
}

/// No container can pose as a host that publishes a port, or use that host's address in its network.
fn check_isolation(stage: &Stage, blue: &Server) {
    let mac =
        stage.site.engines[1].docker(&["exec", "blue", "cat", "/sys/class/net/ethwe0/address"]);
    let forger = stage.site.lab.container(&stage.site.hosts[0], "forger");
    forger.attach(&[]);
    let address = &blue.address;
    for command in [
        "link set ethwe address ee:77:0a:00:00:01",
        "address add 203.0.113.9/32 dev ethwe",
        &format!("route add {address} dev ethwe src 203.0.113.9"),
        &format!("neighbour replace {address} lladdr {mac} dev ethwe"),
    ] {
        forger.namespace.ip(&Vec::from_iter(command.split(' ')));
    }
    call(
        &Netns::named(forger.namespace.name()).expect("it exists"),
        &format!("{address}:{PORT}"),
    );
    assert!(
        blue.sources
            .try_iter()
            .all(|source| source.to_string() != "203.0.113.9")
    );

    let host = netns_of(&stage.site.hosts[0]);
    let seen = wait_for("the host's address", || {
        connect(&host, "127.0.0.1:443")
            .map(|stream| ask(&stream))
            .ok_or_else(String::new)
    });
    let own = seen.strip_prefix("blue ").expect("the server greets");
    let _private = inside(&host, || TcpListener::bind((own, PORT))).expect("it works");
    assert!(connect(&blue.netns, &format!("{own}:{PORT}")).is_none());

    stage
        .client
        .shell(&format!("ip route add {address} via {ENTRANCE}"))
        .ok();
    assert!(connect(&netns_of(&stage.client), &format!("{address}:{PORT}")).is_none());
}

fn check_restarts(stage: &Stage) {
    let client = netns_of(&stage.client);
    let server = format!("{ENTRANCE}:443");
    let stream = wait_for("a connection", || {
        connect(&client, &server).ok_or_else(String::new)
    });
    for (host, command) in [
        (0, "weft reload"),
        (1, "weft reload"),
        (0, "weft hide"),
        (0, "nft delete table inet weft_services"),
    ] {
        stage.on(host, command).ok();
        stage.wait_for_servers(ENTRANCE, &[&format!("blue {CLIENT}")]);
        assert_eq!(ask(&stream), format!("blue {CLIENT}"), "{command}");
    }

    // A command that comes before the names do must leave the other ports alone.
    let early = "weft restart; weft unpublish 443/udp; nft list table inet weft_services; weft publish 443/udp web.shop:7000";
    let rules = stage.on(0, early).ok();
    assert!(rules.contains("tcp . 443"), "{rules}");

    // As at a boot, the kernel has none of Weft's rules.
    stage
        .on(
            0,
            "weft stop; nft list tables | grep weft | xargs -L1 nft delete",
        )
        .ok();
    stage.site.launch(0);
    stage.wait_for_servers(ENTRANCE, &[&format!("blue {CLIENT}")]);
}

fn check_replicas(stage: &Stage) {
    stage.on(0, CREATE_SHOP).ok();
    stage.serve(0, "green", "shop");
    stage.wait_for_servers(
        ENTRANCE,
        &[&format!("blue {CLIENT}"), &format!("green {CLIENT}")],
    );

    // Clients are not refused by a replica that does not listen.
    stage.site.engines[0].run_idle("deaf", &["--network", "shop", "--network-alias", "web"]);
    wait_until("the third replica", || {
        let ports = stage.on(0, "weft status ports").ok();
        ports
            .lines()
            .any(|line| line.starts_with("443/tcp") && line.matches(" 10.44.1.").count() == 3)
    });
    let server = format!("{ENTRANCE}:443").parse().expect("an address");
    for _ in 0..3 {
        let connect = || TcpStream::connect_timeout(&server, 30 * PROBE_TIME);
        inside(&netns_of(&stage.client), connect).expect("another replica accepts it");
    }

    stage
        .on(0, "docker rm -f deaf green; docker network rm shop")
        .ok();
    stage.wait_for_servers(ENTRANCE, &[&format!("blue {CLIENT}")]);

    stage
        .on(
            1,
            &format!("docker rm -f blue; docker network rm shop; {CREATE_SHOP}"),
        )
        .ok();
    assert!(wait_trouble(&stage.site.hosts[0], "port-unserved").contains("has the name web.shop"));
    let explained = stage.on(0, "weft explain internet 443");
    assert!(
        explained.out.contains("it leads to no container"),
        "{explained:?}"
    );
    stage.serve(1, "blue", "shop");
    stage.wait_for_servers(ENTRANCE, &[&format!("blue {CLIENT}")]);
    wait_over(&stage.site.hosts[0], "port-unserved");
}

/// Only the host reaches an internal network, which gains no way out by that.
fn check_internal_network(stage: &Stage) {
    stage
        .on(
            1,
            "docker network create -d weft --ipam-driver weft --internal vault",
        )
        .ok();
    let safe = stage.serve(1, "safe", "vault");
    stage
        .on(
            0,
            "weft publish 127.0.0.1:5432 safe.vault:7000; weft publish 5433 safe.vault:7000",
        )
        .ok();
    wait_until("the reason", || {
        stage
            .on(0, "weft status ports")
            .out
            .contains("no default route")
    });

    let (host, client) = (netns_of(&stage.site.hosts[0]), netns_of(&stage.client));
    let seen = wait_for("a connection", || {
        connect(&host, "127.0.0.1:5432")
            .map(|stream| ask(&stream))
            .ok_or_else(String::new)
    });
    for port in [5432, 5433] {
        assert!(connect(&client, &format!("{ENTRANCE}:{port}")).is_none());
    }

    let own = seen.strip_prefix("safe ").expect("the server greets");
    let _outside = inside(&client, || TcpListener::bind((CLIENT, PORT))).expect("it works");
    let route = || {
        std::process::Command::new("ip")
            .args(["route", "add", CLIENT, "via", own])
            .status()
    };
    assert!(inside(&safe.netns, route).expect("it works").success());
    assert!(connect(&safe.netns, &format!("{CLIENT}:{PORT}")).is_none());
    stage
        .on(0, "sysctl -ew net.bridge.bridge-nf-call-iptables=0")
        .ok();
    assert!(connect(&safe.netns, &format!("{own}:443")).is_none());

    stage
        .on(
            0,
            "weft expose vault; weft unpublish 127.0.0.1:5432; weft unpublish 5433",
        )
        .ok();
    let server = format!("{}:{PORT}", safe.address);
    wait_until("the exposed network", || connect(&host, &server).is_some());
    stage.on(0, "weft hide vault").ok();
    wait_until("the hidden network", || connect(&host, &server).is_none());
}

fn check_closing(stage: &Stage) {
    stage
        .on(0, "weft unpublish 443; weft unpublish 443/udp")
        .ok();
    wait_for("a host without a trace of the ports", || {
        let left = stage.on(0, "nft list tables; ip -4 address show weave; sysctl net.ipv4.conf.weave.route_localnet").ok();
        (!left.contains("weft_services") && !left.contains("inet 10.") && left.contains("= 0"))
            .ok_or(left)
    });
    assert!(connect(&netns_of(&stage.client), &format!("{ENTRANCE}:443")).is_none());
}
