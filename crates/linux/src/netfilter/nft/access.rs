//! The rules that keep other machines from routing to containers and from querying the DNS server
//! (docs/reference/firewall.md#access-from-other-machines).

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};

use wire::Cidr;

use super::{HostRules, close_chain, rule};

/// The interfaces whose DNS queries are always answered: the host's own, and the bridges that Docker and Podman name by
/// default. Docker Engine does not list its bridges while it starts containers at boot.
const LOCAL_INTERFACES: [&str; 3] = ["lo", "docker*", "podman*"];

/// Who may open connections through the host into a subnet, apart from those to published ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Audience {
    /// The host's address exists only as the containers' gateway.
    Nobody,
    /// The sources of [`Access::sources`].
    Sources,
    /// Every machine that routes through the host, as with Weave Net.
    Everybody,
}

/// The exceptions to the rule that only the host and its containers reach the network, and what else that rule covers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// The other machines that may route to exposed subnets and query the DNS server.
    pub sources: BTreeSet<Cidr>,
    /// The bridge of another network in the same Kubernetes cluster, whose pods may route to Weft's.
    pub pod_bridge: Option<String>,
    /// The addresses at which the DNS server listens, or is about to.
    pub dns_servers: BTreeSet<SocketAddr>,
}

impl HostRules {
    /// Renders the last rules of the input chain.
    pub(super) fn render_dns_jumps(&self, text: &mut String) {
        for server in self.guarded_dns_servers() {
            let destination = match server.ip() {
                IpAddr::V4(any) if any.is_unspecified() => "meta nfproto ipv4 ".to_owned(),
                IpAddr::V6(any) if any.is_unspecified() => String::new(),
                address => format!("{} daddr {address} ", family(address)),
            };
            let port = server.port();
            rule(
                text,
                format_args!("{destination}meta l4proto {{ tcp, udp }} th dport {port} jump dns"),
            );
        }
    }

    /// Renders the last rule of the forward chain.
    pub(super) fn render_inbound_jump(&self, text: &mut String) {
        if self.guards_subnets() {
            let bridge = &self.bridge;
            rule(
                text,
                format_args!("iifname != \"{bridge}\" oifname \"{bridge}\" jump inbound"),
            );
        }
    }

    /// Renders the chains to which those rules jump.
    pub(super) fn render_access_chains(&self, text: &mut String) {
        let guards_dns = self.guarded_dns_servers().next().is_some();
        if !guards_dns && !self.guards_subnets() {
            return;
        }

        // One rule for each source, because nft 0.9.8 refuses a set whose intervals overlap.
        open_regular_chain(text, "sources");
        for source in &self.access.sources {
            let family = family(source.address());
            rule(text, format_args!("{family} saddr {source} accept"));
        }
        rule(
            text,
            format_args!("drop comment \"to admit other machines, set expose-to\""),
        );
        close_chain(text);

        if guards_dns {
            self.render_dns(text);
        }
        if self.guards_subnets() {
            self.render_inbound(text);
        }
    }

    fn render_dns(&self, text: &mut String) {
        open_regular_chain(text, "dns");
        for name in LOCAL_INTERFACES
            .into_iter()
            .chain(self.docker_bridge.as_deref())
        {
            rule(text, format_args!("iifname \"{name}\" accept"));
        }
        for containers in self.blocked_ports.sources() {
            rule(text, format_args!("{containers} accept"));
        }
        rule(text, format_args!("goto sources"));
        close_chain(text);
    }

    fn render_inbound(&self, text: &mut String) {
        open_regular_chain(text, "inbound");
        rule(text, format_args!("ct state established,related accept"));
        rule(text, format_args!("ct status dnat accept"));
        if let Some(bridge) = &self.access.pod_bridge {
            rule(text, format_args!("iifname \"{bridge}\" accept"));
        }

        // The smallest subnet decides, as in routing. Of several addresses in one subnet, the most open one does.
        let mut subnets = Vec::from_iter(
            self.exposed
                .iter()
                .map(|exposed| (exposed.cidr.network(), exposed.audience)),
        );
        subnets.sort_by_key(|&(subnet, audience)| {
            (Reverse(subnet.prefix_len()), subnet, Reverse(audience))
        });
        subnets.dedup_by_key(|(subnet, _)| *subnet);

        for (subnet, audience) in subnets {
            let family = family(subnet.address());
            let verdict = match audience {
                Audience::Nobody => "drop",
                Audience::Sources => "goto sources",
                Audience::Everybody => "accept",
            };
            rule(text, format_args!("{family} daddr {subnet} {verdict}"));
        }
        close_chain(text);
    }

    /// Returns whether any subnet is closed to some machine. Only then does the host have to track connections.
    fn guards_subnets(&self) -> bool {
        self.exposed
            .iter()
            .any(|exposed| exposed.audience != Audience::Everybody)
    }

    /// Returns the DNS server's addresses that other machines could reach. A host that routes for everybody also answers everybody.
    fn guarded_dns_servers(&self) -> impl Iterator<Item = &SocketAddr> {
        let is_open = self
            .exposed
            .iter()
            .any(|exposed| exposed.audience == Audience::Everybody);
        self.access
            .dns_servers
            .iter()
            .filter(move |server| !is_open && !server.ip().is_loopback())
    }
}

fn open_regular_chain(text: &mut String, name: &str) {
    writeln!(text, "\tchain {name} {{").expect("writing to a string cannot fail");
}

/// Returns the word by which nftables names the header of an address's IP version.
const fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "ip" } else { "ip6" }
}
