//! A network of Weave Net and Weft peers, and the checks that must hold for any mix of them.

use std::rc::Rc;

use crate::Lab;
use crate::host::Host;
use crate::namespace::{Namespace, run};
use crate::polling::wait_for;
use crate::traffic::{Listener, assert_heard_once, assert_pings, transfer, wait_ping};
use crate::weave::{WeavePeer, find_weaver, peer_name};
use crate::weaver::DNS_LISTEN;
use crate::{PASSWORD, host::Container};

/// Bytes of the small transfers.
const SMALL_BYTES: usize = 1_000_000;
/// The UDP port of the broadcast and multicast tests.
const GROUP_PORT: u16 = 7000;

/// The implementation that a peer runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Weave Net's router.
    WeavePeer,
    /// Weft's daemon.
    Weft,
}

/// How peers are cabled and told of each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// All on one underlay network; all but the first know the first.
    Flat,
    /// Neighbours share a network and nobody forwards; each but the first knows the one before it.
    Line,
}

/// The settings of a [`Mix`].
#[derive(Clone, Copy)]
pub struct Recipe<'a> {
    /// One letter per peer: `O` for Weave Net, `W` for Weft.
    pub kinds: &'a str,
    /// How they are cabled.
    pub shape: Shape,
    /// Whether the Weave Net peers have a password.
    pub is_encrypted: bool,
    /// The trusted subnets of the Weave Net peers, and those of the Weft peers.
    pub trusted: (Option<&'a str>, Option<&'a str>),
    /// The highest protocol version that the Weft peers speak.
    pub weft_speaks: &'a str,
    /// The password of the Weft peers.
    pub weft_password: Option<&'a str>,
    /// Whether the Weave Net peers run their DNS server.
    pub has_names: bool,
}

impl<'a> Recipe<'a> {
    /// Without trusted subnets and names, and with one password for all or none.
    pub const fn new(kinds: &'a str, shape: Shape, is_encrypted: bool) -> Self {
        Self {
            kinds,
            shape,
            is_encrypted,
            trusted: (None, None),
            weft_speaks: "3",
            weft_password: if is_encrypted { Some(PASSWORD) } else { None },
            has_names: false,
        }
    }
}

/// One peer with its container.
pub enum Peer {
    /// A Weave Net router, and a namespace that is attached to its bridge manually.
    WeavePeer(WeavePeer, Namespace),
    /// A Weft host and its container.
    Weft(Rc<Host>, Container),
}

impl Peer {
    /// Where it runs.
    pub fn host(&self) -> &Host {
        match self {
            Self::WeavePeer(router, _) => router.host(),
            Self::Weft(host, _) => host,
        }
    }

    /// The namespace of its container.
    pub fn container(&self) -> &Namespace {
        match self {
            Self::WeavePeer(_, namespace) => namespace,
            Self::Weft(_, container) => &container.namespace,
        }
    }

    /// Returns the output of `status <what>`.
    pub fn status(&self, what: &str) -> String {
        match self {
            Self::WeavePeer(router, _) => router.status(what),
            Self::Weft(host, _) => host.status(what),
        }
    }

    /// Stops its daemon gracefully.
    pub fn stop(&self) {
        match self {
            Self::WeavePeer(router, _) => router.stop(),
            Self::Weft(host, _) => drop(host.weft(&["stop"]).ok()),
        }
    }
}

/// A running network of both kinds, one container on each peer.
pub struct Mix {
    /// The peers, in the order of their letters.
    pub peers: Vec<Peer>,
    arguments: Vec<Vec<String>>,
    weft_speaks: String,
    shape: Shape,
    weft_password: Option<String>,
    /// Dropped last: it ends what runs on its hosts.
    pub lab: Lab,
}

impl Mix {
    /// Starts all daemons, waits for their connections and attaches the containers. Returns `None` if the test is skipped.
    pub fn start(recipe: Recipe<'_>) -> Option<Self> {
        let mix = Self::launched(recipe)?;
        mix.wait_connected();
        mix.plug_containers();
        Some(mix)
    }

    /// Starts all daemons. Returns `None` if the test is skipped.
    pub fn launched(recipe: Recipe<'_>) -> Option<Self> {
        let binary = find_weaver()?;
        let lab = Lab::plain()?;
        let password = recipe.is_encrypted.then(|| PASSWORD.to_owned());
        let hosts = hosts(&lab, recipe);

        let kinds = recipe.kinds.chars().map(|letter| match letter {
            'O' => Kind::WeavePeer,
            _ => Kind::Weft,
        });
        let mut peers = Vec::new();
        for (number, (kind, host)) in (1..).zip(kinds.zip(&hosts)) {
            host.set_password(password.as_deref());
            let container = lab.container(host, "c");
            peers.push(match kind {
                Kind::Weft => Peer::Weft(Rc::clone(host), container),
                Kind::WeavePeer => {
                    let router =
                        WeavePeer::new(Rc::clone(host), binary.clone(), number, password.clone());
                    Peer::WeavePeer(router, container.namespace)
                }
            });
        }

        let arguments = (0..peers.len())
            .map(|index| arguments(&peers, index, recipe))
            .collect();
        let mix = Self {
            peers,
            arguments,
            weft_speaks: recipe.weft_speaks.to_owned(),
            shape: recipe.shape,
            weft_password: recipe.weft_password.map(str::to_owned),
            lab,
        };
        for index in 0..mix.peers.len() {
            mix.launch(index);
        }
        Some(mix)
    }

    /// Starts (again) the daemon of one peer.
    pub fn launch(&self, index: usize) {
        let arguments: Vec<&str> = self.arguments[index].iter().map(String::as_str).collect();
        match &self.peers[index] {
            Peer::WeavePeer(router, _) => router.launch(&arguments),
            Peer::Weft(host, _) => {
                let mut command = host.launcher();
                command.env("WEFT_MAX_PROTOCOL_VERSION", &self.weft_speaks);

                let name = peer_name(index + 1);
                command.args(["launch", "--nickname", host.name(), "--name", &name]);
                match &self.weft_password {
                    Some(password) => command.env("WEAVE_PASSWORD", password),
                    None => command.arg("--no-encryption"),
                };
                command.args(["--min-protocol-version", self.weft_speaks.as_str().min("2")]);
                // The Weave Net peers of a mix allocate no addresses, so they would never agree on a ring.
                command.arg("--ipalloc-range=");

                let output = run(command.args(arguments));
                assert!(output.status.success(), "{output:?}{}", host.story());
            }
        }
    }

    fn plug_containers(&self) {
        for (index, peer) in self.peers.iter().enumerate() {
            let address = format!("{}/24", address(index));
            match peer {
                Peer::WeavePeer(router, namespace) => router.plug(namespace, &address),
                Peer::Weft(_, container) => drop(container.attach(&[&address])),
            }
        }
    }

    /// How many connections a peer has when all is well.
    fn neighbours(&self, index: usize) -> usize {
        match self.shape {
            Shape::Flat => self.peers.len() - 1,
            Shape::Line => usize::from(index > 0) + usize::from(index + 1 < self.peers.len()),
        }
    }

    /// Waits until every peer shows all its connections as established and knows everybody.
    pub fn wait_connected(&self) {
        for (index, peer) in self.peers.iter().enumerate() {
            let name = peer.host().name();
            wait_for(&format!("all connections of {name}"), || {
                let connections = peer.status("connections");
                let peers = peer.status("peers");
                let established = connections
                    .lines()
                    .filter(|line| is_established(line))
                    .count();
                let known = peers
                    .lines()
                    .filter(|line| line.starts_with(|c| c != ' '))
                    .count();

                if established == self.neighbours(index) && known == self.peers.len() {
                    return Ok(());
                }
                Err(format!("{connections}{peers}{}", self.story()))
            });
        }
    }

    /// Returns the lines of `status connections` on peer `from` that describe its connection to peer `to`.
    pub fn connection(&self, from: usize, to: usize) -> String {
        let other = format!("({})", self.peers[to].host().name());
        let status = self.peers[from].status("connections");
        status
            .lines()
            .filter(|line| !line.contains(" peer="))
            .filter(|line| {
                line.split(" relay=")
                    .take(1)
                    .any(|before_relay| before_relay.contains(&other))
            })
            .collect::<Vec<_>>()
            .join("\n")
    }

    /// Asserts that ping, TCP, broadcast and multicast work between all containers.
    pub fn assert_all_reach_all(&self) {
        self.assert_all_ping();
        for (from, to) in self.pairs().into_iter().filter(|(from, to)| from < to) {
            let first = self.peers[from].container();
            let second = self.peers[to].container();
            transfer(first, second, &address(to), SMALL_BYTES);
            transfer(second, first, &address(from), SMALL_BYTES);
        }
        self.assert_all_hear_all();
    }

    /// Asserts that all containers answer small pings, and large ones that have to be fragmented.
    pub fn assert_all_ping(&self) {
        for (from, to) in self.pairs() {
            wait_ping(self.peers[from].container(), &address(to));
        }

        // All routes work now, so Weave Net has no more reason to log that one is missing.
        for peer in &self.peers {
            if let Peer::WeavePeer(router, _) = peer {
                router.settled();
            }
        }

        for (from, to) in self.pairs() {
            let namespace = self.peers[from].container();
            assert_pings(namespace, &address(to));

            let large = ["-s", "20000", "-M", "dont"];
            let pings = crate::traffic::ping(namespace, &address(to), 3, &large);
            assert_eq!(
                pings.received,
                3,
                "{from} to {to}: {}{}",
                pings.text,
                self.story()
            );
        }
    }

    fn assert_all_hear_all(&self) {
        for from in 0..self.peers.len() {
            self.assert_heard_by_all(from);
        }
    }

    /// Asserts that a container's broadcasts and multicasts arrive exactly once at each other container.
    pub fn assert_heard_by_all(&self, from: usize) {
        let container_ip = |index| address(index).parse().expect("an address");
        for target in [[10, 32, 0, 255], [239, 1, 2, 3]].map(Into::into) {
            let others = (0..self.peers.len()).filter(|other| *other != from);
            let listen = |other: usize| {
                let container = self.peers[other].container();
                Listener::new(container, target, container_ip(other), GROUP_PORT)
            };
            let listeners: Vec<Listener> = others.map(listen).collect();

            let container = self.peers[from].container();
            assert_heard_once(
                container,
                container_ip(from),
                target,
                GROUP_PORT,
                &listeners,
            );
        }
    }

    /// Asserts that no daemon has crashed, and that Weave Net has logged no error that its own peers would not cause.
    pub fn assert_no_complaints(&self, expected: &[&str]) {
        for peer in &self.peers {
            match peer {
                Peer::WeavePeer(router, _) => {
                    assert!(router.is_running(), "an original ended:\n{}", router.log());
                    let complaints = router.complaints(expected);
                    assert!(complaints.is_empty(), "{complaints:#?}\n{}", router.log());
                }
                Peer::Weft(host, _) => {
                    let story = host.story();
                    assert!(!story.contains("panicked"), "{story}");
                }
            }
        }
    }

    /// All ordered pairs of peers.
    pub fn pairs(&self) -> Vec<(usize, usize)> {
        let count = self.peers.len();
        let all = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        all.filter(|(from, to)| from != to).collect()
    }

    fn story(&self) -> String {
        let stories = self.peers.iter().map(|peer| match peer {
            Peer::Weft(host, _) => host.story(),
            Peer::WeavePeer(router, _) => {
                format!("\n==== original {}\n{}", router.host().name(), router.log())
            }
        });
        stories.collect()
    }
}

/// The address of the container on the `index`th peer.
pub fn address(index: usize) -> String {
    format!("10.32.0.{}", index + 1)
}

/// Whether a line of `status connections` shows an established connection, in Weave Net's format or in Weft's.
fn is_established(line: &str) -> bool {
    line.split_whitespace().nth(2) == Some("established")
}

/// Creates the hosts, which are named after their implementation, and cables them.
fn hosts(lab: &Lab, recipe: Recipe<'_>) -> Vec<Rc<Host>> {
    let named = |(index, letter): (usize, char)| {
        lab.host(&format!("{}{}", letter.to_ascii_lowercase(), index + 1))
    };
    let hosts: Vec<_> = recipe.kinds.chars().enumerate().map(named).collect();

    match recipe.shape {
        Shape::Flat => {
            let all: Vec<&Host> = hosts.iter().map(AsRef::as_ref).collect();
            lab.network("192.168.77", &all);
        }
        Shape::Line => {
            for (index, pair) in hosts.windows(2).enumerate() {
                lab.network(&format!("192.168.{}", 81 + index), &[&pair[0], &pair[1]]);
            }
        }
    }
    hosts
}

/// Returns the flags and peer addresses for one daemon.
fn arguments(peers: &[Peer], index: usize, recipe: Recipe<'_>) -> Vec<String> {
    let mut arguments = Vec::new();
    let trusted = match peers[index] {
        Peer::WeavePeer(..) => recipe.trusted.0,
        Peer::Weft(..) => recipe.trusted.1,
    };
    if let Some(subnets) = trusted {
        arguments.extend(["--trusted-subnets".to_owned(), subnets.to_owned()]);
    }

    // Weft chooses the address of its DNS server by itself.
    if recipe.has_names && matches!(peers[index], Peer::WeavePeer(..)) {
        arguments.extend([DNS_LISTEN.to_owned(), "127.0.0.1:53".to_owned()]);
    }

    if let Some(before) = index.checked_sub(1) {
        arguments.push(match recipe.shape {
            Shape::Flat => peers[0].host().address(0),
            // The previous host's last address is on the network that it shares with this one.
            Shape::Line => peers[before].host().address(usize::from(before > 0)),
        });
    }
    arguments
}
