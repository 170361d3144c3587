//! The hook for a new interface, whichever runtime asked for it. Network policy accepts or refuses it, and `--flows` records it.

use std::pin::Pin;
use std::sync::Arc;

use api::v1::endpoint::PublishedPort;
use host::{EndpointId, Pod};
use policy::containers::Keys;
use wire::ethernet::MacAddr;
use wire::{Cidr, Ipv4Cidr};

use super::addresses::AddressError;

/// A pending decision, or the reason for a refusal.
pub(crate) type Admitted<'a> = Pin<Box<dyn Future<Output = Result<(), String>> + Send + 'a>>;

/// Why a host refuses the options of network policy.
const POLICY_OFF: &str = "the container has options of network policy, which this host does not enforce: launch Weft with \
     --policy, or on Kubernetes use a NetworkPolicy";

/// What a container asks of network policy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Confinement {
    /// Its options, such as `weft.ingress`.
    pub(crate) keys: Keys,
    /// The ports to publish.
    pub(crate) ports: Vec<PublishedPort>,
}

/// An interface that is about to get addresses, with the values that Weft gives it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) id: EndpointId,
    pub(crate) pod: Option<Pod>,
    /// The name of its bridge port.
    pub(crate) port: String,
    pub(crate) mac: MacAddr,
    pub(crate) addresses: Vec<Cidr>,
    /// Whether it has no address so far.
    pub(crate) is_new: bool,
    pub(crate) confinement: Confinement,
    /// Whether it gets this host as its default gateway.
    pub(crate) has_default_route: bool,
}

/// Prepares the host for a new interface, for example by loading its rules. The interface stays down until then, and is removed after a refusal.
pub(crate) trait Admission: Send + Sync {
    /// Returns once the rules for this interface, if it needs any, are in the kernel.
    fn admit(&self, candidate: Candidate) -> Admitted<'_>;

    /// Returns whether it enforces the options of containers, and not NetworkPolicies.
    fn is_for_containers(&self) -> bool {
        false
    }

    /// Returns the addresses of the container at a bridge port, if it has rules.
    fn isolated_addresses(&self, _port: &str) -> Option<Vec<Ipv4Cidr>> {
        None
    }

    /// Checks the options of a container, and returns whether they restrict a direction.
    fn check(&self, _keys: &Keys) -> Result<bool, String> {
        Err(POLICY_OFF.to_owned())
    }
}

/// The [`Admission`]s of this daemon. That of network policy is first, because only the first is asked about options.
#[derive(Clone, Default)]
pub(super) struct Gate(pub(super) Vec<Arc<dyn Admission>>);

impl Gate {
    /// Returns whether the options of containers are enforced.
    pub(super) fn is_for_containers(&self) -> bool {
        self.0.first().is_some_and(|it| it.is_for_containers())
    }

    /// Like [`Admission::check`]. No options are always valid.
    pub(super) fn check(&self, keys: &Keys) -> Result<bool, AddressError> {
        match self.0.first() {
            _ if keys.is_empty() => Ok(false),
            Some(admission) => admission.check(keys),
            None => Err(POLICY_OFF.to_owned()),
        }
        .map_err(AddressError::InvalidPolicy)
    }

    /// Like [`Admission::admit`], and logs a refusal.
    pub(super) async fn admit(&self, candidate: Candidate) -> Result<(), AddressError> {
        for admission in &self.0 {
            admission.admit(candidate.clone()).await.map_err(|why| {
                let pod = candidate.pod.clone();
                let (namespace, pod) = pod.map(|pod| (pod.namespace, pod.name)).unzip();
                tracing::warn!(namespace, pod, "{why}");
                AddressError::NotAdmitted(why)
            })?;
        }
        Ok(())
    }
}
