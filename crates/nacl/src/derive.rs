//! What key agreements have in common: HKDF's second step (RFC 5869), and messages of a share and a rest.

use ring::hkdf::{KeyType, Prk};

struct Length(usize);

impl KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

/// Fills `out`, which has some dozen bytes. The parts of `info` are joined as they are.
pub(crate) fn expand(secret: &Prk, info: &[&[u8]], out: &mut [u8]) {
    let done = secret
        .expand(info, Length(out.len()))
        .and_then(|bytes| bytes.fill(out));
    done.expect("HKDF gives far more than that");
}

/// Panics unless both together are as long.
pub(crate) fn joined<const N: usize>(head: &[u8], rest: &[u8]) -> [u8; N] {
    let mut both = [0; N];
    let (first, second) = both.split_at_mut(head.len());
    first.copy_from_slice(head);
    second.copy_from_slice(rest);
    both
}

/// The share of an offer or an answer, and the rest.
pub(crate) fn parted<const N: usize>(message: &[u8]) -> (&[u8; 32], &[u8; N]) {
    let parts = message.first_chunk().zip(message.last_chunk());
    parts.expect("a message consists of these")
}
