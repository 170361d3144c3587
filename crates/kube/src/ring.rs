//! Decides which node creates the address ring, so that a cluster has only one.
//!
//! The allocator's own election cannot know that a ring exists behind a firewall. The API server can, so it replaces the election:
//! each peer states in the [`Registry`] whether it has the ring. While no Node has it, a peer may list itself as having it, and
//! creates the ring if that compare-and-swap succeeds. All other peers receive the ring by gossip.

use crate::node::Nodes;
use crate::registry::Registry;

/// The size of a new cluster. A node that reaches only a minority does not create the ring, because the rest would wait for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Size {
    /// The number of Linux Nodes, without those from which Weft was removed.
    Nodes,
    /// The number that the operator gave.
    Given(usize),
}

/// Why a peer waits for the ring.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Wait {
    /// Another Node may have it.
    #[error(
        "the cluster has an address ring, and this node has not reached {0} or any other node that has it (if all of them are gone, delete their Nodes)"
    )]
    Exists(String),
    /// Too few peers are reachable.
    #[error("a new cluster starts once most of its {size} nodes reach each other, and this node reaches {} of the others", reached - 1)]
    Minority {
        /// The reachable peers, with this one.
        reached: usize,
        /// The size of the cluster.
        size: usize,
    },
}

/// Returns whether the node `own`, which reaches `reached` peers including itself, may create the ring. If so, returns the listed
/// Nodes that had a ring and seem to be deleted. `nodes` may be outdated, so the caller must confirm that.
pub fn may_seed(
    registry: &Registry,
    nodes: &Nodes,
    own: &str,
    (reached, size): (usize, Size),
) -> Result<Vec<String>, Wait> {
    let mut rings = registry.rings();
    // The ConfigMap may have been deleted, or be too full for a Node.
    for (name, _) in nodes.iter().filter(|(_, node)| node.has_had_ring()) {
        rings.entry(name).or_insert(true);
    }

    let rings = rings.into_iter();
    let holders = rings.filter(|(node, has_ring)| *has_ring && *node != own);
    let holders = Vec::from_iter(holders.map(|(node, _)| node.to_owned()));
    if let Some(holder) = holders.iter().find(|name| nodes.contains_key(*name)) {
        return Err(Wait::Exists(holder.clone()));
    }

    let size = match size {
        Size::Nodes => nodes
            .values()
            .filter(|node| !node.is_other_os && !node.has_left())
            .count(),
        Size::Given(size) => size,
    };
    if 2 * reached <= size {
        let reached = reached.max(1);
        return Err(Wait::Minority { reached, size });
    }
    Ok(holders)
}

#[cfg(test)]
mod tests;
