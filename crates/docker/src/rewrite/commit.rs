//! Commits: the image gets the container's own entry point, so that it also runs without the proxy.

use crate::PROGRAM;
use crate::object::{Object, WrongType};

/// Returns the body of a commit request for a container that Docker Engine has `described`; `None` to leave it
/// unchanged.
pub fn commit(json: &[u8], described: &[u8]) -> Result<Option<Vec<u8>>, WrongType> {
    let stored = Object::parse(described)
        .unwrap_or_default()
        .object("Config")?;
    let entrypoint = stored.texts("Entrypoint")?.unwrap_or_default();
    let Some((_, own)) = entrypoint
        .split_first()
        .filter(|(first, _)| *first == PROGRAM)
    else {
        return Ok(None);
    };

    let mut config = match Object::parse(json) {
        Some(given) if given.has("Entrypoint") => return Ok(None),
        Some(given) if !given.is_empty() => given,
        None if !matches!(json.trim_ascii(), b"" | b"null") => return Ok(None),
        // Docker Engine would start from the container's configuration, too.
        Some(_) | None => stored.clone(),
    };
    // Docker Engine does not inherit the command if a request has an entry point.
    if config.texts("Cmd")?.unwrap_or_default().is_empty() {
        config.set("Cmd", &stored.texts("Cmd")?);
    }
    config.set("Entrypoint", &own);
    Ok(Some(config.to_json()))
}
