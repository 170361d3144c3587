//! The stored list of a host's WireGuard clients. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, bail, ensure};
use api::v1::access::NewClient;
use serde::{Deserialize, Serialize};
use wire::quote::printable;
use wireguard::keys::PublicKey;

/// WireGuard's usual port.
const DEFAULT_PORT: u16 = 51820;
/// The last bytes of the clients' addresses in the tunnel. They are also routing tables, of which Linux reserves those from 253.
const NUMBERS: std::ops::RangeInclusive<u8> = 2..=251;
const NETWORKS_MAX: usize = 16;
/// The name must fit a DNS label behind its mark.
const NAME_BYTES_MAX: usize = 63 - policy::containers::CLIENT_MARK.len();

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Clients {
    /// The UDP port, while there are any.
    pub(super) port: Option<u16>,
    pub(super) by_name: BTreeMap<String, StoredClient>,
    last_serial: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredClient {
    /// Tells it from a removed client with the same name and key.
    serial: u64,
    pub(super) number: u8,
    pub(super) key: [u8; 32],
    /// In the order in which a short name is looked up.
    pub(super) networks: Vec<String>,
    /// Their subnets when it was added. Its configuration has routes to these, and to Weft's range.
    pub(super) subnets: BTreeSet<String>,
}

impl Clients {
    /// Returns the port.
    pub(super) fn add(&mut self, new: NewClient, subnets: BTreeSet<String>) -> anyhow::Result<u16> {
        let NewClient {
            name,
            mut networks,
            public_key,
            port,
        } = new;
        let is_in_name = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        ensure!(
            name.starts_with(|first: char| first.is_ascii_lowercase())
                && name.bytes().all(is_in_name)
                && name.len() <= NAME_BYTES_MAX,
            "invalid name {}: use up to {NAME_BYTES_MAX} lower-case letters, digits and hyphens, beginning with a letter",
            printable(&name)
        );
        ensure!(
            !self.by_name.contains_key(&name),
            "this host already has a client {name}: to replace it, first run 'weft client remove {name}'"
        );

        let mut seen = BTreeSet::new();
        networks.retain(|network| seen.insert(network.clone()));
        ensure!(
            (1..=NETWORKS_MAX).contains(&networks.len()),
            "a client needs between 1 and {NETWORKS_MAX} networks"
        );

        let PublicKey(key) = PublicKey::from_base64(&public_key)
            .filter(|key| key.0 != [0; 32])
            .context("invalid public key: expected 44 characters, as 'wg pubkey' prints them")?;
        if let Some((other, _)) = self.by_name.iter().find(|(_, other)| other.key == key) {
            bail!("the client {other} already has that public key: give each device its own");
        }

        let port = port.or(self.port).unwrap_or(DEFAULT_PORT);
        ensure!(port != 0, "the port must be from 1 to 65535");
        if let Some(own) = self.port.filter(|own| *own != port) {
            bail!("this host's other clients use port {own}: give that one, or none");
        }

        let is_free = |number: &u8| self.by_name.values().all(|other| other.number != *number);
        let number = NUMBERS
            .into_iter()
            .find(is_free)
            .with_context(|| format!("a host can have at most {} clients", NUMBERS.len()))?;

        self.last_serial += 1;
        let client = StoredClient {
            serial: self.last_serial,
            number,
            key,
            networks,
            subnets,
        };
        self.by_name.insert(name, client);
        Ok(*self.port.insert(port))
    }

    pub(super) fn remove(&mut self, name: &str) -> anyhow::Result<()> {
        self.by_name.remove(name).with_context(|| {
            let name = printable(name);
            format!("this host has no client {name}: 'weft client list' shows its clients")
        })?;
        self.port.take_if(|_| self.by_name.is_empty());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(name: &str, key: u8, port: Option<u16>) -> NewClient {
        NewClient {
            name: name.to_owned(),
            networks: vec!["shop".to_owned(); 2],
            public_key: PublicKey([key; 32]).to_string(),
            port,
        }
    }

    #[test]
    fn clients_share_a_port_but_no_name_key_or_address() {
        let mut clients = Clients::default();
        assert_eq!(
            clients
                .add(client("anna", 1, Some(500)), BTreeSet::new())
                .unwrap(),
            500
        );
        assert_eq!(
            clients
                .add(client("ben", 2, None), BTreeSet::new())
                .unwrap(),
            500
        );
        assert_eq!(clients.by_name["ben"].number, 3);
        assert_eq!(clients.by_name["ben"].networks, ["shop"]);

        let before = clients.clone();
        for (refused, words) in [
            (client("anna", 3, None), "already has a client"),
            (client("carl", 1, None), "anna already has that public key"),
            (client("carl", 3, Some(501)), "use port 500"),
            (client("carl.shop", 3, None), "invalid name"),
            (client("443", 3, None), "invalid name"),
            (client("carl", 0, None), "invalid public key"),
        ] {
            let error = clients
                .add(refused, BTreeSet::new())
                .unwrap_err()
                .to_string();
            assert!(error.contains(words), "{error}");
            assert_eq!(clients, before);
        }

        clients.remove("anna").unwrap();
        clients.remove("ben").unwrap();
        assert_eq!(clients.port, None);
    }
}
