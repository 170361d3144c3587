//! Peers as the user types them, `host[:port]`, to addresses (docs/protocol/mesh.md 10.1), and names again while their
//! peers are not connected: an address may have changed, or the resolver be there by now.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType};
use mesh::DirectPeer;
use node::{Connect, Readdress};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::base::clock;
use crate::base::task::{self, Task, Tasks, pass_panic_on};
use crate::cluster::driver::{Handle, Stopped};

/// How long a resolver may take before an operator gets an answer: the peer is used without an address, and looked up again
/// later.
const PATIENCE: Duration = Duration::from_secs(5);
/// How many names are looked up at the same time for operators: without a resolver each holds a thread and a socket for long.
static ASKED: Semaphore = Semaphore::const_new(16);
/// How many are looked up again at the same time.
static REPEATED: Semaphore = Semaphore::const_new(8);
/// How often the names of peers are looked up that are not connected.
const PERIOD: Duration = Duration::from_secs(10);

/// Why a peer cannot be used now, or ever.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// Not of the form.
    #[error("invalid peer name {0:?}, should be host[:port]")]
    Form(String),
    /// Several peers in one word.
    #[error("invalid peer name {0:?}: it contains a comma; give each peer separately")]
    List(String),
    /// An address with a prefix length.
    #[error("invalid peer name {text:?}: a peer has no prefix length; drop /{length}")]
    Prefix {
        /// What was typed.
        text: String,
        /// What follows the slash.
        length: u8,
    },
    /// The port is neither a number nor a name we know.
    #[error("lookup tcp/{0}: unknown port")]
    Port(String),
    /// The resolver says that there is no such name.
    #[error("lookup {host}: no such host")]
    Unknown {
        /// What was typed.
        text: String,
        /// The name in it.
        host: String,
    },
    /// No resolver says anything.
    #[error("lookup {host}: {reason}")]
    Unanswered {
        /// What was typed.
        text: String,
        /// The name in it.
        host: String,
        /// What the system says.
        reason: String,
    },
}

impl PeerError {
    /// The peer without an address, if the name may have one later.
    pub fn later(&self) -> Option<DirectPeer> {
        match self {
            Self::Form(_) | Self::List(_) | Self::Prefix { .. } | Self::Port(_) => None,
            Self::Unknown { text, .. } | Self::Unanswered { text, .. } => Some(DirectPeer {
                text: text.clone(),
                addresses: Vec::new(),
            }),
        }
    }

    /// Whether it says nothing about the name.
    pub const fn is_passing(&self) -> bool {
        matches!(self, Self::Unanswered { .. })
    }
}

/// Takes out those that are addresses already.
pub fn take_addresses(texts: &mut Vec<String>) -> Vec<DirectPeer> {
    let mut peers = Vec::new();
    texts.retain(|text| {
        let address = split(text).ok();
        let address = address.and_then(|(host, port)| Some((host.parse().ok()?, port)));
        peers.extend(address.map(|(ip, port)| DirectPeer::new(text, ip, port)));
        address.is_none()
    });
    peers
}

/// Resolves all at the same time; the errors of those that fail do not stop the others.
pub async fn resolve_all(texts: &[String]) -> (Vec<DirectPeer>, Vec<PeerError>) {
    let mut lookups = JoinSet::new();
    for (place, text) in texts.iter().cloned().enumerate() {
        lookups.spawn(async move { (place, resolve_soon(&text).await) });
    }
    let mut results = BTreeMap::new();
    while let Some(ended) = lookups.join_next().await {
        match ended {
            Ok((place, result)) => drop(results.insert(place, result)),
            Err(error) => pass_panic_on(Err(error)),
        }
    }
    let (mut peers, mut errors) = (Vec::new(), Vec::new());
    for result in results.into_values() {
        match result {
            Ok(peer) => peers.push(peer),
            Err(error) => errors.push(error),
        }
    }
    (peers, errors)
}

/// Resolves one peer for somebody who waits.
async fn resolve_soon(text: &str) -> Result<DirectPeer, PeerError> {
    let resolved = tokio::time::timeout(PATIENCE, resolve(text, &ASKED)).await;
    resolved.unwrap_or_else(|_| {
        let (host, _) = split(text)?;
        let (text, reason) = (text.to_owned(), "timed out".to_owned());
        Err(PeerError::Unanswered { text, host, reason })
    })
}

/// Splits and resolves one peer, however long the system takes: where the first of its servers is dead, five seconds at
/// least.
async fn resolve(text: &str, turns: &'static Semaphore) -> Result<DirectPeer, PeerError> {
    let (host, port) = split(text)?;
    if let Ok(ip) = host.parse() {
        return Ok(DirectPeer::new(text, ip, port));
    }
    let name = host.clone();
    let turn = turns.acquire().await;
    let found = task::aside(move || {
        let found = look_up(&name);
        drop(turn);
        found
    });
    let mut addresses = match found.await {
        Ok(addresses) => addresses,
        Err(NotFound::NoSuchHost) => {
            let text = text.to_owned();
            return Err(PeerError::Unknown { text, host });
        }
        Err(NotFound::Unanswered(error)) => {
            let (text, reason) = (text.to_owned(), error.to_string());
            return Err(PeerError::Unanswered { text, host, reason });
        }
    };
    for address in &mut addresses {
        address.set_port(port.unwrap_or_default());
    }
    Ok(DirectPeer {
        text: text.to_owned(),
        addresses,
    })
}

/// Why the system has no address for a name.
enum NotFound {
    NoSuchHost,
    Unanswered(io::Error),
}

/// All addresses of a name, those of IPv4 first: the original speaks no other. An address with the name of an interface
/// is one too.
fn look_up(host: &str) -> Result<Vec<SocketAddr>, NotFound> {
    let hints = AddrInfoHints {
        socktype: SockType::Stream.into(),
        ..AddrInfoHints::default()
    };
    let found = dns_lookup::getaddrinfo(Some(host), None, Some(hints));
    let found = found.map_err(|error| {
        if matches!(
            error.kind(),
            LookupErrorKind::NoName | LookupErrorKind::NoData
        ) {
            NotFound::NoSuchHost
        } else {
            NotFound::Unanswered(error.into())
        }
    })?;
    let found: BTreeSet<SocketAddr> = found.flatten().map(|info| info.sockaddr).collect();
    if found.is_empty() {
        return Err(NotFound::NoSuchHost);
    }
    Ok(found.into_iter().collect())
}

/// Has the node connect to the peers it begins with, and looks after their names from then on.
pub async fn connect(
    peers: Vec<DirectPeer>,
    handle: &Handle,
    tasks: &Tasks,
) -> Result<Task, Stopped> {
    let replace = true;
    handle.ask(Connect { peers, replace }).await?;
    Ok(tasks.spawn("peer names", look_after_names(handle.clone())))
}

/// Looks names up again while their peers are not connected.
async fn look_after_names(handle: Handle) {
    let mut known: BTreeMap<String, Vec<SocketAddr>> = BTreeMap::new();
    loop {
        tokio::time::sleep(PERIOD).await;
        let Ok(snapshot) = handle.snapshot().await else {
            return;
        };
        let status = snapshot.own_status(clock::now()).mesh;
        let connections = status.connections.iter();
        let connected: Vec<SocketAddr> = connections.map(|c| c.remote_address).collect();
        let is_connected =
            |addresses: &Vec<SocketAddr>| addresses.iter().any(|a| is_among(*a, &connected));
        let wanted = status.direct_peers.into_iter().filter(|text| is_name(text));
        let wanted: BTreeSet<String> = wanted.collect();
        known.retain(|text, _| wanted.contains(text));
        let missing = wanted.into_iter();
        let missing = missing.filter(|text| !known.get(text).is_some_and(is_connected));
        let mut lookups = JoinSet::new();
        for text in missing {
            lookups.spawn(async move { resolve(&text, &REPEATED).await });
        }
        // Each as it comes: some may have no resolver that answers.
        while let Some(ended) = lookups.join_next().await {
            let peer = match ended {
                Ok(Ok(peer)) => peer,
                Ok(Err(_)) => continue,
                Err(error) => {
                    pass_panic_on(Err(error));
                    continue;
                }
            };
            known.insert(peer.text.clone(), peer.addresses.clone());
            if handle.ask(Readdress(vec![peer])).await.is_err() {
                return;
            }
        }
    }
}

/// Whether one of these connections is to a peer. A port that was given counts: several may share the address of a NAT.
fn is_among(peer: SocketAddr, connected: &[SocketAddr]) -> bool {
    let is_it =
        |remote: &SocketAddr| remote.ip() == peer.ip() && [0, remote.port()].contains(&peer.port());
    connected.iter().any(is_it)
}

/// Whether a peer was given by a name that has to be looked up.
fn is_name(text: &str) -> bool {
    split(text).is_ok_and(|(host, _)| host.parse::<IpAddr>().is_err())
}

/// The host and the port of a peer as typed; resolves nothing.
pub fn split(text: &str) -> Result<(String, Option<u16>), PeerError> {
    if text.contains(',') {
        return Err(PeerError::List(text.to_owned()));
    }
    if let Some(length) = text
        .split_once('/')
        .and_then(|(_, length)| length.parse().ok())
    {
        let text = text.to_owned();
        return Err(PeerError::Prefix { text, length });
    }
    let form = || PeerError::Form(text.to_owned());
    let (host, port) = if let Some(rest) = text.strip_prefix('[') {
        let (host, rest) = rest.split_once(']').ok_or_else(form)?;
        match rest.strip_prefix(':') {
            Some(port) => (host, Some(port)),
            None if rest.is_empty() => (host, None),
            None => return Err(form()),
        }
    } else {
        match text.matches(':').count() {
            0 => (text, None),
            1 => text
                .split_once(':')
                .map(|(h, p)| (h, Some(p)))
                .ok_or_else(form)?,
            // Perhaps with the interface by which it is reached.
            _ if is_ip(text.split_once('%').map_or(text, |(ip, _)| ip)) => (text, None),
            _ => return Err(form()),
        }
    };
    if host.is_empty() || host.chars().any(char::is_whitespace) {
        return Err(form());
    }
    let port = match port {
        None => None,
        Some(port) if port.is_empty() || !port.chars().all(|c| c.is_ascii_alphanumeric()) => {
            return Err(form());
        }
        Some(port) => Some(port.parse().map_err(|_| PeerError::Port(port.to_owned()))?),
    };
    Ok((host.to_owned(), port))
}

fn is_ip(text: &str) -> bool {
    text.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_not_connected_because_another_port_of_its_address_is() {
        let at = |port| SocketAddr::from(([10, 0, 0, 1], port));
        let found = [0, 7000, 7001].map(|port| is_among(at(port), &[at(7000)]));
        assert_eq!(found, [true, true, false]);
    }

    #[test]
    fn peers_are_host_with_an_optional_port() {
        let cases = [
            ("host1", ("host1", None)),
            ("10.0.0.1:6783", ("10.0.0.1", Some(6783))),
            ("::1", ("::1", None)),
            ("[fe80::1]:7000", ("fe80::1", Some(7000))),
            ("[fe80::1]", ("fe80::1", None)),
            ("fe80::1%eth0", ("fe80::1%eth0", None)),
            ("[fe80::1%eth0]:7000", ("fe80::1%eth0", Some(7000))),
        ];
        for (text, (host, port)) in cases {
            assert_eq!(split(text), Ok((host.to_owned(), port)), "{text}");
        }
    }

    #[test]
    fn malformed_peers_are_named_in_the_error() {
        for text in ["", ":6783", "a:", "a:b:c", "a:1-2", "[::1", "[::1]x", "a b"] {
            let error = split(text).expect_err(text).to_string();
            assert_eq!(
                error,
                format!("invalid peer name {text:?}, should be host[:port]")
            );
        }
        assert_eq!(split("a:99999"), Err(PeerError::Port("99999".to_owned())));
    }

    #[tokio::test]
    async fn an_address_may_name_its_interface() {
        let (peers, errors) = resolve_all(&["[fe80::1%lo]:7000".to_owned()]).await;
        assert_eq!(errors, []);
        let [SocketAddr::V6(address)] = peers[0].addresses[..] else {
            panic!("{peers:?}");
        };
        assert_eq!((address.port(), address.scope_id()), (7000, 1));
    }
}
