//! Compares the settings with which the daemon runs with those of its next start, and takes the difference back.

use std::collections::BTreeMap;

use wire::quote::printable;

use super::running::Running;
use crate::config::settings::{self, Draft, Key};

/// A setting whose next value is not the one in use. No values stand for the default.
pub(crate) struct Pending {
    pub(crate) key: Key,
    pub(crate) in_use: Vec<String>,
    pub(crate) next: Vec<String>,
}

impl Pending {
    /// Returns the differences. `in_use` is the daemon's response to `/v1/settings`.
    pub(crate) fn find(in_use: &BTreeMap<String, String>, running: &Running) -> Vec<Self> {
        let mut pending = Vec::new();
        for key in settings::all_keys() {
            let next = running.next_values(&key).to_vec();
            let reported = in_use.get(&key.flag);
            if reported != (!next.is_empty()).then(|| next.join(",")).as_ref() {
                let in_use = reported.map(|text| key.split_reported(text));
                pending.push(Self {
                    in_use: in_use.unwrap_or_default(),
                    key,
                    next,
                });
            }
        }
        pending
    }

    /// Returns the values to fall back to. They give up no protection that the next values have.
    fn fallback(&self) -> Vec<String> {
        let is_on = self.key.json(&self.next) == true;
        match self.key.flag.as_str() {
            "password-file" if !self.next.is_empty() => self.next.clone(),
            "secondary-password-file" | "expose-to" => self.next.clone(),
            "no-encryption" if !is_on => self.next.clone(),
            "policy" if is_on => self.next.clone(),
            "trusted-subnets" => {
                let next = self.next.concat();
                let in_use = self.in_use.concat();
                let still_trusted = in_use
                    .split(',')
                    .filter(|subnet| next.split(',').any(|other| other == *subnet));
                vec![Vec::from_iter(still_trusted).join(",")]
            }
            _ => self.in_use.clone(),
        }
    }
}

/// Describes the change, such as `mtu (default) -> 1300`.
impl std::fmt::Display for Pending {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [in_use, next] = [&self.in_use, &self.next].map(|values| match &values[..] {
            [] => "(default)".to_owned(),
            [only] if only.is_empty() => "(empty)".to_owned(),
            values => printable(&values.join(",")),
        });
        write!(f, "{} {in_use} -> {next}", self.key.name)
    }
}

/// The names of the settings that [`undo`] has changed, and of those that it has not fully restored.
#[derive(Default)]
pub(super) struct Undone {
    pub(super) restored: Vec<String>,
    pub(super) kept: Vec<String>,
}

/// Gives a draft the values that were in use. It never turns encryption or policy off, and restores no replaced passphrase and no
/// trusted subnet.
pub(super) fn undo(draft: &mut Draft, pending: &[Pending]) -> anyhow::Result<Undone> {
    let mut undone = Undone::default();
    for change in pending {
        let Pending { key, in_use, next } = change;
        let fallback = change.fallback();
        if key.json(&fallback) != key.json(in_use) {
            undone.kept.push(key.name.clone());
        }
        if fallback == *next {
            continue;
        }

        if fallback.is_empty() {
            draft.remove(&key.flag)?;
        } else {
            draft.set(&key.flag, &fallback)?;
        }
        undone.restored.push(key.name.clone());
    }
    Ok(undone)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_undo_gives_up_no_protection() {
        let keys = settings::all_keys();
        for (name, in_use, next, expected) in [
            ("host", None, Some("192.0.2.9"), None),
            ("mtu", Some("1300"), None, Some("1300")),
            ("policy", Some("true"), None, Some("true")),
            ("policy", None, Some("true"), Some("true")),
            ("no-encryption", Some("true"), None, None),
            ("no-encryption", None, Some("true"), None),
            ("password-file", Some("/old"), None, Some("/old")),
            ("password-file", Some("/old"), Some("/new"), Some("/new")),
            (
                "trusted-subnets",
                Some("192.0.2.0/24,198.51.100.0/24"),
                Some("203.0.113.0/24,192.0.2.0/24"),
                Some("192.0.2.0/24"),
            ),
        ] {
            let values = |value: Option<&str>| Vec::from_iter(value.map(str::to_owned));
            let change = Pending {
                key: settings::find_key(&keys, name).unwrap().clone(),
                in_use: values(in_use),
                next: values(next),
            };
            let mut draft = Draft::open("/nonexistent/weft.toml".as_ref()).unwrap();
            if next.is_some() {
                draft.set(name, &change.next).unwrap();
            }

            undo(&mut draft, &[change]).unwrap();
            assert_eq!(draft.value(name).as_deref(), expected, "{name}");
        }
    }
}
