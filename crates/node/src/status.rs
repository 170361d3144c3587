//! The status of a node.

use ipam::status::IpamStatus;
use mesh::status::MeshStatus;
use names::NamesSnapshot;
use overlay::TunnelStatus;
use wire::DuplicatePeer;

/// A copy of a node's state for status and report.
#[derive(Debug, Clone, Default)]
pub struct NodeStatus {
    /// The mesh.
    pub mesh: MeshStatus,
    /// The tunnel of each live connection.
    pub tunnels: Vec<TunnelStatus>,
    /// Address allocation, if this peer takes part in it.
    pub ipam: Option<IpamStatus>,
    /// Names, if this peer takes part in them.
    pub names: Option<NamesSnapshot>,
    /// Another live machine with our name, while there is one.
    pub namesake: Option<DuplicatePeer>,
    /// Whether a machine with our name has recently been refused because we had the name first.
    pub has_refused_copy: bool,
}
