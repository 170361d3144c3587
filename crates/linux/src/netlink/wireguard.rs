//! The settings of a kernel's WireGuard interface, by generic netlink (`linux/wireguard.h`).

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use zeroize::Zeroizing;

use super::generic::{Bytes, ask, attribute, attributes, family, find, nest};
use super::raw::record;

// Commands.
const GET_DEVICE: u8 = 0;
const SET_DEVICE: u8 = 1;
// Attributes of a device.
const INDEX: u16 = 1;
const PRIVATE_KEY: u16 = 3;
const LISTEN_PORT: u16 = 6;
const PEERS: u16 = 8;
// Of a peer.
const PUBLIC_KEY: u16 = 1;
const PRESHARED_KEY: u16 = 2;
const FLAGS: u16 = 3;
const ENDPOINT: u16 = 4;
const LAST_HANDSHAKE: u16 = 6;
const ALLOWED_IPS: u16 = 9;
// Its flags.
const REMOVE: u32 = 1;
const REPLACE_ALLOWED_IPS: u32 = 2;
// Of an allowed address.
const FAMILY: u16 = 1;
const ADDRESS: u16 = 2;
const PREFIX_BITS: u16 = 3;

/// Peers in one message: their attribute stays below 64 KiB.
const PEERS_MAX: usize = 128;
const INET: u16 = libc::AF_INET as u16;
const INET6: u16 = libc::AF_INET6 as u16;

/// The static key of an interface.
pub type PrivateKey = Box<Zeroizing<[u8; 32]>>;

/// What becomes of one peer; `None` leaves something as it is.
#[derive(Default)]
pub struct PeerUpdate<'k> {
    /// Its static key.
    pub key: [u8; 32],
    /// Whether it goes.
    pub is_removed: bool,
    /// Its pre-shared key.
    pub preshared: Option<&'k [u8; 32]>,
    /// Where to call it.
    pub endpoint: Option<SocketAddr>,
    /// The only address that is allowed to it, if any is. While that is set none is, and packets are lost.
    pub address: Option<Option<Ipv4Addr>>,
}

/// What the kernel says of one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerStatus {
    /// Its static key.
    pub key: [u8; 32],
    /// Where it was heard from last.
    pub endpoint: Option<SocketAddr>,
    /// Time since 1970 of the last handshake.
    pub last_handshake: Option<Duration>,
    /// The first address that is allowed to it.
    pub address: Option<Ipv4Addr>,
}

/// The kernel's WireGuard, by its number among the families.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Family(u16);

impl Family {
    /// Finds it; the kernel loads the module for that.
    pub(crate) fn find() -> io::Result<Self> {
        family("wireguard").map(Self)
    }

    /// Gives an interface its key and port. The same again change nothing.
    pub(crate) fn set_key_and_port(self, index: u32, key: &[u8; 32], port: u16) -> io::Result<()> {
        let all = [
            attribute(INDEX, &index.to_ne_bytes()),
            attribute(PRIVATE_KEY, key),
            attribute(LISTEN_PORT, &port.to_ne_bytes()),
        ];
        ask((self.0, SET_DEVICE), NLM_F_ACK, &all, |_| {})
    }

    /// Its key, if it has one and listens on this port.
    pub(crate) fn private_key_if_on_port(
        self,
        index: u32,
        port: u16,
    ) -> io::Result<Option<PrivateKey>> {
        let mut found = None;
        let which = [attribute(INDEX, &index.to_ne_bytes())];
        ask((self.0, GET_DEVICE), NLM_F_DUMP, &which, |answer| {
            if find(answer, LISTEN_PORT) == Some(&port.to_ne_bytes())
                && let Some(key) = find(answer, PRIVATE_KEY).filter(|key| key.len() == 32)
            {
                found.insert(PrivateKey::default()).copy_from_slice(key);
            }
        })?;
        Ok(found)
    }

    /// Changes its peers, in order.
    pub(crate) fn change(self, index: u32, changes: &[PeerUpdate<'_>]) -> io::Result<()> {
        changes.chunks(PEERS_MAX).try_for_each(|some| {
            let peers: Vec<Bytes> = some.iter().map(PeerUpdate::encode).collect();
            let all = [attribute(INDEX, &index.to_ne_bytes()), nest(PEERS, &peers)];
            ask((self.0, SET_DEVICE), NLM_F_ACK, &all, |_| {})
        })
    }

    /// Its peers.
    pub(crate) fn peers(self, index: u32) -> io::Result<Vec<PeerStatus>> {
        let mut all = Vec::new();
        let which = [attribute(INDEX, &index.to_ne_bytes())];
        ask((self.0, GET_DEVICE), NLM_F_DUMP, &which, |answer| {
            let peers = attributes(find(answer, PEERS).unwrap_or_default());
            all.extend(peers.filter_map(|(_, peer)| PeerStatus::decode(peer)));
        })?;
        Ok(all)
    }
}

impl PeerUpdate<'_> {
    fn encode(&self) -> Bytes {
        let flags = (u32::from(self.is_removed) * REMOVE)
            | (u32::from(self.address.is_some()) * REPLACE_ALLOWED_IPS);
        let mut all = vec![
            attribute(PUBLIC_KEY, &self.key),
            attribute(FLAGS, &flags.to_ne_bytes()),
        ];
        all.extend(self.preshared.map(|key| attribute(PRESHARED_KEY, key)));
        all.extend(
            self.endpoint
                .map(|to| attribute(ENDPOINT, &socket_address(to))),
        );
        all.extend(self.address.flatten().map(|address| {
            let one = [
                attribute(FAMILY, &INET.to_ne_bytes()),
                attribute(ADDRESS, &address.octets()),
                attribute(PREFIX_BITS, &[32]),
            ];
            nest(ALLOWED_IPS, &[nest(0, &one)])
        }));
        nest(0, &all)
    }
}

impl PeerStatus {
    /// `None` for the rest of one whose addresses did not fit the message before.
    fn decode(peer: &[u8]) -> Option<Self> {
        let (secs, nanos) = find(peer, LAST_HANDSHAKE)?.split_first_chunk()?;
        let nanos = u64::from_ne_bytes(*nanos.first_chunk()?);
        let last_handshake =
            Duration::from_secs(u64::from_ne_bytes(*secs)).checked_add(Duration::from_nanos(nanos));
        let allowed = attributes(find(peer, ALLOWED_IPS).unwrap_or_default()).next();
        let address = allowed.and_then(|(_, one)| <[u8; 4]>::try_from(find(one, ADDRESS)?).ok());
        Some(Self {
            address: address.map(Ipv4Addr::from),
            key: find(peer, PUBLIC_KEY)?.try_into().ok()?,
            endpoint: find(peer, ENDPOINT).and_then(read_socket_address),
            last_handshake: last_handshake.filter(|time| !time.is_zero()),
        })
    }
}

/// `struct sockaddr_in` or `sockaddr_in6`.
fn socket_address(address: SocketAddr) -> Bytes {
    let port = address.port().to_be_bytes();
    match address {
        SocketAddr::V4(v4) => record(
            16,
            &[(0, &INET.to_ne_bytes()), (2, &port), (4, &v4.ip().octets())],
        ),
        SocketAddr::V6(v6) => {
            let (ip, scope) = (v6.ip().octets(), v6.scope_id().to_ne_bytes());
            record(
                28,
                &[
                    (0, &INET6.to_ne_bytes()),
                    (2, &port),
                    (8, &ip),
                    (24, &scope),
                ],
            )
        }
    }
}

fn read_socket_address(bytes: &[u8]) -> Option<SocketAddr> {
    let (&[a, b, high, low], rest) = bytes.split_first_chunk()?;
    let port = u16::from_be_bytes([high, low]);
    match u16::from_ne_bytes([a, b]) {
        INET => Some((*rest.first_chunk::<4>()?, port).into()),
        INET6 => Some((*rest.get(4..)?.first_chunk::<16>()?, port).into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::generic::joined;

    #[test]
    fn a_peer_is_read_as_it_is_written_and_nothing_cut_short_is() {
        for endpoint in ["192.0.2.1:6785", "[2001:db8::1]:6785"] {
            let change = PeerUpdate {
                key: [7; 32],
                endpoint: endpoint.parse().ok(),
                address: Some(Some(Ipv4Addr::LOCALHOST)),
                ..PeerUpdate::default()
            };
            let time = [5_u64, 6].map(u64::to_ne_bytes).concat();
            let peer = joined(&change.encode()[4..], &[attribute(LAST_HANDSHAKE, &time)]);
            let expected = PeerStatus {
                key: change.key,
                endpoint: change.endpoint,
                last_handshake: Some(Duration::new(5, 6)),
                address: change.address.flatten(),
            };
            assert_eq!(PeerStatus::decode(&peer), Some(expected));
            assert!((0..peer.len()).all(|bytes| PeerStatus::decode(&peer[..bytes]).is_none()));
        }
    }
}
