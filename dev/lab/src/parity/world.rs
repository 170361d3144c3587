//! One side of the comparison: a LAN with one or two hosts, whose networks have one driver.
//!
//! ```text
//!   the LAN's router ──┬── host ── containers      The router has the outside addresses and the DNS servers.
//!                      └── host ── containers      It forwards nothing.
//! ```

use std::path::{Path, PathBuf};

use super::agent::{OUTSIDE, OUTSIDE_V6};
use super::case::Action;
use crate::host::{Answer, Host};
use crate::node::Node;
use crate::program::{Running, command, output, quoted};
use crate::testbed::{Switch, Testbed};
use crate::{Outcome, PASSWORD, netns};

/// The image whose entry point is the agent.
pub(super) const IMAGE: &str = "localhost/agent:latest";
/// The name of the agent on the LAN's router.
pub(super) const LAN: &str = "lan";
/// The name of the agent on each host.
pub(super) const HOST: &str = "host";

/// Each DNS server's address with its records. The hosts use the first.
const RESOLVERS: [(&str, &str); 2] = [
    (
        "192.168.77.1",
        "--host-record=www.example.com,printer.lan.example,web.lan.example,203.0.113.10",
    ),
    (
        "203.0.113.53",
        "--host-record=www.example.com,private.example,203.0.113.53",
    ),
];

/// The program that runs the containers.
pub enum Runtime {
    /// Docker Engine.
    Docker {
        /// The directories with the Engine and its clients, joined by colons.
        path: String,
        /// Whether the Engine has `--firewall-backend nftables`.
        uses_nftables: bool,
    },
    /// Podman, from the directory of its bundle.
    Podman(PathBuf),
}

/// The files that all worlds need.
pub(super) struct Programs {
    pub(super) agent: PathBuf,
    pub(super) image: PathBuf,
}

/// What must exist as long as a [`World`], and stays on the thread that made it.
pub(super) struct Ground {
    _servers: Vec<Running>,
    _hosts: Vec<Host>,
}

/// A host of a world.
pub(super) struct Machine {
    node: Node,
    /// Its addresses on the LAN, in both families.
    pub(super) addresses: [String; 2],
    /// The directory with the sockets of its own agent and those of its containers.
    pub(super) mail: PathBuf,
    /// The variables and functions of its scripts.
    prelude: String,
}

/// Hosts whose networks have one driver.
pub(super) struct World {
    /// Its name in messages.
    pub(super) name: &'static str,
    pub(super) machines: Vec<Machine>,
    /// The socket of the router's agent.
    pub(super) lan: PathBuf,
}

/// What tells the worlds apart.
#[derive(Clone, Copy)]
pub(super) struct Layout {
    pub(super) name: &'static str,
    pub(super) driver: &'static str,
    pub(super) hosts: usize,
}

impl World {
    pub(super) fn start(
        layout: Layout,
        testbed: &Testbed,
        switch: &Switch,
        runtime: &Runtime,
        programs: &Programs,
    ) -> Outcome<(Self, Ground)> {
        let hosts = (0..=layout.hosts)
            .map(|number| testbed.host(&format!("{}{number}", layout.name), number));
        let hosts = hosts.collect::<Outcome<Vec<_>>>()?;
        switch.network("192.168.77", &Vec::from_iter(&hosts))?;
        let servers = start_router(&hosts[0], &programs.agent)?;

        let mut machines = Vec::new();
        for (number, host) in (2..).zip(&hosts[1..]) {
            let machine = Machine::boot(host, number, layout.driver, runtime, programs)?;
            if layout.driver == "weft" {
                host.set_password(Some(PASSWORD));
                let peers = [hosts[1].address(0)];
                let peers = Vec::from_iter(peers.iter().map(String::as_str).take(machines.len()));
                machine.launch(host, &peers)?;
            }
            machines.push(machine);
        }
        if layout.hosts > 1 {
            hosts[1].wait_established(layout.hosts - 1);
        }

        let world = Self {
            name: layout.name,
            machines,
            lan: hosts[0].path(LAN),
        };
        let ground = Ground {
            _servers: servers,
            _hosts: hosts,
        };
        Ok((world, ground))
    }

    /// Carries out a step, and returns the first failure or else the last answer.
    pub(super) fn apply(&self, action: &Action) -> Answer {
        let first = &self.machines[0];
        let last = self.machines.last().expect("a world has a host");
        let compose = |file: &str, services: &str| format!("compose {} {services}", quoted(file));
        let scripts = match action {
            Action::Near(script) => vec![(first, script.clone())],
            Action::Far(script) => vec![(last, script.clone())],
            Action::All(script) => Vec::from_iter(
                self.machines
                    .iter()
                    .map(|machine| (machine, script.clone())),
            ),
            Action::Compose { near, far, file } if self.machines.len() == 1 || far.is_empty() => {
                vec![(first, compose(file, &format!("{near} {far}")))]
            }
            Action::Compose { near, far, file } => {
                vec![(first, compose(file, near)), (last, compose(file, far))]
            }
        };

        let mut answers = scripts.iter().map(|(machine, script)| machine.run(script));
        let mut answer = answers.next().expect("a step has a script");
        while answer.code == 0
            && let Some(next) = answers.next()
        {
            answer = next;
        }
        answer
    }
}

/// Starts the agent and the DNS servers of the LAN's router.
fn start_router(router: &Host, agent: &Path) -> Outcome<Vec<Running>> {
    let namespace = router.namespace.name();
    let script = format!(
        "mkdir -p {}
        sysctl -qw net.ipv4.ip_forward=0
        ip address add fd77::1/64 dev eth0 nodad
        for address in {OUTSIDE} {OUTSIDE_V6} {}; do ip address add $address dev lo; done",
        quoted(router.directory()),
        RESOLVERS[1].0
    );
    output(netns::entered(namespace, "sh").args(["-ec", &script]))?;

    let mut agent = netns::entered(namespace, agent);
    let mut servers = vec![Running::start(agent.arg(router.directory()).arg(LAN))?];
    for (address, records) in RESOLVERS {
        let mut dnsmasq = netns::entered(namespace, "dnsmasq");
        dnsmasq.args(["-k", "-C", "/dev/null", "--no-resolv", "--no-hosts"]);
        dnsmasq.args(["--local=/#/", "--pid-file=", "-u", "root", "-z", "-a"]);
        dnsmasq.args([address, records, "--txt-record=www.example.com,hello"]);
        servers.push(Running::start(&mut dnsmasq)?);
    }
    Ok(servers)
}

impl Machine {
    fn boot(
        host: &Host,
        number: usize,
        driver: &str,
        runtime: &Runtime,
        programs: &Programs,
    ) -> Outcome<Self> {
        let mail = host.path("mail");
        output(command("mkdir").arg("-p").arg(&mail))?;
        let variables = match runtime {
            Runtime::Docker { path, .. } => format!("RUNTIME=docker PATH={}:$PATH", quoted(path)),
            Runtime::Podman(_) => "RUNTIME=podman".to_owned(),
        };
        let this = Self {
            node: Node::boot(host)?,
            addresses: [host.address(0), format!("fd77::{number}")],
            prelude: format!(
                "{variables} DRIVER={driver} IMAGE={IMAGE} MAIL={}\n{}",
                quoted(&mail),
                include_str!("steps.sh")
            ),
            mail,
        };

        this.try_run(&format!(
            "sysctl -qw net.ipv4.ip_forward=0
            ip address add fd77::{number}/64 dev eth0 nodad
            ip route add default via 192.168.77.1
            ip route add default via fd77::1
            echo nameserver {} >/etc/resolv.conf
            printf '127.0.0.1 localhost\\n' >/etc/hosts
            setsid -f {} $MAIL {HOST} </dev/null >/dev/null 2>&1",
            RESOLVERS[0].0,
            quoted(&programs.agent)
        ))?;
        match runtime {
            Runtime::Docker { uses_nftables, .. } => this.start_docker(number, *uses_nftables)?,
            Runtime::Podman(bundle) => this.install_podman(bundle)?,
        }
        this.try_run(&format!("docker load -i {}", quoted(&programs.image)))?;
        Ok(this)
    }

    /// The hosts get different pools, so that an address shows whose it is.
    fn start_docker(&self, number: usize, uses_nftables: bool) -> Outcome<()> {
        let mut backend = "";
        if uses_nftables {
            // This back end leaves forwarding to the administrator.
            self.try_run("sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1")?;
            backend = "--firewall-backend nftables";
        }
        self.try_run(&format!(
            "rm -f /etc/docker/daemon.json
            setsid -f dockerd --data-root $HOME/docker --storage-driver vfs {backend} \
                --default-address-pool base=172.2{number}.0.0/16,size=24 </dev/null >$HOME/engine.log 2>&1"
        ))?;
        let answers = format!("{}\ndocker version", self.prelude);
        self.node.wait(&answers).map(drop)
    }

    fn install_podman(&self, bundle: &Path) -> Outcome<()> {
        self.node.install_podman(bundle)?;
        // Only Docker loads `br_netfilter`, but this machine may have it.
        self.try_run("sysctl -eqw net.bridge.bridge-nf-call-iptables=0")?;
        let link = "mkdir -p /usr/local/libexec/netavark; ln -sf /usr/local/bin/weft /usr/local/libexec/netavark/";
        self.try_run(link).map(drop)
    }

    fn launch(&self, host: &Host, peers: &[&str]) -> Outcome<()> {
        self.node.launch(host, peers)?;
        let has_driver = "[ $RUNTIME = podman ] || docker network inspect weave";
        let has_driver = format!("{}\n{has_driver}", self.prelude);
        self.node.wait(&has_driver).map(drop)
    }

    fn run(&self, script: &str) -> Answer {
        self.node.answer(&format!("{}\n{script}", self.prelude))
    }

    /// Runs a script that must succeed, and returns what it printed.
    pub(super) fn try_run(&self, script: &str) -> Outcome<String> {
        match self.run(script) {
            Answer { code: 0, out, .. } => Ok(out),
            failed => Err(format!("{script}: {}", failed.err)),
        }
    }
}
