//! The IPsec keys with which the kernel encrypts the fast datapath to Weave Net peers (docs/protocol/fastdp.md 4.1).

use ring::hkdf::{HKDF_SHA256, Salt};
use zeroize::{Zeroize, ZeroizeOnDrop};

use crate::key::SessionKey;

/// Separates what is announced from all keys made of session keys, whose salts have 32 bytes.
const ANNOUNCEMENT: &[u8] = b"weft esp announcement, which is no key";
/// Lower SPIs are reserved (RFC 4303, 2.1).
const SPI_MIN: u32 = 256;

/// An AES-256 key and the salt of its nonces (RFC 4106, 8.1). Never printed.
#[derive(Zeroize, ZeroizeOnDrop)]
pub struct EspKey([u8; 36]);

impl EspKey {
    /// The key of packets to the peer of this name, who announced this nonce.
    pub fn derive(session: &SessionKey, receiver: [u8; 6], nonce: &[u8; 32]) -> Self {
        let mut key = Self([0; 36]);
        expand(session, nonce, receiver, &mut key.0);
        key
    }

    /// Returns the nonce and SPI to announce. They are as good as random, because no two connections share a session
    /// key.
    pub fn nonce_and_spi(session: &SessionKey, receiver: [u8; 6]) -> ([u8; 32], u32) {
        let mut bytes = [0; 36];
        expand(session, ANNOUNCEMENT, receiver, &mut bytes);
        let [nonce @ .., a, b, c, d] = bytes;
        (nonce, u32::from_be_bytes([a, b, c, d]).max(SPI_MIN))
    }

    /// The key itself, for the kernel. Do not print or store.
    pub const fn expose_bytes(&self) -> &[u8; 36] {
        &self.0
    }
}

fn expand(session: &SessionKey, salt: &[u8], receiver: [u8; 6], out: &mut [u8; 36]) {
    let secret = Salt::new(HKDF_SHA256, salt).extract(session.expose_bytes());
    crate::derive::expand(&secret, &[&[0, 0], &receiver], out);
}
