//! What both protocols need for reading their input.

/// The largest input of a plugin, in bytes. A garbage collection that lists 5,000 attachments fits.
pub const INPUT_BYTES_MAX: usize = 1 << 20;

/// Reads `null` as the default value: programs written in Go send it for an empty list or map.
pub(crate) fn or_default<'de, T, D>(from: D) -> Result<T, D::Error>
where
    T: serde::Deserialize<'de> + Default,
    D: serde::Deserializer<'de>,
{
    serde::Deserialize::deserialize(from).map(Option::unwrap_or_default)
}

/// Quotes the beginning of a text from the input, for an error message.
pub(crate) fn quoted(text: &str) -> String {
    format!("{:?}", String::from_iter(text.chars().take(100)))
}
