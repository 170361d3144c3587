//! The protocol's cryptographic primitives, as the WireGuard paper defines them (5.4). All come from libraries.

use blake2::digest::consts::U16;
use blake2::{Blake2s256, Blake2sMac, Digest};
use dryoc::classic::crypto_aead_xchacha20poly1305_ietf::{
    crypto_aead_xchacha20poly1305_ietf_decrypt, crypto_aead_xchacha20poly1305_ietf_encrypt,
};
use hmac::{KeyInit, Mac, SimpleHmac};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use crate::aead::{Key, TAG_BYTES, nonce};
use crate::keys::{KEY_BYTES, Secret};

/// The length of `mac1`, `mac2` and a cookie, in bytes.
pub(crate) const MAC_BYTES: usize = 16;
/// The length of the XChaCha20 nonce in a cookie reply, in bytes.
pub(crate) const XNONCE_BYTES: usize = 24;

/// Returns the BLAKE2s hash (RFC 7693) of the concatenated `parts`: the protocol's `HASH`.
pub(crate) fn hash(parts: &[&[u8]]) -> [u8; 32] {
    let mut state = Blake2s256::new();
    parts.iter().for_each(|part| state.update(part));
    state.finalize().into()
}

/// Returns the 16-byte keyed BLAKE2s of `message`: the protocol's `MAC`.
pub(crate) fn mac(key: &[u8], message: &[u8]) -> [u8; MAC_BYTES] {
    let mut state = <Blake2sMac<U16> as KeyInit>::new_from_slice(key).expect("at most 32 bytes");
    state.update(message);
    state.finalize().into_bytes().into()
}

/// Compares two byte strings in constant time.
pub(crate) fn constant_time_eq(left: &[u8], right: &[u8]) -> bool {
    left.ct_eq(right).into()
}

fn hmac(key: &[u8; 32], parts: &[&[u8]]) -> Secret {
    let mut state = <SimpleHmac<Blake2s256> as KeyInit>::new_from_slice(key).expect("any length");
    parts.iter().for_each(|part| state.update(part));
    Zeroizing::new(state.finalize().into_bytes().into())
}

/// Derives `N` keys from the chaining key and `input` by HKDF (RFC 5869) with BLAKE2s: the protocol's `KDF`.
pub(crate) fn kdf<const N: usize>(chain: &Secret, input: &[u8]) -> [Secret; N] {
    let root = hmac(chain, &[input]);
    let mut last: Option<Secret> = None;
    let mut number = 0_u8;
    std::array::from_fn(|_| {
        number += 1;
        let before = last.as_ref().map_or(&[][..], |key| &key[..]);
        let key = hmac(&root, &[before, &[number]]);
        last = Some(key.clone());
        key
    })
}

/// Encrypts `text` in place with ChaCha20-Poly1305 and a zero nonce, so the key must be used only once. `text` must end
/// with room for the tag.
pub(crate) fn seal(key: &Secret, text: &mut [u8], aad: &[u8]) {
    Key::new(key).seal(nonce(0), text, aad);
}

/// Reverses [`seal`], leaving the plaintext at the front of `text`. Returns `None` if authentication fails.
pub(crate) fn open<'t>(key: &Secret, text: &'t mut [u8], aad: &[u8]) -> Option<&'t mut [u8]> {
    Key::new(key).open(nonce(0), text, aad)
}

/// Encrypts `msg` with XChaCha20-Poly1305 (the protocol's `XAEAD`), and returns the ciphertext and its tag.
pub(crate) fn xaead_seal(
    key: &[u8; KEY_BYTES],
    nonce: [u8; XNONCE_BYTES],
    msg: &[u8],
    aad: &[u8],
) -> Vec<u8> {
    let mut sealed = vec![0; msg.len() + TAG_BYTES];
    crypto_aead_xchacha20poly1305_ietf_encrypt(&mut sealed, msg, Some(aad), &nonce, key)
        .expect("some bytes are not too many");
    sealed
}

/// Reverses [`xaead_seal`]. Returns `None` if authentication fails.
pub(crate) fn xaead_open(
    key: &[u8; KEY_BYTES],
    nonce: [u8; XNONCE_BYTES],
    msg: &[u8],
    aad: &[u8],
) -> Option<Vec<u8>> {
    let mut opened = vec![0; msg.len().checked_sub(TAG_BYTES)?];
    crypto_aead_xchacha20poly1305_ietf_decrypt(&mut opened, msg, Some(aad), &nonce, key).ok()?;
    Some(opened)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(hex: &str) -> Vec<u8> {
        let digits: Vec<u8> = hex.bytes().filter(u8::is_ascii_hexdigit).collect();
        let pair = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16);
        digits.chunks(2).map(|two| pair(two).unwrap()).collect()
    }

    /// RFC 7693, appendix B.
    #[test]
    fn hashes_are_those_of_rfc_7693() {
        let expected = "508c5e8c327c14e2e1a72ba34eeb452f37458b209ed63a294d999b4c86675982";
        assert_eq!(hash(&[b"a", b"bc"]), *bytes(expected));
    }

    /// draft-irtf-cfrg-xchacha-03, appendix A.3.1.
    #[test]
    fn cookies_are_sealed_as_the_draft_says() {
        let key: [u8; 32] = std::array::from_fn(|at| 0x80 + at as u8);
        let nonce: [u8; 24] = std::array::from_fn(|at| 0x40 + at as u8);
        let text = b"Ladies and Gentlemen of the class of '99: If I could offer you \
            only one tip for the future, sunscreen would be it.";
        let aad = bytes("50515253c0c1c2c3c4c5c6c7");
        let sealed = xaead_seal(&key, nonce, text, &aad);
        let tag = bytes("c0875924c1c7987947deafd8780acf49");
        assert_eq!(sealed[text.len()..], tag);
        assert_eq!(xaead_open(&key, nonce, &sealed, &aad).unwrap(), text);
        assert!(xaead_open(&key, nonce, &sealed, b"").is_none());
    }
}
