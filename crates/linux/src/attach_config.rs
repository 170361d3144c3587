//! What the interface of an attached container should be.

use host::IfaliasTag;
use wire::Cidr;
use wire::ethernet::MacAddr;

/// First part of the names of host ends.
pub const PORT_PREFIX: &str = "vethwepl";

/// What an attachment should be.
#[derive(Clone, Debug)]
pub struct AttachConfig {
    /// The container's process number in decimal, or its identifier; the first 7 characters name the
    /// veth pair.
    pub id: String,
    /// Names it instead where there is a link of that name already.
    pub spare_id: Option<String>,
    /// Whose it is; of an interface not called `ethwe`, a holder of its own ([`host::EndpointId::Interface`]).
    pub label: Option<IfaliasTag>,
    /// Interface name inside the container. A container may rename it: it is found nevertheless.
    pub interface: String,
    /// The bridge to plug into.
    pub bridge: String,
    /// The MAC address of the interface; the kernel chooses one if absent.
    pub mac: Option<MacAddr>,
    /// MTU in bytes; the bridge's if absent.
    pub mtu_bytes: Option<u32>,
    /// Addresses the interface should have; others it has stay.
    pub addresses: Vec<Cidr>,
    /// Whether multicast leaves by this interface. The wait program takes the route as "all done".
    pub multicast_route: bool,
    /// Whether frames may leave by the bridge port they came in by.
    pub hairpin: bool,
}
