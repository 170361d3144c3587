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

/// Returns whether an option or label is one of network policy, or resembles one. Such a one must not be ignored.
pub(crate) fn is_of_policy(name: &str) -> bool {
    let folded = String::from_iter(name.to_lowercase().chars().take(100));
    let is_near = |key| strsim::damerau_levenshtein(&folded, key) <= 2;
    folded.starts_with("weft.")
        || ["ingress", "egress"].contains(&folded.as_str())
        || ["weft.ingress", "weft.egress", "weft.audit", "weft.unbound"]
            .into_iter()
            .any(is_near)
}
