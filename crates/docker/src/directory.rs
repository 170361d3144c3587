//! The read-only requests of Docker's API that the directory socket answers (docs/reference/http-api.md).

use std::collections::BTreeMap;

use serde::Deserialize;

/// A request for the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request<'a> {
    /// `/_ping`
    Ping,
    /// `/version`
    Version,
    /// `/containers/json`
    List,
    /// `/containers/ID/json`, with an id, the start of one, or a name.
    Inspect(&'a str),
    /// `/networks`
    Networks,
    /// `/events`
    Events,
}

impl<'a> Request<'a> {
    /// Returns the request for a path with any version prefix, if the socket answers it.
    pub fn parse(method: &str, path: &'a str) -> Option<Self> {
        let mut parts = Vec::from_iter(path.split('/').filter(|part| !part.is_empty()));
        if parts.first().is_some_and(|part| is_version(part)) {
            parts.remove(0);
        }

        match (method, &parts[..]) {
            ("GET" | "HEAD", ["_ping"]) => Some(Self::Ping),
            ("GET", ["version"]) => Some(Self::Version),
            ("GET", ["containers", "json"]) => Some(Self::List),
            ("GET", ["containers", reference, "json"]) => Some(Self::Inspect(reference)),
            ("GET", ["networks"]) => Some(Self::Networks),
            ("GET", ["events"]) => Some(Self::Events),
            _ => None,
        }
    }

    /// Returns the names of the filters that this request accepts.
    const fn filter_names(self) -> &'static [&'static str] {
        match self {
            Self::List => &["label", "name", "status"],
            Self::Events => &["label", "type"],
            Self::Ping | Self::Version | Self::Inspect(_) | Self::Networks => &[],
        }
    }
}

fn is_version(part: &str) -> bool {
    let number = part.strip_prefix('v').unwrap_or_default();
    !number.is_empty() && number.chars().all(|c| c.is_ascii_digit() || c == '.')
}

/// The values of a filter, in either form that clients send.
#[derive(Deserialize)]
#[serde(untagged)]
enum Values {
    List(Vec<String>),
    Set(BTreeMap<String, bool>),
}

/// The parameter `filters` of a request.
#[derive(Debug, Default)]
pub struct Filters(BTreeMap<String, Vec<String>>);

impl Filters {
    /// Parses the parameter, which may be empty. The error is for the client.
    pub fn parse(request: Request<'_>, json: &str) -> Result<Self, String> {
        if json.is_empty() {
            return Ok(Self::default());
        }

        let given: BTreeMap<String, Values> =
            serde_json::from_str(json).map_err(|_| "cannot read these filters".to_owned())?;

        let mut filters = BTreeMap::new();
        for (name, values) in given {
            if !request.filter_names().contains(&name.as_str()) {
                return Err(format!("has no filter {name:?} for this request"));
            }
            let values = match values {
                Values::List(values) => values,
                Values::Set(values) => values.into_keys().collect(),
            };
            filters.insert(name, values);
        }
        Ok(Self(filters))
    }

    /// Returns whether the filters match a running container with this name and these labels.
    pub fn select(&self, name: &str, labels: &BTreeMap<String, String>) -> bool {
        let has_label = |wanted: &String| match wanted.split_once('=') {
            Some((key, value)) => labels.get(key).is_some_and(|own| own == value),
            None => labels.contains_key(wanted),
        };

        self.0.iter().all(|(filter, values)| match filter.as_str() {
            _ if values.is_empty() => true,
            "label" => values.iter().all(has_label),
            "name" => values.iter().any(|part| name.contains(part)),
            "status" => values.iter().any(|status| status == "running"),
            _ => values.iter().any(|kind| kind == "container"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reading_requests_are_known() {
        assert_eq!(Request::parse("HEAD", "/_ping"), Some(Request::Ping));
        assert_eq!(Request::parse("GET", "/version"), Some(Request::Version));
        assert_eq!(
            Request::parse("GET", "/v1.24/containers/ab/json"),
            Some(Request::Inspect("ab"))
        );

        assert_eq!(Request::parse("POST", "/v1.44/containers/json"), None);
        assert_eq!(Request::parse("GET", "/v1.44/containers/ab/logs"), None);
    }

    #[test]
    fn filters_select_by_label_and_name_and_unknown_ones_are_refused() {
        let labels = BTreeMap::from([("a".to_owned(), "1".to_owned())]);
        let selects = |json| {
            Filters::parse(Request::List, json).map(|filters| filters.select("web", &labels))
        };

        assert_eq!(selects(r#"{"label":{"a=1":true},"name":["we"]}"#), Ok(true));
        assert_eq!(selects(r#"{"label":["a","b"]}"#), Ok(false));
        assert_eq!(selects(r#"{"status":["exited"]}"#), Ok(false));
        assert!(selects(r#"{"volume":["data"]}"#).is_err());
        assert!(selects("[").is_err());
    }
}
