//! The pods of this node: their interfaces, and how they are isolated.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::Ipv4Addr;

use wire::Ipv4Cidr;
use wire::ethernet::MacAddr;

use crate::spec::Direction;

/// A pod as its runtime names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodName {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its UID, which tells it from an earlier pod of the same name. Old runtimes do not pass it.
    pub uid: Option<String>,
}

impl PodName {
    /// Returns whether it is a static pod. The kubelet gives those a hash as their UID, and the API server gives a UUID.
    pub fn is_static(&self) -> bool {
        self.uid
            .as_ref()
            .is_some_and(|uid| uid.len() == 32 && uid.bytes().all(|byte| byte.is_ascii_hexdigit()))
    }
}

impl fmt::Display for PodName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// The interface of a pod on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    /// Its pod. For an interface that Weave Net created, the compiler finds the pod by its address.
    pub pod: Option<PodName>,
    /// The name of its bridge port.
    pub port: String,
    /// Its MAC address, unless the daemon cannot see the pod's namespace.
    pub mac: Option<MacAddr>,
    /// The addresses that were allocated to it.
    pub addresses: Vec<Ipv4Cidr>,
}

/// How the pod of an interface is treated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalPod {
    /// The interface, with its pod if that has been found.
    pub interface: Interface,
    /// Whether this daemon has seen the pod in the API. An unknown pod is isolated by every policy that could select
    /// it, and no policy allows it anything.
    pub is_known: bool,
    /// Whether the pod is exempt from the anti-spoofing rules, and so may use addresses other than its own.
    pub is_exempt: bool,
    /// The directions in which the connections that no policy allows are logged and pass.
    pub audited: BTreeSet<Direction>,
    /// The directions in which it is isolated, each with the isolating policies as `NAMESPACE/NAME`.
    pub isolation: BTreeMap<Direction, Vec<String>>,
}

impl LocalPod {
    /// Returns the pod's name, or else that of its port.
    pub fn name(&self) -> String {
        let Interface { pod, port, .. } = &self.interface;
        pod.as_ref()
            .map_or_else(|| port.clone(), PodName::to_string)
    }

    /// Returns the addresses of all interfaces of its pod. Linux sends and answers ARP for each of them on any interface.
    pub(crate) fn addresses_among<'a>(
        &'a self,
        all: impl Iterator<Item = &'a Self>,
    ) -> BTreeSet<Ipv4Addr> {
        let name = self
            .interface
            .pod
            .as_ref()
            .filter(|name| name.uid.is_some());
        let siblings = all.filter(|other| name.is_some() && other.interface.pod.as_ref() == name);
        let cidrs = siblings
            .chain([self])
            .flat_map(|pod| &pod.interface.addresses);
        cidrs.map(|cidr| cidr.address()).collect()
    }

    /// Returns whether packets in a direction are dropped unless a policy allows them.
    pub(crate) fn is_isolated(&self, direction: Direction) -> bool {
        self.isolation.contains_key(&direction) && !self.audited.contains(&direction)
    }
}
