//! What every operation reads: the plugin's name, its environment, and the head of the configuration.

use api::v1::endpoint::{GcRequest, Id, Kept};
use host::{CNI, ManagedId};
use serde::Deserialize;
use serde_json::Value;

use super::error::{Code, Error};
use super::version::{self, Version};
use crate::input::{INPUT_BYTES_MAX, or_default, quoted};

/// The name of the network plugin in Weave Net.
pub const WEAVE_NET: &str = "weave-net";
/// The name of the IPAM plugin.
pub const WEAVE_IPAM: &str = "weave-ipam";
/// Weft's own name for the network plugin.
pub const WEFT_CNI: &str = "weft-cni";

/// Which of the two plugins is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The network plugin, which creates the interface.
    Network,
    /// The IPAM plugin, which only allocates addresses for another network plugin.
    Ipam,
}

impl Role {
    /// Returns the plugin that a program of this name is.
    pub fn of(program: &str) -> Option<Self> {
        match program {
            WEAVE_NET | WEFT_CNI => Some(Self::Network),
            WEAVE_IPAM => Some(Self::Ipam),
            _ => None,
        }
    }
}

/// Looks up an environment variable.
pub type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// What every operation reads of the configuration.
pub(super) struct Input {
    pub(super) role: Role,
    pub(super) version: Version,
    pub(super) network: String,
    pub(super) json: Value,
}

impl Input {
    pub(super) fn parse(role: Role, input: &[u8]) -> Result<Self, Error> {
        #[derive(Deserialize)]
        struct Head {
            #[serde(rename = "cniVersion", default, deserialize_with = "or_default")]
            version: String,
            #[serde(default, deserialize_with = "or_default")]
            name: String,
        }

        if input.len() > INPUT_BYTES_MAX {
            let message =
                format!("the network configuration is larger than {INPUT_BYTES_MAX} bytes");
            return Err(Error::new(Code::InvalidConfig, message));
        }

        let object = serde_json::from_slice(input).map_err(|error| Error::undecodable(&error))?;
        let json = Value::Object(object);
        let Head { version, name } = decode(&json)?;
        let version = Version::parse(&version).ok_or_else(|| version::incompatible(&version))?;
        if name.is_empty() {
            let message = "the network configuration has no \"name\"";
            return Err(Error::new(Code::InvalidConfig, message));
        }

        Ok(Self {
            role,
            version,
            network: name,
            json,
        })
    }

    /// Returns the IPAM plugin that the network plugin has to run. Weft's own needs no process.
    pub(super) fn delegate(&self) -> Result<Option<String>, Error> {
        let name = self.json["ipam"]["type"].as_str().unwrap_or_default();
        if self.role == Role::Ipam || name.is_empty() || name == WEAVE_IPAM {
            return Ok(None);
        }
        if Role::of(name).is_some() || name.contains(['/', '\0']) || name.starts_with('.') {
            let message = format!(
                "invalid ipam.type {}: use the name of an IPAM plugin, such as {WEAVE_IPAM} or host-local",
                quoted(name)
            );
            return Err(Error::new(Code::InvalidConfig, message));
        }
        Ok(Some(name.to_owned()))
    }

    pub(super) fn id(&self, environment: Environment<'_>) -> Result<Id, Error> {
        Ok(Id {
            runtime: CNI.to_owned(),
            network: self.network.clone(),
            container: required(environment, "CNI_CONTAINERID")?,
            interface: required(environment, "CNI_IFNAME")?,
        })
    }

    pub(super) fn gc_request(&self) -> Result<Option<GcRequest>, Error> {
        #[derive(Deserialize)]
        struct Valid {
            #[serde(rename = "containerID")]
            container: String,
            ifname: String,
        }

        let Some(list) = VALID_KEYS.iter().find_map(|key| self.json.get(key)) else {
            return Ok(None);
        };
        let valid: Option<Vec<Valid>> = decode(list)?;
        let keep = valid.into_iter().flatten().filter_map(|valid| {
            ManagedId::new(CNI, &self.network, &valid.container, &valid.ifname).ok()?;
            Some(Kept {
                container: valid.container,
                interface: valid.ifname,
            })
        });

        let request = GcRequest {
            runtime: CNI.to_owned(),
            network: self.network.clone(),
            keep: keep.collect(),
        };
        let is_network_valid = ManagedId::check_network(CNI, &self.network).is_ok();
        Ok(is_network_valid.then_some(request))
    }
}

/// The keys of the list in a GC. The first release of libcni with GC used the second.
const VALID_KEYS: [&str; 2] = ["cni.dev/valid-attachments", "cni.dev/attachments"];

/// Returns the input of a GC with another list of valid attachments.
pub fn with_valid_attachments(input: &[u8], valid: &[Kept]) -> Result<Vec<u8>, Error> {
    let mut config: serde_json::Map<String, Value> =
        serde_json::from_slice(input).map_err(|error| Error::undecodable(&error))?;
    let entry =
        |kept: &Kept| serde_json::json!({"containerID": kept.container, "ifname": kept.interface});
    for key in VALID_KEYS {
        config.insert(key.to_owned(), valid.iter().map(entry).collect());
    }
    Ok(Value::Object(config).to_string().into_bytes())
}

/// Checks that the daemon accepts an id, and blames the variable or key that it came from.
pub(super) fn check_id(id: &Id) -> Result<(), Error> {
    let blame = |code, source: &str, error| Error::new(code, format!("{source}: {error}"));
    check_network(&id.network)?;
    ManagedId::new(CNI, &id.network, &id.container, "eth0")
        .map_err(|error| blame(Code::InvalidEnvironment, "CNI_CONTAINERID", error))?;
    ManagedId::new(CNI, &id.network, &id.container, &id.interface)
        .map_err(|error| blame(Code::InvalidEnvironment, "CNI_IFNAME", error))?;
    Ok(())
}

pub(super) fn check_network(name: &str) -> Result<(), Error> {
    ManagedId::check_network(CNI, name)
        .map_err(|error| Error::new(Code::InvalidConfig, format!("name: {error}")))
}

pub(super) fn required(environment: Environment<'_>, name: &str) -> Result<String, Error> {
    let value = environment(name).filter(|value| !value.is_empty());
    value.ok_or_else(|| Error::new(Code::InvalidEnvironment, format!("{name} is not set")))
}

fn decode<'de, T: Deserialize<'de>>(value: &'de Value) -> Result<T, Error> {
    T::deserialize(value).map_err(|error| Error::undecodable(&error))
}

/// Decodes one key of an object, and names it in the error. An absent key has the default value.
pub(super) fn key<'de, T: Deserialize<'de> + Default>(
    object: &'de Value,
    path: &str,
) -> Result<T, Error> {
    let value = path.split('.').fold(object, |value, name| &value[name]);
    or_default(value).map_err(|error| {
        let error = String::from_iter(error.to_string().chars().take(300));
        Error::new(
            Code::Undecodable,
            format!("cannot decode {path} in the network configuration: {error}"),
        )
    })
}
