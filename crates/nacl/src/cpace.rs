//! CPace, a password-authenticated key exchange whose messages allow no offline guessing. This is the suite
//! ristretto255 with SHA-512, with an initiator and a responder (draft-irtf-cfrg-cpace-21).

use curve25519_dalek::Scalar;
use curve25519_dalek::ristretto::{CompressedRistretto, RistrettoPoint};
use curve25519_dalek::traits::IsIdentity as _;
use sha2::{Digest, Sha512};
use zeroize::Zeroizing;

use crate::key::WeakKeyError;

/// An encoded element of the group, bytes.
pub(crate) const SHARE_BYTES: usize = 32;

/// The domain separation identifier of the group, and that of the key.
const DSI: &[u8] = b"CPaceRistretto255";
const DSI_OF_KEY: &[u8] = b"CPaceRistretto255_ISK";
/// A block of SHA-512.
const BLOCK_BYTES: usize = 128;

/// What both ends have to agree on.
#[derive(Clone, Copy)]
pub(crate) struct Inputs<'a> {
    /// `PRS`.
    pub(crate) password: &'a [u8],
    /// `CI`.
    pub(crate) channel: &'a [u8],
    /// `sid`.
    pub(crate) session: &'a [u8],
}

/// What one end sends: its share and associated data.
pub(crate) type Message<'a> = (&'a [u8; SHARE_BYTES], &'a [u8]);

/// The secret scalar of one end of one exchange. Never printed; wiped when dropped.
pub(crate) struct Secret(Zeroizing<Scalar>);

impl Secret {
    /// Creates a secret from fresh random bytes.
    pub(crate) fn new(random: &[u8; 32]) -> Self {
        let mut bytes = Zeroizing::new(*random);
        // The group has 252 bits.
        bytes[31] &= 0x0f;
        Self(Zeroizing::new(Scalar::from_bytes_mod_order(*bytes)))
    }

    /// Returns the share to send to the other end.
    pub(crate) fn share(&self, inputs: Inputs<'_>) -> [u8; SHARE_BYTES] {
        (*generator(inputs) * *self.0).compress().to_bytes()
    }

    /// The intermediate session key. `theirs` is one of the two shares; `messages` has the initiator's first.
    pub(crate) fn key(
        &self,
        theirs: &[u8; SHARE_BYTES],
        session: &[u8],
        messages: [Message<'_>; 2],
    ) -> Result<Zeroizing<[u8; 64]>, WeakKeyError> {
        let shared = self.times(theirs)?;
        let mut hash = Sha512::new();
        add_fields(&mut hash, &[DSI_OF_KEY, session, &*shared]);
        for (share, data) in messages {
            add_fields(&mut hash, &[share, data]);
        }
        Ok(Zeroizing::new(hash.finalize().into()))
    }

    /// The draft's `scalar_mult_vfy`. Fails if the result is the identity element.
    fn times(&self, share: &[u8; SHARE_BYTES]) -> Result<Zeroizing<[u8; 32]>, WeakKeyError> {
        let point = CompressedRistretto(*share).decompress();
        let product = Zeroizing::new(point.ok_or(WeakKeyError)? * *self.0);
        if product.is_identity() {
            return Err(WeakKeyError);
        }
        Ok(Zeroizing::new(product.compress().to_bytes()))
    }
}

fn generator(inputs: Inputs<'_>) -> Zeroizing<RistrettoPoint> {
    let Inputs {
        password,
        channel,
        session,
    } = inputs;
    // Zeros fill the first block, so that no attacker-chosen input shares a block with the password.
    let taken: usize = [DSI, password]
        .iter()
        .map(|field| length(field).count() + field.len())
        .sum();
    let zeros = &[0; BLOCK_BYTES][..BLOCK_BYTES.saturating_sub(taken + 1)];

    let mut hash = Sha512::new();
    add_fields(&mut hash, &[DSI, password, zeros, channel, session]);
    let digest = Zeroizing::new(<[u8; 64]>::from(hash.finalize()));
    Zeroizing::new(RistrettoPoint::from_uniform_bytes(&digest))
}

/// `lv_cat`: each field behind its length.
fn add_fields(hash: &mut Sha512, fields: &[&[u8]]) {
    for field in fields {
        length(field).for_each(|byte| hash.update([byte]));
        hash.update(field);
    }
}

/// Returns the length of a field in LEB128.
fn length(field: &[u8]) -> impl Iterator<Item = u8> {
    let rests = std::iter::successors(Some(field.len()), |rest| {
        (*rest >= 0x80).then_some(rest >> 7)
    });
    rests.map(|rest| rest.to_le_bytes()[0] & 0x7f | if rest >= 0x80 { 0x80 } else { 0 })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{array, bytes, vectors};

    /// F28.
    #[test]
    fn the_exchange_of_the_draft_gives_its_shares_and_its_key() {
        let vector = &vectors()["cpace"];
        let [password, channel, session, data_a, data_b] =
            ["PRS", "CI", "sid", "ADa", "ADb"].map(|name| bytes(&vector[name]));
        let inputs = Inputs {
            password: &password,
            channel: &channel,
            session: &session,
        };
        assert_eq!(generator(inputs).compress().to_bytes(), array(&vector["g"]));
        let [a, b] = ["ya", "yb"].map(|name| Secret::new(&array(&vector[name])));
        let shares = [a.share(inputs), b.share(inputs)];
        assert_eq!(shares, ["Ya", "Yb"].map(|name| array(&vector[name])));
        let messages = [(&shares[0], &data_a[..]), (&shares[1], &data_b[..])];
        for (secret, theirs) in [(a, shares[1]), (b, shares[0])] {
            let key = secret.key(&theirs, &session, messages).unwrap();
            assert_eq!(*key, array(&vector["ISK_IR"]));
        }
    }

    #[test]
    fn the_shares_that_the_draft_calls_invalid_are_refused() {
        let vector = &vectors()["cpace_shares"];
        let secret = Secret::new(&array(&vector["s"]));
        let times = |name| secret.times(&array(&vector[name])).map(|product| *product);
        assert_eq!(times("X"), Ok(array(&vector["product"])));
        assert_eq!(times("Y1"), Err(WeakKeyError));
        assert_eq!(times("Y2"), Err(WeakKeyError));
    }

    #[test]
    fn lengths_from_128_on_take_two_bytes() {
        let encoded = |bytes| length(&vec![0; bytes]).collect::<Vec<u8>>();
        assert_eq!([0, 127].map(encoded), [[0], [127]]);
        assert_eq!([128, 1184].map(encoded), [[0x80, 1], [0xa0, 9]]);
    }
}
