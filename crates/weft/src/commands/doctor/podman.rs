//! The check that Podman's containers resolve Weft's names.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use api::doctor::Check;
use api::v1::status::{Dns, Trouble};
use linux::container::attachments::{Attachment, find_attachments};
use linux::netlink::{LinkError, Netlink};
use linux::netns::run_in;
use names::{Hostname, Lookup};
use plugins::netavark::PODMAN;
use report::doctor::finding;
use report::health::Kind;
use wire::quote::printable;

use super::setup::{Setup, check, skipped};

const NAME: &str = "podman";
/// How long a container's DNS server may take. Podman's DNS server forwards the query to Weft's on
/// the same host.
const TIMEOUT: Duration = Duration::from_millis(1200);
/// How many containers are checked at once.
const AT_ONCE: usize = 64;
const DNS_PORT: u16 = 53;

/// The addresses of this host at which a container can find a DNS server.
struct Servers {
    /// The addresses of Weft's DNS server.
    weft: Vec<IpAddr>,
    /// All addresses of this host. A DNS server at one that is not Weft's is taken for Podman's.
    host: Vec<IpAddr>,
}

pub(super) fn names(setup: &Setup) -> Check {
    let Some(dns) = setup
        .daemon
        .as_ref()
        .and_then(|daemon| daemon.status.dns.as_ref())
    else {
        return skipped(NAME, "Weft's DNS server does not run");
    };

    // The search for namespaces is slow on a large host.
    let is_used = dns
        .entries
        .iter()
        .any(|entry| is_podman_container(&entry.container));
    let attachments = is_used.then(|| find_attachments(setup.bridge()).ok());
    let attachments = attachments.flatten().unwrap_or_default();
    let mut containers = Vec::from_iter(attachments.iter().filter_map(|attachment| {
        let tag = attachment.tag();
        let entry = dns
            .entries
            .iter()
            .find(|entry| entry.container == tag.ident());
        let name = Hostname::parse(
            &entry
                .filter(|entry| is_podman_container(&entry.container))?
                .hostname,
        );
        Some((attachment, name.ok()?))
    }));
    containers.sort_by_key(|(attachment, _)| attachment.netns.identity());
    containers.dedup_by_key(|(attachment, _)| attachment.netns.identity());
    if containers.is_empty() {
        return skipped(NAME, "no container has a name in Weft's DNS");
    }

    let servers = match Servers::read(setup.bridge(), dns) {
        Ok(servers) => servers,
        Err(error) => return skipped(NAME, error.to_string()),
    };

    let mut findings = Vec::new();
    for batch in containers.chunks(AT_ONCE) {
        std::thread::scope(|scope| {
            let batch = batch.iter();
            let threads = Vec::from_iter(
                batch.map(|(attachment, name)| scope.spawn(|| servers.examine(attachment, name))),
            );
            findings.extend(threads.into_iter().filter_map(|thread| {
                thread
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            }));
        });
    }
    findings.sort_by(|a, b| a.what.cmp(&b.what));
    check(NAME, "the containers use Weft's DNS server", findings)
}

fn is_podman_container(owner: &str) -> bool {
    host::EndpointId::parse(owner)
        .managed()
        .is_some_and(|id| id.runtime() == PODMAN)
}

impl Servers {
    fn read(bridge: &str, dns: &Dns) -> Result<Self, LinkError> {
        let mut netlink = Netlink::open()?;
        let bridge = netlink.require_link(bridge)?.index;
        let all = netlink.all_addresses()?;
        let exposed = all.iter().filter(|(index, _)| *index == bridge);
        let main = dns
            .address
            .parse()
            .ok()
            .map(|address: SocketAddr| address.ip());
        Ok(Self {
            weft: exposed
                .map(|(_, cidr)| cidr.address())
                .chain(main)
                .collect(),
            host: all.iter().map(|(_, cidr)| cidr.address()).collect(),
        })
    }

    /// Returns why a container cannot rely on Weft's names. `name` is one of the container's own
    /// DNS names.
    fn examine(&self, attachment: &Attachment, name: &Hostname) -> Option<Trouble> {
        let files = attachment.netns.resolver_files().ok()??;
        let listed = names::resolv::nameservers(&files.resolv_conf).into_iter();
        let (weft, others): (Vec<_>, Vec<_>) = listed
            .map(|server| server.address)
            .partition(|address| self.weft.contains(address));
        let container = printable(attachment.tag().called());

        if let Some(weft) = weft.first() {
            let podman = others.iter().find(|address| self.host.contains(address))?;
            let evidence = format!(
                "container {container} lists the DNS servers of Podman ({podman}) and of Weft ({weft}) in an order \
                 that changes at each start, and resolves only the names of the first"
            );
            return Some(finding(Kind::PodmanResolversMixed, evidence));
        }

        let evidence = match others.first() {
            None => format!("container {container} has no DNS server"),
            Some(server)
                if matches!(
                    run_in(&attachment.netns, || resolves(*server, name)),
                    Ok(Ok(true)) | Err(_)
                ) =>
            {
                return None;
            }
            Some(server) => format!(
                "container {container} uses the DNS server {server}, which does not resolve Weft's names"
            ),
        };
        Some(finding(Kind::PodmanNamesMissing, evidence))
    }
}

/// Sends a DNS query for `name` to `server`, and returns whether the response has an address.
fn resolves(server: IpAddr, name: &Hostname) -> io::Result<bool> {
    let any: IpAddr = match server {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect((server, DNS_PORT))?;
    socket.set_read_timeout(Some(TIMEOUT))?;

    let lookup = Lookup::new(name, 1);
    socket.send(lookup.message())?;
    let mut response = [0; 4096];
    let bytes = socket.recv(&mut response)?;
    Ok(match lookup.addresses(&response[..bytes]) {
        Ok(addresses) => !addresses.is_empty(),
        // A truncated response counts as success: the name has many addresses, because many
        // containers share it.
        Err(error) => matches!(error, names::LookupError::Truncated),
    })
}
