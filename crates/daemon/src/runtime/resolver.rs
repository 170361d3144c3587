//! What a runtime may know of the DNS server, and tell it.

use std::net::{IpAddr, SocketAddr};

use dns_server::{ContainerId, ContainerView, Dns};
use linux::container::resolver::ResolverSockets;
use names::Hostname;
use names::answer::Scope;
use names::zone::LocalNetworks;

/// The DNS server that containers use; cheap to clone.
#[derive(Clone)]
pub struct Resolver(pub(crate) Dns);

impl Resolver {
    /// Returns the DNS domain of containers.
    pub fn domain(&self) -> &Hostname {
        self.0.domain()
    }

    /// Returns the address that containers use, or `None` while the server cannot listen.
    pub fn address(&self) -> Option<SocketAddr> {
        self.0.address()
    }

    /// Returns all addresses at which the server answers.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.0.addresses()
    }

    /// Returns the server's address for containers whose gateway is this host.
    pub async fn address_through_gateway(&self, gateway: IpAddr) -> Option<IpAddr> {
        self.0.address_through_gateway(gateway).await
    }

    /// Returns why the server cannot listen on some of its addresses.
    pub fn listen_error(&self) -> Option<String> {
        self.0.listen_error()
    }

    /// Sets the scope in which a client's unqualified names are resolved.
    pub fn set_scope(&self, client: IpAddr, scope: Scope) {
        self.0.set_scope(client, scope);
    }

    /// Answers at these sockets inside a container, until [`leave_container`](Self::leave_container).
    pub fn enter_container(&self, id: ContainerId, sockets: ResolverSockets, view: ContainerView) {
        self.0.enter_container(id, sockets, view);
    }

    /// Replaces what the server knows of a container in which it listens.
    pub fn update_container(&self, id: ContainerId, view: ContainerView) {
        self.0.update_container(id, view);
    }

    /// Tells the server which names Docker's resolver has on the networks of other drivers.
    pub fn set_local_networks(&self, local: LocalNetworks) {
        self.0.set_local_networks(local);
    }

    /// Closes the sockets inside a container.
    pub fn leave_container(&self, id: ContainerId) {
        self.0.leave_container(id);
    }
}
