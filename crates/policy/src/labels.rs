//! Labels in little memory. A node may keep those of every pod in the cluster.

use std::collections::BTreeMap;

/// Labels in two allocations, however many there are.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PackedLabels {
    /// Each key and its value, in the order of the keys.
    text: Box<str>,
    /// Where each key begins, where its value begins, and where that ends.
    offsets: Box<[[u32; 3]]>,
}

impl PackedLabels {
    pub(crate) fn unpacked(&self) -> BTreeMap<String, String> {
        let part = |start: u32, end: u32| self.text[start as usize..end as usize].to_owned();
        let pairs = self.offsets.iter();
        pairs
            .map(|&[key, value, end]| (part(key, value), part(value, end)))
            .collect()
    }

    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        let part = |start: u32, end: u32| self.text.get(start as usize..end as usize);
        let found = self
            .offsets
            .binary_search_by(|&[key_start, key_end, _]| part(key_start, key_end).cmp(&Some(key)));
        let [_, start, end] = self.offsets[found.ok()?];
        part(start, end)
    }
}

impl From<BTreeMap<String, String>> for PackedLabels {
    fn from(labels: BTreeMap<String, String>) -> Self {
        let bytes = labels.iter().map(|(key, value)| key.len() + value.len());
        let mut text = String::with_capacity(bytes.sum());

        // Each offset is the length of the text after a part. The empty part yields the start of the key.
        let offsets = labels.iter().map(|(key, value)| {
            ["", key, value].map(|part| {
                text.push_str(part);
                text.len() as u32
            })
        });
        Self {
            offsets: offsets.collect(),
            text: text.into(),
        }
    }
}
