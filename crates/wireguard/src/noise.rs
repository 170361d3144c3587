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

use crate::crypto::{derive, hash, open, seal};
use crate::keys::{PresharedKey, PrivateKey, PublicKey, Secret};
use crate::message::{
    INITIATION_BYTES, Kind, RESPONSE_BYTES, array_at, initiation, number_at, response,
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
struct Transcript {
    chain: Secret,
    hash: [u8; 32],
}

impl Transcript {
    /// Of a handshake that this peer answers.
    fn new(responder: &PublicKey) -> Self {
        let chain = hash(&[CONSTRUCTION]);
        let begun = hash(&[&chain, IDENTIFIER]);
        Self {
            chain: Zeroizing::new(chain),
            hash: hash(&[&begun, &responder.0]),
        }
    }

    fn hear(&mut self, bytes: &[u8]) {
        self.hash = hash(&[&self.hash, bytes]);
    }

    /// Takes in a secret, or a key that anybody may know.
    fn mix(&mut self, input: &[u8]) {
        let [chain] = derive(&self.chain, input);
        self.chain = chain;
    }

    /// The same; returns a key to seal with once.
    fn mix_for_key(&mut self, input: &[u8]) -> Secret {
        let [chain, key] = derive(&self.chain, input);
        self.chain = chain;
        key
    }

    /// The key two peers share beside their own.
    fn mix_preshared(&mut self, preshared: &PresharedKey) -> Secret {
        let [chain, heard, key] = derive(&self.chain, &**preshared.0);
        self.chain = chain;
        self.hear(&*heard);
        key
    }

    /// Seals what is at a place, its authenticator behind it.
    fn seal(&mut self, key: &Secret, place: &mut [u8]) {
        seal(key, place, &self.hash);
        self.hear(place);
    }

    fn open<const N: usize>(&mut self, key: &Secret, sealed: &[u8]) -> Option<[u8; N]> {
        let mut text = [0; 48];
        let text = &mut text[..sealed.len()];
        text.copy_from_slice(sealed);
        let opened = open(key, text, &self.hash)?;
        let opened = opened.first_chunk().copied()?;
        self.hear(sealed);
        Some(opened)
    }

    /// The keys of who began and of who answered.
    fn split(&self) -> [Secret; 2] {
        derive(&self.chain, &[])
    }
}

/// A handshake we began.
pub(crate) struct Pending {
    transcript: Transcript,
    ephemeral: PrivateKey,
}

/// Begins one. `shared`: what our key and the peer's agree on.
pub(crate) fn begin(
    us: &PrivateKey,
    (peer, shared): (&PublicKey, &Secret),
    sender: u32,
    now: Timestamp,
    chance: &mut StdRng,
) -> Option<(Pending, [u8; INITIATION_BYTES])> {
    let mut message = [0; INITIATION_BYTES];
    message[0] = Kind::Initiation as u8;
    message[4..8].copy_from_slice(&sender.to_le_bytes());
    let ephemeral = draw(chance);
    let mut transcript = Transcript::new(peer);
    message[initiation::EPHEMERAL].copy_from_slice(&ephemeral.public().0);
    transcript.mix(&ephemeral.public().0);
    transcript.hear(&ephemeral.public().0);
    let key = transcript.mix_for_key(&*ephemeral.agree(peer)?);
    let place = &mut message[initiation::STATIC];
    place[..32].copy_from_slice(&us.public().0);
    transcript.seal(&key, place);
    let key = transcript.mix_for_key(&**shared);
    let place = &mut message[initiation::TIMESTAMP];
    place[..12].copy_from_slice(&now);
    transcript.seal(&key, place);
    let pending = Pending {
        transcript,
        ephemeral,
    };
    Some((pending, message))
}

impl Pending {
    /// The keys, if this is the answer. Otherwise the right one may still come.
    pub(crate) fn finish(
        &self,
        us: &PrivateKey,
        preshared: &PresharedKey,
        message: &[u8],
    ) -> Option<SessionKeys> {
        let mut transcript = self.transcript.clone();
        let theirs = PublicKey(array_at(message, response::EPHEMERAL.start));
        transcript.hear(&theirs.0);
        transcript.mix(&theirs.0);
        transcript.mix(&*self.ephemeral.agree(&theirs)?);
        transcript.mix(&*us.agree(&theirs)?);
        let key = transcript.mix_preshared(preshared);
        transcript.open::<0>(&key, &message[response::NOTHING])?;
        let [send, receive] = transcript.split();
        Some(SessionKeys { send, receive })
    }
}

/// An initiation of somebody who knows our key, and says who it is.
pub(crate) struct Opened {
    transcript: Transcript,
    ephemeral: PublicKey,
    /// Who it says it is.
    pub(crate) peer: PublicKey,
    /// What it calls the handshake.
    sender: u32,
    timestamp: [u8; 28],
}

/// One of somebody who has proved it.
pub(crate) struct Claim {
    opened: Opened,
    /// When it was made, by the peer's clock.
    pub(crate) timestamp: Timestamp,
}

impl Opened {
    /// Reads one; `None`: it is for somebody else.
    pub(crate) fn read(us: &PrivateKey, message: &[u8]) -> Option<Self> {
        let ephemeral = PublicKey(array_at(message, initiation::EPHEMERAL.start));
        let mut transcript = Transcript::new(&us.public());
        transcript.mix(&ephemeral.0);
        transcript.hear(&ephemeral.0);
        let key = transcript.mix_for_key(&*us.agree(&ephemeral)?);
        let peer = PublicKey(transcript.open(&key, &message[initiation::STATIC])?);
        Some(Self {
            transcript,
            ephemeral,
            peer,
            sender: number_at(message, 4),
            timestamp: array_at(message, initiation::TIMESTAMP.start),
        })
    }

    /// Whether it is who it says: `shared` is what our key and the peer's agree on.
    pub(crate) fn prove(mut self, shared: &Secret) -> Option<Claim> {
        let key = self.transcript.mix_for_key(&**shared);
        let timestamp = self.transcript.open(&key, &self.timestamp)?;
        Some(Claim {
            opened: self,
            timestamp,
        })
    }
}

impl Claim {
    /// What the peer calls the session.
    pub(crate) const fn remote(&self) -> u32 {
        self.opened.sender
    }

    /// Answers it; `sender` is what we call the session.
    pub(crate) fn answer(
        self,
        preshared: &PresharedKey,
        sender: u32,
        chance: &mut StdRng,
    ) -> Option<(SessionKeys, [u8; RESPONSE_BYTES])> {
        let Opened {
            mut transcript,
            ephemeral: theirs,
            peer,
            sender: receiver,
            ..
        } = self.opened;
        let mut message = [0; RESPONSE_BYTES];
        message[0] = Kind::Response as u8;
        message[4..8].copy_from_slice(&sender.to_le_bytes());
        message[8..12].copy_from_slice(&receiver.to_le_bytes());
        let ephemeral = draw(chance);
        message[response::EPHEMERAL].copy_from_slice(&ephemeral.public().0);
        transcript.hear(&ephemeral.public().0);
        transcript.mix(&ephemeral.public().0);
        transcript.mix(&*ephemeral.agree(&theirs)?);
        transcript.mix(&*ephemeral.agree(&peer)?);
        let key = transcript.mix_preshared(preshared);
        transcript.seal(&key, &mut message[response::NOTHING]);
        let [receive, send] = transcript.split();
        Some((SessionKeys { send, receive }, message))
    }
}

fn draw(chance: &mut StdRng) -> PrivateKey {
    let bytes: Secret = Zeroizing::new(chance.random());
    PrivateKey::from_bytes(&bytes)
}
