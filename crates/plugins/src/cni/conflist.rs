//! Configuration files: the one that `weft setup-cni` installs, and what others contain.

use serde::Deserialize;
use serde_json::{Value, json};

use super::config::{Arguments, Interface, Ipam};
use super::input::{Input, check_network};
use super::{Error, Role, Version, WEAVE_IPAM, WEAVE_NET, WEFT_CNI, keys};

/// A reference plugin that runs after Weft's, if it is installed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Chained {
    /// Publishes ports.
    Portmap,
    /// Limits the bandwidth of the pods that ask for it.
    Bandwidth,
}

impl Chained {
    /// All of them, in the order in which they run.
    pub const ALL: [Self; 2] = [Self::Portmap, Self::Bandwidth];

    /// Returns the name of its program.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Portmap => "portmap",
            Self::Bandwidth => "bandwidth",
        }
    }

    /// Returns its entry in a list of plugins.
    pub fn entry(self) -> Value {
        match self {
            Self::Portmap => {
                json!({"type": self.name(), "capabilities": {"portMappings": true}, "snat": true})
            }
            // The runtime replaces `runtimeConfig` for a pod with a limit. Without any, CHECK crashes in release 1.1.
            Self::Bandwidth => {
                json!({"type": self.name(), "capabilities": {"bandwidth": true}, "runtimeConfig": {"bandwidth": {}}})
            }
        }
    }

    /// Returns whether a file uses it.
    pub fn is_in(self, file: &[u8]) -> bool {
        has_type(file, |name| name == self.name())
    }
}

/// Returns the configuration. `chained` has the installed plugins, each with what it printed for VERSION.
///
/// A runtime chooses the version without asking the plugins, so only versions that all of them support are listed.
pub fn render(hairpin: bool, chained: &[(Chained, &[u8])]) -> Value {
    #[derive(Deserialize)]
    struct Report {
        #[serde(rename = "supportedVersions")]
        supported: Vec<String>,
    }
    let reports = chained
        .iter()
        .filter_map(|(_, output)| serde_json::from_slice::<Report>(output).ok());
    let reports = Vec::from_iter(reports);

    let is_supported = |version: &Version| {
        let lists = |report: &Report| {
            report
                .supported
                .iter()
                .any(|listed| listed == version.as_str())
        };
        *version == Version::V0_3_0 || *version > Version::V0_3_0 && reports.iter().all(lists)
    };
    let versions = Vec::from_iter(Version::ALL.into_iter().filter(is_supported));
    // Runtimes that do not know version 1.1.0 do not read `cniVersions` either.
    let for_older = versions.iter().rfind(|version| **version < Version::V1_1_0);

    let mut plugins = vec![json!({
        "type": WEAVE_NET,
        "hairpinMode": hairpin,
        "capabilities": {"aliases": true, "ips": true, "mac": true},
    })];
    plugins.extend(chained.iter().map(|(plugin, _)| plugin.entry()));

    json!({
        "cniVersion": for_older.map(|version| version.as_str()),
        "cniVersions": Vec::from_iter(versions.iter().map(|version| version.as_str())),
        "name": "weave",
        "plugins": plugins,
    })
}

/// Returns whether a file is a configuration, or a list of them, that uses the network plugin.
pub fn uses_weft(file: &[u8]) -> bool {
    has_type(file, |name| Role::of(name) == Some(Role::Network))
}

/// Returns whether a file uses a plugin that is meant to come first, and calls the networks of the other files.
pub fn is_meta_plugin(file: &[u8]) -> bool {
    has_type(file, |name| {
        ["multus", "multus-shim", "genie"].contains(&name)
    })
}

fn has_type(file: &[u8], matches: impl Fn(&str) -> bool) -> bool {
    let file: Value = serde_json::from_slice(file).unwrap_or_default();
    plugins(&file).any(|plugin| type_of(plugin).is_some_and(&matches))
}

/// Returns the entries of a list, and the file itself, which may be a single configuration.
fn plugins(file: &Value) -> impl Iterator<Item = &Value> {
    let listed = file["plugins"].as_array().into_iter().flatten();
    listed.chain([file])
}

/// Looks up a key as runtimes do: those written in Go ignore its case.
fn in_any_case<'a>(object: &'a Value, key: &str) -> Option<&'a Value> {
    let mut entries = object.as_object()?.iter();
    let (_, value) = entries.rfind(|(name, _)| name.eq_ignore_ascii_case(key))?;
    Some(value)
}

fn type_of(object: &Value) -> Option<&str> {
    in_any_case(object, "type")?.as_str()
}

/// Returns which of Weft's plugins gets an entry as its input.
fn role_of(plugin: &Value) -> Option<Role> {
    let allocator = in_any_case(plugin, "ipam").and_then(type_of);
    let as_allocator = (allocator == Some(WEAVE_IPAM)).then_some(Role::Ipam);
    type_of(plugin).and_then(Role::of).or(as_allocator)
}

/// Returns what is wrong in a file that uses one of Weft's plugins: its syntax, keys without effect, and values that ADD refuses.
pub fn mistakes(file: &[u8]) -> Vec<String> {
    let parsed: Value = match serde_json::from_slice(file) {
        Ok(parsed) => parsed,
        Err(error) => return Vec::from_iter(syntax_error(file, &error)),
    };

    let entries = parsed["plugins"].as_array();
    let entries = entries.map_or_else(|| std::slice::from_ref(&parsed), Vec::as_slice);
    let own = entries
        .iter()
        .filter_map(|entry| Some((role_of(entry)?, entry)));

    let mut found = Vec::new();
    if parsed["plugins"].is_array() && own.clone().next().is_some() {
        found.extend(keys::in_list(&parsed));
    }

    let fatal = |message| format!("no container starts: {message}");
    for (role, plugin) in own {
        if let Err(error) = check_values(role, plugin, &parsed) {
            found.push(fatal(error.message));
        }
        for ignored in keys::in_plugin(role, plugin) {
            found.push(if ignored.changes_result {
                fatal(ignored.message)
            } else {
                ignored.message
            });
        }
    }
    found
}

/// Describes the error if the file mentions one of Weft's plugins.
fn syntax_error(file: &[u8], error: &serde_json::Error) -> Option<String> {
    // Without its zero bytes, UTF-16 can be searched too.
    let text = String::from_utf8_lossy(file).replace('\0', "");
    let mut names = [WEAVE_NET, WEAVE_IPAM, WEFT_CNI].into_iter();
    names.any(|name| text.contains(name)).then(|| match file {
        [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, ..] | [_, 0, ..] => {
            "invalid JSON: save the file as UTF-8 without a byte order mark".to_owned()
        }
        _ => format!("invalid JSON: {error}"),
    })
}

/// Reads an entry as ADD does. A runtime gives it the name and the version of its file.
fn check_values(role: Role, plugin: &Value, file: &Value) -> Result<(), Error> {
    let mut input = plugin.clone();
    for key in ["name", "cniVersion"] {
        input[key] = in_any_case(file, key).cloned().into();
    }
    let given = Input::parse(role, input.to_string().as_bytes())?;
    check_network(&given.network)?;
    if given.delegate()?.is_none() {
        Ipam::parse(&given, &Arguments::default())?;
    }
    if role == Role::Network {
        Interface::parse(plugin, &Arguments::default())?;
    }
    Ok(())
}

/// Returns the hairpin mode of a file that [`render`] produced. Returns `None` for any other, which must be kept.
pub fn hairpin_if_unedited(file: &[u8]) -> Option<bool> {
    let found: Value = serde_json::from_slice(file).ok()?;
    let hairpin = found["plugins"][0]["hairpinMode"].as_bool()?;
    let versions = json!({"supportedVersions": found["cniVersions"]}).to_string();
    let listed = Chained::ALL.into_iter().filter(|plugin| plugin.is_in(file));
    let chained = Vec::from_iter(listed.map(|plugin| (plugin, versions.as_bytes())));
    (found == render(hairpin, &chained)).then_some(hairpin)
}
