//! The handshake: Noise IKpsk2 (the paper, 5.4.1 to 5.4.5; T. Perrin, "The Noise Protocol Framework", revision 34).
//!
//! ```text
//!   initiator                                        responder
//!     Pending ── initiation: ephemeral, who, when ──► Opened ── which peer? ──► Claim
//!     keys    ◄── response: ephemeral, nothing ────── keys
//! ```
//!
//! Authenticators of datagrams are none of its business (`cookie`).

use rand::RngExt;
use rand::rngs::StdRng;
use zeroize::Zeroizing;

use crate::crypto::{hash, kdf, open, seal};
use crate::keys::{PresharedKey, PrivateKey, PublicKey, Secret};
use crate::message::{
    INITIATION_BYTES, MessageType, RESPONSE_BYTES, array_at, initiation, response, u32_at,
};
use crate::timestamp::Timestamp;

const CONSTRUCTION: &[u8] = b"Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s";
const IDENTIFIER: &[u8] = b"WireGuard v1 zx2c4 Jason@zx2c4.com";

/// The keys of a session, one for each direction.
pub(crate) struct SessionKeys {
    pub(crate) send: Secret,
    pub(crate) receive: Secret,
}

/// The state both ends keep in step: a key that takes in secrets, a hash of all that was said.
#[derive(Clone)]
struct SymmetricState {
    chain: Secret,
    hash: [u8; 32],
}

impl SymmetricState {
    /// Of a handshake that this peer answers.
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

    /// Takes in a secret, or a key that anybody may know.
    fn mix_key(&mut self, input: &[u8]) {
        let [chain] = kdf(&self.chain, input);
        self.chain = chain;
    }

    /// The same; returns a key to seal with once.
    fn mix_for_key(&mut self, input: &[u8]) -> Secret {
        let [chain, key] = kdf(&self.chain, input);
        self.chain = chain;
        key
    }

    /// The key two peers share beside their own.
    fn mix_preshared(&mut self, preshared: &PresharedKey) -> Secret {
        let [chain, heard, key] = kdf(&self.chain, &**preshared.0);
        self.chain = chain;
        self.mix_hash(&*heard);
        key
    }

    /// Seals what is at a place, its authenticator behind it.
    fn seal(&mut self, key: &Secret, place: &mut [u8]) {
        seal(key, place, &self.hash);
        self.mix_hash(place);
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

    /// The keys of who began and of who answered.
    fn split(&self) -> [Secret; 2] {
        kdf(&self.chain, &[])
    }
}

/// A handshake we began.
pub(crate) struct SentInitiation {
    state: SymmetricState,
    ephemeral: PrivateKey,
}

/// Begins one. `shared`: what our key and the peer's agree on.
pub(crate) fn create_initiation(
    us: &PrivateKey,
    (peer, static_static): (&PublicKey, &Secret),
    sender: u32,
    now: Timestamp,
    rng: &mut StdRng,
) -> Option<(SentInitiation, [u8; INITIATION_BYTES])> {
    let mut message = [0; INITIATION_BYTES];
    message[0] = MessageType::Initiation as u8;
    message[4..8].copy_from_slice(&sender.to_le_bytes());
    let ephemeral = new_ephemeral(rng);
    let mut state = SymmetricState::new(peer);
    message[initiation::EPHEMERAL].copy_from_slice(&ephemeral.public().0);
    state.mix_key(&ephemeral.public().0);
    state.mix_hash(&ephemeral.public().0);
    let key = state.mix_for_key(&*ephemeral.diffie_hellman(peer)?);
    let place = &mut message[initiation::STATIC];
    place[..32].copy_from_slice(&us.public().0);
    state.seal(&key, place);
    let key = state.mix_for_key(&**static_static);
    let place = &mut message[initiation::TIMESTAMP];
    place[..12].copy_from_slice(&now);
    state.seal(&key, place);
    let pending = SentInitiation { state, ephemeral };
    Some((pending, message))
}

impl SentInitiation {
    /// The keys, if this is the answer. Otherwise the right one may still come.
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

/// An initiation of somebody who knows our key, and says who it is.
pub(crate) struct DecryptedInitiation {
    state: SymmetricState,
    ephemeral: PublicKey,
    /// Who it says it is.
    pub(crate) peer: PublicKey,
    /// What it calls the handshake.
    sender: u32,
    timestamp: [u8; 28],
}

/// One of somebody who has proved it.
pub(crate) struct VerifiedInitiation {
    opened: DecryptedInitiation,
    /// When it was made, by the peer's clock.
    pub(crate) timestamp: Timestamp,
}

impl DecryptedInitiation {
    /// Reads one; `None`: it is for somebody else.
    pub(crate) fn read(us: &PrivateKey, message: &[u8]) -> Option<Self> {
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
            sender: u32_at(message, 4),
            timestamp: array_at(message, initiation::TIMESTAMP.start),
        })
    }

    /// Whether it is who it says: `shared` is what our key and the peer's agree on.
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
    /// What the peer calls the session.
    pub(crate) const fn remote_index(&self) -> u32 {
        self.opened.sender
    }

    /// Answers it; `sender` is what we call the session.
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
        message[4..8].copy_from_slice(&sender.to_le_bytes());
        message[8..12].copy_from_slice(&receiver.to_le_bytes());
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
