//! The network configuration that `weft setup-cni` installs.

use serde::Deserialize;
use serde_json::{Value, json};

use super::{Role, Version, WEAVE_NET};

/// Returns the configuration. `portmap` is what that plugin printed for VERSION, if it is installed.
///
/// A runtime chooses the version without asking the plugins, so only versions that `portmap` supports too are listed.
pub fn render(hairpin: bool, portmap: Option<&[u8]>) -> Value {
    #[derive(Deserialize)]
    struct Report {
        #[serde(rename = "supportedVersions")]
        supported: Vec<String>,
    }
    let report = portmap.and_then(|output| serde_json::from_slice::<Report>(output).ok());
    let is_supported = |version: &Version| {
        let lists = |report: &Report| report.supported.iter().any(|it| it == version.as_str());
        *version == Version::V0_3_0
            || *version > Version::V0_3_0 && report.as_ref().is_none_or(lists)
    };
    let versions = Vec::from_iter(Version::ALL.into_iter().filter(is_supported));
    // Runtimes that do not know version 1.1.0 do not read `cniVersions` either.
    let for_older = versions.iter().rfind(|version| **version < Version::V1_1_0);
    let mut plugins = vec![json!({
        "type": WEAVE_NET,
        "hairpinMode": hairpin,
        "capabilities": {"aliases": true, "ips": true, "mac": true},
    })];
    plugins.extend(
        portmap.map(
            |_| json!({"type": "portmap", "capabilities": {"portMappings": true}, "snat": true}),
        ),
    );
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

/// Returns whether a file uses the plugin `portmap`.
pub fn uses_portmap(file: &[u8]) -> bool {
    has_type(file, |name| name == "portmap")
}

/// Returns whether a file uses a plugin that is meant to come first, and calls the networks of the other files.
pub fn is_meta_plugin(file: &[u8]) -> bool {
    has_type(file, |name| {
        ["multus", "multus-shim", "genie"].contains(&name)
    })
}

fn has_type(file: &[u8], matches: impl Fn(&str) -> bool) -> bool {
    let file: Value = serde_json::from_slice(file).unwrap_or_default();
    let mut all = file["plugins"]
        .as_array()
        .into_iter()
        .flatten()
        .chain([&file]);
    all.any(|plugin| plugin["type"].as_str().is_some_and(&matches))
}

/// Returns the hairpin mode of a file that [`render`] produced. Returns `None` for any other, which must be kept.
pub fn hairpin_if_unedited(file: &[u8]) -> Option<bool> {
    let found: Value = serde_json::from_slice(file).ok()?;
    let hairpin = found["plugins"][0]["hairpinMode"].as_bool()?;
    let versions = json!({"supportedVersions": found["cniVersions"]}).to_string();
    let portmap = uses_portmap(file).then_some(versions.as_bytes());
    (found == render(hairpin, portmap)).then_some(hairpin)
}
