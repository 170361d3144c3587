//! The id of an endpoint that a container runtime added: `container@runtime/network/interface`.

use std::fmt;

/// The runtime name of Docker, whose endpoints have ids of an older form.
pub const DOCKER: &str = "docker";

/// The runtime name under which the CNI plugins add endpoints.
pub const CNI: &str = "cni";

/// The limits keep a whole id within the 255 bytes of an interface alias.
const RUNTIME_BYTES_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 100;
const INTERFACE_BYTES_MAX: usize = 15;

/// Identifies one interface of a container in one network of a runtime.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ManagedId {
    runtime: String,
    network: String,
    container: String,
    interface: String,
}

/// A part of a [`ManagedId`] is not valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidId(String);

impl ManagedId {
    /// Checks the parts and joins them.
    pub fn new(
        runtime: &str,
        network: &str,
        container: &str,
        interface: &str,
    ) -> Result<Self, InvalidId> {
        Self::check_network(runtime, network)?;
        check("container", container, NAME_BYTES_MAX)?;
        check("interface", interface, INTERFACE_BYTES_MAX)?;
        Ok(Self {
            runtime: runtime.to_owned(),
            network: network.to_owned(),
            container: container.to_owned(),
            interface: interface.to_owned(),
        })
    }

    /// Checks that an id could have this runtime and network.
    pub fn check_network(runtime: &str, network: &str) -> Result<(), InvalidId> {
        if runtime == DOCKER {
            return Err(InvalidId(format!(
                "the runtime name {DOCKER:?} is reserved: use another"
            )));
        }
        check("runtime", runtime, RUNTIME_BYTES_MAX)?;
        check("network", network, NAME_BYTES_MAX)
    }

    /// Parses the text form.
    pub fn parse(text: &str) -> Option<Self> {
        let (container, rest) = text.split_once('@')?;
        let (runtime, rest) = rest.split_once('/')?;
        let (network, interface) = rest.split_once('/')?;
        Self::new(runtime, network, container, interface).ok()
    }

    /// Returns the name of the runtime.
    pub fn runtime(&self) -> &str {
        &self.runtime
    }

    /// Returns the runtime's name for the network.
    pub fn network(&self) -> &str {
        &self.network
    }

    /// Returns the runtime's id of the container.
    pub fn container(&self) -> &str {
        &self.container
    }

    /// Returns the name of the interface in the container.
    pub fn interface(&self) -> &str {
        &self.interface
    }
}

fn check(part: &str, text: &str, bytes_max: usize) -> Result<(), InvalidId> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    let starts_well = text.starts_with(|c: char| c.is_ascii_alphanumeric());
    if starts_well && text.len() <= bytes_max && text.chars().all(is_allowed) {
        return Ok(());
    }
    let shown: String = text.chars().take(bytes_max + 1).collect();
    Err(InvalidId(format!(
        "invalid {part} {shown:?}: use 1 to {bytes_max} letters, digits, '_', '.' or '-', starting with a letter or digit"
    )))
}

impl fmt::Display for ManagedId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}@{}/{}/{}",
            self.container, self.runtime, self.network, self.interface
        )
    }
}

impl fmt::Display for InvalidId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for InvalidId {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_parsed_as_it_was_written_and_the_longest_fits_an_alias() {
        let id = ManagedId::new("cni", "weave", "0a1b", "eth0").expect("valid");
        assert_eq!(id.to_string(), "0a1b@cni/weave/eth0");
        assert_eq!(ManagedId::parse("0a1b@cni/weave/eth0"), Some(id));
        let [runtime, name, interface] =
            [RUNTIME_BYTES_MAX, NAME_BYTES_MAX, INTERFACE_BYTES_MAX].map(|bytes| "a".repeat(bytes));
        let longest = ManagedId::new(&runtime, &name, &name, &interface).expect("valid");
        assert!(format!("weft {longest} ").len() <= 254);
    }

    #[test]
    fn parts_that_would_make_an_id_ambiguous_are_refused() {
        for (runtime, network, container, interface) in [
            ("docker", "weave", "a", "eth0"),
            ("cni", "a/b", "a", "eth0"),
            ("cni", "weave", "a b", "eth0"),
            ("cni", "weave", "netns:a", "eth0"),
            ("cni", "weave", "", "eth0"),
            ("cni", "weave", "a", ".."),
            ("cni", "weave", "a", "sixteen-letters-"),
        ] {
            assert!(ManagedId::new(runtime, network, container, interface).is_err());
        }
    }
}
