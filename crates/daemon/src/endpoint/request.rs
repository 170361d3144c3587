//! The requests and results of the endpoint service.

use host::{DEFAULT_INTERFACE, IfaliasTag};
use ipam::WaitPolicy;
use linux::netns::Identity;
use wire::ethernet::MacAddr;
use wire::{Cidr, Ipv4Cidr};

use super::addresses::Wanted;
use super::runtime::{Container, OwnNames};

/// A network namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Sandbox {
    /// The namespace of this process.
    Process(u32),
    /// A name as in `ip netns`, or a path.
    Netns(String),
}

/// One interface of a sandbox. Each interface is an endpoint with its own addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) sandbox: Sandbox,
    /// The container, with its runtime and network. A bare namespace has none.
    pub(crate) container: Option<Container>,
    /// The name with which the interface is created.
    pub(crate) interface: String,
    /// The names that the runtime has for the container. Without them, the host name of the process counts.
    pub(crate) names: Option<OwnNames>,
}

impl Target {
    /// Returns the default interface of a bare namespace.
    pub(crate) fn bare(sandbox: Sandbox) -> Self {
        Self {
            sandbox,
            container: None,
            interface: DEFAULT_INTERFACE.to_owned(),
            names: None,
        }
    }
}

/// What an endpoint should have.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) addresses: Vec<Wanted>,
    pub(crate) wait: WaitPolicy,
    /// The MAC address of the interface; the kernel chooses one if absent.
    pub(crate) mac: Option<MacAddr>,
    /// Whether multicast is routed through the interface.
    pub(crate) multicast_route: bool,
    /// Whether the sandbox's own names are registered in DNS, if they are in the network's domain.
    pub(crate) register_hostname: bool,
    /// Further DNS names, fully qualified. They are stored, and survive a restart.
    pub(crate) aliases: Vec<String>,
}

impl Request {
    /// Returns a request for addresses and nothing else.
    pub(crate) const fn new(addresses: Vec<Wanted>, wait: WaitPolicy) -> Self {
        Self {
            addresses,
            wait,
            mac: None,
            multicast_route: false,
            register_hostname: false,
            aliases: Vec::new(),
        }
    }
}

/// The result of adding or deleting addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EndpointResult {
    /// The addresses, in the order of the request.
    pub(crate) cidrs: Vec<Ipv4Cidr>,
    /// The interface that has them, after one was added.
    pub(crate) interface: Option<Interface>,
    /// What the operator should know although the request succeeded.
    pub(crate) warnings: Vec<String>,
}

/// The veth pair of an endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Interface {
    /// The name in the sandbox.
    pub(crate) name: String,
    /// The name of the host end, which is a port of the bridge.
    pub(crate) host_name: String,
    pub(crate) mac: MacAddr,
    pub(crate) mtu_bytes: u32,
    /// The destinations that are routed through the interface, all without a gateway.
    pub(crate) routes: Vec<Cidr>,
}

/// An endpoint as the kernel has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// Its id, and the name that the user knows it by.
    pub(crate) tag: IfaliasTag,
    pub(crate) netns: Identity,
    /// A process in its namespace, if there is one.
    pub(crate) pid: Option<u32>,
    pub(crate) interface: Interface,
    pub(crate) is_up: bool,
    pub(crate) addresses: Vec<Cidr>,
}
