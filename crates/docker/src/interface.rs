//! The options with which a user chooses the name and the MTU of a container's interface.

use crate::network::options::MTU;

/// The option of an endpoint that names the interface. In Compose it is `interface_name`.
pub const NAME: &str = "com.docker.network.endpoint.ifname";
/// The option in which the Engine names the container.
const CONTAINER_NAME: &str = "com.docker.network.endpoint.name";
/// The option of an endpoint with the sysctls of its interface, which the Engine sets itself.
const SYSCTLS: &str = "com.docker.network.endpoint.sysctls";

/// The MTU of Docker's own interfaces, unless an option changes it.
pub const USUAL_MTU_BYTES: u32 = 1500;
/// The least MTU of IPv4, and that of IPv6.
const IPV4_MTU_MIN_BYTES: u32 = 68;
const IPV6_MTU_MIN_BYTES: u32 = 1280;

/// What Docker Engine calls its own interfaces, before their number.
pub const DOCKER_PREFIX: &str = "eth";
/// The only such name that a plugin can get, by asking for that prefix before any other interface has it.
pub const FIRST_DOCKER_NAME: &str = "eth0";

/// Parses the value of [`MTU`]. For Docker, 0 means no limit.
pub fn parse_mtu(text: &str, has_ipv6: bool) -> Result<Option<u32>, String> {
    let least = if has_ipv6 {
        IPV6_MTU_MIN_BYTES
    } else {
        IPV4_MTU_MIN_BYTES
    };
    match text.parse() {
        Ok(0) => Ok(None),
        Ok(bytes) if bytes >= least => Ok(Some(bytes)),
        Ok(_) | Err(_) => Err(format!(
            "invalid value {text:?} for the option {MTU}: give a number of bytes, at least {least}"
        )),
    }
}

/// Checks the value of [`NAME`] against the names that Docker Engine chooses. It does not learn of Weft's renaming, and would
/// later take the name for another interface, or remove the wrong one.
pub fn check_name(name: &str) -> Result<(), String> {
    let number = name.strip_prefix(DOCKER_PREFIX);
    let is_numbered = number.is_some_and(|number| number.parse::<u32>().is_ok());
    if is_numbered && name != FIRST_DOCKER_NAME || name.starts_with("ethwe") {
        return Err(format!(
            "the option {NAME} (interface_name) cannot be {name:?} on a Weft network, because Docker gives such names to other \
             interfaces: choose another name"
        ));
    }
    Ok(())
}

/// Returns the option of an endpoint that `name` misspells. Docker Engine adds options of its own, so not every unknown one is wrong.
pub fn misspelt_option(name: &str) -> Option<&'static str> {
    let is_misspelt = |known: &&str| (1..=2).contains(&strsim::damerau_levenshtein(name, known));
    [NAME, SYSCTLS]
        .into_iter()
        .find(is_misspelt)
        .filter(|_| name != CONTAINER_NAME)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_mtu_must_fit_the_families_of_the_network() {
        assert_eq!(parse_mtu("0", true), Ok(None));
        assert_eq!(parse_mtu("1000", false), Ok(Some(1000)));
        for (text, has_ipv6) in [("1000", true), ("67", false), ("-1", false), ("", false)] {
            assert!(parse_mtu(text, has_ipv6).unwrap_err().contains(MTU));
        }
    }

    #[test]
    fn only_a_near_miss_of_a_users_option_is_misspelt() {
        let misspelt = |end| misspelt_option(&format!("com.docker.network.endpoint.{end}"));
        assert_eq!(misspelt("ifnam"), Some(NAME));
        assert_eq!(misspelt("sysctl"), Some(SYSCTLS));
        for end in ["ifname", "sysctls", "name", "dnsservers", "macaddress"] {
            assert_eq!(misspelt(end), None, "{end}");
        }
    }

    #[test]
    fn the_names_that_docker_counts_are_refused_after_the_first() {
        for name in ["lan", "eth0", "eth-lan", "ether1"] {
            assert_eq!(check_name(name), Ok(()));
        }
        for name in ["eth1", "eth12", "ethwe0"] {
            assert!(check_name(name).unwrap_err().contains(NAME));
        }
    }
}
