//! What a request asks of the engine, as far as the proxy has to do with it. Everything else passes untouched.

/// Longest id or name of a container, characters.
const REFERENCE_CHARS_MAX: usize = 255;

/// Major and minor number of a version of the API.
pub type Version = (u32, u32);

/// What is asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// A new container, with the name it is given if it is given one.
    Create(Option<String>),
    /// The start of a container.
    Start(String),
    /// The end of a container and its start.
    Restart(String),
    /// How a container is.
    Inspect(String),
    /// An image of a container.
    Commit(String),
    /// The description of a process that `exec` started.
    InspectExec(String),
    /// Nothing of ours.
    Other,
}

/// A call, and the version of the API it is written for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Asked {
    /// The version in the path; without one the engine's own is meant.
    pub version: Option<Version>,
    /// What is asked for.
    pub call: Call,
}

/// Reads method and target of a request.
pub fn asked(method: &str, target: &str) -> Asked {
    // Whoever takes us for a proxy of the web names the host as well.
    let path = match target.split_once("://") {
        Some((_, rest)) if !target.starts_with('/') => {
            rest.find('/').map_or("", |start| &rest[start..])
        }
        Some(_) | None => target,
    };
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    let mut parts = path.strip_prefix('/').unwrap_or(path).split('/').peekable();
    let version = parts.peek().and_then(|part| version(part));
    if version.is_some() {
        parts.next();
    }
    let parts: Vec<&str> = parts.take(4).collect();
    let about = |call: fn(String) -> Call, text: &str| reference(text).map(call);
    let call = match (method, parts.as_slice()) {
        ("POST", ["containers", "create"]) => Some(Call::Create(parameter(query, "name"))),
        ("POST", ["containers", id, "start"]) => about(Call::Start, id),
        ("POST", ["containers", id, "restart"]) => about(Call::Restart, id),
        ("POST", ["commit"]) => parameter(query, "container")
            .and_then(|id| about(Call::Commit, id.trim_start_matches('/'))),
        ("GET", ["containers", id, "json"]) => about(Call::Inspect, id),
        ("GET", ["exec", id, "json"]) => about(Call::InspectExec, id),
        _ => None,
    };
    Asked {
        version,
        call: call.unwrap_or(Call::Other),
    }
}

/// `v1.41`; later parts do not matter.
fn version(part: &str) -> Option<Version> {
    let mut numbers = part.strip_prefix('v')?.split('.');
    let major = numbers.next()?.parse().ok()?;
    let minor = numbers.next().map_or(Ok(0), str::parse).ok()?;
    Some((major, minor))
}

/// An id or a name; nothing else may go into the path of a request of ours.
fn reference(text: &str) -> Option<String> {
    let text = decoded(text);
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    let is_reference =
        !text.is_empty() && text.len() <= REFERENCE_CHARS_MAX && text.chars().all(is_allowed);
    is_reference.then_some(text)
}

/// The first parameter of this name, unless it is empty.
fn parameter(query: &str, name: &str) -> Option<String> {
    let pairs = query
        .split('&')
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let mut meant = pairs.filter(|(key, _)| decoded(key) == name);
    let (_, value) = meant.next()?;
    let value = decoded(&value.replace('+', " "));
    (!value.is_empty()).then_some(value)
}

/// Text without the percent signs of URLs. What is no text after that is no name of anything.
fn decoded(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [first, after @ ..] = rest {
        let digits = after
            .get(..2)
            .and_then(|digits| std::str::from_utf8(digits).ok());
        let digits = digits.filter(|digits| digits.bytes().all(|b| b.is_ascii_hexdigit()));
        let byte = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        match byte.filter(|_| *first == b'%') {
            Some(byte) => {
                bytes.push(byte);
                rest = &after[2..];
            }
            None => {
                bytes.push(*first);
                rest = after;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_known_with_and_without_a_version() {
        let web = || "web".to_owned();
        for (method, target, version, call) in [
            (
                "POST",
                "/v1.41/containers/create?name=web",
                Some((1, 41)),
                Call::Create(Some(web())),
            ),
            ("POST", "/containers/create", None, Call::Create(None)),
            (
                "POST",
                "/v1.52/containers/create?platform=&name=",
                Some((1, 52)),
                Call::Create(None),
            ),
            (
                "POST",
                "/v1.24/containers/web/start?detachKeys=",
                Some((1, 24)),
                Call::Start(web()),
            ),
            (
                "POST",
                "/containers/w%65b/restart?t=5",
                None,
                Call::Restart(web()),
            ),
            (
                "POST",
                "/v1/commit?repo=a&container=web",
                Some((1, 0)),
                Call::Commit(web()),
            ),
            (
                "GET",
                "/v1.41/containers/web/json",
                Some((1, 41)),
                Call::Inspect(web()),
            ),
            (
                "GET",
                "/v1.41/exec/web/json",
                Some((1, 41)),
                Call::InspectExec(web()),
            ),
            (
                "GET",
                "http://docker/exec/web/json",
                None,
                Call::InspectExec(web()),
            ),
        ] {
            assert_eq!(asked(method, target), Asked { version, call }, "{target}");
        }
    }

    #[test]
    fn everything_else_is_nothing_of_ours() {
        for (method, target) in [
            ("GET", "/containers/create"),
            ("GET", "/containers/json"),
            ("POST", "/containers//start"),
            ("POST", "/containers/a/b/start"),
            ("POST", "/containers/..%2f..%2fimages/start"),
            ("POST", "/containers/a%00/start"),
            ("POST", "/containers/web/start/"),
            ("POST", "/exec/web/start"),
            ("POST", "/vx/containers/create"),
            ("OPTIONS", "*"),
            ("CONNECT", "a:1"),
            ("GET", ""),
        ] {
            assert_eq!(asked(method, target).call, Call::Other, "{target}");
        }
    }

    #[test]
    fn names_come_from_the_query_as_they_were_meant() {
        let name = |query: &str| parameter(query, "name");
        assert_eq!(name("platform=x&name=a%2Fb+c"), Some("a/b c".to_owned()));
        assert_eq!(name("name=%zz%4"), Some("%zz%4".to_owned()));
        assert_eq!(name("named=x"), None);
    }
}
