//! One session: the keys of both directions and the numbers used (the paper, 5.4.6).

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::aead::{Key, TAG_BYTES, nonce};
use crate::keys::{KEY_BYTES, Secret};
use crate::limits::{
    REJECT_AFTER_MESSAGES, REJECT_AFTER_TIME, REKEY_AFTER_MESSAGES, REKEY_AFTER_TIME,
};
use crate::message::{DATA_HEADER_BYTES, KEEPALIVE_BYTES, MessageType, array_at};
use crate::noise::SessionKeys;
use crate::replay::ReplayWindow;

/// Packets are padded to a multiple of this, bytes.
pub const PADDING_BYTES: usize = 16;

/// What all threads that carry packets of a session share. Never printed.
///
/// Invariant: no number is handed out twice.
pub struct Session {
    seal: Key,
    open: Key,
    /// What those two were made of, for a process that goes on with them.
    keys: Box<[Secret; 2]>,
    /// What we call it.
    pub(crate) local_index: u32,
    remote_index: u32,
    /// Who began it renews it.
    pub(crate) is_initiator: bool,
    created_at: Duration,
    next: AtomicU64,
    replay: Mutex<ReplayWindow>,
    /// Behind the highest number that said where the peer is.
    roaming_counter: AtomicU64,
    /// Whether the other end is known to have the keys.
    is_confirmed: AtomicBool,
}

/// A session as another process goes on with it. Never printed.
pub struct SessionSnapshot<'k> {
    /// Of what is sent, and of what is received.
    pub keys: [&'k [u8; KEY_BYTES]; 2],
    /// What we call it, and what the other end does.
    pub indices: (u32, u32),
    /// Whether we began it, and whether the other end is known to have it.
    pub flags: (bool, bool),
    /// When it began, by a clock that both processes have.
    pub created_at: Duration,
    /// One more than the highest number sent, and received.
    pub counters: (u64, u64),
}

/// Why a data message was not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReceiveError {
    /// Of no session we have, or one that is too old.
    #[error("no such session")]
    NoSession,
    /// Sealed by somebody else.
    #[error("not authentic")]
    Forged,
    /// It came before.
    #[error("replayed")]
    Replayed,
    /// No packet, or one cut short.
    #[error("no packet of IP")]
    NoPacket,
    /// From an address that is not this peer's.
    #[error("source address of another peer")]
    DisallowedSource,
}

impl Session {
    pub(crate) fn new(
        keys: &SessionKeys,
        (local, remote): (u32, u32),
        is_initiator: bool,
        now: Duration,
    ) -> Self {
        Self {
            seal: Key::new(&keys.send),
            open: Key::new(&keys.receive),
            keys: Box::new([keys.send.clone(), keys.receive.clone()]),
            local_index: local,
            remote_index: remote,
            is_initiator,
            created_at: now,
            next: AtomicU64::new(0),
            replay: Mutex::default(),
            roaming_counter: AtomicU64::new(0),
            is_confirmed: AtomicBool::new(is_initiator),
        }
    }

    /// As it is now. Nothing may be sealed by it afterwards.
    pub fn hand_over(&self) -> SessionSnapshot<'_> {
        let replay = self.replay.lock().unwrap_or_else(PoisonError::into_inner);
        SessionSnapshot {
            keys: self.keys.each_ref().map(|key| &**key),
            indices: (self.local_index, self.remote_index),
            flags: (self.is_initiator, self.is_confirmed()),
            created_at: self.created_at,
            counters: (self.next.load(Relaxed), replay.next()),
        }
    }

    /// Goes on from there.
    pub fn resume(snapshot: &SessionSnapshot<'_>) -> Self {
        let [send, receive] = snapshot.keys.map(|key| Secret::new(*key));
        let ((is_initiator, is_confirmed), (sent, received)) = (snapshot.flags, snapshot.counters);
        Self {
            next: AtomicU64::new(sent),
            replay: Mutex::new(ReplayWindow::after(received)),
            roaming_counter: AtomicU64::new(received),
            is_confirmed: AtomicBool::new(is_confirmed),
            ..Self::new(
                &SessionKeys { send, receive },
                snapshot.indices,
                is_initiator,
                snapshot.created_at,
            )
        }
    }

    /// Length of the message for a packet of so many bytes that may not grow beyond `mtu_bytes`.
    #[inline]
    pub fn message_bytes(packet_bytes: usize, mtu_bytes: usize) -> usize {
        let padded = packet_bytes.next_multiple_of(PADDING_BYTES);
        DATA_HEADER_BYTES + padded.min(mtu_bytes.max(packet_bytes)) + TAG_BYTES
    }

    /// Whether it can be used at all.
    #[inline]
    pub fn is_alive(&self, now: Duration) -> bool {
        now < self.created_at + REJECT_AFTER_TIME && self.next.load(Relaxed) < REJECT_AFTER_MESSAGES
    }

    /// Whether who sends on it should make a new one.
    #[inline]
    pub(crate) fn needs_rekey(&self, now: Duration, age_max: Duration) -> bool {
        let is_old = self.is_initiator && now >= self.created_at + age_max;
        is_old || self.next.load(Relaxed) >= REKEY_AFTER_MESSAGES
    }

    #[inline]
    pub(crate) fn needs_rekey_on_send(&self, now: Duration) -> bool {
        self.needs_rekey(now, REKEY_AFTER_TIME)
    }

    /// Completes a message whose packet is in its place behind [`DATA_HEADER_BYTES`] of room, its padding zero. False: no
    /// number is left, and it must not be sent.
    #[inline]
    pub fn seal(&self, message: &mut [u8]) -> bool {
        let number = self.next.fetch_add(1, Relaxed);
        if number >= REJECT_AFTER_MESSAGES {
            // Others may take one meanwhile, but never so many that it wraps.
            self.next.store(REJECT_AFTER_MESSAGES, Relaxed);
            return false;
        }
        let (head, rest) = message.split_at_mut(DATA_HEADER_BYTES);
        head[..4].copy_from_slice(&(MessageType::Data as u32).to_le_bytes());
        head[4..8].copy_from_slice(&self.remote_index.to_le_bytes());
        head[8..].copy_from_slice(&number.to_le_bytes());
        self.seal.seal(nonce(number), rest, &[]);
        true
    }

    /// A message without a packet.
    pub(crate) fn keepalive(&self) -> Option<Vec<u8>> {
        let mut message = vec![0; KEEPALIVE_BYTES];
        self.seal(&mut message).then_some(message)
    }

    /// Opens a data message in place; where its packet is then, with its padding.
    #[inline]
    pub fn open(&self, message: &mut [u8]) -> Result<Range<usize>, ReceiveError> {
        let number = u64::from_le_bytes(array_at(message, 8));
        if number >= REJECT_AFTER_MESSAGES {
            return Err(ReceiveError::Forged);
        }
        let sealed = &mut message[DATA_HEADER_BYTES..];
        let opened = self.open.open(nonce(number), sealed, &[]);
        let bytes = opened.ok_or(ReceiveError::Forged)?.len();
        let mut replay = self.replay.lock().unwrap_or_else(PoisonError::into_inner);
        if !replay.accept(number) {
            return Err(ReceiveError::Replayed);
        }
        Ok(DATA_HEADER_BYTES..DATA_HEADER_BYTES + bytes)
    }

    /// Whether this opened message says where the peer is: others that were sent later may have been opened before.
    pub(crate) fn is_newest(&self, message: &[u8]) -> bool {
        let number = u64::from_le_bytes(array_at(message, 8));
        self.roaming_counter.fetch_max(number + 1, Relaxed) <= number
    }

    /// The other end has the keys; whether that is new.
    #[inline]
    pub(crate) fn confirm(&self) -> bool {
        !self.is_confirmed.load(Relaxed) && !self.is_confirmed.swap(true, Relaxed)
    }

    /// Whether the other end is known to have the keys.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(Relaxed)
    }

    /// Leaves out all numbers below this one, for tests of their end. Never goes back.
    pub fn skip_to(&self, number: u64) {
        self.next
            .fetch_max(number.min(REJECT_AFTER_MESSAGES), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::hint::black_box;
    use std::os::unix::fs::FileExt;

    use zeroize::Zeroizing;

    use super::*;

    fn pair() -> (Session, Session) {
        let key = |byte| Zeroizing::new([byte; 32]);
        let keys = |send, receive| SessionKeys {
            send: key(send),
            receive: key(receive),
        };
        let session =
            |keys, is_initiator| Session::new(&keys, (1, 2), is_initiator, Duration::ZERO);
        (session(keys(1, 2), true), session(keys(2, 1), false))
    }

    /// The kernel reads the place of a session, to whom all memory is bytes. F36.
    #[test]
    fn nothing_of_its_keys_is_left_where_a_session_was() {
        let (one, _) = pair();
        let mut place = vec![one];
        let address = place.as_ptr().expose_provenance() as u64;
        let memory = File::open("/proc/self/mem").unwrap();
        let holds = |word: [u8; 4]| {
            let mut bytes = vec![0; size_of::<Session>()];
            memory.read_exact_at(&mut bytes, address).unwrap();
            bytes.as_chunks().0.contains(&word)
        };
        assert!(
            holds([1; 4]) && holds([2; 4]),
            "they are looked for where they are"
        );
        // The place is still allocated.
        place.clear();
        assert!(!holds([1; 4]) && !holds([2; 4]));
        black_box(&mut place);
    }

    #[test]
    fn a_message_that_is_late_does_not_say_where_its_sender_is() {
        let (one, other) = pair();
        let mut messages = [0, 1, 2].map(|_| one.keepalive().unwrap());
        let mut says = |at: usize| {
            other.open(&mut messages[at]).unwrap();
            other.is_newest(&messages[at])
        };
        assert!(says(0) && says(2) && !says(1));
    }

    /// F48.
    #[test]
    fn numbers_end_before_they_come_again() {
        let (one, other) = pair();
        let now = Duration::from_secs(1);
        assert!(!one.needs_rekey_on_send(now) && one.is_alive(now));
        one.skip_to(REKEY_AFTER_MESSAGES);
        assert!(one.needs_rekey_on_send(now) && one.is_alive(now));
        one.skip_to(REJECT_AFTER_MESSAGES - 1);
        let last = one.keepalive();
        assert_eq!(other.open(&mut last.unwrap()), Ok(16..16));
        for _ in 0..100 {
            assert!(one.keepalive().is_none() && !one.is_alive(now));
        }
    }

    /// F45.
    #[test]
    fn a_message_is_taken_once_and_only_as_it_was_sent() {
        let (one, other) = pair();
        let mut message = vec![7; 16 + 32 + 16];
        assert!(one.seal(&mut message));
        for at in 8..message.len() {
            let mut forged = message.clone();
            forged[at] ^= 1;
            assert_eq!(
                other.open(&mut forged),
                Err(ReceiveError::Forged),
                "byte {at}"
            );
        }
        let again = message.clone();
        assert_eq!(other.open(&mut message), Ok(16..48));
        assert_eq!(message[16..48], [7; 32]);
        assert_eq!(other.open(&mut again.clone()), Err(ReceiveError::Replayed));
    }

    #[test]
    fn packets_are_padded_but_never_beyond_what_the_interface_carries() {
        for (packet, mtu, expected) in [
            (0, 1420, 0),
            (1, 1420, 16),
            (64, 1420, 64),
            (1419, 1420, 1420),
            (1420, 1420, 1420),
            (1430, 1420, 1430),
        ] {
            assert_eq!(
                Session::message_bytes(packet, mtu),
                expected + 32,
                "{packet}"
            );
        }
    }
}
