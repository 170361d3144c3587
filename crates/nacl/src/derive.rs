//! HKDF's second step (RFC 5869), for outputs of any length.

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
