//! Named networks in DNS. A container on one has the names `NAME.NETWORK.DOMAIN` (docs/internals/dns.md#networks).

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use wire::{Cidr, Ipv4Cidr};

use crate::key::boxed_key;
use crate::zone::Zone;

/// The longest label, in characters (RFC 1035, 2.3.4).
const LABEL_CHARS_MAX: usize = 63;
/// The longest suffix, in characters. It leaves room for a container's name and the domain.
const SUFFIX_CHARS_MAX: usize = 100;

/// A network in a client's [scope](crate::answer::Scope).
///
/// Its suffix may also be that of a Compose project, or of a network whose name differs only in case. Only the addresses
/// in its subnets therefore count as its own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Network {
    /// The suffix in [`NameKey`](crate::key::NameKey) form.
    key: Box<[u8]>,
    /// A [project](Self::of_project) and the [shared network](Self::shared) have none.
    subnet: Option<Ipv4Cidr>,
    /// The runtime's id of a [local](Self::local) network.
    local_id: Option<Box<str>>,
    /// The targets of the client's links in this network, by their aliases. Both are keys.
    links: BTreeMap<Box<[u8]>, Box<[u8]>>,
}

impl Network {
    /// Creates the network that its runtime calls `name`.
    pub fn new(name: &str, subnet: Ipv4Cidr) -> Self {
        Self {
            key: boxed_key(&Self::suffix(name)),
            subnet: Cidr::from(subnet).network().ipv4(),
            ..Self::default()
        }
    }

    /// Creates a network of another driver, whose names the runtime resolves. The zone has them under this id.
    pub fn local(name: &str, id: &str) -> Self {
        Self {
            key: boxed_key(name),
            local_id: Some(id.into()),
            ..Self::default()
        }
    }

    /// Creates a network that stands for a Compose project on the shared network, whose containers may have any address.
    pub fn of_project(name: &str) -> Self {
        Self {
            key: boxed_key(name),
            ..Self::default()
        }
    }

    /// Creates a network that stands for the names directly in the domain.
    pub fn shared() -> Self {
        Self::default()
    }

    /// Adds the client's links in this network: the name of each target, by its alias.
    #[must_use]
    pub fn with_links(self, links: &BTreeMap<String, String>) -> Self {
        let links = links
            .iter()
            .map(|(alias, target)| (boxed_key(alias), boxed_key(target)));
        Self {
            links: links.collect(),
            ..self
        }
    }

    /// Returns the labels that stand for a network between a container's name and the domain. They are the network's
    /// name in lower case, shortened if necessary, with `-` for each character that does not belong in a host name.
    pub fn suffix(name: &str) -> String {
        let replace = |c: char| match c {
            'a'..='z' | 'A'..='Z' | '0'..='9' | '_' | '.' => c.to_ascii_lowercase(),
            _ => '-',
        };
        let text = String::from_iter(name.chars().take(SUFFIX_CHARS_MAX).map(replace));

        let labels = text.split('.').filter(|label| !label.is_empty());
        let labels = labels.map(|label| label.get(..LABEL_CHARS_MAX).unwrap_or(label));
        let suffix = Vec::from_iter(labels).join(".");
        if suffix.is_empty() {
            return "-".to_owned();
        }
        suffix
    }

    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    pub(crate) fn local_id(&self) -> Option<&str> {
        self.local_id.as_deref()
    }

    pub(crate) const fn links(&self) -> &BTreeMap<Box<[u8]>, Box<[u8]>> {
        &self.links
    }

    /// Returns whether it is a named network, rather than a local one, a project or the shared one.
    pub(crate) const fn is_named(&self) -> bool {
        self.subnet.is_some()
    }

    pub(crate) fn contains(&self, zone: &Zone, address: Ipv4Addr) -> bool {
        self.subnet
            .is_some_and(|subnet| zone.is_in_network(subnet, address))
    }

    /// Returns whether a name with this network's suffix and this address is one of its names.
    pub(crate) fn counts(&self, zone: &Zone, address: Ipv4Addr) -> bool {
        self.subnet.is_none() || self.contains(zone, address)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Hostname;

    #[test]
    fn a_suffix_is_the_network_name_made_valid_for_dns() {
        for (name, expected) in [
            ("shop_default", "shop_default"),
            ("My.Net-1", "my.net-1"),
            ("a b/ü", "a-b--"),
            (".a..b.", "a.b"),
            ("..", "-"),
            (&"x".repeat(70), &"x".repeat(63)),
        ] {
            assert_eq!(Network::suffix(name), expected);
        }
    }

    proptest! {
        #[test]
        fn any_network_name_gives_valid_names(name in "[a-zA-Z.~* ü]{0,300}") {
            let full = format!("{}.{}.weave.local", "c".repeat(63), Network::suffix(&name));
            prop_assert!(Hostname::parse(&full).is_ok(), "{full}");
        }
    }
}
