//! The host's own addresses on the bridge: those that are exposed, and those that only serve as gateways.

use std::net::IpAddr;

use linux::network::bridge::{BridgeError, bridge_state};
use linux::network::expose;
use serde::de::IgnoredAny;
use wire::Cidr;

use super::exposure::{EXPOSED, ExposedRecord, Exposure, IMPORTED};
use super::{Host, HostError};

/// The store key of the exposed addresses that only serve as gateways.
const GATEWAYS: &str = "gateways";

impl Host {
    /// Reads the addresses from the store and from the bridge.
    pub(super) fn restore_exposed(&mut self) -> Result<(), HostError> {
        let mut stored: Vec<ExposedRecord> = self.store.get(EXPOSED)?.unwrap_or_default();
        let bridge = &self.desired.bridge.name;
        if bridge_state(bridge)?.is_some() {
            // Like Weave Net, treat any other address on the bridge as exposed.
            let present = expose::exposed_addresses(bridge)?.into_iter();
            stored.extend(
                present
                    .filter(|cidr| !cidr.is_ipv6())
                    .map(|cidr| ExposedRecord {
                        address: cidr.to_string(),
                        masquerade: true,
                        is_open: None,
                    }),
            );
        }

        let was_taken_over = self.store.get::<IgnoredAny>(IMPORTED)?.is_some();
        for record in stored {
            if let Ok(cidr) = record.address.parse::<Cidr>()
                && !self.exposed.contains_key(&cidr)
            {
                tracing::info!(address = %cidr, ?bridge, "re-exposing address");
                self.exposed.insert(cidr, record.masquerade);
                if record.is_open.unwrap_or(was_taken_over) {
                    self.kernel.open_addresses.insert(cidr.address());
                }
            }
        }

        let gateways: Vec<IpAddr> = self.store.get(GATEWAYS)?.unwrap_or_default();
        for gateway in gateways {
            self.kernel.open_addresses.remove(&gateway);
            self.kernel.gateway_only_addresses.insert(gateway);
        }
        Ok(())
    }

    /// Gives the host an address in a subnet of the network.
    pub(crate) fn expose(&mut self, cidr: Cidr, exposure: Exposure) -> Result<(), HostError> {
        if self.kernel.gateway_only_addresses.remove(&cidr.address()) {
            self.store
                .put_eventually(GATEWAYS, &self.kernel.gateway_only_addresses);
        }
        self.add_exposed(cidr, exposure)
    }

    /// Gives the host an address through which containers reach other networks. It admits no connections from those networks.
    pub fn expose_as_gateway(&mut self, cidr: Cidr) -> Result<(), HostError> {
        let exposed = &self.exposed;
        self.kernel
            .gateway_only_addresses
            .retain(|gateway| exposed.keys().any(|cidr| cidr.address() == *gateway));
        self.kernel.gateway_only_addresses.insert(cidr.address());
        self.store
            .put(GATEWAYS, &self.kernel.gateway_only_addresses)?;

        let exposure = Exposure {
            masquerade: true,
            is_open: Some(false),
        };
        self.add_exposed(cidr, exposure)
    }

    fn add_exposed(&mut self, cidr: Cidr, exposure: Exposure) -> Result<(), HostError> {
        let former = self.exposed.clone();
        let former_open = self.kernel.open_addresses.clone();

        // The address may be there already, with another prefix length.
        let known = former
            .keys()
            .find(|known| known.address() == cidr.address());
        self.exposed
            .insert(*known.unwrap_or(&cidr), exposure.masquerade);
        match exposure.is_open {
            Some(true) => self.kernel.open_addresses.insert(cidr.address()),
            Some(false) => self.kernel.open_addresses.remove(&cidr.address()),
            None => false,
        };

        if let Err(error) = self.store_and_add(cidr) {
            self.exposed = former;
            self.kernel.open_addresses = former_open;
            self.save_exposed();
            return Err(error);
        }

        self.add_derived_addresses();
        self.update_firewall();
        Ok(())
    }

    /// Stores the exposed addresses, loads the rules that protect their subnets, and only then adds this one to the bridge.
    fn store_and_add(&mut self, cidr: Cidr) -> Result<(), HostError> {
        self.store.put(EXPOSED, &self.exposed_records())?;

        let mut planned = self.desired.clone();
        planned.exposed = super::ipv6::with_derived(&self.exposed, self.kernel.ipv6_prefix);
        self.kernel.observe(&planned, true)?;
        self.kernel.require_host_table()?;

        expose::expose(&planned.bridge.name, cidr)?;
        Ok(())
    }

    /// Removes an exposed address from the host.
    pub fn hide(&mut self, cidr: Cidr) -> Result<(), HostError> {
        match expose::hide(&self.desired.bridge.name, cidr) {
            // Without a bridge, the address is already gone.
            Ok(_) | Err(BridgeError::NoBridge(_)) => {}
            Err(error) => return Err(error.into()),
        }

        self.exposed
            .retain(|known, _| known.address() != cidr.address());
        self.kernel.open_addresses.remove(&cidr.address());
        self.save_exposed();
        self.add_derived_addresses();

        match self.remove_stale_addresses(self.families.configured.prefix()) {
            Ok(()) | Err(HostError::Bridge(BridgeError::NoBridge(_))) => {}
            Err(error) => return Err(error),
        }

        self.update_firewall();
        Ok(())
    }

    /// Returns the host's exposed addresses.
    pub fn exposed(&self) -> Vec<Cidr> {
        self.exposed.keys().copied().collect()
    }

    /// Returns the addresses that the host has only as a gateway.
    pub fn gateways(&self) -> Vec<Cidr> {
        let mut gateways = self.exposed();
        gateways.retain(|cidr| self.kernel.gateway_only_addresses.contains(&cidr.address()));
        gateways
    }

    /// Returns the exposed addresses and the IPv6 addresses that are derived from them.
    pub fn addresses(&self) -> Vec<Cidr> {
        let all = self.desired.exposed.keys().copied();
        all.filter(|cidr| !cidr.is_link_local() || self.exposed.contains_key(cidr))
            .collect()
    }

    fn exposed_records(&self) -> Vec<ExposedRecord> {
        let record = |(cidr, &masquerade): (&Cidr, &bool)| ExposedRecord {
            address: cidr.to_string(),
            masquerade,
            is_open: Some(self.kernel.open_addresses.contains(&cidr.address())),
        };
        self.exposed.iter().map(record).collect()
    }

    fn save_exposed(&self) {
        self.store.put_eventually(EXPOSED, &self.exposed_records());
    }
}
