//! Finds the keys of a configuration that have no effect, because they are misspelt, miscased, misplaced or unknown.
//!
//! ADD refuses such a key only if it resembles a setting, and the container would differ had the key been right. Runtimes add
//! keys of their own, so any other is only a warning.

use policy::containers::resembles_rule_list;
use serde_json::{Value, json};

use super::config::FOREIGN_IPAM_KEYS;
use super::{Role, WEAVE_IPAM};
use crate::input::quoted;

/// The most keys that are reported for one configuration.
const REPORTED_MAX: usize = 10;
/// A longer key resembles no known one.
const KEY_BYTES_MAX: usize = 40;

/// One kind of JSON object in a configuration.
struct Section {
    /// What messages call it.
    title: &'static str,
    /// The keys that decide what a container gets.
    settings: &'static [&'static str],
    /// The keys that others read or add, and those that Weft only verifies.
    accepted: &'static [&'static str],
    /// What other programs call a setting, and its key.
    synonyms: &'static [(&'static str, &'static str)],
}

const NO_KEYS: Section = Section {
    title: "",
    settings: &[],
    accepted: &[],
    synonyms: &[],
};

const LIST: Section = Section {
    title: "the top level of the list",
    accepted: &[
        "cniVersion",
        "cniVersions",
        "name",
        "plugins",
        "disableCheck",
        "disableGC",
        "loadOnlyInlinedPlugins",
    ],
    ..NO_KEYS
};

const PLUGIN: Section = Section {
    title: "the entry of Weft's plugin",
    settings: &["hairpinMode", "mtu", "dns", "ipam"],
    accepted: &[
        "bridge",
        "isGateway",
        "ipMasq",
        "cniVersion",
        "cniVersions",
        "name",
        "type",
        "capabilities",
        "args",
        "runtimeConfig",
        "prevResult",
        // Multus adds these two.
        "deviceID",
        "pciBusID",
    ],
    synonyms: &[("hairpin", "hairpinMode")],
};

/// The entry of a network plugin that calls `weave-ipam`.
const CALLER: Section = Section {
    title: "the entry of the plugin that calls weave-ipam",
    settings: &["ipam"],
    ..NO_KEYS
};

const PORTMAP: Section = Section {
    title: "the entry of portmap",
    ..NO_KEYS
};

const IPAM: Section = Section {
    title: "\"ipam\"",
    settings: &["subnet", "gateway", "routes", "type"],
    // ADD refuses these with a message of their own.
    accepted: &FOREIGN_IPAM_KEYS,
    synonyms: &[("cidr", "subnet"), ("range", "subnet"), ("gw", "gateway")],
};

const ROUTE: Section = Section {
    title: "a route",
    settings: &["dst", "gw", "mtu", "advmss", "priority", "table", "scope"],
    accepted: &[],
    synonyms: &[("gateway", "gw"), ("via", "gw"), ("metric", "priority")],
};

const DNS: Section = Section {
    title: "\"dns\"",
    settings: &["nameservers", "domain", "search", "options"],
    ..NO_KEYS
};

const CAPABILITIES: Section = Section {
    title: "\"capabilities\"",
    settings: &["aliases", "ips", "mac"],
    synonyms: &[("alias", "aliases")],
    ..NO_KEYS
};

/// A key that has no effect.
#[derive(Debug)]
pub(super) struct IgnoredKey {
    /// Names the key and the fix.
    pub(super) message: String,
    /// Whether the container would differ had the key been right.
    pub(super) changes_result: bool,
    /// Whether it resembles a known key.
    is_near_miss: bool,
}

/// A section, and the object that the configuration has there.
#[derive(Clone, Copy)]
struct Place<'a> {
    section: &'a Section,
    object: &'a Value,
}

impl<'a> Place<'a> {
    const fn new(section: &'a Section, object: &'a Value) -> Self {
        Self { section, object }
    }
}

/// Returns the ignored keys in the input of a plugin, those that change the result first.
pub(super) fn in_plugin(role: Role, plugin: &Value) -> Vec<IgnoredKey> {
    let ipam = Place::new(&IPAM, &plugin["ipam"]);
    let allocator = ipam.object["type"].as_str().unwrap_or_default();
    let is_delegated = role == Role::Network && !["", WEAVE_IPAM].contains(&allocator);
    let own = Place::new(&PLUGIN, plugin);

    let mut found = Vec::from_iter(misplaced_rules(plugin));
    match role {
        // Another IPAM plugin gets the whole configuration, and may read any key of it.
        Role::Network if is_delegated => found.extend(examine(own, &[], plugin)),
        Role::Network => {
            found.extend(examine(own, &[ipam], plugin));
            found.extend(examine(ipam, &[own], plugin));
        }
        // So may the plugin that calls this one.
        Role::Ipam => {
            let caller = Place::new(&CALLER, plugin);
            let is_ipam_setting = |key: &str| key != "type" && IPAM.settings.contains(&key);
            for (key, value) in entries(plugin) {
                let is_ours = key != "ipam" && key.eq_ignore_ascii_case("ipam");
                if is_ours || is_ipam_setting(&key.to_ascii_lowercase()) {
                    let mut ignored = describe(key, value, caller, &[ipam], plugin);
                    ignored.changes_result &= is_ours;
                    found.push(ignored);
                }
            }
            found.extend(examine(ipam, &[], plugin));
        }
    }

    let routes = ipam.object["routes"].as_array().filter(|_| !is_delegated);
    for route in routes.into_iter().flatten() {
        found.extend(examine(Place::new(&ROUTE, route), &[], plugin));
    }
    if role == Role::Network {
        found.extend(examine(Place::new(&DNS, &plugin["dns"]), &[], plugin));
        let capabilities = examine(
            Place::new(&CAPABILITIES, &plugin["capabilities"]),
            &[],
            plugin,
        );
        found.extend(
            capabilities
                .into_iter()
                .filter(|ignored| ignored.is_near_miss),
        );
    }

    found.sort_by_key(|ignored| !ignored.changes_result);
    found.truncate(REPORTED_MAX);
    found
}

/// Returns the messages for the keys of a list that are outside the entry of Weft's plugin, which never gets to see them.
pub(super) fn in_list(list: &Value) -> Vec<String> {
    let elsewhere = [
        Place::new(&PLUGIN, &Value::Null),
        Place::new(&IPAM, &Value::Null),
    ];
    let mut found = examine(Place::new(&LIST, list), &elsewhere, &Value::Null);
    found.extend(misplaced_rules(list));

    let plugins = list["plugins"].as_array().into_iter().flatten();
    for portmap in plugins.filter(|plugin| plugin["type"] == "portmap") {
        let is_misplaced = |(key, value): &(&String, &Value)| {
            let key = key.as_str();
            let is_setting = PLUGIN.settings.contains(&key) || IPAM.settings.contains(&key);
            is_setting && key != "type" && !is_empty(value)
        };
        found.extend(entries(portmap).filter(is_misplaced).map(|(key, value)| {
            describe(
                key,
                value,
                Place::new(&PORTMAP, portmap),
                &elsewhere,
                &Value::Null,
            )
        }));
    }

    let messages = found.into_iter().map(|ignored| ignored.message);
    messages.take(REPORTED_MAX).collect()
}

/// Finds a rule of network policy that is a key in an object, or in the objects below it.
fn misplaced_rules(object: &Value) -> Option<IgnoredKey> {
    entries(object).find_map(|(key, value)| {
        if !resembles_rule_list(key) {
            return misplaced_rules(value);
        }
        Some(IgnoredKey {
            message: format!(
                "misplaced key {}: in {}, write \"args\": {{\"cni\": {{\"labels\": [{{\"key\": KEY, \"value\": VALUE}}]}}}}",
                quoted(key),
                PLUGIN.title
            ),
            changes_result: true,
            is_near_miss: true,
        })
    })
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Returns the keys of one object that its section lacks. `elsewhere` has the places from which a setting may have strayed.
fn examine(here: Place<'_>, elsewhere: &[Place<'_>], plugin: &Value) -> Vec<IgnoredKey> {
    let Place { section, object } = here;
    let is_known = |key: &str| section.settings.contains(&key) || section.accepted.contains(&key);
    entries(object)
        .filter(|(key, _)| !is_known(key) && !is_annotation(key))
        .map(|(key, value)| describe(key, value, here, elsewhere, plugin))
        .collect()
}

/// Returns whether a key is a comment, such as `_note`, or has a vendor's prefix, such as `cni.dev/attachments`.
fn is_annotation(key: &str) -> bool {
    key.starts_with(['_', '#']) || key.contains(['/', '.']) && !key.starts_with("ipam.")
}

/// Describes an unknown key, and names the known key that was probably meant.
fn describe(
    key: &str,
    value: &Value,
    here: Place<'_>,
    elsewhere: &[Place<'_>],
    plugin: &Value,
) -> IgnoredKey {
    let found = quoted(key);
    let title = here.section.title;
    let Some((Place { section, object }, meant)) = closest(key, here, elsewhere) else {
        return IgnoredKey {
            message: format!("unknown key {found} in {title}: remove it"),
            changes_result: false,
            is_near_miss: false,
        };
    };

    let message = if section.title == title {
        format!("unknown key {found} in {title}: write \"{meant}\"")
    } else {
        let home = section.title;
        format!("misplaced key {found} in {title}: write \"{meant}\" in {home}")
    };
    let is_decisive = section.settings.contains(&meant) || FOREIGN_IPAM_KEYS.contains(&meant);
    IgnoredKey {
        message,
        changes_result: is_decisive
            && is_empty(&object[meant])
            && !is_empty(value)
            && *value != default_value(section, meant, plugin),
        is_near_miss: true,
    }
}

/// Returns the known key that is most like an unknown one, with its place. Among equals, the object's own keys come first.
fn closest<'a>(
    key: &str,
    here: Place<'a>,
    elsewhere: &[Place<'a>],
) -> Option<(Place<'a>, &'static str)> {
    let fold = |text: &str| text.to_lowercase().replace(['_', '-', ' '], "");
    // The documentation writes `ipam.subnet` for the key `subnet` in `ipam`.
    let is_path = key.starts_with("ipam.");
    let key = (key.len() <= KEY_BYTES_MAX).then(|| fold(key.trim_start_matches("ipam.")))?;

    // Each candidate is a place, a spelling to compare with, and the key that this spelling stands for.
    let accepted = here
        .section
        .accepted
        .iter()
        .map(|name| (here, *name, *name));
    let settings = [here].into_iter().chain(elsewhere.iter().copied());
    let settings = settings.flat_map(|place| {
        let names = place.section.settings.iter().map(|name| (*name, *name));
        let names = names.chain(place.section.synonyms.iter().copied());
        names.map(move |(spelling, meant)| (place, spelling, meant))
    });
    // A `type` outside `ipam` names a network plugin.
    let fits = |(place, _, meant): &(Place<'_>, &str, &str)| match place.section.title {
        title if title == IPAM.title => is_path || *meant != "type" || here.section.title == title,
        _ => !is_path,
    };

    let near = accepted
        .chain(settings)
        .filter(fits)
        .filter_map(|(place, spelling, meant)| {
            let distance_max = match spelling.len() {
                ..3 => 0,
                3..8 => 1,
                8.. => 2,
            };
            let distance = strsim::damerau_levenshtein(&key, &fold(spelling));
            (distance <= distance_max).then_some((distance, place, meant))
        });
    let (_, place, meant) = near.min_by_key(|(distance, ..)| *distance)?;
    Some((place, meant))
}

/// Returns whether a value asks for nothing. Programs written in Go send these for the fields that they do not set.
fn is_empty(value: &Value) -> bool {
    [Value::Null, json!(0), json!(""), json!([]), json!({})].contains(value)
}

/// Returns what a setting is if the configuration lacks it, and the daemon has its default settings.
fn default_value(section: &Section, setting: &str, plugin: &Value) -> Value {
    match setting {
        "hairpinMode" => json!(true),
        "mtu" if section.title == PLUGIN.title => json!(1376),
        "ipam" => json!({"type": WEAVE_IPAM}),
        "type" => json!(WEAVE_IPAM),
        "subnet" => json!("10.32.0.0/12"),
        "gw" => plugin["ipam"]["gateway"].clone(),
        _ => Value::Null,
    }
}

#[cfg(test)]
mod tests;
