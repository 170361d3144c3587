//! The building blocks of the payloads that only Weft peers exchange: varints, short strings, and a reader that checks
//! every length.
//!
//! A varint is base 128, least significant group first.

use crate::PeerName;

/// The payload is not what its format allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CompactError {
    /// It ends in the middle.
    #[error("the message is truncated")]
    TooShort,
    /// Its kind is unknown.
    #[error("the message is of unknown kind {0}")]
    UnknownKind(u8),
    /// A number has more bits than it may.
    #[error("the message holds a number that is too large")]
    TooLarge,
    /// A text is not UTF-8.
    #[error("the message holds an invalid string")]
    NotText,
    /// Bytes are left over.
    #[error("the message has trailing data")]
    TooLong,
}

pub(crate) fn flag(is_set: bool, bit: u8) -> u8 {
    if is_set { bit } else { 0 }
}

pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Appends a text, cut to 255 bytes.
pub(crate) fn put_text(out: &mut Vec<u8>, text: &str) {
    let text = &text[..text.floor_char_boundary(usize::from(u8::MAX))];
    out.push(text.len() as u8);
    out.extend(text.as_bytes());
}

/// Takes a payload apart from its front.
pub(crate) struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn new(payload: &'a [u8]) -> Self {
        Self(payload)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns `read` if the whole payload was consumed, and an error otherwise.
    pub(crate) fn finish<T>(self, read: T) -> Result<T, CompactError> {
        if self.is_empty() {
            Ok(read)
        } else {
            Err(CompactError::TooLong)
        }
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], CompactError> {
        let (head, rest) = self.0.split_first_chunk().ok_or(CompactError::TooShort)?;
        self.0 = rest;
        Ok(*head)
    }

    pub(crate) fn byte(&mut self) -> Result<u8, CompactError> {
        self.array().map(|[byte]| byte)
    }

    pub(crate) fn bytes(&mut self, length: usize) -> Result<&'a [u8], CompactError> {
        let split = self.0.split_at_checked(length);
        let (head, rest) = split.ok_or(CompactError::TooShort)?;
        self.0 = rest;
        Ok(head)
    }

    pub(crate) fn varint(&mut self) -> Result<u64, CompactError> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let group = u64::from(byte & 0x7f);
            if group << shift >> shift != group {
                return Err(CompactError::TooLarge);
            }
            value |= group << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(CompactError::TooLarge)
    }

    pub(crate) fn name(&mut self) -> Result<PeerName, CompactError> {
        self.array().map(PeerName::from_bytes)
    }

    pub(crate) fn text(&mut self) -> Result<String, CompactError> {
        let length = usize::from(self.byte()?);
        let text = str::from_utf8(self.bytes(length)?).map_err(|_| CompactError::NotText)?;
        Ok(text.to_owned())
    }

    /// Reads a count, and then that many items of at least `least_bytes` each. A count that the remaining bytes cannot
    /// hold is rejected before anything is allocated.
    pub(crate) fn many<T>(
        &mut self,
        least_bytes: usize,
        take: impl Fn(&mut Self) -> Result<T, CompactError>,
    ) -> Result<Vec<T>, CompactError> {
        let count = usize::try_from(self.varint()?).map_err(|_| CompactError::TooLarge)?;
        if count > self.0.len() / least_bytes {
            return Err(CompactError::TooShort);
        }
        (0..count).map(|_| take(self)).collect()
    }
}
