//! Definitions that nearly every payload of a kind begins with: read once, and then only recognised.
//!
//! Reading those of an allocator's state takes longer than reading a small ring.

use std::borrow::Cow;
use std::sync::OnceLock;

use super::decode::open_message;
use super::primitive::Reader;
use super::types::TypeTable;

/// Some of [`super::definitions`], for [`super::Stream::expecting`].
#[derive(Debug)]
pub(crate) struct Usual {
    messages: &'static [u8],
    types: OnceLock<TypeTable>,
}

impl Usual {
    /// `messages`: whole definitions and nothing else.
    pub(crate) const fn new(messages: &'static [u8]) -> Self {
        Self {
            messages,
            types: OnceLock::new(),
        }
    }

    /// What they define and what follows them, if a payload begins with them.
    pub(super) fn strip<'a>(&self, payload: &'a [u8]) -> Option<(&TypeTable, &'a [u8])> {
        let rest = payload.strip_prefix(self.messages)?;
        Some((self.types.get_or_init(|| self.read()), rest))
    }

    fn read(&self) -> TypeTable {
        let mut input = Reader::new(self.messages);
        let mut types = Cow::default();
        while !input.is_empty() {
            let message = input.message();
            let value = message.and_then(|message| open_message(message, &mut types));
            assert!(matches!(value, Ok(None)), "our definitions are sound");
        }
        types.into_owned().for_ever()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::gob::{GobError, Stream, Value, definitions};
    use crate::ipam::{Entry, GossipState, Ring, encode_state};

    static STATE: Usual = Usual::new(&definitions::GOSSIP_STATE);

    fn all(mut stream: Stream<'_>) -> Result<Vec<Value<'_>>, GobError> {
        std::iter::from_fn(|| stream.next_value().transpose()).collect()
    }

    proptest! {
        #[test]
        fn a_payload_reads_the_same_whether_its_definitions_are_expected_or_not(
            changes in proptest::collection::vec(any::<(usize, u8)>(), 0..3),
            behind in prop_oneof![Just(&[][..]), Just(&definitions::RANGE[..])],
        ) {
            let ring = Ring { entries: vec![Entry { token: 7, ..Entry::default() }; 40], ..Ring::default() };
            let mut payload = encode_state(&GossipState { ring: Some(ring), ..GossipState::default() });
            payload.extend(behind);
            for (at, byte) in changes {
                let at = at % payload.len();
                payload[at] = byte;
            }
            // As text, since a changed type may make a number that is not equal to itself.
            let [expecting, new] = [Stream::expecting(&STATE, &payload), Stream::new(&payload)];
            prop_assert_eq!(format!("{:?}", all(expecting)), format!("{:?}", all(new)));
        }
    }
}
