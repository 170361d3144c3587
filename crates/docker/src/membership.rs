//! Whether a container is on the network, and by which addresses (docs/protocol/docker.md A3).

use std::fmt;

/// The environment variable with which a container requests addresses.
const VARIABLE: &str = "WEAVE_CIDR=";

/// Why a container is not attached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Exclusion {
    /// The container shares a network namespace, or is on a user-defined Docker network. The value is its network
    /// mode.
    Network(String),
    /// The container sets `WEAVE_CIDR=none`.
    Asked,
    /// The container requests no address, and the proxy allocates none by default.
    NoAddress,
}

impl fmt::Display for Exclusion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Network(mode) => write!(f, "the container has '--net={mode}'"),
            Self::Asked => f.write_str(
                "the container was created with the '-e WEAVE_CIDR=none' option",
            ),
            Self::NoAddress => f.write_str(
                "the container was created without specifying an IP address with '-e WEAVE_CIDR=...' \
                 and the proxy was started with the '--no-default-ipalloc' option",
            ),
        }
    }
}

/// Returns the addresses that a container requests. An empty list means any address in the default subnet. The first
/// occurrence of the variable counts.
pub fn addresses<'a>(
    network_mode: &str,
    variables: impl IntoIterator<Item = &'a String>,
    gives_unasked: bool,
) -> Result<Vec<String>, Exclusion> {
    if !matches!(network_mode, "" | "none" | "default" | "bridge") {
        return Err(Exclusion::Network(network_mode.to_owned()));
    }
    let mut variables = variables.into_iter();
    match variables.find_map(|variable| variable.strip_prefix(VARIABLE)) {
        Some("none") => Err(Exclusion::Asked),
        Some(list) => Ok(list.split_whitespace().map(str::to_owned).collect()),
        None if gives_unasked => Ok(Vec::new()),
        None => Err(Exclusion::NoAddress),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_mode_and_variable_decide() {
        let ask = |mode: &str, variables: &[&str], unasked| {
            let variables: Vec<String> = variables.iter().map(|v| (*v).to_owned()).collect();
            addresses(mode, &variables, unasked)
        };
        for mode in ["", "none", "default", "bridge"] {
            assert_eq!(ask(mode, &["A=b"], true), Ok(Vec::new()), "{mode}");
        }
        for mode in ["host", "container:web", "backend"] {
            let expected = Err(Exclusion::Network(mode.to_owned()));
            assert_eq!(ask(mode, &["WEAVE_CIDR=10.2.1.1/24"], true), expected);
        }
        let list = [
            "A=b",
            "WEAVE_CIDR= 10.2.1.1/24  net:10.2.2.0/24 ",
            "WEAVE_CIDR=none",
        ];
        let expected = vec!["10.2.1.1/24".to_owned(), "net:10.2.2.0/24".to_owned()];
        assert_eq!(ask("", &list, false), Ok(expected));
        assert_eq!(ask("", &["WEAVE_CIDR="], false), Ok(Vec::new()));
        assert_eq!(ask("", &["WEAVE_CIDR=none"], true), Err(Exclusion::Asked));
        assert_eq!(
            ask("", &["WEAVE_CIDRS=x"], false),
            Err(Exclusion::NoAddress)
        );
    }
}
