//! The text of an invitation, and what either end of a join reads from the other.

use invitation::Invitation;
use invitation::channel::{ANSWER_BYTES, Key, OFFER_BYTES};
use invitation::messages::{Claim, Grant, JoinResult, Network};

/// An accepted text survives being printed, and no bytes pass for a confirmation.
pub fn run(bytes: &[u8]) {
    if let Ok(parsed) = Invitation::parse(&String::from_utf8_lossy(bytes)) {
        let again = Invitation::parse(&parsed.expose()).expect("its own text");
        assert_eq!(again.expose(), parsed.expose());
    }

    let _ = serde_json::from_slice::<Network>(bytes);
    let _ = serde_json::from_slice::<Claim>(bytes);
    let _ = serde_json::from_slice::<Grant<'_>>(bytes);
    let _ = serde_json::from_slice::<JoinResult>(bytes);

    let (key, seed) = (Key::simulated(b"secret"), [1; 32]);
    let Some(confirmation) = bytes.last_chunk() else {
        return;
    };
    if let Some(offer) = bytes.first_chunk::<OFFER_BYTES>()
        && let Some((_, inviter)) = key.answer(&seed, offer)
    {
        assert!(inviter.confirm(confirmation).is_none());
    }
    if let Some(answer) = bytes.first_chunk::<ANSWER_BYTES>()
        && let Some(newcomer) = key.offer(&seed).finish(answer)
    {
        assert!(newcomer.confirm(confirmation).is_none());
    }
}
