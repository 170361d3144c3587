//! The administrator's settings.

use std::net::Ipv4Addr;
use std::str::FromStr;

use wire::{IpFamilies, Ipv4Cidr};

use crate::object::Pod;
use crate::spec::addresses_of;

/// How one node enforces policies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The name of the Node.
    pub node: String,
    /// The name of the bridge, without quotation marks.
    pub bridge: String,
    /// The pods' address range.
    pub range: Ipv4Cidr,
    /// The address families of the pods. The compiler identifies a pod by its allocated IPv4 address, even if the pod
    /// has only IPv6.
    pub families: IpFamilies,
    /// Whether isolated pods send and receive multicast.
    pub allows_multicast: bool,
    /// The pods that may use other addresses than their own.
    pub exemptions: Vec<Exemption>,
    /// Whether the rules count what they block, for `weft flows`.
    pub counts_flows: bool,
}

impl Settings {
    /// Returns whether a pod can have this address.
    pub fn is_in_range(&self, address: Ipv4Addr) -> bool {
        addresses_of(self.range).contains(&address.to_bits().into())
    }
}

/// The pods of one namespace, or those of them that have one label. Its text form is `NAMESPACE[:KEY=VALUE]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exemption {
    namespace: String,
    label: Option<(String, String)>,
}

impl Exemption {
    pub(crate) fn covers(&self, pod: &Pod) -> bool {
        let has = |(key, value): &(String, String)| pod.labels.get(key) == Some(value.as_str());
        pod.namespace() == self.namespace && self.label.as_ref().is_none_or(has)
    }
}

impl FromStr for Exemption {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORM: &str = "use NAMESPACE or NAMESPACE:KEY=VALUE";
        let (namespace, label) = match text.split_once(':') {
            Some((namespace, label)) => (namespace, Some(label.split_once('=').ok_or(FORM)?)),
            None => (text, None),
        };

        let is_name_char = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        let is_label_char = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
        let is_label = |(key, value): (&str, &str)| {
            !key.is_empty() && key.chars().chain(value.chars()).all(is_label_char)
        };
        if namespace.is_empty()
            || !namespace.chars().all(is_name_char)
            || !label.is_none_or(is_label)
        {
            return Err(FORM);
        }

        Ok(Self {
            namespace: namespace.to_owned(),
            label: label.map(|(key, value)| (key.to_owned(), value.to_owned())),
        })
    }
}
