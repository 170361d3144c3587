//! The message sequence of the version 3 key agreement, a hybrid of CPace and ML-KEM (docs/protocol/extensions.md). The
//! dialler sends its key confirmation first, and nothing is encrypted for an end that has not confirmed.
//!
//! ```text
//! dialler:   sends the offer ─► Answer ── confirms ──► Confirmation ─────────────────► keys
//! acceptor:                     Offer ─── answers ───► Confirmation ── confirms ─────► keys
//! ```

use nacl::WeakKeyError;
use nacl::hybrid::{self, Dialler, Keys, Terms};

/// The state of the key agreement, named after the message that it waits for.
pub(super) enum KeyAgreement {
    Offer,
    Answer(Box<Dialler>),
    Confirmation {
        keys: Box<hybrid::Agreement>,
        has_confirmed: bool,
    },
}

/// Why the key agreement failed.
pub(super) enum KeyAgreementError {
    /// The peer's share or public key is invalid.
    WeakKey(WeakKeyError),
    /// Key confirmation failed: the passphrases differ, or a message was changed in transit.
    Unconfirmed,
}

impl KeyAgreement {
    /// Starts the key agreement. The dialler appends its offer to `output`.
    pub(super) fn new(terms: Terms<'_>, outbound: bool, output: &mut Vec<u8>) -> Self {
        if !outbound {
            return Self::Offer;
        }
        let dialler = Dialler::new(terms);
        output.extend(dialler.offer());
        Self::Answer(dialler)
    }

    /// Returns whether the other end has our confirmation, and we wait for its own.
    pub(super) const fn has_confirmed(&self) -> bool {
        matches!(
            self,
            Self::Confirmation {
                has_confirmed: true,
                ..
            }
        )
    }

    /// Consumes the complete messages in `received`, and appends the replies to `output`. Returns the keys once the
    /// other end has confirmed them.
    pub(super) fn read(
        &mut self,
        terms: Terms<'_>,
        received: &mut Vec<u8>,
        output: &mut Vec<u8>,
    ) -> Result<Option<Keys>, KeyAgreementError> {
        loop {
            let (keys, has_confirmed) = match self {
                Self::Offer => {
                    let Some(offer) = take(received) else {
                        return Ok(None);
                    };
                    let accepted = hybrid::accept(terms, &offer);
                    let (answer, keys) = accepted.map_err(KeyAgreementError::WeakKey)?;
                    output.extend(answer);
                    (keys, false)
                }
                Self::Answer(dialler) => {
                    let Some(answer) = take(received) else {
                        return Ok(None);
                    };
                    let keys = dialler
                        .finish(&answer)
                        .map_err(KeyAgreementError::WeakKey)?;
                    output.extend(keys.confirmation());
                    (keys, true)
                }
                Self::Confirmation {
                    keys,
                    has_confirmed,
                } => {
                    let Some(theirs) = take(received) else {
                        return Ok(None);
                    };
                    let confirmed = keys
                        .confirmed_by(&theirs)
                        .ok_or(KeyAgreementError::Unconfirmed)?;
                    if !*has_confirmed {
                        output.extend(keys.confirmation());
                    }
                    return Ok(Some(confirmed));
                }
            };
            let keys = Box::new(keys);
            *self = Self::Confirmation {
                keys,
                has_confirmed,
            };
        }
    }
}

fn take<const N: usize>(received: &mut Vec<u8>) -> Option<[u8; N]> {
    let message = *received.first_chunk()?;
    received.drain(..N);
    Some(message)
}
