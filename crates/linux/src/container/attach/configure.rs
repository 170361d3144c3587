//! Configures the container's end of a veth pair: its addresses, routes and multicast filter.

use std::time::Duration;

use wire::Cidr;

use super::{AttachConfig, AttachError, Attached};
use crate::container::sandbox_reconcile;
use crate::netlink::{Link, LinkError, LinkProperty, Netlink};
use crate::network::arp;
use crate::system::sysctl;

/// Both ends of a veth pair, each with a netlink socket in its own namespace, for code that runs inside the container.
pub(super) struct Ends<'a> {
    /// The netlink socket in the container's namespace.
    pub(super) inner: &'a mut Netlink,
    /// The container's end of the pair.
    pub(super) link: &'a Link,
    pub(super) host: &'a mut Netlink,
    /// The host's end of the pair, which is a bridge port.
    pub(super) port: &'a Link,
    pub(super) bridge_is_up: bool,
}

impl Ends<'_> {
    /// Configures the container's end from inside its namespace. Rolls back its changes on error.
    pub(super) fn configure(
        &mut self,
        config: &AttachConfig,
        created: bool,
    ) -> Result<Attached, AttachError> {
        let name = &self.link.name;
        if let Some(mac) = config.mac.filter(|mac| Some(*mac) != self.link.mac) {
            if !created {
                return Err(AttachError::MacMismatch(name.clone()));
            }
            self.inner.change(self.link, &[LinkProperty::Mac(mac)])?;
        }
        let mac = config.mac.or(self.link.mac);
        let mac = mac.ok_or_else(|| AttachError::Foreign(name.clone()))?;

        let mut mtu_bytes = self.link.mtu_bytes;
        if let Some(lower) = config.mtu_bytes.filter(|bytes| *bytes < mtu_bytes) {
            self.inner.change(self.link, &[LinkProperty::Mtu(lower)])?;
            mtu_bytes = lower;
        }

        if created {
            sysctl::ignore_router_advertisements(name);
            sysctl::shorten_arp_cache(name);
        }

        let mut addresses = config.addresses.clone();
        if addresses.iter().any(Cidr::is_ipv6) && !sysctl::prepare_ipv6(name, config.enables_ipv6) {
            addresses.retain(|cidr| !cidr.is_ipv6());
            if addresses.is_empty() {
                return Err(AttachError::Ipv6Off(name.clone()));
            }
        }

        let before = self.inner.addresses(self.link)?;
        let mut added = Vec::new();
        let Err(error) = self.bring_up(config, &addresses, &before, &mut added) else {
            return Ok(Attached {
                created,
                added,
                addresses,
                mac,
                interface: name.clone(),
                port: self.port.name.clone(),
                port_mac: self.port.mac,
                mtu_bytes,
            });
        };

        // Roll back. The caller deletes a new interface, with its addresses.
        if created {
            sandbox_reconcile::remove_multicast_filter(name);
            return Err(error.into());
        }
        for cidr in &added {
            if let Err(error) = self.inner.delete_address(self.link, *cidr) {
                tracing::warn!(interface = name, %error, "cannot remove address");
            }
        }
        sandbox_reconcile::filter_multicast(self.link, &[], &before);
        Err(error.into())
    }

    /// Adds the `wanted` addresses, brings the interface up, sends gratuitous ARP and adds the routes. `before` lists
    /// the addresses that it already had; new ones are appended to `added`, for a rollback.
    fn bring_up(
        &mut self,
        config: &AttachConfig,
        wanted: &[Cidr],
        before: &[Cidr],
        added: &mut Vec<Cidr>,
    ) -> Result<(), LinkError> {
        for cidr in wanted {
            let is_new = !before
                .iter()
                .chain(&*added)
                .any(|other| other.address() == cidr.address());
            if is_new && self.inner.add_address(self.link, *cidr)? {
                added.push(*cidr);
            }
        }

        let present = [before, added].concat();
        sandbox_reconcile::filter_multicast(self.link, wanted, &present);
        if !self.link.up {
            self.inner.change(self.link, &[LinkProperty::Up(true)])?;
        }
        self.wait_until_forwarding()?;

        let link = Link {
            mac: config.mac.or(self.link.mac),
            ..self.link.clone()
        };
        arp::announce(&link, added.iter().map(Cidr::address));

        self.inner
            .add_static_routes(self.link, &present, &config.routes)?;
        if config.multicast_route {
            self.inner.add_route(self.link, Cidr::MULTICAST_V4, None)?;
        }
        Ok(())
    }

    /// Waits until the bridge port forwards. The kernel detects a new pair's carrier with a delay, and until then the
    /// port drops everything: the gratuitous ARP, and the first packets of a program that was waiting to start.
    fn wait_until_forwarding(&mut self) -> Result<(), LinkError> {
        if !self.bridge_is_up {
            return Ok(());
        }
        for _ in 0..FORWARDING_ATTEMPTS {
            let port = self.host.link_by_index(self.port.index)?;
            match port {
                Some(port) if port.forwarding == Some(true) => return Ok(()),
                Some(_) => std::thread::sleep(FORWARDING_PAUSE),
                None => return Err(LinkError::NotFound(self.port.name.clone())),
            }
        }
        tracing::warn!(port = %self.port.name, "bridge port is not forwarding yet");
        Ok(())
    }
}

/// One or two pauses usually suffice; the kernel batches carrier changes for at most a second.
const FORWARDING_PAUSE: Duration = Duration::from_millis(2);
const FORWARDING_ATTEMPTS: u32 = 1000;
