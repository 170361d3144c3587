//! The lab of one test: its hosts, the switch and the cables between them, and its files.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::capture::Capture;
use crate::host::{Container, Host};
use crate::namespace::{self, Namespace};
use crate::require::{self, say};

/// The password of encrypted labs.
pub const PASSWORD: &str = "correct-horse-battery-staple-orbit-velvet-42";

/// Programs without which there is no lab.
const NEEDED: [&str; 7] = ["ip", "tcpdump", "ping", "nsenter", "nft", "curl", "dig"];

/// One test's hosts, cables and files.
pub struct Lab {
    id: String,
    directory: PathBuf,
    switch: Namespace,
    networks: Cell<usize>,
    hosts: RefCell<Vec<Rc<Host>>>,
    capture: Option<Capture>,
    password: Option<String>,
}

/// A cable between a host and an underlay network.
pub struct Cable<'a> {
    switch: &'a Namespace,
    /// The port of the switch.
    port: String,
}

impl Cable<'_> {
    /// Cuts it: the host keeps its carrierless interface and its address.
    pub fn cut(&self) {
        self.switch.ip(&["link", "set", &self.port, "down"]);
    }

    /// Mends it.
    pub fn heal(&self) {
        self.switch.ip(&["link", "set", &self.port, "up"]);
    }
}

impl Lab {
    /// A lab whose daemons get no password; `None`, and the test is skipped, without root.
    pub fn plain() -> Option<Self> {
        Self::new(None)
    }

    /// A lab whose daemons share a password, with the tripwire armed.
    pub fn encrypted() -> Option<Self> {
        Self::new(Some(PASSWORD.to_owned()))
    }

    fn new(password: Option<String>) -> Option<Self> {
        if !require::root() {
            return None;
        }
        require::programs(&NEEDED);
        namespace::sweep_once();
        let id = namespace::next_id();
        let directory = std::env::temp_dir().join(&id);
        std::fs::create_dir_all(&directory).expect("the temporary directory is writable");
        let switch = Namespace::new(&format!("{id}-sw"));
        let capture = password
            .is_some()
            .then(|| Capture::start(&switch, &directory));
        let hosts = RefCell::new(Vec::new());
        Some(Self {
            id,
            directory,
            switch,
            networks: Cell::new(0),
            hosts,
            capture,
            password,
        })
    }

    /// A host with no cable yet.
    pub fn host(&self, name: &str) -> Rc<Host> {
        let namespace = Namespace::new(&format!("{}-{name}", self.id));
        let directory = self.directory.join(name);
        let number = self.hosts.borrow().len() + 1;
        let host = Host::new((name, number), namespace, directory, self.password.clone());
        let host = Rc::new(host);
        self.hosts.borrow_mut().push(Rc::clone(&host));
        host
    }

    /// Hosts of these names on one underlay network, 192.168.77.1 and up.
    pub fn hosts<const N: usize>(&self, names: [&str; N]) -> [Rc<Host>; N] {
        let hosts = names.map(|name| self.host(name));
        self.network("192.168.77", &hosts.each_ref().map(AsRef::as_ref));
        hosts
    }

    /// A line of three: neighbours share a network, the ends cannot reach each other.
    pub fn line(&self, names: [&str; 3]) -> [Rc<Host>; 3] {
        let hosts = names.map(|name| self.host(name));
        self.network("192.168.81", &[&hosts[0], &hosts[1]]);
        self.network("192.168.82", &[&hosts[1], &hosts[2]]);
        hosts
    }

    /// A ring of four: neighbours share a network, opposite corners cannot reach each other.
    pub fn square(&self) -> [Rc<Host>; 4] {
        let hosts = ["a", "b", "c", "d"].map(|name| self.host(name));
        for (index, host) in hosts.iter().enumerate() {
            let next = &hosts[(index + 1) % hosts.len()];
            self.network(&format!("192.168.{}", 91 + index), &[host, next]);
        }
        hosts
    }

    /// Joins hosts to a new underlay network; the first gets `PREFIX.1`, and so on. Returns the cables.
    pub fn network(&self, prefix: &str, hosts: &[&Host]) -> Vec<Cable<'_>> {
        let number = self.networks.replace(self.networks.get() + 1);
        let bridge = format!("net{number}");
        self.switch.ip(&["link", "add", &bridge, "type", "bridge"]);
        self.switch.ip(&["link", "set", &bridge, "up"]);
        let mut cables = Vec::new();
        for (index, host) in hosts.iter().enumerate() {
            let port = format!("p{number}-{}", index + 1);
            let interface = host.next_interface();
            let peer = ["type", "veth", "peer", "name", &interface, "netns"];
            self.switch
                .ip(&[&["link", "add", &port][..], &peer, &[host.namespace.name()]].concat());
            self.switch
                .ip(&["link", "set", &port, "master", &bridge, "up"]);
            let address = if prefix.contains(':') {
                format!("{prefix}{}/64", index + 1)
            } else {
                format!("{prefix}.{}/24", index + 1)
            };
            host.plug(&interface, &address);
            cables.push(Cable {
                switch: &self.switch,
                port,
            });
        }
        cables
    }

    /// Limits the size of packets on every cable laid so far.
    pub fn limit_underlay(&self, mtu_bytes: usize) {
        let mtu = mtu_bytes.to_string();
        for host in self.hosts.borrow().iter() {
            for interface in host.interfaces() {
                host.namespace.ip(&["link", "set", &interface, "mtu", &mtu]);
            }
        }
        for port in self.switch.interfaces("p") {
            self.switch.ip(&["link", "set", &port, "mtu", &mtu]);
        }
    }

    /// Has every cable laid so far behave as between network cards: packets are cut before it, and merged behind it.
    pub fn cut_and_merge(&self) {
        let set = |space: &Namespace, link: &str, gro: &str| {
            space.run(
                "ethtool",
                &["-K", link, "gso", "off", "tso", "off", "gro", gro],
            );
        };
        for host in self.hosts.borrow().iter() {
            host.interfaces()
                .iter()
                .for_each(|link| set(&host.namespace, link, "on"));
        }
        self.switch
            .interfaces("p")
            .iter()
            .for_each(|port| set(&self.switch, port, "off"));
    }

    /// A container on `host`: an empty namespace.
    pub fn container(&self, host: &Rc<Host>, name: &str) -> Container {
        let namespace = Namespace::new(&format!("{}-{}-{name}", self.id, host.name()));
        Container::new(namespace, Rc::clone(host))
    }

    /// A container on `host` attached with these addresses.
    pub fn attached(&self, host: &Rc<Host>, name: &str, addresses: &[&str]) -> Container {
        let container = self.container(host, name);
        container.attach(addresses);
        container
    }

    /// Where this lab keeps its files.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Starts watching the underlay of a lab without a password.
    pub fn capture(&self) -> Capture {
        Capture::start(&self.switch, &self.directory)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        let failed = std::thread::panicking();
        if failed {
            for host in self.hosts.borrow().iter() {
                say(&host.story());
            }
        }
        let leaked = self.capture.take().map(Capture::marker_count);
        for host in self.hosts.borrow().iter() {
            host.kill_everything();
        }
        if std::env::var_os("WEFT_TEST_KEEP").is_none() {
            // A file in use by a dying process is no reason to fail a test that passed.
            let _ = std::fs::remove_dir_all(&self.directory);
        }
        if let Some(count) = leaked
            && !failed
        {
            assert_eq!(
                count, 0,
                "container bytes were seen in clear on the underlay"
            );
        }
    }
}
