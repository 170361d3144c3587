//! The options in `podman run --network NAME:OPTION=VALUE` that Podman does not know, and so passes on unchecked.

use std::collections::BTreeMap;

use policy::containers::{Keys, resembles_key, select_keys};

use crate::input::quoted;

/// The options of one container that take effect.
const CONTAINER_OPTIONS: [&str; 6] = ["ip", "ip6", "mac", "alias", "interface_name", "resolver"];
/// The options that only a network has.
const NETWORK_OPTIONS: [&str; 4] = ["mtu", "metric", "no_default_route", "dns"];

/// Returns the options of network policy. The daemon checks their values.
pub(super) fn of_policy(options: &BTreeMap<String, String>) -> Result<Keys, String> {
    select_keys(options.clone(), false)
}

/// Refuses an unknown option, because the container would silently lack what it asks for.
pub(super) fn check(options: &BTreeMap<String, String>) -> Result<(), String> {
    let is_unknown =
        |name: &&String| !CONTAINER_OPTIONS.contains(&name.as_str()) && !resembles_key(name);
    let Some(name) = options.keys().find(is_unknown) else {
        return Ok(());
    };

    let folded = String::from_iter(name.to_lowercase().chars().take(100));
    let distance = |known: &&str| strsim::damerau_levenshtein(&folded, known);
    let known = CONTAINER_OPTIONS.into_iter().chain(NETWORK_OPTIONS);
    let near = known.filter(|known| distance(known) <= if known.len() < 5 { 1 } else { 2 });

    let fix = match near.min_by_key(distance) {
        Some(meant) if CONTAINER_OPTIONS.contains(&meant) => format!("write {meant}"),
        Some(meant) => format!("set it with 'podman network create -o {meant}=VALUE'"),
        None => "remove it".to_owned(),
    };
    Err(format!(
        "unknown option {} in --network: {fix}",
        quoted(name)
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::netavark::{Setup, teardown};

    #[test]
    fn an_unknown_option_fails_setup_but_not_teardown() {
        let input = |name: &str| {
            let options = json!({"interface_name": "eth0", "options": {name: "1"}});
            json!({"container_id": "a", "network": {"name": "weave"}, "network_options": options})
                .to_string()
        };
        for (name, fix) in [
            ("IP", "write ip"),
            ("aliases", "write alias"),
            ("mtu", "-o mtu="),
            ("host_interface_name", "remove it"),
        ] {
            let error = Setup::parse(input(name).as_bytes()).unwrap_err();
            assert!(error.contains(fix), "{error}");
            assert!(teardown(input(name).as_bytes()).is_ok());
        }
    }
}
