//! The network namespace in which the WireGuard clients of a host meet their networks (docs/internals/access.md#clients).

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;

use wire::{Cidr, Ipv4Cidr};

use super::resolver::ResolverSockets;
use crate::datapath::tap::{Layer, Tap, TapError};
use crate::netfilter::nft::{self, NftError, begin_replacement};
use crate::netlink::conntrack::delete_entries_where;
use crate::netlink::policy_routing::{DefaultRoute, Selector};
use crate::netlink::{Family, LinkError, LinkProperty, Netlink};
use crate::netns::{Netns, NetnsError, run_in};
use crate::system::sysctl;

const TUNNEL: &str = "clients";
const TABLE: &str = "inet weft_clients";

/// Why the namespace cannot be changed.
#[derive(Debug, thiserror::Error)]
pub enum HubError {
    /// It cannot be created or entered.
    #[error(transparent)]
    Netns(#[from] NetnsError),
    /// The TUN device cannot be created.
    #[error(transparent)]
    Tun(#[from] TapError),
    /// The kernel refused an address, a route or a routing rule.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The table was refused.
    #[error(transparent)]
    Rules(#[from] NftError),
    /// Forwarding stays off, as where `/proc/sys` is read-only.
    #[error("cannot turn on forwarding in the clients' network namespace")]
    NoForwarding,
    /// Another system call failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The namespace. It ends when this value, its TUN device and its sockets are closed.
pub struct HubNamespace(Netns);

/// What a client may reach.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Passage {
    /// Its address in the tunnel. The last byte is also the number of its routing table.
    pub source: Ipv4Addr,
    /// Its address in each subnet.
    pub addresses: Vec<Ipv4Cidr>,
}

impl HubNamespace {
    /// Creates it with a TUN device that has this address, and the sockets of a DNS server there. It passes nothing yet.
    pub fn create(own: Ipv4Cidr, mtu_bytes: u32) -> Result<(Self, Tap, ResolverSockets), HubError> {
        let mut hub = Self(Netns::create()?);
        hub.0.make_findable();
        hub.load(&[], &BTreeSet::new())?;
        let (tun, sockets) = hub.inside(|netlink| {
            sysctl::route_between_alike_interfaces();
            let tun = Tap::create(TUNNEL, Layer::Packets)?;
            sysctl::forwards_ipv4(TUNNEL).ok_or(HubError::NoForwarding)?;

            let link = netlink.require_link(TUNNEL)?;
            let properties = [LinkProperty::Mtu(mtu_bytes), LinkProperty::Up(true)];
            netlink.change(&link, &properties)?;
            netlink.add_address(&link, own.into())?;
            let dns = SocketAddrV4::new(own.address(), 53);
            Ok((tun, ResolverSockets::bind_at(dns)?))
        })?;
        Ok((hub, tun, sockets))
    }

    /// Returns another descriptor of it.
    pub fn descriptor(&self) -> io::Result<Arc<OwnedFd>> {
        self.0.as_fd().try_clone_to_owned().map(Arc::new)
    }

    /// Sends a client's packets through its own interface, although those of other clients are in the same subnets.
    pub fn route(&self, passage: &Passage, interface: &str) -> Result<(), HubError> {
        self.inside(|netlink| {
            let [.., table] = passage.source.octets();
            let route = DefaultRoute {
                family: Family::Ipv4,
                table,
                link_index: netlink.require_link(interface)?.index,
                gateway: None,
                metric: 1,
            };
            netlink.set_default_route(route, None)?;

            // Its other addresses are the sources of ARP, ICMP errors and the probes of `explain`.
            let addresses = passage.addresses.iter().map(Ipv4Cidr::address);
            for source in addresses.chain([passage.source]) {
                let selector = Selector::Source(Cidr::new(source.into(), 32).expect("an address"));
                netlink.add_rule(Family::Ipv4, table.into(), selector, table)?;
            }
            Ok(())
        })
    }

    /// Returns the interfaces that still have their [`route`](Self::route). One loses it when it goes down or is replaced.
    pub fn routed_interfaces(&self) -> Result<BTreeSet<String>, HubError> {
        self.inside(|netlink| {
            let routes = netlink.routes_of_all_tables(false)?;
            let defaults = routes
                .iter()
                .filter(|route| route.destination.prefix_len() == 0);
            let routed = BTreeSet::from_iter(defaults.filter_map(|route| route.out_index));
            let links = netlink.links()?.into_iter();
            let links = links.filter(|link| routed.contains(&link.index));
            Ok(links.map(|link| link.name).collect())
        })
    }

    /// Forgets the routing rules and the connections of a client.
    pub fn forget(&self, source: Ipv4Addr) -> Result<(), HubError> {
        self.inside(|netlink| {
            let [.., table] = source.octets();
            netlink.delete_rules(Family::Ipv4, table.into())?;
            Ok(delete_entries_where(&|flow| {
                flow.client == IpAddr::V4(source)
            })?)
        })
    }

    /// Lets each client connect to those of the containers that are in its subnets, and to the DNS server. Nothing else passes,
    /// not even a probe of `explain`.
    pub fn load(
        &self,
        passages: &[Passage],
        containers: &BTreeSet<Ipv4Addr>,
    ) -> Result<(), HubError> {
        let script = render(passages, containers);
        self.inside(|_| Ok(nft::load(&script)?))
    }

    fn inside<T: Send>(
        &self,
        work: impl FnOnce(&mut Netlink) -> Result<T, HubError> + Send,
    ) -> Result<T, HubError> {
        run_in(&self.0, || work(&mut Netlink::open()?))?
    }
}

fn render(passages: &[Passage], containers: &BTreeSet<Ipv4Addr>) -> String {
    let (mut allowed, mut translated) = (String::new(), String::new());
    for Passage { source, addresses } in passages {
        for own in addresses {
            let way = format!("ip saddr {source} ip daddr {}", Cidr::from(*own).network());
            allowed += &format!("iifname \"{TUNNEL}\" {way} ip daddr @containers accept\n");
            translated += &format!("{way} snat ip to {}\n", own.address());
        }
    }
    let elements = match Vec::from_iter(containers.iter().map(Ipv4Addr::to_string)).join(", ") {
        none if none.is_empty() => none,
        all => format!("elements = {{ {all} }}"),
    };

    let replies = "ct state established,related accept";
    format!(
        "{}set containers {{\ntype ipv4_addr\n{elements}\n}}\n\
         chain input {{\ntype filter hook input priority 0; policy drop;\n{replies}\n\
         iifname \"{TUNNEL}\" fib daddr . iif type local accept\n}}\n\
         chain output {{\ntype filter hook output priority 0; policy drop;\n{replies}\nip daddr @containers accept\n}}\n\
         chain forward {{\ntype filter hook forward priority 0; policy drop;\n{replies}\n{allowed}}}\n\
         chain postrouting {{\ntype nat hook postrouting priority 100; policy accept;\n{translated}}}\n}}\n",
        begin_replacement(TABLE)
    )
}
