//! The networks that are compared, each started between two sites.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use lab::Outcome;
use lab::host::Host;
use lab::namespace::Namespace;
use lab::polling::{LONG, try_for};
use lab::program::output;
use lab::testbed::Testbed;
use lab::traffic::try_ping;

use super::sites::{OFFICE, Sites, shell};
use crate::wireguard::{KeyPair, serve};

/// The names of WireGuard interfaces begin with it, and have at most 15 characters.
pub(super) const TESTBED: &str = "weft_wan";
/// The address inside the tunnel at the office.
pub(super) const SERVER: &str = "10.32.0.1";
/// The address inside the tunnel at the branch.
const CLIENT: &str = "10.32.0.2";

/// All wireguard-go processes have their sockets in one directory, so each interface needs a name of its own.
static NEXT_INTERFACE: AtomicUsize = AtomicUsize::new(0);

pub(super) enum Network {
    Weft,
    WireguardGo(PathBuf),
}

impl Network {
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Weft => "Weft",
            Self::WireguardGo(_) => "wireguard-go",
        }
    }
}

/// A client at the branch that reaches a server at the office through a tunnel.
pub(super) struct Pair<'a> {
    pub(super) sites: &'a Sites,
    /// With wireguard-go there are none: the hosts themselves are client and server.
    containers: Option<Containers>,
}

struct Containers {
    client: Namespace,
    server: Namespace,
}

impl<'a> Pair<'a> {
    /// Starts the network, and waits for the first reply.
    pub(super) fn start(testbed: &Testbed, sites: &'a Sites, network: &Network) -> Outcome<Self> {
        let containers = match network {
            Network::Weft => Some(Containers {
                server: start_weft(testbed, &sites.office, &[], SERVER)?,
                client: start_weft(testbed, &sites.branch, &[OFFICE], CLIENT)?,
            }),
            Network::WireguardGo(program) => {
                start_wireguard(sites, program)?;
                None
            }
        };

        let pair = Self { sites, containers };
        try_for("the first reply", LONG, || try_ping(pair.client(), SERVER))?;
        Ok(pair)
    }

    pub(super) const fn client(&self) -> &Namespace {
        match &self.containers {
            Some(containers) => &containers.client,
            None => &self.sites.branch.namespace,
        }
    }

    pub(super) const fn server(&self) -> &Namespace {
        match &self.containers {
            Some(containers) => &containers.server,
            None => &self.sites.office.namespace,
        }
    }

    /// The hosts that run a Weft daemon.
    pub(super) fn daemons(&self) -> Vec<&Namespace> {
        match self.containers {
            Some(_) => self.sites.hosts().map(|host| &host.namespace).into(),
            None => Vec::new(),
        }
    }
}

/// Launches Weft with a passphrase and no other setting, and returns a container with this address.
fn start_weft(testbed: &Testbed, host: &Host, peers: &[&str], address: &str) -> Outcome<Namespace> {
    host.set_password(Some(lab::PASSWORD));
    output(&mut host.launch_command(peers))?;

    let container = testbed.namespace(&format!("{}-container", host.name()))?;
    let address = format!("{address}/12");
    host.try_weft(&["attach", &address, "--netns", container.name()])?;
    Ok(container)
}

/// As with Weft, only the branch is told where its peer is. It has the keepalive that wg(8) suggests behind a NAT.
fn start_wireguard(sites: &Sites, program: &Path) -> Outcome<()> {
    let office_keys = KeyPair::generate()?;
    let branch_keys = KeyPair::generate()?;
    let office_settings = format!("peer {} allowed-ips {CLIENT}/32", branch_keys.public);
    let branch_settings = format!(
        "peer {} allowed-ips {SERVER}/32 endpoint {OFFICE}:51820 persistent-keepalive 25",
        office_keys.public
    );

    for (host, keys, settings, address) in [
        (&sites.office, office_keys, office_settings, SERVER),
        (&sites.branch, branch_keys, branch_settings, CLIENT),
    ] {
        let interface = format!("{TESTBED}{}", NEXT_INTERFACE.fetch_add(1, Relaxed));
        serve(host, &[program.as_os_str()], &interface, |command| command)?;
        keys.configure(host, &interface, &format!("listen-port 51820 {settings}"))?;
        shell(
            host,
            &format!("ip address add {address}/12 dev {interface}"),
        )?;
        shell(host, &format!("ip link set {interface} up"))?;
    }
    Ok(())
}
