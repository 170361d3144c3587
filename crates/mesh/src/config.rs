//! The settings of a mesh. Only the passphrases can change while it runs.

use std::net::IpAddr;
use std::sync::Arc;

use nacl::hybrid::Stretched;
use sha2::{Digest, Sha256};
use wire::handshake::VersionRange;
use wire::{Cidr, PeerName};
use zeroize::Zeroizing;

use crate::dial_scheduler::ATTEMPTS_MAX;

/// Settings of a mesh.
pub struct MeshConfig {
    /// Our name; not the unknown one.
    pub name: PeerName,
    /// Our nickname, the host name by default.
    pub nickname: String,
    /// Passphrase; `None` means links in clear.
    pub password: Option<Credentials>,
    /// The other passphrase during a change. Only dials use it, after the primary has failed.
    pub secondary: Option<SecondaryPassphrase>,
    /// The [`Password::id`] of the links in a handover from a release that does not record it for each.
    pub former_passphrase: Option<String>,
    /// Our TCP port; completes peers given without a port.
    pub port: u16,
    /// Lowest protocol version we accept: 1, 2, or with a password 3.
    pub min_protocol_version: u8,
    /// Highest protocol version we speak: 3, or less in tests of old ones. Only Wefts with a password offer 3.
    pub max_protocol_version: u8,
    /// Subnets whose peers need no encryption of the data plane; those of IPv4 written as such.
    pub trusted_subnets: Vec<Cidr>,
    /// Most connections we keep; 0 means no limit.
    pub conn_limit: usize,
    /// Whether to dial peers learned from the topology.
    pub discovery: bool,
    /// Whether to dial every peer even in a large network.
    pub full_mesh: bool,
    /// Most connections that are being made at once, 512 at most. Each takes a descriptor.
    pub attempts_max: usize,
    /// Our overlays in order of preference; empty means compatibility mode.
    pub overlays: Vec<String>,
    /// Capability words we announce as a Weft.
    pub weft_capabilities: Vec<String>,
    /// Whether to announce ourselves as a Weft at all. Tests play originals without; those seal first.
    pub announce_weft: bool,
    /// The short id we had, if packets may still bear it. It is claimed at once.
    pub short_id: Option<u16>,
    /// The short id of the previous run. It is claimed unless another peer has taken it meanwhile.
    pub stored_short_id: Option<u16>,
    /// Where neighbours of the process before us listen at our port. With discovery each is dialled once.
    pub former_neighbours: Vec<IpAddr>,
}

impl MeshConfig {
    /// The defaults of the original: port 6783, 200 connections, discovery on,
    /// sleeve only, no password; but version 1 is not spoken.
    pub fn new(name: PeerName, nickname: impl Into<String>) -> Self {
        Self {
            name,
            nickname: nickname.into(),
            password: None,
            secondary: None,
            former_passphrase: None,
            port: 6783,
            min_protocol_version: 2,
            max_protocol_version: 3,
            trusted_subnets: Vec::new(),
            conn_limit: 200,
            discovery: true,
            full_mesh: false,
            attempts_max: ATTEMPTS_MAX,
            overlays: vec!["sleeve".to_owned()],
            weft_capabilities: Vec::new(),
            announce_weft: true,
            short_id: None,
            stored_short_id: None,
            former_neighbours: Vec::new(),
        }
    }

    /// Whether this peer takes part in the backbone of a large network.
    pub(crate) const fn may_be_sparse(&self) -> bool {
        self.announce_weft && self.discovery && !self.full_mesh
    }

    /// The protocol versions that we offer.
    pub(crate) fn versions(&self) -> VersionRange {
        let has_3 = self.password.is_some() && self.announce_weft;
        VersionRange {
            min: self.min_protocol_version,
            max: self.max_protocol_version.min(if has_3 { 3 } else { 2 }),
        }
    }

    /// Returns the secondary passphrase or the primary.
    pub(crate) fn credentials(&self, is_secondary: bool) -> Option<&Credentials> {
        let secondary = self.secondary.as_ref().filter(|_| is_secondary);
        secondary
            .map(|it| &it.credentials)
            .or(self.password.as_ref())
    }

    /// Returns whether the passphrase with this id is the secondary. `None` if it is neither that nor the primary.
    pub(crate) fn is_secondary(&self, id: &str) -> Option<bool> {
        let is_meant = |is_secondary: &bool| {
            self.credentials(*is_secondary)
                .is_some_and(|it| *it.id == *id)
        };
        [false, true].into_iter().find(is_meant)
    }

    /// Whether an address is inside one of our trusted subnets (docs/protocol/mesh.md 5). An IPv4-mapped one
    /// counts as IPv4.
    pub(crate) fn trusts(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.trusted_subnets
            .iter()
            .any(|subnet| subnet.contains(address))
    }
}

/// A gossip channel that Wefts speak differently among themselves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExtendedChannel {
    /// The channel as originals know it.
    pub weave_name: &'static str,
    /// The one in its place; begins with `weft-`.
    pub weft_name: &'static str,
    /// The capability word of those who understand it; we announce it too
    /// ([`MeshConfig::weft_capabilities`]).
    pub capability: &'static str,
}

/// The secondary passphrase.
#[derive(Clone, Debug)]
pub struct SecondaryPassphrase {
    /// The passphrase.
    pub credentials: Credentials,
    /// Whether it was this host's primary before, and so is the old one.
    pub is_swapped: bool,
}

/// The passphrase in the forms that links need. Never printed.
#[derive(Clone)]
pub struct Credentials {
    password: Password,
    stretched: Arc<Stretched>,
    pub(crate) id: Arc<str>,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("<redacted>")
    }
}

impl Credentials {
    /// Takes 32 MiB for about a tenth of a second: for the shell, once.
    pub fn stretch(password: Password) -> Self {
        let stretched = Arc::new(Stretched::new(password.expose().as_bytes()));
        Self {
            id: password.id().into(),
            password,
            stretched,
        }
    }

    /// In no time, for simulations: in version 3 they fit no real peer's. An empty passphrase is none.
    pub fn simulated(text: &str) -> Option<Self> {
        let password = Password::new(text)?;
        Some(Self {
            id: password.id().into(),
            password,
            stretched: Arc::new(Stretched::simulated(text.as_bytes())),
        })
    }

    pub(crate) const fn password(&self) -> &Password {
        &self.password
    }

    pub(crate) fn stretched(&self) -> &Stretched {
        &self.stretched
    }
}

/// The passphrase. Never printed; clones share one place in memory, which is wiped with the last of them.
#[derive(Clone)]
pub struct Password(Arc<Zeroizing<String>>);

impl Password {
    /// What the user typed; an empty passphrase is none at all (docs/protocol/mesh.md 4.2).
    pub fn new(text: impl Into<String>) -> Option<Self> {
        let text = Zeroizing::new(text.into());
        (!text.is_empty()).then(|| Self(Arc::new(text)))
    }

    /// The text itself. Do not print, store or copy.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns what tells it from other passphrases, within this host. It is a [`proof`](Self::proof), and as secret.
    pub fn id(&self) -> String {
        self.proof("handover")
    }

    /// Shows to another process of this host that we know it, without saying it: SHA-256 of both, in hexadecimal digits.
    /// Whoever sees it can guess at leisure, so it is for nobody else.
    pub fn proof(&self, salt: &str) -> String {
        let digest = Sha256::new().chain_update(salt).chain_update(&*self.0);
        let digits = digest.finalize();
        digits.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv4_mapped_addresses_are_trusted_as_ipv4() {
        let mut config = MeshConfig::new(PeerName::from_u64(1), "host");
        config.trusted_subnets = vec!["10.1.0.0/16".parse().unwrap()];
        assert!(config.trusts("10.1.2.3".parse().unwrap()));
        assert!(config.trusts("::ffff:10.1.2.3".parse().unwrap()));
        assert!(!config.trusts("::ffff:10.2.0.1".parse().unwrap()));
        assert!(!config.trusts("fd00::1".parse().unwrap()));
    }

    #[test]
    fn an_empty_passphrase_is_none() {
        assert!(Password::new("").is_none());
        assert!(Password::new("x").is_some());
    }
}
