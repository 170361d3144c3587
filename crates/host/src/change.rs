//! What can be done about a difference.

use std::fmt;

use wire::Cidr;
use wire::ethernet::MacAddr;

use crate::{IfaliasTag, Link};

/// A part of the host that can be not as it should.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// The bridge.
    Bridge(String),
    /// A port of the bridge that belongs to the data plane.
    Port(String),
    /// The host's end of a container's interface.
    Container(String),
    /// What a container has on its own end, by the host's end.
    Inside(String),
    /// An address of the host in the network.
    Exposed(Cidr),
    /// Our own firewall table.
    Table,
    /// Foreign firewall chains that containers' packets pass.
    Forwarding,
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bridge(name) => write!(f, "bridge {name}"),
            Self::Port(name) => write!(f, "port {name}"),
            Self::Container(name) => write!(f, "container interface {name}"),
            Self::Inside(name) => write!(f, "container behind {name}"),
            Self::Exposed(cidr) => write!(f, "exposed address {cidr}"),
            Self::Table => f.write_str("firewall table inet weft"),
            Self::Forwarding => f.write_str("FORWARD chain"),
        }
    }
}

/// One thing to put right.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    /// What.
    pub resource: Resource,
    /// What is wrong with it, as words after its name: "was down". None if nobody took anything away.
    pub why: String,
    /// What puts it right.
    pub change: Change,
}

/// A change of the kernel's state; carried out twice it does no harm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Makes the bridge, complete.
    MakeBridge,
    /// Gives a link properties.
    SetLink {
        /// The link as it was at the time of the look.
        link: Link,
        /// What to give it, in this order.
        properties: Vec<Property>,
    },
    /// Makes an interface of a container again that had this index, with all it had.
    RestoreLink(u32),
    /// Gives a container back what it had on its end, its multicast route included.
    MendInside {
        /// Index of the host's end.
        index: u32,
        /// Addresses it lacks.
        addresses: Vec<Cidr>,
        /// Whether it lacks the rules that keep other subnets' multicast out.
        guard: bool,
    },
    /// Gives the bridge an address and announces it.
    AddAddress(Cidr),
    /// Loads our own firewall table.
    LoadTable,
    /// Lets containers' packets pass foreign chains.
    OpenForwarding,
}

/// A property of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Property {
    /// Port of the bridge with this index.
    Master(u32),
    /// Whose interface it leads to.
    IfaliasTag(IfaliasTag),
    /// Frames may leave by the port they came in by.
    Hairpin,
    /// Hardware address.
    Mac(MacAddr),
    /// MTU in bytes.
    Mtu(u32),
    /// Segmentation-offload limit in bytes.
    GsoMax(u32),
    /// Multicast goes to all ports, whoever reported what.
    NoSnooping,
    /// No IPv6 address that the kernel gave it by itself, now and later.
    NoOwnAddress,
    /// Administratively up.
    Up,
}
