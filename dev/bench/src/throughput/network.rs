//! The hosts of one variant, their containers and the cables between them.
//!
//! ```text
//!   Pair   h1 ── h2                      traffic from h1 to h2
//!   Star   h1 ── switch ── h2 … h9       traffic from h2 … h9 to h1
//!   Line   h1 ── h2 ── h3                traffic from h1 to h3
//!   Mixed  h1 ── h2 ── h3                traffic between h2 and both others; h3 runs Weave Net
//! ```

use std::process::Command;

use clap::ValueEnum;
use clap::builder::PossibleValue;
use lab::Outcome;
use lab::host::Host;
use lab::namespace::Namespace;
use lab::program::in_front_of;
use lab::testbed::{Switch, Testbed, cable};

use super::firewall;
use super::plan::Variant;
use crate::machine;
use crate::meter::{Meter, receive_on_core};

/// The testbed's name. WireGuard interfaces begin with it, and their names have at most 15 characters.
pub(super) const TESTBED: &str = "weft_tput";

/// By how much the MTU of a container in a network by VXLAN is smaller than that of the cable, bytes.
pub(super) const VXLAN_BYTES: u32 = 50;

/// How hosts are joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    Pair,
    Star,
    Line,
    Mixed,
}

impl Shape {
    /// Whether a host runs Weave Net, whatever the variant runs on the others.
    pub(super) const fn has_weave_at(self, host: usize) -> bool {
        matches!((self, host), (Self::Mixed, 3))
    }

    /// The core of each host, beginning with host 1.
    pub(super) const fn cores(self) -> &'static [u8] {
        match self {
            Self::Pair => &[0, 1],
            Self::Star => &[1, 0, 0, 0, 0, 0, 0, 0, 0],
            Self::Line | Self::Mixed => &[0, 1, 0],
        }
    }

    /// Numbers of the hosts traffic comes from.
    pub(super) const fn senders(self) -> &'static [usize] {
        match self {
            Self::Pair | Self::Line => &[1],
            Self::Mixed => &[1, 3],
            Self::Star => &[2, 3, 4, 5, 6, 7, 8, 9],
        }
    }

    /// Number of the host traffic goes to.
    pub(super) const fn receiver(self) -> usize {
        match self {
            Self::Pair | Self::Mixed => 2,
            Self::Star => 1,
            Self::Line => 3,
        }
    }

    /// The address a host's daemon is told at its start, if any.
    pub(super) const fn dials(self, host: usize) -> Option<&'static str> {
        match (self, host) {
            (_, 1) => None,
            (Self::Line | Self::Mixed, 3) => Some("192.168.98.2"),
            _ => Some("192.168.99.1"),
        }
    }

    /// Hosts a host can reach without help, which is how many connections it will have.
    pub(super) const fn neighbours(self, host: usize) -> usize {
        match (self, host) {
            (Self::Line | Self::Mixed, 2) => 2,
            (Self::Pair | Self::Line | Self::Mixed, _) => 1,
            (Self::Star, _) => 8,
        }
    }

    /// A host's own address on the underlay.
    pub(super) fn address(self, host: usize) -> String {
        let net = if matches!((self, host), (Self::Line | Self::Mixed, 3)) {
            98
        } else {
            99
        };
        format!("192.168.{net}.{host}")
    }
}

/// What crosses the cables between hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Underlay {
    /// Super-packets of up to 64 KiB in one piece, as between hosts on one machine.
    Veth,
    /// Packets of the MTU's size, cut by the sender and merged by the receiver, as through network
    /// cards.
    Nic,
    /// The same with packets of 9000 bytes.
    Jumbo,
    /// As [`Underlay::Veth`], but every program may run on every core, and packets are processed where the
    /// kernel likes: more throughput, and less that is the same in every run.
    Free,
    /// As [`Underlay::Nic`], but nothing is pinned to a core, and each host has the firewall that Docker Engine
    /// leaves, which also sees bridged packets.
    Typical,
}

impl Underlay {
    pub(super) const ALL: [Self; 5] = [
        Self::Veth,
        Self::Nic,
        Self::Jumbo,
        Self::Free,
        Self::Typical,
    ];

    /// Its name on the command line.
    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Veth => "veth",
            Self::Nic => "nic",
            Self::Jumbo => "jumbo",
            Self::Free => "free",
            Self::Typical => "typical",
        }
    }

    /// What is added to the title of a table.
    pub(super) const fn title(self) -> &'static str {
        match self {
            Self::Veth => "",
            Self::Nic => ", packets as through network cards",
            Self::Jumbo => ", packets of 9000 bytes",
            Self::Free => ", all on both cores",
            Self::Typical => ", hosts with a firewall and without pinning",
        }
    }

    /// What the cables carry, bytes.
    pub(super) const fn mtu(self) -> u32 {
        match self {
            Self::Veth | Self::Nic | Self::Free | Self::Typical => 1500,
            Self::Jumbo => 9000,
        }
    }

    /// Settings of both ends of every cable, for `ethtool -K`.
    const fn offloads(self) -> &'static [&'static str] {
        match self {
            Self::Veth | Self::Free => &[],
            Self::Nic | Self::Jumbo | Self::Typical => &[
                "gso",
                "off",
                "tso",
                "off",
                "tx-udp-segmentation",
                "off",
                "gro",
                "on",
            ],
        }
    }
}

impl ValueEnum for Underlay {
    fn value_variants<'a>() -> &'a [Self] {
        &Self::ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(PossibleValue::new(self.word()).help(match self {
            Self::Veth => "GSO packets of up to 64 KiB cross in one piece; one core per host",
            Self::Nic => "packets are segmented to the MTU, as by a network card",
            Self::Jumbo => "as nic, with an MTU of 9000",
            Self::Free => "as veth, but every host uses both cores",
            Self::Typical => "as nic, without pinning to cores, and with Docker's firewall rules",
        }))
    }
}

/// Between what the traffic of a path flows.
#[derive(Clone, Copy)]
pub(super) enum Endpoints {
    /// The hosts' underlay addresses.
    Hosts,
    /// Tunnel interfaces of the hosts, 10.9.0.1 and 10.9.0.2.
    Tunnels,
    /// The containers, 10.32.0.1 and so on.
    Containers,
}

/// Where a stream begins or ends.
pub(super) struct Place<'a> {
    pub(super) namespace: &'a Namespace,
    /// The name of its host, which is also that of the daemon's control group.
    pub(super) host_name: &'a str,
    /// Its address on the path.
    pub(super) address: String,
    /// Cores of its host, as `taskset` takes them.
    pub(super) cores: String,
}

impl Place<'_> {
    /// The control group of its traffic programs, apart from that of a daemon in the same namespace.
    pub(super) fn group(&self) -> String {
        format!("{}-traffic", self.namespace.name())
    }
}

/// The address of a host's WireGuard interface.
pub(super) fn tunnel_address(host: usize) -> String {
    format!("10.9.0.{host}")
}

/// The ends of one path.
pub(super) struct Lane<'a> {
    pub(super) name: &'static str,
    pub(super) from: Vec<Place<'a>>,
    pub(super) to: Place<'a>,
}

/// What all paths of a table have in common.
#[derive(Clone, Copy)]
pub(super) struct Ground<'a> {
    pub(super) testbed: &'a Testbed,
    pub(super) meter: &'a Meter,
    pub(super) shape: Shape,
    pub(super) underlay: Underlay,
}

/// The hosts of one path, numbered from 1, each with a container.
pub(super) struct Network<'a> {
    pub(super) testbed: &'a Testbed,
    meter: &'a Meter,
    pub(super) variant: Variant,
    pub(super) shape: Shape,
    pub(super) underlay: Underlay,
    hosts: Vec<(Host, Namespace)>,
    switch: Option<Switch>,
}

impl<'a> Network<'a> {
    /// Creates the hosts and their cables. A host that is pinned to a core processes what it receives there.
    pub(super) fn lay(ground: Ground<'a>, variant: Variant) -> Outcome<Self> {
        let Ground {
            testbed,
            meter,
            shape,
            underlay,
        } = ground;
        let tag = variant.tag();
        let hosts = (1..=shape.cores().len()).map(|number| {
            let host = testbed.host(&format!("{tag}-h{number}"), number)?;
            Ok((host, testbed.namespace(&format!("{tag}-c{number}"))?))
        });
        let switch = (shape == Shape::Star).then(|| testbed.switch(&format!("{tag}-sw")));
        let network = Self {
            testbed,
            meter,
            variant,
            shape,
            underlay,
            hosts: hosts.collect::<Outcome<_>>()?,
            switch: switch.transpose()?,
        };
        network.connect()?;
        for number in network.hosts() {
            let host = network.host(number);
            for device in host.interfaces() {
                network.set_up_end(&host.namespace, &device)?;
            }
            match underlay {
                Underlay::Veth | Underlay::Nic | Underlay::Jumbo => {
                    receive_on_core(host, shape.cores()[number - 1])?
                }
                Underlay::Free => {}
                Underlay::Typical => firewall::install(host, variant)?,
            }
        }
        Ok(network)
    }

    pub(super) fn hosts(&self) -> std::ops::RangeInclusive<usize> {
        1..=self.hosts.len()
    }

    /// Those that run the variant's own daemon.
    pub(super) fn own_hosts(&self) -> impl Iterator<Item = usize> {
        self.hosts().filter(|host| !self.shape.has_weave_at(*host))
    }

    /// The cores of a host, as `taskset` takes them.
    fn core_list(&self, host: usize) -> String {
        match self.underlay {
            Underlay::Veth | Underlay::Nic | Underlay::Jumbo => {
                self.shape.cores()[host - 1].to_string()
            }
            Underlay::Free => "0,1".to_owned(),
            Underlay::Typical => machine::allowed_cores(),
        }
    }

    pub(super) fn host(&self, number: usize) -> &Host {
        &self.hosts[number - 1].0
    }

    /// The container on a host.
    pub(super) fn container(&self, host: usize) -> &Namespace {
        &self.hosts[host - 1].1
    }

    fn connect(&self) -> Outcome<()> {
        if let Some(switch) = &self.switch {
            let hosts: Vec<&Host> = self.hosts().map(|number| self.host(number)).collect();
            switch.network("192.168.99", &hosts)?;
            let set_up = |port: &String| self.set_up_end(&switch.namespace, port);
            return switch.ports().iter().try_for_each(set_up);
        }
        cable(
            (self.host(1), "192.168.99.1/24"),
            (self.host(2), "192.168.99.2/24"),
        )?;
        if self.shape != Shape::Pair {
            cable(
                (self.host(2), "192.168.98.2/24"),
                (self.host(3), "192.168.98.3/24"),
            )?;
        }
        Ok(())
    }

    /// Gives an end of a cable the MTU and the offloads of the mode.
    fn set_up_end(&self, namespace: &Namespace, device: &str) -> Outcome<()> {
        let mtu = self.underlay.mtu().to_string();
        namespace.try_ip(&["link", "set", device, "mtu", &mtu])?;
        let offloads = self.underlay.offloads();
        if !offloads.is_empty() {
            namespace.try_run("ethtool", &[&["-K", device], offloads].concat())?;
        }
        Ok(())
    }

    /// A bridge with a container and a VXLAN device of the kernel on each host of a pair.
    pub(super) fn lay_vxlan(&self) -> Outcome<()> {
        for (host, other) in [(1, 2), (2, 1)] {
            let container = self.container(host);
            let (local, remote) = (self.shape.address(host), self.shape.address(other));
            let ends = ["local", &local, "remote", &remote, "dstport", "4789"];
            let vxlan = ["link", "add", "vx0", "type", "vxlan", "id", "7"];
            let mtu_bytes = (self.underlay.mtu() - VXLAN_BYTES).to_string();
            let mtu = ["mtu", mtu_bytes.as_str()];
            let veth = ["type", "veth", "peer", "name", "ethwe"];
            let place = ["netns", container.name()];
            for words in [
                &["link", "add", "weave", "type", "bridge"][..],
                &["link", "set", "weave", "up"],
                &[&vxlan[..3], &mtu, &vxlan[3..], &ends].concat(),
                &["link", "set", "vx0", "master", "weave", "up"],
                &[&["link", "add", "ctr"][..], &mtu, &veth, &mtu, &place].concat(),
                &["link", "set", "ctr", "master", "weave", "up"],
            ] {
                self.host(host).namespace.try_ip(words)?;
            }
            let address = format!("{}/24", container_address(host));
            container.try_ip(&["addr", "add", &address, "dev", "ethwe"])?;
            container.try_ip(&["link", "set", "ethwe", "up"])?;
        }
        Ok(())
    }

    /// Lets IP pass through the host in the middle, for the path without any overlay.
    pub(super) fn forward(&self) -> Outcome<()> {
        if self.shape != Shape::Line {
            return Ok(());
        }
        let forward = "echo 1 > /proc/sys/net/ipv4/ip_forward";
        self.host(2).namespace.try_run("sh", &["-c", forward])?;
        let route = |host: usize, net: &str, via: &str| {
            let words = ["route", "add", net, "via", via];
            self.host(host).namespace.try_ip(&words).map(drop)
        };
        route(1, "192.168.98.0/24", "192.168.99.2")?;
        route(3, "192.168.99.0/24", "192.168.98.2")
    }

    /// Where its traffic begins and ends.
    pub(super) fn lane(&self) -> Lane<'_> {
        let place = |host: usize| {
            let (namespace, address) = match self.variant.endpoints() {
                Endpoints::Hosts => (&self.host(host).namespace, self.shape.address(host)),
                Endpoints::Tunnels => (&self.host(host).namespace, tunnel_address(host)),
                Endpoints::Containers => (self.container(host), container_address(host)),
            };
            Place {
                namespace,
                host_name: self.host(host).name(),
                address,
                cores: self.core_list(host),
            }
        };
        Lane {
            name: self.variant.name(),
            from: self
                .shape
                .senders()
                .iter()
                .map(|&host| place(host))
                .collect(),
            to: place(self.shape.receiver()),
        }
    }

    /// A command on the core of a host, counted for this variant.
    pub(super) fn pinned(&self, host: usize, command: &Command) -> Command {
        let pinned = in_front_of("taskset", &["-c", &self.core_list(host)], command);
        self.meter
            .inside(self.variant.name(), self.host(host).name(), &pinned)
    }

    /// Like [`Self::pinned`], with the CPU weight of `weft.service`.
    pub(super) fn as_service(&self, host: usize, command: &Command) -> Command {
        let command = self.pinned(host, command);
        self.meter
            .weigh_as_service(self.variant.name(), self.host(host).name());
        command
    }
}

/// The address of the container on a host.
pub(super) fn container_address(host: usize) -> String {
    format!("10.32.0.{host}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_sender_shares_a_core_with_the_receiver_unless_a_relay_has_the_other() {
        for shape in [Shape::Pair, Shape::Star] {
            let core = |host: usize| shape.cores()[host - 1];
            for sender in shape.senders() {
                assert_ne!(core(*sender), core(shape.receiver()), "{shape:?}");
            }
        }
        assert_ne!(Shape::Line.cores()[0], Shape::Line.cores()[1]);
    }

    #[test]
    fn the_ends_of_a_line_have_no_network_in_common() {
        assert_eq!(Shape::Line.address(1), "192.168.99.1");
        assert_eq!(Shape::Line.address(3), "192.168.98.3");
        assert_eq!(Shape::Line.dials(3), Some("192.168.98.2"));
        assert_eq!(Shape::Star.address(9), "192.168.99.9");
    }
}
