//! Makes a container reply to a client through the host by which that client has come (docs/internals/access.md#the-way-back).
//! All of it acts on the namespace of the calling thread.

use std::net::{IpAddr, Ipv4Addr};

use wire::Ipv6Prefix;

use crate::netfilter::isolation::entrance_mac;
use crate::netfilter::nft::{self, NftError};
use crate::netlink::nftables::delete_tables;
use crate::netlink::{Family, LinkError, MAIN_TABLE, Netlink};
use crate::system::sysctl;

const TABLE: &str = "inet weft_entrances";
/// The priority of the routing rules. They come just before those of [`default_route`](super::default_route).
const PRIORITY: u32 = 32_759;

/// Why a container cannot reply through an entrance.
#[derive(Debug, thiserror::Error)]
pub enum WayBackError {
    /// The kernel needs some route to a client before it marks a reply.
    #[error("it has no default route, as on an internal network")]
    NoDefaultRoute,
    /// The kernel refused a route or a routing rule.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The table was refused.
    #[error(transparent)]
    Marks(#[from] NftError),
}

/// Routes the replies to what arrives from the host that has the address `entrance`. Returns whether that includes IPv6.
pub fn add(
    interface: &str,
    entrance: Ipv4Addr,
    prefix: Option<Ipv6Prefix>,
) -> Result<bool, WayBackError> {
    let mut netlink = Netlink::open()?;
    let link = netlink.require_link(interface)?;
    let addresses = netlink.all_addresses()?;
    let address_on = |index: u32, family: Family| {
        let usable = addresses
            .iter()
            .filter(|(link, cidr)| *link == index && !cidr.is_link_local());
        usable
            .map(|(_, cidr)| cidr.address())
            .find(|address| Family::of(*address) == family)
    };

    let mark = entrance.to_bits();
    let from_entrance = format!("ether saddr {}", entrance_mac(entrance));
    let ipv6 = prefix.map(|prefix| IpAddr::V6(prefix.address(entrance)));
    let mut has_ipv6 = false;
    let mut translations = Vec::new();
    for gateway in [entrance.into()].into_iter().chain(ipv6) {
        let family = Family::of(gateway);
        let defaults = netlink.default_routes(family, MAIN_TABLE)?;
        let default = defaults.iter().min_by_key(|route| route.metric);
        let Some(default) = default.filter(|_| address_on(link.index, family).is_some()) else {
            gateway.is_ipv6().ok_or(WayBackError::NoDefaultRoute)?;
            continue;
        };
        netlink.route_marked(mark, PRIORITY, link.index, gateway)?;
        has_ipv6 = gateway.is_ipv6();

        // A UDP server that listens on all addresses replies from that of the default route, so its clients must arrive there.
        if let Some(source) =
            address_on(default.link_index, family).filter(|_| default.link_index != link.index)
        {
            let (version, header) = if has_ipv6 {
                ("ipv6", "ip6")
            } else {
                ("ipv4", "ip")
            };
            translations.push(format!(
                "{from_entrance} meta nfproto {version} meta l4proto udp socket wildcard 1 dnat {header} to {source}"
            ));
        }
    }
    sysctl::loosen_reverse_path_filter(interface);

    let replies = format!("ct mark {mark} ct direction reply meta mark set {mark}");
    let arriving = format!("{from_entrance} ct direction original ct mark set {mark}");
    let chains = [
        (
            "arriving",
            "filter hook prerouting",
            vec![arriving, replies.clone()],
        ),
        ("datagrams", "nat hook prerouting", translations),
        ("sent", "route hook output", vec![replies]),
    ];
    let mut script = format!("add table {TABLE}\n");
    for (name, hook, rules) in chains.iter().filter(|(.., rules)| !rules.is_empty()) {
        let chain = format!("{TABLE} {name}_{mark:08x}");
        script +=
            &format!("add chain {chain} {{ type {hook} priority -140; }}\nflush chain {chain}\n");
        script.extend(
            rules
                .iter()
                .map(|rule| format!("add rule {chain} {rule}\n")),
        );
    }
    nft::load(&script)?;
    Ok(has_ipv6)
}

/// Removes what [`add`] has added, except the routes, which end with the interface.
pub(crate) fn remove() -> Result<(), WayBackError> {
    delete_tables(|name| name == TABLE).map_err(NftError::Io)?;
    let mut netlink = Netlink::open()?;
    // A kernel may lack IPv6.
    let _ = netlink.delete_rules(Family::Ipv6, PRIORITY);
    Ok(netlink.delete_rules(Family::Ipv4, PRIORITY)?)
}
