//! The desired configuration of a container's interface.

use host::IfaliasTag;
use wire::Cidr;
use wire::ethernet::MacAddr;

use crate::netlink::StaticRoute;

/// The name prefix of the host's end of a container's veth pair.
pub const PORT_PREFIX: &str = "vethwepl";

/// The desired configuration of one container interface and its veth pair.
#[derive(Clone, Debug)]
pub struct AttachConfig {
    /// The container's process id in decimal, or its identifier. The first 7 characters name the veth pair.
    pub id: String,
    /// Names the veth pair in place of `id` if a link with the name from `id` already exists.
    pub fallback_id: Option<String>,
    /// The tag for the host end's ifalias, which names the container or endpoint that owns the interface. An interface
    /// not named `ethwe` counts as a separate owner ([`host::EndpointId::Interface`]).
    pub tag: Option<IfaliasTag>,
    /// The interface name inside the container. The interface is still found if the container renames it.
    pub interface: String,
    /// The bridge to attach to.
    pub bridge: String,
    /// The MAC address of the interface; the kernel chooses one if absent.
    pub mac: Option<MacAddr>,
    /// The MTU in the container, in bytes. It is the bridge's if absent or larger.
    pub mtu_bytes: Option<u32>,
    /// The addresses that the interface should have. Any others are kept. Those of IPv6 are left out if the container
    /// has turned IPv6 off.
    pub addresses: Vec<Cidr>,
    /// Whether to turn IPv6 on in the container if `addresses` has IPv6 ones. Docker turns it off wherever it has
    /// assigned none itself.
    pub enables_ipv6: bool,
    /// Whether to route multicast through this interface. The program that delays a container's entry point until the
    /// network is ready waits for this route.
    pub multicast_route: bool,
    /// Further routes. They are restored with the interface or its addresses, but not if they alone are removed,
    /// because a chained CNI plugin may do that.
    pub routes: Vec<StaticRoute>,
    /// Whether to enable hairpin mode, which lets frames leave by the bridge port that they arrived on.
    pub hairpin: bool,
}
