//! The keys of an interface and its peers (Curve25519, RFC 7748), and their text encodings.

use std::fmt;

use base64::Engine as _;
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use x25519_dalek::StaticSecret;
use zeroize::Zeroizing;

/// The length of a public, private, pre-shared or session key, in bytes.
pub const KEY_BYTES: usize = 32;

/// Key material that is zeroed when dropped.
pub(crate) type Secret = Zeroizing<[u8; KEY_BYTES]>;

/// A Curve25519 public key. The static one identifies a peer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(pub [u8; KEY_BYTES]);

impl PublicKey {
    /// Parses a key as the tools of WireGuard show it.
    pub fn from_base64(text: &str) -> Option<Self> {
        let mut key = [0; KEY_BYTES];
        let length = STANDARD.decode_slice(text.trim(), &mut key).ok()?;
        (length == KEY_BYTES).then_some(Self(key))
    }
}

/// In Base64 (RFC 4648), as the tools of WireGuard show it.
impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Base64Display::new(&self.0, &STANDARD).fmt(f)
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A Curve25519 private key. It is never printed, and is zeroed when dropped.
pub struct PrivateKey {
    /// Boxed, because moving a value leaves a copy that is never zeroed.
    secret: Box<StaticSecret>,
    public: PublicKey,
}

impl PrivateKey {
    /// Creates a key from these bytes, clamped as RFC 7748 requires.
    pub fn from_bytes(bytes: &[u8; KEY_BYTES]) -> Self {
        let mut bytes: Secret = Zeroizing::new(*bytes);
        bytes[0] &= 248;
        bytes[31] = bytes[31] & 127 | 64;
        let secret = Box::new(StaticSecret::from(*bytes));
        let public = PublicKey(x25519_dalek::PublicKey::from(&*secret).to_bytes());
        Self { secret, public }
    }

    /// Returns the matching public key.
    pub const fn public(&self) -> PublicKey {
        self.public
    }

    /// Returns the secret as a configuration file has it.
    pub fn expose_base64(&self) -> Zeroizing<String> {
        Zeroizing::new(Base64Display::new(&*self.expose_bytes(), &STANDARD).to_string())
    }

    /// Returns the secret bytes. The caller must not disclose them to anyone unauthorised.
    pub fn expose_bytes(&self) -> Zeroizing<[u8; KEY_BYTES]> {
        Zeroizing::new(self.secret.to_bytes())
    }

    /// Computes the X25519 shared secret. Returns `None` if `other` is a low-order point, which gives a known result.
    pub(crate) fn diffie_hellman(&self, other: &PublicKey) -> Option<Secret> {
        let other = x25519_dalek::PublicKey::from(other.0);
        let shared = self.secret.diffie_hellman(&other);
        shared
            .was_contributory()
            .then(|| Zeroizing::new(shared.to_bytes()))
    }
}

/// The optional symmetric key of two peers; all zeros means none. It is never printed, and is zeroed when dropped.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PresharedKey(pub Box<Zeroizing<[u8; KEY_BYTES]>>);

/// Parses a key of 64 hexadecimal digits, as the configuration protocol writes it.
pub fn from_hex(text: &str) -> Option<Zeroizing<[u8; KEY_BYTES]>> {
    let mut key = Zeroizing::new([0; KEY_BYTES]);
    hex::decode_to_slice(text, &mut *key).ok()?;
    Some(key)
}

/// Formats a key as 64 hexadecimal digits.
pub fn to_hex(key: &[u8; KEY_BYTES]) -> Zeroizing<String> {
    // `hex::encode` would grow its string, and leave copies of the key behind.
    let mut digits = vec![0; 2 * KEY_BYTES];
    hex::encode_to_slice(key, &mut digits).expect("two digits for each byte");
    Zeroizing::new(String::from_utf8(digits).expect("digits are text"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_written_as_other_tools_do() {
        // RFC 7748, 6.1.
        let secret = "77076d0a7318a57d3c16c17251b26645\
                      df4c2f87ebc0992ab177fba51db92c2a";
        let public = "8520f0098930a754748b7ddcb43ef75a\
                      0dbf3a0d26381af4eba4a98eaa9b4e6a";
        let key = PrivateKey::from_bytes(&from_hex(secret).expect("64 digits"));
        assert_eq!(*to_hex(&key.public().0), public);
        let shown = "hSDwCYkwp1R0i33ctD73Wg2/Og0mOBr066SpjqqbTmo=";
        assert_eq!(key.public().to_string(), shown);
        for wrong in ["", "0", &"g0".repeat(32), &"00".repeat(33), &"é".repeat(32)] {
            assert!(from_hex(wrong).is_none(), "{wrong}");
        }
    }

    #[test]
    fn a_low_order_public_key_is_rejected() {
        let key = PrivateKey::from_bytes(&[7; 32]);
        assert!(key.diffie_hellman(&PublicKey([0; 32])).is_none());
    }
}
