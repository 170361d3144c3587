//! The keys of the settings file and their types, derived from the declaration of the daemon's flags.

use std::path::Path;

use clap::{Arg, ArgAction};
use serde_json::{Map, Value, json};
use toml::de::DeValue;

use crate::base::argv0::CalledAs;
use crate::cli::args::declaration;
use crate::cli::args::parse::{PEERS, is_switch, name};

/// The flags that are not settings.
const NOT_KEYS: [&str; 6] = [
    "config",
    "help",
    "json",
    "password",
    "print-peer-name",
    "version",
];

/// A key of the settings file.
#[derive(Clone)]
pub(crate) struct Key {
    /// Its name in the file.
    pub(crate) name: String,
    /// Its flag without the dashes, or [`PEERS`].
    pub(crate) flag: String,
    /// The declaration of its flag.
    pub(crate) arg: Arg,
    kind: Kind,
}

/// The type of a key's value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Switch,
    Number,
    Text,
    /// A path. A relative one starts in the directory of the file.
    Path,
    /// A list whose flag is repeated for each item.
    List,
    /// A list whose flag takes the items separated by commas.
    Joined,
}

/// Returns all keys, in the order of the flags. A flag without effect has no help text, and gets no key.
pub(crate) fn all() -> Vec<Key> {
    let command = declaration(CalledAs::Weft);
    let flags = command
        .find_subcommand("daemon")
        .into_iter()
        .flat_map(|verb| verb.get_arguments());

    let key = |arg: &Arg| {
        let flag = name(arg).unwrap_or_else(|| PEERS.to_owned());
        let placeholder = arg
            .get_value_names()
            .and_then(<[_]>::first)
            .map_or("", |name| name.as_str());
        let kind = match placeholder {
            _ if is_switch(arg) => Kind::Switch,
            _ if matches!(arg.get_action(), ArgAction::Append) => Kind::List,
            _ if arg.get_value_parser().type_id() == std::any::TypeId::of::<u32>() => Kind::Number,
            "BYTES" => Kind::Number,
            "CIDR,..." | "PREFIX,..." => Kind::Joined,
            "PATH" if arg.get_possible_values().is_empty() => Kind::Path,
            _ => Kind::Text,
        };
        let name = if flag == "H" {
            "proxy-listen".to_owned()
        } else {
            flag.clone()
        };
        Key {
            name,
            flag,
            arg: arg.clone(),
            kind,
        }
    };

    let keys = flags.filter(|arg| arg.get_help().is_some()).map(key);
    keys.filter(|key| !NOT_KEYS.contains(&key.flag.as_str()))
        .collect()
}

/// Returns the key with this name, or an error that says what to write instead.
pub(crate) fn find<'k>(all: &'k [Key], name: &str) -> Result<&'k Key, String> {
    let normalised = |name: &str| name.replace(['-', '_'], "").to_lowercase();
    match all
        .iter()
        .find(|key| normalised(&key.name) == normalised(name))
    {
        Some(key) if key.name == name => Ok(key),
        Some(key) => Err(format!("no such setting; did you mean {}?", key.name)),
        None if name == "password" => Err(
            "store the passphrase in a separate file, and set password-file to its path".to_owned(),
        ),
        None => {
            let distance = |key: &&Key| strsim::damerau_levenshtein(&key.name, name);
            let closest = all.iter().min_by_key(distance);
            match closest.filter(|key| distance(key) == 1) {
                Some(key) => Err(format!("no such setting; did you mean {}?", key.name)),
                None => Err(
                    "no such setting; settings are named after the flags in 'weft help daemon'"
                        .to_owned(),
                ),
            }
        }
    }
}

/// Returns the JSON Schema of the settings file.
pub(super) fn schema(program: CalledAs) -> Value {
    let properties: Map<String, Value> = all()
        .into_iter()
        .map(|key| (key.name.clone(), key.schema()))
        .collect();
    json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": format!("Settings of {program}"),
        "type": "object",
        "additionalProperties": false,
        "properties": properties,
    })
}

impl Key {
    /// Converts a TOML value to the values of the flag. The error says which type was expected.
    pub(super) fn values(
        &self,
        value: &DeValue<'_>,
        directory: &Path,
    ) -> Result<Vec<String>, String> {
        let list = || {
            if let Some(only) = value.as_str() {
                return Some(vec![only.to_owned()]);
            }
            value
                .as_array()?
                .iter()
                .map(|item| item.get_ref().as_str().map(str::to_owned))
                .collect::<Option<Vec<_>>>()
        };
        let number = || {
            value
                .as_integer()
                .and_then(|number| u32::from_str_radix(number.as_str(), number.radix()).ok())
        };
        let path = |text: &str| {
            if text.is_empty() {
                String::new()
            } else {
                directory.join(text).display().to_string()
            }
        };

        let (values, expected) = match self.kind {
            Kind::Switch => (
                value.as_bool().map(|is_on| vec![is_on.to_string()]),
                "true or false",
            ),
            Kind::Number => (
                number().map(|number| vec![number.to_string()]),
                "a non-negative integer, without quotes",
            ),
            Kind::Text => (
                value.as_str().map(|text| vec![text.to_owned()]),
                "a string in quotes",
            ),
            Kind::Path => (
                value.as_str().map(|text| vec![path(text)]),
                "a path in quotes",
            ),
            Kind::List => (list(), "a list of strings: [\"a\", \"b\"]"),
            Kind::Joined => (
                list().map(|list| vec![list.join(",")]),
                "a list of strings: [\"a\", \"b\"]",
            ),
        };
        values.ok_or_else(|| format!("expected {expected}"))
    }

    /// Returns the line of the settings file that is equivalent to these values of the flag.
    pub(crate) fn line(&self, values: &[String]) -> String {
        // JSON's strings and arrays are also valid TOML.
        let last = values.last().map_or("", String::as_str);
        let value = match self.kind {
            Kind::Switch => json!(last.starts_with(['1', 't', 'T'])),
            Kind::Number => last
                .parse::<u32>()
                .map_or_else(|_| json!(last), |number| json!(number)),
            Kind::Text | Kind::Path => json!(last),
            Kind::List => json!(values),
            Kind::Joined => json!(Vec::from_iter(
                last.split(',').filter(|part| !part.is_empty())
            )),
        };
        format!("{} = {value}\n", self.name)
    }

    /// Converts values from the command line to those of its flag, or says what they should have been.
    pub(crate) fn typed_values(&self, typed: &[String]) -> Result<Vec<String>, &'static str> {
        match (self.kind, typed) {
            (Kind::List, [only]) if only.is_empty() => Ok(Vec::new()),
            (Kind::List, _) => Ok(typed.to_vec()),
            (Kind::Joined, _) => Ok(vec![typed.join(",")]),
            (Kind::Switch, [value]) if value == "true" || value == "false" => Ok(typed.to_vec()),
            (Kind::Switch, _) => Err("true or false"),
            (Kind::Number, [value]) if value.parse::<u32>().is_ok() => Ok(typed.to_vec()),
            (Kind::Number, _) => Err("a non-negative integer"),
            (Kind::Text | Kind::Path, [_]) => Ok(typed.to_vec()),
            (Kind::Text | Kind::Path, _) => Err("one value"),
        }
    }

    /// Returns whether the value is a boolean.
    pub(crate) fn is_switch(&self) -> bool {
        self.kind == Kind::Switch
    }

    /// Returns whether the value names a file or a directory.
    pub(crate) fn is_path(&self) -> bool {
        self.kind == Kind::Path
    }

    fn schema(&self) -> Value {
        let mut schema = match self.kind {
            Kind::Switch => json!({ "type": "boolean" }),
            Kind::Number => json!({ "type": "integer", "minimum": 0 }),
            Kind::Text | Kind::Path => json!({ "type": "string" }),
            Kind::List | Kind::Joined => {
                json!({ "type": ["array", "string"], "items": { "type": "string" } })
            }
        };

        let choices = self.arg.get_possible_values();
        if self.kind == Kind::Text && !choices.is_empty() {
            schema["enum"] = choices.iter().map(|choice| choice.get_name()).collect();
        }
        schema["description"] = self.arg.get_help().map(ToString::to_string).into();
        schema
    }
}
