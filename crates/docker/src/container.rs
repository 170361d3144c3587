//! A container as its engine describes it, as far as joining the network needs it.

use serde::Deserialize;

use crate::PROGRAM;
use crate::membership::{self, Exclusion};

/// A container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// Full id.
    pub id: String,
    /// Name without the slash.
    pub name: String,
    /// Its first process, while it runs.
    pub pid: Option<u32>,
    /// What its processes are told when they ask for the name of their host.
    pub host_name: String,
    /// The domain of that name; may be empty.
    pub domain: String,
    /// Names that its user added.
    pub extra_hosts: Vec<String>,
    /// Where the engine keeps its `/etc/hosts`; empty if nowhere.
    pub hosts_path: String,
    /// Whether its first program is ours.
    pub waits: bool,
    /// Its `--link` options.
    pub links: Vec<String>,
    network_mode: String,
    variables: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Described {
    id: String,
    #[serde(default)]
    name: String,
    #[serde(default)]
    state: State,
    #[serde(default)]
    config: Config,
    #[serde(default)]
    host_config: HostConfig,
    hosts_path: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct State {
    running: bool,
    pid: u32,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Config {
    hostname: String,
    domainname: String,
    env: Option<Vec<String>>,
    entrypoint: Option<Vec<String>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct HostConfig {
    network_mode: String,
    extra_hosts: Option<Vec<String>>,
    links: Option<Vec<String>>,
}

impl Container {
    /// Reads what the engine says of one.
    pub fn parse(json: &[u8]) -> Result<Self, serde_json::Error> {
        let told: Described = serde_json::from_slice(json)?;
        let entrypoint = told.config.entrypoint.unwrap_or_default();
        Ok(Self {
            id: told.id,
            name: told.name.trim_start_matches('/').to_owned(),
            pid: Some(told.state.pid).filter(|pid| told.state.running && *pid != 0),
            host_name: told.config.hostname,
            domain: told.config.domainname,
            extra_hosts: told.host_config.extra_hosts.unwrap_or_default(),
            hosts_path: told.hosts_path.unwrap_or_default(),
            waits: entrypoint.first().is_some_and(|first| first == PROGRAM),
            links: told.host_config.links.unwrap_or_default(),
            network_mode: told.host_config.network_mode,
            variables: told.config.env.unwrap_or_default(),
        })
    }

    /// What its environment says of a variable, whose name is given with the sign `=`.
    pub fn variable(&self, name: &str) -> Option<&str> {
        self.variables
            .iter()
            .find_map(|text| text.strip_prefix(name))
    }

    /// The addresses it asks for, or why it is left alone.
    pub fn addresses(&self, gives_unasked: bool) -> Result<Vec<String>, Exclusion> {
        membership::addresses(&self.network_mode, &self.variables, gives_unasked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_is_read_from_what_the_engine_says() {
        let json = br#"{"Id":"abc","Name":"/web","State":{"Running":true,"Pid":42,"New":1},
            "Config":{"Hostname":"web","Domainname":"weave.local","Env":["WEAVE_CIDR=net:10.2.0.0/16"],
                "Entrypoint":["/w/w","/bin/sh"],"Cmd":null},
            "HostConfig":{"NetworkMode":"default","ExtraHosts":["a:10.0.0.1"]},
            "Mounts":[{"Destination":"/w"}],"HostsPath":"/x/hosts"}"#;
        let container = Container::parse(json).expect("understood");
        assert_eq!((container.name.as_str(), container.pid), ("web", Some(42)));
        assert!(container.waits);
        assert_eq!(container.variable("WEAVE_CIDR="), Some("net:10.2.0.0/16"));
        assert_eq!(container.variable("WEAVE="), None);
        assert_eq!(
            container.addresses(false),
            Ok(vec!["net:10.2.0.0/16".to_owned()])
        );
    }

    #[test]
    fn what_is_missing_is_not_there() {
        let json = br#"{"Id":"abc","State":{"Running":false,"Pid":42},
            "Config":{"Env":null,"Entrypoint":null},"HostConfig":{"ExtraHosts":null},"Mounts":null}"#;
        let container = Container::parse(json).expect("understood");
        assert_eq!(container.pid, None);
        assert!(!container.waits);
        assert!(Container::parse(b"{}").is_err());
    }
}
