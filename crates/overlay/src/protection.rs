//! How the data plane of a connection is protected.

use std::fmt;
use std::sync::Arc;

use nacl::SessionKey;

/// What seals the datagrams of a connection. Links are always sealed as the original does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Cipher {
    /// XSalsa20-Poly1305, the original's (docs/protocol/sleeve.md 3).
    #[default]
    Secretbox,
    /// AES-256-GCM, between two Wefts that both offer it (docs/protocol/extensions.md), and in IPsec.
    AesGcm,
}

impl Cipher {
    /// Name for `status`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Secretbox => "xsalsa20-poly1305",
            Self::AesGcm => "aes-256-gcm",
        }
    }
}

/// How a connection's data plane is protected. The mesh decides whether (password, trust).
#[derive(Clone)]
pub enum Protection {
    /// In clear: no password, or mutually trusted.
    Clear,
    /// Sealed under this key.
    Sealed(Arc<SessionKey>, Cipher),
    /// Sealed under keys that are renewed, of which each datagram names its own.
    Renewed(Arc<KeyRing>, Cipher),
}

/// The keys that a connection has at one moment.
pub struct KeyRing {
    /// Of what is sent.
    pub sealing: KeyWithId,
    /// Of what may arrive, the newest first.
    pub opening: Vec<KeyWithId>,
    /// What WireGuard's handshakes have beside its own keys.
    pub preshared: Preshared,
}

/// WireGuard's pre-shared key, of the newest secret.
#[derive(Clone)]
pub struct Preshared {
    /// The number of its renewal.
    pub number: u64,
    /// The key.
    pub key: Arc<SessionKey>,
}

/// One of them.
#[derive(Clone)]
pub struct KeyWithId {
    /// By which datagrams name it: the number of its renewal, modulo 256.
    pub id: u8,
    /// The key.
    pub key: Arc<SessionKey>,
}

impl Protection {
    /// What seals datagrams, if anything does.
    pub const fn cipher(&self) -> Option<Cipher> {
        match self {
            Self::Clear => None,
            Self::Sealed(_, cipher) | Self::Renewed(_, cipher) => Some(*cipher),
        }
    }

    /// The key they are sealed under, if they are.
    pub fn key(&self) -> Option<&Arc<SessionKey>> {
        match self {
            Self::Clear => None,
            Self::Sealed(key, _) => Some(key),
            Self::Renewed(ring, _) => Some(&ring.sealing.key),
        }
    }

    /// Whether what the other end sent under a key, or in clear, is taken. For models: it compares at leisure.
    pub fn opens(&self, theirs: Option<&Arc<SessionKey>>) -> bool {
        let theirs = theirs.map(|key| key.expose_bytes());
        match self {
            Self::Clear | Self::Sealed(..) => self.key().map(|key| key.expose_bytes()) == theirs,
            Self::Renewed(ring, _) => ring
                .opening
                .iter()
                .any(|ours| Some(ours.key.expose_bytes()) == theirs),
        }
    }
}

/// Equal is what has the very same key: keys are compared by identity, never by content.
impl PartialEq for Protection {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Clear, Self::Clear) => true,
            (Self::Sealed(key, cipher), Self::Sealed(other_key, other_cipher)) => {
                Arc::ptr_eq(key, other_key) && cipher == other_cipher
            }
            (Self::Renewed(ring, cipher), Self::Renewed(other_ring, other_cipher)) => {
                Arc::ptr_eq(ring, other_ring) && cipher == other_cipher
            }
            (Self::Clear | Self::Sealed(..) | Self::Renewed(..), _) => false,
        }
    }
}

impl Eq for Protection {}

impl fmt::Debug for Protection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.cipher() {
            None => f.write_str("Clear"),
            Some(cipher) => f.debug_tuple("Sealed").field(&cipher).finish(),
        }
    }
}
