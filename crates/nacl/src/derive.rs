//! Helpers for the key agreements: HKDF-Expand (RFC 5869), and messages that consist of a share and a second part.

use ring::hkdf::{KeyType, Prk};

struct Length(usize);

impl KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

/// Fills `out`, which is a few dozen bytes long. The parts of `info` are concatenated.
pub(crate) fn expand(secret: &Prk, info: &[&[u8]], out: &mut [u8]) {
    let done = secret
        .expand(info, Length(out.len()))
        .and_then(|bytes| bytes.fill(out));
    done.expect("HKDF gives far more than that");
}

/// Concatenates `head` and `rest`. Panics unless their lengths add up to `N`.
pub(crate) fn joined<const N: usize>(head: &[u8], rest: &[u8]) -> [u8; N] {
    let mut both = [0; N];
    let (first, second) = both.split_at_mut(head.len());
    first.copy_from_slice(head);
    second.copy_from_slice(rest);
    both
}

/// Splits an offer or an answer into its share and the rest.
pub(crate) fn parted<const N: usize>(message: &[u8]) -> (&[u8; 32], &[u8; N]) {
    let parts = message.first_chunk().zip(message.last_chunk());
    parts.expect("a message consists of these")
}
