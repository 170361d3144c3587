//! What Weft reads of the API server's pods, namespaces and policies.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use wire::IpFamilies;

use crate::labels::PackedLabels;

/// The labels of a pod or a namespace.
pub type Labels = BTreeMap<String, String>;

/// A protocol that has ports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Protocol {
    /// TCP.
    #[default]
    Tcp,
    /// UDP.
    Udp,
    /// SCTP.
    Sctp,
}

impl Protocol {
    /// Parses its name, in either case.
    pub fn named(name: &str) -> Option<Self> {
        let mut all = [Self::Tcp, Self::Udp, Self::Sctp].into_iter();
        all.find(|protocol| protocol.keyword().eq_ignore_ascii_case(name))
    }

    /// Returns its number in an IP header.
    pub const fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
            Self::Sctp => 132,
        }
    }

    /// Returns its name in nftables and in metrics.
    pub const fn keyword(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.keyword().to_ascii_uppercase())
    }
}

/// A pod that has not finished, and is not in its host's network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pod {
    /// `NAMESPACE/NAME`, the UID and the Node in one allocation, because a node may keep every pod of the cluster.
    names: Box<str>,
    /// Where the namespace, the name and the UID end.
    namespace_end: u32,
    name_end: u32,
    uid_end: u32,
    pub(crate) labels: PackedLabels,
    /// Its IPv4 address, or its IPv6 address if it has no other.
    address: Option<IpAddr>,
    pub(crate) is_terminating: bool,
    has_bandwidth_limit: bool,
    /// Whether a label or an annotation has the rules of a container outside Kubernetes.
    pub(crate) has_container_rules: bool,
    pub(crate) named_ports: Box<[(NamedPort, u16)]>,
}

/// The name of a container's port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NamedPort {
    pub(crate) protocol: Protocol,
    pub(crate) name: String,
}

impl Pod {
    /// Returns a pod that has only labels, in the namespace without a name. It stands for a container with DNS names.
    pub(crate) fn with_labels(labels: Labels) -> Self {
        Self {
            names: "/".into(),
            namespace_end: 0,
            name_end: 1,
            uid_end: 1,
            labels: labels.into(),
            address: None,
            is_terminating: false,
            has_bandwidth_limit: false,
            has_container_rules: false,
            named_ports: Box::default(),
        }
    }

    /// Returns `NAMESPACE/NAME`.
    pub fn key(&self) -> &str {
        &self.names[..self.name_end as usize]
    }

    /// Returns its labels.
    pub fn labels(&self) -> Labels {
        self.labels.unpacked()
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.names[..self.namespace_end as usize]
    }

    pub(crate) fn name(&self) -> &str {
        &self.key()[self.namespace_end as usize + 1..]
    }

    /// Returns the UID that the kubelet gives to the CNI plugin. For a static pod, that is not the UID of its mirror in the API.
    pub(crate) fn uid(&self) -> &str {
        &self.names[self.name_end as usize..self.uid_end as usize]
    }

    pub(crate) fn is_on(&self, node: &str) -> bool {
        self.names[self.uid_end as usize..] == *node
    }

    /// Returns its IPv4 address, or the one from which its IPv6 address is derived.
    pub(crate) fn address(&self, families: IpFamilies) -> Option<Ipv4Addr> {
        families.allocation_of(self.address?)
    }

    /// Returns the pod's IPv4 allocation, unless the pod is being deleted and may have lost it already.
    pub fn lasting_address(&self, families: IpFamilies) -> Option<Ipv4Addr> {
        self.address(families).filter(|_| !self.is_terminating)
    }

    /// Returns whether an annotation asks for a limit on its bandwidth.
    pub const fn has_bandwidth_limit(&self) -> bool {
        self.has_bandwidth_limit
    }

    /// Returns the pod as the API has it before its address is reported.
    pub fn without_address(self) -> Self {
        Self {
            address: None,
            ..self
        }
    }

    /// Returns the numbers of a named port. Each container of the pod can use the name for a different number.
    pub(crate) fn numbers_of(&self, port: &NamedPort) -> impl Iterator<Item = u16> {
        let named = self
            .named_ports
            .iter()
            .filter(move |(name, _)| name == port);
        named.map(|(_, number)| *number)
    }
}

/// The metadata of any object.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    /// Its namespace; empty if its kind has none.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// The version at which it last changed.
    pub resource_version: String,
    uid: String,
    labels: Option<Labels>,
    annotations: Option<Annotations>,
    deletion_timestamp: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Annotations {
    #[serde(rename = "kubernetes.io/config.mirror")]
    static_uid: Option<String>,
    #[serde(rename = "weft.audit")]
    audit: Option<String>,
    #[serde(rename = "weft.ingress")]
    ingress: Option<IgnoredAny>,
    #[serde(rename = "weft.egress")]
    egress: Option<IgnoredAny>,
    #[serde(rename = "kubernetes.io/ingress-bandwidth")]
    ingress_bandwidth: Option<String>,
    #[serde(rename = "kubernetes.io/egress-bandwidth")]
    egress_bandwidth: Option<String>,
}

impl Metadata {
    /// Returns whether it has the annotation `weft.audit: "true"`. That counts only on a NetworkPolicy: on a pod it would let
    /// the pod's author switch off the administrator's policies.
    pub(crate) fn is_audited(&self) -> bool {
        let audit = self
            .annotations
            .as_ref()
            .and_then(|annotations| annotations.audit.as_deref());
        audit.is_some_and(|value| value.eq_ignore_ascii_case("true") || value == "1")
    }

    fn has_container_rules(&self) -> bool {
        let is_labelled = self.labels.as_ref().is_some_and(|labels| {
            labels.contains_key("weft.ingress") || labels.contains_key("weft.egress")
        });
        let is_annotated = self.annotations.as_ref().is_some_and(|annotations| {
            annotations.ingress.is_some() || annotations.egress.is_some()
        });
        is_labelled || is_annotated
    }
}

/// A Namespace as the API server sends it.
#[derive(Debug, Deserialize)]
pub struct NamespaceObject {
    /// Its metadata.
    pub metadata: Metadata,
}

impl NamespaceObject {
    /// Returns its labels.
    pub fn labels(self) -> Labels {
        self.metadata.labels.unwrap_or_default()
    }
}

/// A NetworkPolicy as the API server sends it.
#[derive(Debug, Deserialize)]
pub struct PolicyObject {
    /// Its metadata.
    pub metadata: Metadata,
    #[serde(default)]
    pub(crate) spec: Value,
}

/// A Pod as the API server sends it.
#[derive(Debug, Deserialize)]
pub struct PodObject {
    /// Its metadata.
    pub metadata: Metadata,
    #[serde(default)]
    spec: PodSpec,
    #[serde(default)]
    status: PodStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PodSpec {
    node_name: String,
    host_network: bool,
    containers: Option<Vec<Container>>,
    init_containers: Option<Vec<Container>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Container {
    ports: Option<Vec<ContainerPort>>,
    restart_policy: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ContainerPort {
    name: Option<String>,
    protocol: Option<String>,
    container_port: i64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PodStatus {
    phase: String,
    #[serde(rename = "podIP")]
    ip: Option<String>,
    #[serde(rename = "podIPs")]
    ips: Option<Vec<PodIp>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PodIp {
    ip: String,
}

impl PodObject {
    /// Returns the pod, unless policies do not concern it. A finished pod keeps its address in the API, but not in the
    /// network.
    pub fn pod(self) -> Option<Pod> {
        let Self {
            metadata,
            spec,
            status,
        } = self;
        if spec.host_network || ["Succeeded", "Failed"].contains(&status.phase.as_str()) {
            return None;
        }

        // Of the init containers, only the sidecars keep running.
        let sidecars = spec.init_containers.into_iter().flatten();
        let sidecars = sidecars.filter(|container| container.restart_policy == "Always");
        let containers = spec.containers.into_iter().flatten().chain(sidecars);
        let ports = containers.flat_map(|container| container.ports).flatten();
        let named_ports = ports.filter_map(|port| {
            let protocol = Protocol::named(port.protocol.as_deref().unwrap_or("TCP"))?;
            let name = port.name?;
            let number = port.container_port.try_into().ok()?;
            Some((NamedPort { protocol, name }, number))
        });

        let has_bandwidth_limit = metadata.annotations.as_ref().is_some_and(|annotations| {
            annotations.ingress_bandwidth.is_some() || annotations.egress_bandwidth.is_some()
        });

        let has_container_rules = metadata.has_container_rules();
        let static_uid = metadata
            .annotations
            .and_then(|annotations| annotations.static_uid);
        let uid = static_uid.unwrap_or(metadata.uid);
        let parts = [
            &*metadata.namespace,
            "/",
            &metadata.name,
            &uid,
            &spec.node_name,
        ];
        let end = |count: usize| parts[..count].iter().map(|part| part.len()).sum::<usize>() as u32;

        let addresses = status
            .ip
            .into_iter()
            .chain(status.ips.into_iter().flatten().map(|entry| entry.ip));
        let addresses = addresses.filter_map(|text| text.parse::<IpAddr>().ok());

        Some(Pod {
            names: parts.concat().into(),
            namespace_end: end(1),
            name_end: end(3),
            uid_end: end(4),
            labels: metadata.labels.unwrap_or_default().into(),
            address: addresses.min_by_key(IpAddr::is_ipv6),
            is_terminating: metadata.deletion_timestamp.is_some(),
            has_bandwidth_limit,
            has_container_rules,
            named_ports: named_ports.collect(),
        })
    }
}
