//! The hooks for a new interface, whichever runtime asked for it. Network policy accepts or refuses it, and observers are notified.

use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::Arc;

use api::v1::endpoint::PublishedPort;
use host::{EndpointId, Pod};
use policy::containers::{Keys, Options};
use report::health::advice::Advice;
use wire::ethernet::MacAddr;
use wire::{Cidr, Ipv4Cidr};

use super::addresses::AddressError;

/// A pending decision, or the reason for a refusal.
pub(crate) type Decision<'a, T> =
    Pin<Box<dyn Future<Output = Result<T, AddressError>> + Send + 'a>>;
/// The decision about a new interface. On success, it lists the addresses whose conntrack entries
/// must not count as established connections.
pub type Admitted<'a> = Decision<'a, Vec<Ipv4Addr>>;

/// Why a host refuses the options of network policy.
const POLICY_OFF: &str =
    "the container has options of network policy, which this host does not enforce";

/// The network policy settings of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Confinement {
    /// Its options, such as `weft.ingress`.
    pub keys: Keys,
    /// The ports to publish.
    pub ports: Vec<PublishedPort>,
    /// Who decides on its route beyond its subnet.
    pub way_out: WayOut,
}

/// Who decides whether a container has a route beyond its subnet. A rule never adds a route that the runtime withholds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum WayOut {
    /// No runtime decides. The container gets the route if its egress rules name a destination there.
    #[default]
    ByRules,
    /// The runtime would give the container a second interface for outside traffic. If the
    /// container has rules, this host becomes its gateway instead.
    InPlaceOfRuntime,
    /// The container has only the routes that its runtime has given it, which may be none.
    OfRuntime,
}

/// An interface that is about to get addresses, with the values that Weft gives it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// Its endpoint.
    pub id: EndpointId,
    /// Its pod, if the runtime has named one.
    pub pod: Option<Pod>,
    /// The name of its bridge port.
    pub port: String,
    /// Its MAC address.
    pub mac: MacAddr,
    /// The addresses that it gets.
    pub addresses: Vec<Cidr>,
    /// Whether the interface has no address so far.
    pub is_new: bool,
    /// What its container asks of network policy.
    pub confinement: Confinement,
    /// Whether the interface gets this host as its default gateway.
    pub has_default_route: bool,
}

/// Prepares the host for a new interface, for example by loading its rules. The interface stays down until then, and is removed after a refusal.
pub trait Admission: Send + Sync {
    /// Returns once the rules for this interface, if it needs any, are in the kernel.
    fn admit(&self, candidate: Candidate) -> Admitted<'_>;
}

/// The operations that only container policy supports. An interface is named by its bridge port.
pub(crate) trait ContainerAdmission: Send + Sync {
    fn parse(&self, keys: &Keys) -> Result<Options, String>;

    /// Lets an admitted interface enter a sandbox. Fails if the sandbox would then have several
    /// interfaces and the rules of one of them forbid that. Returns the interface's options, and
    /// its address if this host is to be its gateway.
    fn join(&self, port: &str, sandbox: &str) -> Decision<'_, (Arc<Options>, Option<Ipv4Cidr>)>;

    /// Publishes ports for an interface whose gateway is this host. An empty list withdraws them.
    fn publish(&self, port: &str, ports: Vec<PublishedPort>) -> Decision<'_, ()>;

    /// Withdraws the ports of an interface that leaves its container.
    fn leave(&self, port: &str) -> Decision<'_, Option<Handover>>;
}

/// The ports of an interface that has left, which another interface of the container is to publish.
pub(crate) struct Handover {
    /// The bridge port of the other interface.
    pub(crate) successor: String,
    pub(crate) ports: Vec<PublishedPort>,
}

/// Reads the endpoint table, and must not miss a container that lives only for a moment.
pub(crate) trait Observer: Send + Sync {
    /// Called when the table has a new interface, before the interface comes up, and again when the
    /// table has the name of its container. May block.
    fn read_table(&self);
}

/// The policy and the observers that take part in the admission of an interface.
#[derive(Clone, Default)]
pub(crate) struct Gate {
    pub(crate) policy: Option<Arc<dyn Admission>>,
    /// The same as `policy`, if that enforces the options of containers.
    pub(crate) container_policy: Option<Arc<dyn ContainerAdmission>>,
    pub(crate) observers: Vec<Arc<dyn Observer>>,
}

impl Gate {
    /// Returns whether there is a policy or an observer.
    pub(super) fn is_used(&self) -> bool {
        self.policy.is_some() || !self.observers.is_empty()
    }

    /// Returns the container policy, if it is enabled.
    pub(super) fn for_containers(&self) -> Option<&dyn ContainerAdmission> {
        self.container_policy.as_deref()
    }

    /// Checks the options of a container. No options are always valid.
    pub(super) fn check(&self, keys: &Keys) -> Result<Options, AddressError> {
        if keys.is_empty() {
            return Ok(Options::default());
        }

        let options = match self.for_containers() {
            Some(policy) => policy.parse(keys),
            None => Err(format!(
                "{POLICY_OFF}: {}, or on Kubernetes use a NetworkPolicy",
                Advice::Set("policy", "true")
            )),
        };
        options.map_err(AddressError::InvalidPolicy)
    }

    /// Makes every observer read the endpoint table. May block.
    pub(super) fn notify_observers(&self) {
        for observer in &self.observers {
            observer.read_table();
        }
    }
}
