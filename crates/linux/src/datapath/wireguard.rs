//! The kernel WireGuard interface that carries VXLAN between tunnel addresses (docs/internals/datapath.md), in the
//! network namespace of the calling thread.
//!
//! Two mechanisms keep packets for tunnel addresses off every other interface: an unreachable route, which applies when
//! the interface is gone, and an nftables table. The table also drops VXLAN with a spoofed tunnel address, and lets
//! peers reach nothing else on this host. All of this outlives a killed daemon, as its eBPF programs do, and the next
//! daemon adopts it.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use parking_lot::Mutex;
use wire::Cidr;

use crate::netfilter::keeper;
use crate::netfilter::nft::{self, NftError};
use crate::netfilter::tables::WIREGUARD_GUARD;
use crate::netlink::wireguard::Family;
pub use crate::netlink::wireguard::{PeerStatus, PeerUpdate, PrivateKey};
use crate::netlink::{Link, LinkError, LinkKind, LinkProperty, Netlink, Unreachable, Watch};
use crate::socket::udp::UdpSocketGroup;

/// Name of the interface, one per network namespace.
pub const NAME: &str = "weft-wg";
/// The interface's MTU in bytes: the most that fits one UDP datagram after WireGuard's overhead. Each path's own MTU is
/// discovered separately.
pub const MTU_BYTES: usize = 65_440;

/// The IPv4 link-local range (RFC 3927). A route to the whole range only says that such addresses are on some link, so
/// it does not conflict with the tunnel range.
const LINK_LOCAL: (Ipv4Addr, u8) = (Ipv4Addr::new(169, 254, 0, 0), 16);

/// Why the kernel's WireGuard cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum WireguardError {
    /// The kernel rejected a WireGuard setting or a socket.
    #[error("{NAME}: {0}")]
    Kernel(#[from] io::Error),
    /// The kernel rejected the interface, its address or a route.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The nftables table that protects the interface could not be loaded or removed.
    #[error(transparent)]
    Nft(#[from] NftError),
    /// The tunnel range overlaps one of the host's routes.
    #[error(
        "the tunnel range {range} overlaps the route to {route}: set a different --tunnel-range on all hosts"
    )]
    Overlap {
        /// The tunnel range.
        range: Cidr,
        /// The destination of the route.
        route: Cidr,
    },
    /// A policy routing rule sends the tunnel range to another interface.
    #[error("a policy routing rule diverts the tunnel range {0} away from {NAME}: see 'ip rule'")]
    Diverted(Cidr),
}

/// The ports and address range of the WireGuard interface.
#[derive(Debug, Clone, Copy)]
pub struct InterfaceConfig {
    /// WireGuard's UDP port.
    pub port: u16,
    /// The range of all peers' tunnel addresses, which are their IP addresses inside WireGuard.
    pub range: Cidr,
    /// The UDP port of the VXLAN packets inside the tunnel.
    pub vxlan_port: u16,
}

/// The kernel WireGuard interface. Forwarding to it must stop before it is [removed](remove_all).
pub struct Interface {
    setup: InterfaceConfig,
    private_key: PrivateKey,
    family: Family,
    link: Link,
    /// Our tunnel address, if we have one yet.
    address: Mutex<Option<Ipv4Addr>>,
    /// Notifications of new routes, which tell when to search for an overlap again. Searching every time would be too
    /// slow: a router can have a million routes.
    routes: Watch,
}

/// Returns whether the kernel supports WireGuard.
pub fn is_supported() -> bool {
    Family::find().is_ok()
}

impl Interface {
    /// Creates the interface without peers, and UDP sockets that can send only through it. On error it leaves nothing
    /// behind.
    pub fn create(
        setup: InterfaceConfig,
        key: PrivateKey,
    ) -> Result<(Self, UdpSocketGroup), WireguardError> {
        remove_all()?;
        let create = || {
            let mut netlink = Netlink::open()?;
            let family = Family::find()?;
            // Check this before the firewall table could block the range's other users.
            check_overlap(&mut netlink, setup.range, None)?;
            netlink.create_wireguard(NAME)?;
            Self::complete(setup, key, family, netlink.require_link(NAME)?)
        };
        create().inspect_err(|_| {
            if let Err(error) = remove_all() {
                tracing::warn!(%error, "cannot remove all WireGuard state");
            }
        })
    }

    /// Takes over the interface that a killed daemon left with the same port and range, with its key, peers and
    /// sessions.
    pub fn adopt(setup: InterfaceConfig) -> Result<Option<(Self, UdpSocketGroup)>, WireguardError> {
        let mut netlink = Netlink::open()?;
        let Some(link) = own_link(&mut netlink)? else {
            return Ok(None);
        };

        let family = Family::find()?;
        let is_same_range = netlink.unreachable_routes(Unreachable::Tunnel)? == [setup.range];
        let key = family.private_key_if_on_port(link.index, setup.port)?;
        match key {
            Some(key) if is_same_range => Self::complete(setup, key, family, link).map(Some),
            _ => Ok(None),
        }
    }

    fn complete(
        setup: InterfaceConfig,
        private_key: PrivateKey,
        family: Family,
        link: Link,
    ) -> Result<(Self, UdpSocketGroup), WireguardError> {
        let interface = Self {
            setup,
            private_key,
            family,
            link,
            address: Mutex::new(None),
            routes: Watch::routes()?,
        };
        check_overlap(
            &mut Netlink::open()?,
            setup.range,
            Some(interface.link.index),
        )?;

        // Reload the table: another Weft version may have written other rules.
        keeper::declare(WIREGUARD_GUARD, guard_script(&setup));
        keeper::load(WIREGUARD_GUARD, "")?;
        interface.reconcile()?;

        let any = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0);
        let mut sockets = UdpSocketGroup::bind(any, 1).map_err(|error| error.source)?;
        sockets.bind_to_interface(interface.link.index)?;
        Ok((interface, sockets))
    }

    /// Returns the interface's private key.
    pub const fn private_key(&self) -> &PrivateKey {
        &self.private_key
    }

    /// Returns the interface's index.
    pub const fn index(&self) -> u32 {
        self.link.index
    }

    /// Restores the interface's nftables table and the tunnel range's unreachable route, and then all other settings
    /// except the peers. Returns `false` if the interface is gone and must be created again.
    pub fn reconcile(&self) -> Result<bool, WireguardError> {
        let mut netlink = Netlink::open()?;
        let setup = &self.setup;
        keeper::require(WIREGUARD_GUARD)?;
        netlink.add_unreachable_route(Unreachable::Tunnel, setup.range)?;

        let Some(link) = netlink.link_by_index(self.link.index)? else {
            return Ok(false);
        };
        self.family
            .set_key_and_port(link.index, &self.private_key, setup.port)?;
        let mtu_bytes = MTU_BYTES as u32;
        if !link.up || link.mtu_bytes != mtu_bytes {
            netlink.change(
                &link,
                &[LinkProperty::Mtu(mtu_bytes), LinkProperty::Up(true)],
            )?;
        }
        let address = self.address.lock();
        self.write_address(&mut netlink, *address)?;

        // Heartbeats are bound to the interface, so they would not notice that the range is routed elsewhere.
        if self
            .routes
            .may_have_new_route(|route| conflicts(route, setup.range))
        {
            check_overlap(&mut netlink, setup.range, Some(link.index))?;
        }
        let egress = netlink.egress_to(setup.range.address())?;
        let own = netlink.addresses(&link)?;
        let is_own = own.iter().any(|own| own.address() == setup.range.address());
        if egress != Some(link.index) && !is_own {
            return Err(WireguardError::Diverted(setup.range));
        }
        Ok(true)
    }

    /// Sets this host's tunnel address on the interface.
    pub fn set_address(&self, address: Option<Ipv4Addr>) -> Result<(), WireguardError> {
        let mut known = self.address.lock();
        if std::mem::replace(&mut *known, address) != address {
            self.write_address(&mut Netlink::open()?, address)?;
        }
        Ok(())
    }

    /// Writes the address, and then the route, which the kernel removes with the last address.
    fn write_address(&self, netlink: &mut Netlink, ip: Option<Ipv4Addr>) -> Result<(), LinkError> {
        if let Some(wanted) = ip.and_then(|ip| Cidr::new(ip.into(), 32)) {
            netlink.add_address(&self.link, wanted)?;
            for other in netlink.addresses(&self.link)? {
                if other != wanted {
                    netlink.delete_address(&self.link, other)?;
                }
            }
        }
        netlink
            .add_route(&self.link, self.setup.range, None)
            .map(drop)
    }

    /// Applies changes to the interface's peers, in order.
    pub fn update_peers(&self, changes: &[PeerUpdate<'_>]) -> Result<(), WireguardError> {
        Ok(self.family.update_peers(self.link.index, changes)?)
    }

    /// Lists the interface's peers.
    pub fn peers(&self) -> Result<Vec<PeerStatus>, WireguardError> {
        Ok(self.family.peers(self.link.index)?)
    }
}

impl WireguardError {
    /// Returns whether frames may be misrouted or forged while this error lasts, because the protective nftables table
    /// is missing or the tunnel range is routed elsewhere.
    pub const fn is_unsafe(&self) -> bool {
        matches!(
            self,
            Self::Nft(_) | Self::Overlap { .. } | Self::Diverted(_)
        )
    }
}

/// Fails if the range overlaps a route that does not use the interface `ours`.
fn check_overlap(
    netlink: &mut Netlink,
    range: Cidr,
    ours: Option<u32>,
) -> Result<(), WireguardError> {
    let routes = netlink.routes()?.into_iter();
    let others = routes.filter(|route| ours.is_none() || route.out_index != ours);
    let mut others = others.map(|route| route.destination);
    let found = others.find(|route| conflicts(*route, range));
    match found {
        Some(route) => Err(WireguardError::Overlap { range, route }),
        None => Ok(()),
    }
}

/// Returns whether a route of the host leads to addresses that the tunnel range would hide.
fn conflicts(route: Cidr, range: Cidr) -> bool {
    let is_link_local = Cidr::new(LINK_LOCAL.0.into(), LINK_LOCAL.1) == Some(route);
    // VPNs override the default route with two /1 routes.
    route.prefix_len() > 1 && !is_link_local && route.overlaps(&range)
}

/// Returns the `nft` script that creates the guard table.
fn guard_script(setup: &InterfaceConfig) -> String {
    let range = setup.range;
    let vxlan = format!("udp dport {}", setup.vxlan_port);
    let rules = [
        format!(
            "iifname \"{NAME}\" {vxlan} accept; iifname \"{NAME}\" counter drop; \
             ip saddr {range} {vxlan} counter drop"
        ),
        format!("iifname \"{NAME}\" counter drop; oifname \"{NAME}\" counter drop"),
        format!("ip daddr {range} oifname != \"{NAME}\" oifname != \"lo\" counter drop"),
    ];

    let mut script = nft::begin_replacement(WIREGUARD_GUARD.name);
    for (chain, rules) in WIREGUARD_GUARD.chains.iter().zip(rules) {
        script += &format!("chain {chain} {{ type filter hook {chain} priority 0; {rules}; }}\n");
    }
    script + "}\n"
}

/// Returns whether a Weft daemon, running or killed, has the interface in this namespace.
pub fn exists() -> bool {
    Netlink::open().is_ok_and(|mut netlink| matches!(own_link(&mut netlink), Ok(Some(_))))
}

fn own_link(netlink: &mut Netlink) -> Result<Option<Link>, LinkError> {
    Ok(netlink
        .link(NAME)?
        .filter(|link| link.kind == LinkKind::Wireguard))
}

/// Removes the interface of any Weft daemon, and then its routes and firewall table. Forwarding must already have
/// stopped.
pub fn remove_all() -> Result<(), WireguardError> {
    let mut netlink = Netlink::open()?;
    if let Some(link) = own_link(&mut netlink)? {
        netlink.delete_link(&link)?;
    }
    for range in netlink.unreachable_routes(Unreachable::Tunnel)? {
        netlink.delete_unreachable_route(Unreachable::Tunnel, range)?;
    }
    Ok(keeper::remove(&[WIREGUARD_GUARD]).map_err(NftError::Io)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_specific_routes_conflict_with_the_tunnel_range() {
        let range = "169.254.208.0/20".parse().unwrap();
        let is = |route: &str| conflicts(route.parse().unwrap(), range);
        assert!(
            ["169.254.210.7/32", "169.254.208.0/20", "169.254.192.0/18"]
                .into_iter()
                .all(is)
        );
        let harmless = [
            "0.0.0.0/0",
            "128.0.0.0/1",
            "169.254.0.0/16",
            "169.254.169.254/32",
            "fe80::/64",
        ];
        assert!(!harmless.into_iter().any(is));
    }
}
