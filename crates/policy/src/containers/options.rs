//! The options by which a container states its policy, as network options, labels or flags.

use std::collections::BTreeMap;

use super::rule::{Pattern, Peer, Rule};
use crate::spec::Direction;

/// Who may connect to the container.
pub const INGRESS: &str = "weft.ingress";
/// What the container may connect to.
pub const EGRESS: &str = "weft.egress";
/// Whether forbidden connections are only logged.
pub const AUDIT: &str = "weft.audit";
/// Whether the container may send from other addresses than its own.
pub const UNBOUND: &str = "weft.unbound";
/// All keys.
pub const KEYS: [&str; 4] = [INGRESS, EGRESS, AUDIT, UNBOUND];

/// The most rules in one direction.
pub const RULES_MAX: usize = 256;
/// The longest value.
const VALUE_BYTES_MAX: usize = 16 << 10;
/// How much of a user's text an error repeats.
const SHOWN_CHARS_MAX: usize = 80;

/// Options as their user wrote them.
pub type Keys = BTreeMap<String, String>;

/// The checked options of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options {
    ingress: Option<Vec<Rule>>,
    egress: Option<Vec<Rule>>,
    /// Whether forbidden connections are logged and pass.
    pub is_audited: bool,
    /// Whether it may send from other addresses than its own.
    pub is_unbound: bool,
}

/// Picks the keys of policy from all labels or network options of a container. A name that resembles a key is an error,
/// because the container would silently lack its rules. Of the other names that begin with `weft.`, only labels are valid.
pub fn select_keys(
    all: impl IntoIterator<Item = (String, String)>,
    are_labels: bool,
) -> Result<Keys, String> {
    let mut keys = Keys::new();
    for (name, value) in all {
        let folded = String::from_iter(name.to_lowercase().chars().take(SHOWN_CHARS_MAX));
        let distance = |key: &&str| strsim::damerau_levenshtein(&folded, key);
        let nearest = KEYS
            .into_iter()
            .min_by_key(distance)
            .filter(|it| distance(it) <= 2);
        let unprefixed = KEYS
            .into_iter()
            .find(|it| it.strip_prefix("weft.") == Some(&folded));
        match nearest.or_else(|| unprefixed.filter(|_| !are_labels)) {
            // The proxy writes an empty label for a key that is not given.
            Some(key) if key == name && are_labels && value.is_empty() => {}
            Some(key) if key == name => drop(keys.insert(name, value)),
            Some(key) => return Err(format!("unknown option {}: write {key}", shown(&name))),
            None if folded.starts_with("weft.") && !are_labels => return Err(unknown(&name)),
            None => {}
        }
    }
    Ok(keys)
}

impl Options {
    /// Parses the keys. `domain` is that of Weft's DNS, in lower case and without the final dot, unless DNS is off.
    pub fn parse(keys: &Keys, domain: Option<&str>) -> Result<Self, String> {
        let mut options = Self::default();
        for (key, value) in keys {
            let rules = |direction| parse_rules(key, value, direction, domain).map(Some);
            match key.as_str() {
                INGRESS => options.ingress = rules(Direction::Ingress)?,
                EGRESS => options.egress = rules(Direction::Egress)?,
                AUDIT => options.is_audited = parse_switch(key, value)?,
                UNBOUND => options.is_unbound = parse_switch(key, value)?,
                _ => return Err(unknown(key)),
            }
        }
        if options.is_unbound && options.egress.is_some() {
            return Err(format!(
                "{UNBOUND} would let the container evade {EGRESS} with another source address: leave one of them out"
            ));
        }
        Ok(options)
    }

    /// Returns the options that allow nothing, for a container whose own are not known.
    pub const fn closed() -> Self {
        Self {
            ingress: Some(Vec::new()),
            egress: Some(Vec::new()),
            is_audited: false,
            is_unbound: false,
        }
    }

    /// Returns the rules of a direction, or `None` if it is open.
    pub fn rules(&self, direction: Direction) -> Option<&[Rule]> {
        match direction {
            Direction::Ingress => self.ingress.as_deref(),
            Direction::Egress => self.egress.as_deref(),
        }
    }

    /// Returns whether a direction is restricted.
    pub const fn has_rules(&self) -> bool {
        self.ingress.is_some() || self.egress.is_some()
    }

    /// Returns the rules of both directions.
    pub fn all_rules(&self) -> impl Iterator<Item = &Rule> {
        self.ingress.iter().chain(&self.egress).flatten()
    }

    /// Returns the patterns of its domain rules that stand for a name, which must be in lower case and without the final dot.
    pub fn domains_of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Pattern> {
        let domains = self.all_rules().filter_map(Rule::domain);
        domains.filter(|it| it.matches(name))
    }

    /// Returns whether every query for an outside name is forwarded, and not only those that domain rules name.
    pub fn resolves_all_names(&self) -> bool {
        let is_wide = |rule: &Rule| matches!(rule.peer, Peer::Internet | Peer::Any);
        self.is_audited
            || self
                .egress
                .as_ref()
                .is_none_or(|all| all.iter().any(is_wide))
    }
}

fn parse_rules(
    key: &str,
    value: &str,
    direction: Direction,
    domain: Option<&str>,
) -> Result<Vec<Rule>, String> {
    if value.len() > VALUE_BYTES_MAX || value.split_whitespace().count() > RULES_MAX {
        return Err(format!(
            "{key} has more than {RULES_MAX} rules or {VALUE_BYTES_MAX} bytes: use a shared alias, a wildcard or a subnet"
        ));
    }
    if value.trim().is_empty() {
        return Err(format!(
            "{key} is empty: write none to allow nothing, or any to allow everything"
        ));
    }
    if value.trim().eq_ignore_ascii_case("none") {
        return Ok(Vec::new());
    }
    let parse = |text| {
        Rule::parse(text, direction, domain)
            .map_err(|why| format!("invalid rule {} in {key}: {why}", shown(text)))
    };
    value.split_whitespace().map(parse).collect()
}

fn parse_switch(key: &str, value: &str) -> Result<bool, String> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err(format!(
            "invalid value {} of {key}: use true or false",
            shown(value)
        )),
    }
}

fn unknown(name: &str) -> String {
    format!(
        "unknown option {}: use {INGRESS}, {EGRESS}, {AUDIT} or {UNBOUND}",
        shown(name)
    )
}

fn shown(text: &str) -> String {
    format!(
        "{:?}",
        String::from_iter(text.chars().take(SHOWN_CHARS_MAX))
    )
}
