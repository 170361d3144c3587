//! The lookup keys of domain names in the zone.

/// Longest name on the wire without its last byte, the empty label of the root (RFC 1035, 2.3.4).
const BYTES_MAX: usize = 254;

/// A domain name as length-prefixed, lower-case labels from the root down. The keys of a name's subdomains begin with
/// its key, and so sort directly after it.
#[derive(Clone, Debug)]
pub(crate) struct NameKey {
    bytes: [u8; BYTES_MAX],
    /// Where the name begins.
    start: usize,
}

impl NameKey {
    /// Builds a key from labels in their usual order. A name that exceeds the maximum length is truncated.
    pub(crate) fn from_labels<'a>(labels: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut bytes = [0; BYTES_MAX];
        let mut start = BYTES_MAX;
        for label in labels {
            let Some(at) = start.checked_sub(label.len() + 1) else {
                break;
            };
            bytes[at] = label.len() as u8;
            let slot = &mut bytes[at + 1..start];
            slot.copy_from_slice(label);
            slot.make_ascii_lowercase();
            start = at;
        }
        Self { bytes, start }
    }

    /// Builds a key from a dotted name.
    pub(crate) fn from_text(name: &str) -> Self {
        let labels = name.split('.').filter(|label| !label.is_empty());
        Self::from_labels(labels.map(str::as_bytes))
    }

    /// Returns the key of the name `below` in the domain `parent`, unless that is too long. Both are keys.
    pub(crate) fn joined(parent: &[u8], below: &[u8]) -> Option<Self> {
        let start = BYTES_MAX.checked_sub(parent.len() + below.len())?;
        let mut bytes = [0; BYTES_MAX];
        let (root, rest) = bytes[start..].split_at_mut(parent.len());
        root.copy_from_slice(parent);
        rest.copy_from_slice(below);
        Some(Self { bytes, start })
    }

    /// Returns the bytes of the key.
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes[self.start..]
    }
}

/// Returns the bytes of the key of a dotted name.
pub(crate) fn boxed_key(name: &str) -> Box<[u8]> {
    NameKey::from_text(name).as_bytes().into()
}

/// An iterator over the labels of a key, from the root down.
pub(crate) struct Labels<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Labels<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let (&length, rest) = self.0.split_first()?;
        let (label, rest) = rest.split_at_checked(length.into())?;
        self.0 = rest;
        Some(label)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_of_a_subdomain_begins_with_the_key_of_its_parent() {
        let zone = NameKey::from_text("Weave.Local.");
        assert_eq!(zone.as_bytes(), b"\x05local\x05weave");
        let below = NameKey::from_text("a.b.weave.local");
        assert_eq!(
            below.as_bytes().strip_prefix(zone.as_bytes()),
            Some(&b"\x01b\x01a"[..])
        );
        let beside = NameKey::from_text("aweave.local.");
        assert!(!beside.as_bytes().starts_with(zone.as_bytes()));
        assert_eq!(NameKey::from_text(".").as_bytes(), b"");
    }

    #[test]
    fn labels_come_from_the_root_down() {
        let key = NameKey::from_text("1.0.32.10.in-addr.arpa.");
        let labels: Vec<&[u8]> = Labels(key.as_bytes()).collect();
        assert_eq!(labels, [&b"arpa"[..], b"in-addr", b"10", b"32", b"0", b"1"]);
    }

    #[test]
    fn the_longest_name_fits() {
        let text = "a.".repeat(127);
        assert_eq!(NameKey::from_text(&text).as_bytes().len(), 254);
    }
}
