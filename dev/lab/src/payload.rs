//! Repeatable bytes for traffic, and the checksum by which both ends compare them.

const RECORD_BYTES: usize = 64;

/// An endless sequence of words that follows from a seed (xorshift64).
pub(crate) fn words(seed: u64) -> impl Iterator<Item = [u8; 8]> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    std::iter::repeat_with(move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    })
}

/// Records of 64 bytes that begin with `marker`, so that a capture shows whether they were sent in clear.
pub(crate) fn marked(marker: &[u8], seed: u64, size_bytes: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(size_bytes + RECORD_BYTES);
    let mut words = words(seed);
    while bytes.len() < size_bytes {
        let record_end = bytes.len() + RECORD_BYTES;
        bytes.extend_from_slice(marker);
        while bytes.len() < record_end {
            bytes.extend_from_slice(&words.next().expect("the sequence is endless"));
        }
    }
    bytes.truncate(size_bytes);
    bytes
}

/// FNV-1a over 64-bit words, cheap enough not to be what is measured. It notices words that change places.
#[derive(Default)]
pub(crate) struct Checksum {
    sum: u64,
    /// The beginning of a word whose rest has not been added yet.
    partial: Vec<u8>,
}

impl Checksum {
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.partial.extend_from_slice(bytes);
        let (words, _) = self.partial.as_chunks::<8>();
        self.sum = words.iter().fold(self.sum, |sum, word| {
            let mixed = (sum ^ u64::from_le_bytes(*word)).wrapping_mul(0x0000_0100_0000_01b3);
            mixed.rotate_left(5)
        });
        self.partial.drain(..words.len() * 8);
    }

    pub(crate) fn finish(mut self) -> u64 {
        let padding = vec![0; (8 - self.partial.len() % 8) % 8];
        self.add(&padding);
        self.sum
    }
}

/// The checksum of a whole message, including its length.
pub(crate) fn checksum(bytes: &[u8]) -> u64 {
    let mut checksum = Checksum::default();
    checksum.add(&bytes.len().to_le_bytes());
    bytes.chunks(64 << 10).for_each(|part| checksum.add(part));
    checksum.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checksum_does_not_depend_on_how_bytes_are_cut() {
        let bytes = marked(b"a-marker", 3, 1_000_000);
        let mut whole = Checksum::default();
        whole.add(&bytes);
        let mut cut = Checksum::default();
        bytes.chunks(1001).for_each(|part| cut.add(part));
        assert_eq!(whole.finish(), cut.finish());
    }
}
