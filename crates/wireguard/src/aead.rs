//! ChaCha20-Poly1305 (RFC 8439), using whichever of two libraries is faster for the message length on this processor.
//!
//! `ring` has a lower setup cost but uses at most AVX2; `dryoc` has AVX-512. Their output is identical. Figures:
//! docs/internals/datapath.md, "ChaCha20-Poly1305".

use dryoc::classic::crypto_aead_chacha20poly1305_ietf::{
    crypto_aead_chacha20poly1305_ietf_decrypt_detached_inplace as open_wide,
    crypto_aead_chacha20poly1305_ietf_encrypt_detached_inplace as seal_wide,
};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use zeroize::Zeroizing;

use crate::keys::{KEY_BYTES, Secret};

/// The length of a Poly1305 authentication tag, in bytes.
pub(crate) const TAG_BYTES: usize = 16;
/// The message length from which AVX-512 makes up for its setup cost, in bytes.
const AVX512_FROM_BYTES: usize = 1024;

/// An AEAD key. It is never printed, and is zeroed when dropped.
pub(crate) struct Key {
    bytes: Secret,
    /// Shorter texts are left to `ring`.
    wide_from_bytes: usize,
}

impl Key {
    /// Creates a ChaCha20-Poly1305 key from its raw bytes.
    pub(crate) fn new(key: &[u8; KEY_BYTES]) -> Self {
        Self {
            bytes: Zeroizing::new(*key),
            wide_from_bytes: if has_avx512() {
                AVX512_FROM_BYTES
            } else {
                usize::MAX
            },
        }
    }

    /// Encrypts `text` in place. Its last [`TAG_BYTES`] are overwritten with the authentication tag.
    #[inline]
    pub(crate) fn seal(&self, nonce: [u8; 12], text: &mut [u8], aad: &[u8]) {
        let (text, tag) = text.split_last_chunk_mut().expect("there is room");
        let is_sealed = if text.len() >= self.wide_from_bytes {
            seal_wide(text, tag, Some(aad), &nonce, &self.bytes).is_ok()
        } else {
            let nonce = Nonce::assume_unique_for_key(nonce);
            let aad = Aad::from(aad);
            let made = ring_key(&self.bytes).seal_in_place_separate_tag(nonce, aad, text);
            made.map(|made| tag.copy_from_slice(made.as_ref())).is_ok()
        };
        assert!(is_sealed, "a datagram is shorter than the mode allows");
    }

    /// Decrypts `text` in place and returns the plaintext. Returns `None` if authentication fails; `text` is then
    /// garbage.
    #[inline]
    pub(crate) fn open<'t>(
        &self,
        nonce: [u8; 12],
        text: &'t mut [u8],
        aad: &[u8],
    ) -> Option<&'t mut [u8]> {
        if text.len().checked_sub(TAG_BYTES)? < self.wide_from_bytes {
            let nonce = Nonce::assume_unique_for_key(nonce);
            return ring_key(&self.bytes)
                .open_in_place(nonce, Aad::from(aad), text)
                .ok();
        }
        let (text, tag) = text.split_last_chunk_mut()?;
        open_wide(text, tag, Some(aad), &nonce, &self.bytes).ok()?;
        Some(text)
    }
}

/// Returns the nonce for a message counter: four zero bytes, then the counter in little-endian order (the WireGuard
/// paper, 5.4).
#[inline]
pub(crate) fn nonce(number: u64) -> [u8; 12] {
    let mut bytes = [0; 12];
    bytes[4..].copy_from_slice(&number.to_le_bytes());
    bytes
}

/// Builds a `ring` key for one message, which only copies a few bytes. `ring` would not zero a key that is kept.
#[inline]
fn ring_key(key: &[u8; KEY_BYTES]) -> LessSafeKey {
    let key = UnboundKey::new(&CHACHA20_POLY1305, key);
    LessSafeKey::new(key.expect("a key of the right length"))
}

/// Returns whether the processor has AVX-512 with IFMA, which `dryoc` uses for Poly1305.
#[cfg(target_arch = "x86_64")]
fn has_avx512() -> bool {
    is_x86_feature_detected!("avx512vl") && is_x86_feature_detected!("avx512ifma")
}

#[cfg(not(target_arch = "x86_64"))]
const fn has_avx512() -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One key that leaves all to `ring`, and one that leaves all to `dryoc`, which works on any processor.
    fn by_each_library(key: [u8; 32]) -> [Key; 2] {
        [usize::MAX, 0].map(|bytes| {
            let mut key = Key::new(&key);
            key.wide_from_bytes = bytes;
            key
        })
    }

    /// The example of RFC 8439, 2.8.2.
    #[test]
    fn packets_are_sealed_as_rfc_8439_says() {
        let nonce = *b"\x07\0\0\0@ABCDEFG";
        let aad = b"PQRS\xc0\xc1\xc2\xc3\xc4\xc5\xc6\xc7";
        let text = b"Ladies and Gentlemen of the class of '99: If I could offer you \
            only one tip for the future, sunscreen would be it.";
        for key in by_each_library(std::array::from_fn(|at| 0x80 + at as u8)) {
            let mut sealed = [&text[..], &[0; TAG_BYTES]].concat();
            key.seal(nonce, &mut sealed, aad);
            assert!(sealed.starts_with(&0xd31a8d34648e60db7b86afbc53ef7ec2_u128.to_be_bytes()));
            assert!(sealed.ends_with(&0x1ae10b594f09e26a7e902ecbd0600691_u128.to_be_bytes()));
            assert_eq!(key.open(nonce, &mut sealed, aad).unwrap(), text);
        }
    }

    #[test]
    fn both_libraries_seal_texts_of_every_length_alike_and_open_none_that_was_altered() {
        let keys = by_each_library([7; 32]);
        for bytes in (0..=2200).chain([8920, 65_000]) {
            let nonce = nonce(u64::MAX - bytes as u64);
            let text: Vec<u8> = (0..bytes).map(|at| (at * 31 + bytes) as u8).collect();
            let [sealed, other] = keys.each_ref().map(|key| {
                let mut sealed = [&text[..], &[0; TAG_BYTES]].concat();
                key.seal(nonce, &mut sealed, &[]);
                sealed
            });
            assert_eq!(sealed, other, "{bytes} bytes");
            for key in &keys {
                assert_eq!(key.open(nonce, &mut sealed.clone(), &[]).unwrap(), text);
                for at in [0, bytes / 2, sealed.len() - 1] {
                    let mut altered = sealed.clone();
                    altered[at] ^= 1;
                    assert!(key.open(nonce, &mut altered, &[]).is_none(), "{bytes}");
                }
                assert!(key.open(nonce, &mut [0; TAG_BYTES - 1], &[]).is_none());
            }
        }
    }
}
