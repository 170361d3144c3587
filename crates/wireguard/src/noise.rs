//! The handshake: Noise IKpsk2 (the WireGuard paper, 5.4.1 to 5.4.5; T. Perrin, "The Noise Protocol Framework",
//! revision 34).
//!
//! ```text
//!   initiator                                                     responder
//!   SentInitiation ── initiation: ephemeral, static, timestamp ──► DecryptedInitiation ──► VerifiedInitiation
//!   SessionKeys    ◄── response: ephemeral, empty ──────────────── SessionKeys
//! ```
//!
//! The `cookie` module handles `mac1` and `mac2`.

use rand::RngExt;
use rand::rngs::StdRng;
use zeroize::Zeroizing;

use crate::crypto::{hash, kdf, open, seal};
use crate::keys::{PresharedKey, PrivateKey, PublicKey, Secret};
use crate::message::{
    INITIATION_BYTES, MessageType, RESPONSE_BYTES, RESPONSE_RECEIVER_AT, SENDER_AT, array_at,
    initiation, response, u32_at, write_index,
};
use crate::timestamp::Timestamp;

const CONSTRUCTION: &[u8] = b"Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s";
const IDENTIFIER: &[u8] = b"WireGuard v1 zx2c4 Jason@zx2c4.com";

/// The keys of a session, one for each direction.
pub(crate) struct SessionKeys {
    /// The key that encrypts our data messages.
    pub(crate) send: Secret,
    /// The key that decrypts the peer's data messages.
    pub(crate) receive: Secret,
}

/// Noise's symmetric state: the chaining key and the handshake hash, which both ends compute alike.
#[derive(Clone)]
struct SymmetricState {
    chain: Secret,
    hash: [u8; 32],
}

impl SymmetricState {
    /// Returns the initial state of a handshake with this responder.
    fn new(responder: &PublicKey) -> Self {
        let chain = hash(&[CONSTRUCTION]);
        let begun = hash(&[&chain, IDENTIFIER]);
        Self {
            chain: Zeroizing::new(chain),
            hash: hash(&[&begun, &responder.0]),
        }
    }

    fn mix_hash(&mut self, bytes: &[u8]) {
        self.hash = hash(&[&self.hash, bytes]);
    }

    /// Mixes a shared secret or an ephemeral public key into the chaining key.
    fn mix_key(&mut self, input: &[u8]) {
        let [chain] = kdf(&self.chain, input);
        self.chain = chain;
    }

    /// Like `mix_key`, and returns a single-use encryption key.
    fn mix_for_key(&mut self, input: &[u8]) -> Secret {
        let [chain, key] = kdf(&self.chain, input);
        self.chain = chain;
        key
    }

    /// Mixes in the pre-shared key (Noise's `MixKeyAndHash`), and returns a single-use encryption key.
    fn mix_preshared(&mut self, preshared: &PresharedKey) -> Secret {
        let [chain, hash_input, key] = kdf(&self.chain, &**preshared.0);
        self.chain = chain;
        self.mix_hash(&*hash_input);
        key
    }

    /// Encrypts a field in place, followed by its tag (Noise's `EncryptAndHash`).
    fn seal(&mut self, key: &Secret, field: &mut [u8]) {
        seal(key, field, &self.hash);
        self.mix_hash(field);
    }

    fn open<const N: usize>(&mut self, key: &Secret, sealed: &[u8]) -> Option<[u8; N]> {
        let mut text = [0; 48];
        let text = &mut text[..sealed.len()];
        text.copy_from_slice(sealed);
        let opened = open(key, text, &self.hash)?;
        let opened = opened.first_chunk().copied()?;
        self.mix_hash(sealed);
        Some(opened)
    }

    /// Derives the sending keys of the initiator and of the responder.
    fn split(&self) -> [Secret; 2] {
        kdf(&self.chain, &[])
    }
}

/// The initiator's state while it waits for the response.
pub(crate) struct SentInitiation {
    state: SymmetricState,
    ephemeral: PrivateKey,
}

/// Creates a handshake initiation to `peer`, and the state that is needed to process the response. `static_static` is
/// the Diffie-Hellman result of the two static keys, and `sender` is our index for the session. Returns `None` if the
/// peer's key is a low-order point.
pub(crate) fn create_initiation(
    us: &PrivateKey,
    (peer, static_static): (&PublicKey, &Secret),
    sender: u32,
    now: Timestamp,
    rng: &mut StdRng,
) -> Option<(SentInitiation, [u8; INITIATION_BYTES])> {
    let mut message = [0; INITIATION_BYTES];
    message[0] = MessageType::Initiation as u8;
    write_index(&mut message, SENDER_AT, sender);

    let ephemeral = new_ephemeral(rng);
    let mut state = SymmetricState::new(peer);
    message[initiation::EPHEMERAL].copy_from_slice(&ephemeral.public().0);
    state.mix_key(&ephemeral.public().0);
    state.mix_hash(&ephemeral.public().0);

    let key = state.mix_for_key(&*ephemeral.diffie_hellman(peer)?);
    let field = &mut message[initiation::STATIC];
    field[..32].copy_from_slice(&us.public().0);
    state.seal(&key, field);

    let key = state.mix_for_key(&**static_static);
    let field = &mut message[initiation::TIMESTAMP];
    field[..12].copy_from_slice(&now);
    state.seal(&key, field);

    let pending = SentInitiation { state, ephemeral };
    Some((pending, message))
}

impl SentInitiation {
    /// Returns the session keys if `message` is the authentic response to this initiation. Otherwise returns `None` and
    /// keeps the state, because the authentic one may still arrive.
    pub(crate) fn consume_response(
        &self,
        us: &PrivateKey,
        preshared: &PresharedKey,
        message: &[u8],
    ) -> Option<SessionKeys> {
        let mut state = self.state.clone();
        let theirs = PublicKey(array_at(message, response::EPHEMERAL.start));
        state.mix_hash(&theirs.0);
        state.mix_key(&theirs.0);
        state.mix_key(&*self.ephemeral.diffie_hellman(&theirs)?);
        state.mix_key(&*us.diffie_hellman(&theirs)?);

        let key = state.mix_preshared(preshared);
        state.open::<0>(&key, &message[response::EMPTY])?;

        let [send, receive] = state.split();
        Some(SessionKeys { send, receive })
    }
}

/// A received initiation whose static key is decrypted, but whose sender is not yet authenticated.
pub(crate) struct DecryptedInitiation {
    state: SymmetricState,
    ephemeral: PublicKey,
    /// The static public key that the sender claims.
    pub(crate) peer: PublicKey,
    /// The sender's index for this handshake.
    sender: u32,
    timestamp: [u8; 28],
}

/// A received initiation whose sender is authenticated.
pub(crate) struct VerifiedInitiation {
    opened: DecryptedInitiation,
    /// When the initiation was created, by the peer's clock.
    pub(crate) timestamp: Timestamp,
}

impl DecryptedInitiation {
    /// Decrypts the sender's static public key in an initiation. Returns `None` if it was not encrypted for our key
    /// `us`.
    pub(crate) fn decrypt(us: &PrivateKey, message: &[u8]) -> Option<Self> {
        let ephemeral = PublicKey(array_at(message, initiation::EPHEMERAL.start));
        let mut state = SymmetricState::new(&us.public());
        state.mix_key(&ephemeral.0);
        state.mix_hash(&ephemeral.0);

        let key = state.mix_for_key(&*us.diffie_hellman(&ephemeral)?);
        let peer = PublicKey(state.open(&key, &message[initiation::STATIC])?);
        Some(Self {
            state,
            ephemeral,
            peer,
            sender: u32_at(message, SENDER_AT),
            timestamp: array_at(message, initiation::TIMESTAMP.start),
        })
    }

    /// Authenticates the sender by decrypting the timestamp, given the Diffie-Hellman result of the two static keys.
    pub(crate) fn verify(mut self, static_static: &Secret) -> Option<VerifiedInitiation> {
        let key = self.state.mix_for_key(&**static_static);
        let timestamp = self.state.open(&key, &self.timestamp)?;
        Some(VerifiedInitiation {
            opened: self,
            timestamp,
        })
    }
}

impl VerifiedInitiation {
    /// Returns the initiation's sender index, which our messages on the new session carry as their receiver index.
    pub(crate) const fn remote_index(&self) -> u32 {
        self.opened.sender
    }

    /// Creates the handshake response and the session keys. `sender` is our index for the session.
    pub(crate) fn create_response(
        self,
        preshared: &PresharedKey,
        sender: u32,
        rng: &mut StdRng,
    ) -> Option<(SessionKeys, [u8; RESPONSE_BYTES])> {
        let DecryptedInitiation {
            mut state,
            ephemeral: theirs,
            peer,
            sender: receiver,
            ..
        } = self.opened;

        let mut message = [0; RESPONSE_BYTES];
        message[0] = MessageType::Response as u8;
        write_index(&mut message, SENDER_AT, sender);
        write_index(&mut message, RESPONSE_RECEIVER_AT, receiver);

        let ephemeral = new_ephemeral(rng);
        message[response::EPHEMERAL].copy_from_slice(&ephemeral.public().0);
        state.mix_hash(&ephemeral.public().0);
        state.mix_key(&ephemeral.public().0);
        state.mix_key(&*ephemeral.diffie_hellman(&theirs)?);
        state.mix_key(&*ephemeral.diffie_hellman(&peer)?);

        let key = state.mix_preshared(preshared);
        state.seal(&key, &mut message[response::EMPTY]);

        let [receive, send] = state.split();
        Some((SessionKeys { send, receive }, message))
    }
}

fn new_ephemeral(rng: &mut StdRng) -> PrivateKey {
    let bytes: Secret = Zeroizing::new(rng.random());
    PrivateKey::from_bytes(&bytes)
}
