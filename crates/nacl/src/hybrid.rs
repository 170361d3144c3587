//! The key agreement of links of version 3: CPace and ML-KEM-768 (docs/protocol/extensions.md).
//!
//! ```text
//! dialler                                     acceptor
//!   offer:  share (32) | encapsulation key (1184) ──►
//!                 ◄── answer: share (32) | ciphertext (1088)
//!   confirmation (32) ──►
//!                 ◄── confirmation (32)
//! ```

use dryoc::classic::crypto_kem_mlkem768 as kem;
use dryoc::classic::crypto_pwhash::{PasswordHashAlgorithm, crypto_pwhash};
use ring::hkdf::{HKDF_SHA512, Salt};
use sha2::{Digest, Sha256, Sha512};
use subtle::ConstantTimeEq as _;
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use crate::KEY_BYTES;
use crate::cpace::{Inputs, SHARE_BYTES, Secret};
use crate::derive::{expand, joined, parted};
use crate::key::{SessionKey, WeakKeyError};

/// What the dialler sends, bytes.
pub const OFFER_BYTES: usize = SHARE_BYTES + size_of::<kem::PublicKey>();
/// What the acceptor answers, bytes.
pub const ANSWER_BYTES: usize = SHARE_BYTES + size_of::<kem::Ciphertext>();
/// The length of the confirmation with which each end proves that it has the same keys, in bytes.
pub const CONFIRMATION_BYTES: usize = 32;

/// The prefix of every hash input.
const PROTOCOL: &[u8] = b"weft link 3 ";
/// The parameters of Argon2id. They are part of the protocol version: with other values, no passphrase would match.
const SALT: &[u8; 16] = b"weft link 3 salt";
const PASSES: u64 = 3;
const MEMORY_BYTES: usize = 32 << 20;

/// A stretched passphrase, as version 3 uses it. It is enough to join the network. Never printed.
#[derive(Zeroize, ZeroizeOnDrop)]
pub struct Stretched(pub(crate) [u8; KEY_BYTES]);

impl Stretched {
    /// Stretches a passphrase with Argon2id, which takes 32 MiB for about a tenth of a second.
    pub fn new(passphrase: &[u8]) -> Self {
        let mut stretched = Self([0; KEY_BYTES]);
        let algorithm = PasswordHashAlgorithm::Argon2id13;
        crypto_pwhash(
            &mut stretched.0,
            passphrase,
            SALT,
            PASSES,
            MEMORY_BYTES,
            algorithm,
        )
        .expect("the parameters are valid, and no passphrase has 4 GiB");
        stretched
    }

    /// Derives a key instantly, for simulations. It matches no real peer's key.
    pub fn simulated(passphrase: &[u8]) -> Self {
        Self(Sha256::digest(passphrase).into())
    }
}

/// One end's inputs to a key agreement.
#[derive(Clone, Copy)]
pub struct Terms<'a> {
    /// The passphrase.
    pub stretched: &'a Stretched,
    /// The protocol headers as this end saw them: the dialler's, and then the acceptor's.
    pub headers: &'a [u8],
    /// From a cryptographic generator, for this link alone.
    pub seed: &'a [u8; KEY_BYTES],
}

impl Terms<'_> {
    fn draw<const N: usize>(&self, label: &[u8]) -> Zeroizing<[u8; N]> {
        let mut drawn = Zeroizing::new([0; N]);
        let seed = Salt::new(HKDF_SHA512, PROTOCOL).extract(self.seed);
        expand(&seed, &[PROTOCOL, label], &mut *drawn);
        drawn
    }

    /// Our half of CPace. The encapsulation key, which is fresh, names the session.
    fn secret_and_share(&self, encapsulation_key: &kem::PublicKey) -> (Secret, [u8; SHARE_BYTES]) {
        let secret = Secret::new(&self.draw(b"scalar"));
        let share = secret.share(Inputs {
            password: &self.stretched.0,
            channel: &[PROTOCOL, self.headers].concat(),
            session: encapsulation_key,
        });
        (secret, share)
    }
}

/// A dialler that waits for the answer. Never printed; wiped when dropped.
pub struct Dialler {
    secret: Secret,
    decapsulation_key: Zeroizing<kem::SecretKey>,
    headers: Vec<u8>,
    offer: [u8; OFFER_BYTES],
}

impl Dialler {
    /// Begins an agreement.
    pub fn new(terms: Terms<'_>) -> Box<Self> {
        let mut encapsulation_key = [0; size_of::<kem::PublicKey>()];
        let mut decapsulation_key = Zeroizing::new([0; size_of::<kem::SecretKey>()]);
        let seed = terms.draw(b"key pair");
        kem::crypto_kem_mlkem768_seed_keypair_inplace(
            &mut encapsulation_key,
            &mut decapsulation_key,
            &seed,
        );

        let (secret, share) = terms.secret_and_share(&encapsulation_key);
        Box::new(Self {
            secret,
            decapsulation_key,
            headers: terms.headers.to_vec(),
            offer: joined(&share, &encapsulation_key),
        })
    }

    /// What to send.
    pub const fn offer(&self) -> &[u8; OFFER_BYTES] {
        &self.offer
    }

    /// Processes the answer. Fails if its share is invalid. A modified ciphertext is detected by the confirmations.
    pub fn finish(&self, answer: &[u8; ANSWER_BYTES]) -> Result<Agreement, WeakKeyError> {
        let (share, ciphertext) = parted(answer);
        let mut encapsulated = Zeroizing::new([0; KEY_BYTES]);
        kem::crypto_kem_mlkem768_dec(&mut encapsulated, ciphertext, &self.decapsulation_key);

        let transcript = Transcript {
            headers: &self.headers,
            offer: &self.offer,
            answer,
        };
        transcript.agreement(&self.secret, share, &encapsulated, true)
    }
}

/// The acceptor's side: returns the answer to send, and the agreement. Fails if the share or the key is invalid.
pub fn accept(
    terms: Terms<'_>,
    offer: &[u8; OFFER_BYTES],
) -> Result<([u8; ANSWER_BYTES], Agreement), WeakKeyError> {
    let (theirs, encapsulation_key) = parted(offer);
    let mut ciphertext = [0; size_of::<kem::Ciphertext>()];
    let mut encapsulated = Zeroizing::new([0; KEY_BYTES]);
    let seed = terms.draw(b"encapsulation");
    kem::crypto_kem_mlkem768_enc_deterministic(
        &mut ciphertext,
        &mut encapsulated,
        encapsulation_key,
        &seed,
    )
    .map_err(|_| WeakKeyError)?;

    let (secret, share) = terms.secret_and_share(encapsulation_key);
    let answer = joined(&share, &ciphertext);

    let transcript = Transcript {
        headers: terms.headers,
        offer,
        answer: &answer,
    };
    let agreement = transcript.agreement(&secret, theirs, &encapsulated, false)?;
    Ok((answer, agreement))
}

/// Everything that was sent unencrypted.
struct Transcript<'a> {
    headers: &'a [u8],
    offer: &'a [u8; OFFER_BYTES],
    answer: &'a [u8; ANSWER_BYTES],
}

impl Transcript<'_> {
    fn agreement(
        &self,
        secret: &Secret,
        theirs: &[u8; SHARE_BYTES],
        encapsulated: &[u8; KEY_BYTES],
        is_dialler: bool,
    ) -> Result<Agreement, WeakKeyError> {
        let (dialler_share, key): (_, &kem::PublicKey) = parted(self.offer);
        let (acceptor_share, ciphertext): (_, &kem::Ciphertext) = parted(self.answer);
        let exchanged = secret.key(
            theirs,
            key,
            [(dialler_share, key), (acceptor_share, ciphertext)],
        )?;
        let both: Zeroizing<[u8; 64 + KEY_BYTES]> =
            Zeroizing::new(joined(&*exchanged, encapsulated));

        let transcript = [PROTOCOL, self.headers, self.offer, self.answer];
        let transcript = transcript
            .iter()
            .fold(Sha512::new(), Digest::chain_update)
            .finalize();
        let root = Salt::new(HKDF_SHA512, &transcript).extract(&*both);

        let derive = |label: &[u8]| {
            let mut key = [0; KEY_BYTES];
            expand(&root, &[PROTOCOL, label], &mut key);
            key
        };

        let mut labels = [&b"dialler confirms"[..], b"acceptor confirms"];
        if !is_dialler {
            labels.reverse();
        }
        Ok(Agreement {
            ours: derive(labels[0]),
            theirs: derive(labels[1]),
            keys: Keys {
                link: SessionKey::from_bytes(derive(b"link")),
                data: SessionKey::from_bytes(derive(b"data")),
            },
        })
    }
}

/// Keys that the other end has yet to confirm. Never printed.
#[derive(Zeroize, ZeroizeOnDrop)]
pub struct Agreement {
    ours: [u8; CONFIRMATION_BYTES],
    theirs: [u8; CONFIRMATION_BYTES],
    keys: Keys,
}

impl Agreement {
    /// Returns our confirmation. It lets the receiver test one guess of the passphrase: the one with which it made its
    /// share.
    pub const fn confirmation(&self) -> &[u8; CONFIRMATION_BYTES] {
        &self.ours
    }

    /// The keys, if the other end has the same passphrase and saw what we saw.
    pub fn confirmed_by(&self, confirmation: &[u8; CONFIRMATION_BYTES]) -> Option<Keys> {
        bool::from(self.theirs.ct_eq(confirmation)).then(|| self.keys.clone())
    }
}

/// The keys of one link. Neither can be derived from the other. Never printed.
#[derive(Clone, Zeroize)]
pub struct Keys {
    /// The key for the link's messages.
    pub link: SessionKey,
    /// The key for the link's tunnels.
    pub data: SessionKey,
}

#[cfg(test)]
mod tests;
