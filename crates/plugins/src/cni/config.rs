//! The settings of one ADD: the network configuration, with what the runtime adds in `runtimeConfig`, `args` and `CNI_ARGS`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use api::v1::endpoint::{Pod, Route};
use policy::containers::{KEYS, Keys, resembles_label, resembles_rule_list};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::input::{Input, key};
use super::result::{CniRoute, parse_gateway};
use super::{Code, Environment, Error, Role};
use crate::addresses::{Addresses, parse_subnet};
use crate::input::quoted;

/// The keys by which other IPAM plugins restrict the addresses. Ignoring one would allocate addresses that it excludes.
pub(super) const FOREIGN_IPAM_KEYS: [&str; 4] = ["ranges", "rangeStart", "rangeEnd", "addresses"];

/// The key in `CNI_ARGS` for further DNS names, which are separated by commas.
const NAMES_ARGUMENT: &str = "WEFT_NAMES";

/// What is allocated, unless another IPAM plugin decides that.
#[derive(Debug, Default)]
pub(super) struct Ipam {
    pub(super) addresses: Addresses,
    pub(super) gateway: Option<Ipv4Addr>,
    /// Whether the calling plugin gives the host the first address of the subnet, if it is told of no other gateway.
    pub(super) has_implicit_gateway: bool,
    pub(super) routes: Vec<Route>,
}

/// The options of the interface.
#[derive(Debug, Default)]
pub(super) struct Interface {
    pub(super) bridge: Option<String>,
    pub(super) mtu_bytes: Option<u32>,
    pub(super) hairpin: Option<bool>,
    pub(super) mac: Option<String>,
}

/// The pairs of `CNI_ARGS` that have a value. Empty rules are kept, because they are an error.
#[derive(Default)]
pub(super) struct Arguments(BTreeMap<String, String>);

impl Arguments {
    pub(super) fn parse(environment: Environment<'_>) -> Result<Self, Error> {
        let text = environment("CNI_ARGS").unwrap_or_default();
        let mut pairs = BTreeMap::new();
        for pair in text.split(';').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').ok_or_else(|| {
                let message = format!("CNI_ARGS: {} is not of the form KEY=VALUE", quoted(pair));
                Error::new(Code::InvalidEnvironment, message)
            })?;
            if !value.is_empty() || resembles_rule_list(name) {
                pairs.insert(name.to_owned(), value.to_owned());
            }
        }
        Ok(Self(pairs))
    }

    pub(super) fn get(&self, name: &str) -> Option<String> {
        self.0.get(name).cloned()
    }

    /// Refuses a key that was probably meant for Weft. All plugins of a list get the same keys, so others must pass.
    pub(super) fn refuse_misspelt(&self) -> Result<(), Error> {
        for name in self.0.keys().filter(|name| !KEYS.contains(&name.as_str())) {
            let upper = name.to_ascii_uppercase();
            let meant = match upper.as_str() {
                "IP" | "MAC" => &upper,
                _ if resembles_rule_list(name) => "weft.ingress or weft.egress",
                _ if upper.starts_with("WEFT_") => NAMES_ARGUMENT,
                _ => continue,
            };
            if name != meant {
                let message = format!("unknown key {} in CNI_ARGS: write {meant}", quoted(name));
                return Err(Error::new(Code::InvalidEnvironment, message));
            }
        }
        Ok(())
    }

    pub(super) fn pod(&self) -> Option<Pod> {
        Some(Pod {
            namespace: self.get("K8S_POD_NAMESPACE")?,
            name: self.get("K8S_POD_NAME")?,
            uid: self.get("K8S_POD_UID"),
        })
    }
}

impl Ipam {
    pub(super) fn parse(given: &Input, arguments: &Arguments) -> Result<Self, Error> {
        let input = &given.json;
        let section: Map<String, Value> = key(input, "ipam")?;
        key::<String>(input, "ipam.type")?;
        if let Some(name) = FOREIGN_IPAM_KEYS
            .into_iter()
            .find(|name| section.contains_key(*name))
        {
            let value = quoted(&section[name].to_string());
            let message = format!(
                "unsupported field ipam.{name}: {value}; use ipam.subnet, or name another plugin in ipam.type"
            );
            return Err(Error::new(Code::UnsupportedField, message));
        }

        let mut addresses = Addresses::default();
        let subnet: String = key(input, "ipam.subnet")?;
        if !subnet.is_empty() {
            addresses.subnets.push(parse_subnet(&subnet).ok_or_else(|| {
                let subnet = quoted(&subnet);
                invalid(format!("subnet given in config, but not parseable: {subnet}; use an IPv4 subnet, such as 10.32.1.0/24"))
            })?);
        }

        // Static addresses come from the first of `runtimeConfig`, `args` and `CNI_ARGS` that has any.
        let mut fixed: Vec<String> = key(input, "runtimeConfig.ips")?;
        if fixed.is_empty() {
            fixed = key(input, "args.cni.ips")?;
        }
        for text in &fixed {
            addresses.add_fixed(text).map_err(invalid)?;
        }
        if fixed.is_empty()
            && let Some(listed) = arguments.get("IP")
        {
            let blame = |error| Error::new(Code::InvalidEnvironment, format!("CNI_ARGS: {error}"));
            for text in listed.split(',') {
                addresses.add_fixed(text).map_err(blame)?;
            }
        }

        let routes: Vec<CniRoute> = key(input, "ipam.routes")?;
        let is_set = |name: &str| input[name] == true;
        Ok(Self {
            addresses,
            gateway: parse_gateway(&key::<String>(input, "ipam.gateway")?).map_err(invalid)?,
            has_implicit_gateway: given.role == Role::Ipam
                && (is_set("isGateway") || is_set("isDefaultGateway") || input["type"] == "ptp"),
            routes: routes
                .into_iter()
                .map(CniRoute::checked)
                .collect::<Result<_, _>>()
                .map_err(invalid)?,
        })
    }
}

impl Interface {
    pub(super) fn parse(input: &Value, arguments: &Arguments) -> Result<Self, Error> {
        for (name, what) in [("isGateway", "Gateway"), ("ipMasq", "IP Masquerading")] {
            if key(input, name)? {
                let message = format!(
                    "{what} functionality not supported: remove \"{name}\": true; the host is a masquerading gateway by default"
                );
                return Err(Error::new(Code::UnsupportedField, message));
            }
        }

        let mac =
            key::<Option<String>>(input, "runtimeConfig.mac")?.or(key(input, "args.cni.mac")?);
        Ok(Self {
            bridge: key::<Option<String>>(input, "bridge")?.filter(|name| !name.is_empty()),
            mtu_bytes: key::<Option<u32>>(input, "mtu")?.filter(|bytes| *bytes > 0),
            hairpin: key(input, "hairpinMode")?,
            mac: mac
                .filter(|mac| !mac.is_empty())
                .or_else(|| arguments.get("MAC")),
        })
    }
}

/// Returns the DNS names that the runtime gives to the container.
pub(super) fn names(given: &Input, arguments: &Arguments) -> Result<Vec<String>, Error> {
    /// The conventions have a list, and Podman 4 has one for each network.
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Aliases {
        List(Vec<String>),
        ByNetwork(BTreeMap<String, Option<Vec<String>>>),
    }

    let mut names = match key(&given.json, "runtimeConfig.aliases")? {
        Some(Aliases::List(names)) => names,
        Some(Aliases::ByNetwork(mut all)) => {
            all.remove(&given.network).flatten().unwrap_or_default()
        }
        None => Vec::new(),
    };

    names.extend(arguments.get("NERDCTL_CNI_DHCP_HOSTNAME"));
    let listed = arguments.get(NAMES_ARGUMENT).unwrap_or_default();
    let listed = listed.split(',').map(str::trim);
    names.extend(listed.filter(|name| !name.is_empty()).map(str::to_owned));
    Ok(names)
}

/// Returns the options of network policy in `args.cni.labels` and in `CNI_ARGS`. The daemon checks them.
pub(super) fn policy(given: &Input, arguments: &Arguments) -> Result<Keys, Error> {
    #[derive(Deserialize)]
    struct Label {
        key: String,
        value: String,
    }

    let labels: Vec<Label> = key(&given.json, "args.cni.labels")?;
    let labels = labels.into_iter().map(|label| (label.key, label.value));

    let mut keys = Keys::new();
    for (name, value) in labels
        .chain(arguments.0.clone())
        .filter(|(name, _)| resembles_label(name))
    {
        if keys.get(&name).is_some_and(|other| *other != value) {
            return Err(invalid(format!(
                "{} has two values: give it only once",
                quoted(&name)
            )));
        }
        keys.insert(name, value);
    }
    Ok(keys)
}

pub(super) fn invalid(message: String) -> Error {
    Error::new(Code::InvalidConfig, message)
}
