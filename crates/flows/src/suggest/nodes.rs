//! The peers by which a NetworkPolicy admits Kubernetes nodes (docs/network-policy.md#admit-nodes).

use std::net::IpAddr;

use api::v1::flows::Flows;
use policy::Direction;
use wire::Cidr;

const COMMENT: &str =
    "    # The nodes' subnets: every node in them, also a later one, and any other machine there.
    # Check their sizes, and add each subnet that may get a node.
";
const INGRESS_COMMENT: &str =
    "    # This also admits what a node masquerades, such as the clients of a node port.\n";

/// The blocks that contain the nodes, and no pod.
pub(super) struct NodeBlocks {
    subnets: Vec<Cidr>,
    pod_ranges: Vec<Cidr>,
}

fn parse(texts: &[String]) -> Vec<Cidr> {
    texts.iter().filter_map(|text| text.parse().ok()).collect()
}

impl NodeBlocks {
    pub(super) fn new(flows: &Flows) -> Self {
        let pod_ranges = parse(&flows.pod_ranges);
        let mut subnets = parse(&flows.node_subnets);
        subnets.retain(|subnet| {
            let covers =
                |range: &Cidr| range.overlaps(subnet) && range.prefix_len() <= subnet.prefix_len();
            !pod_ranges.iter().any(covers)
        });

        Self {
            subnets,
            pod_ranges,
        }
    }

    /// Returns whether the blocks match a node at this address. Its address in the pod network counts only in ingress rules.
    pub(super) fn matches(&self, address: IpAddr, direction: Direction) -> bool {
        let is_in_pod_network = self.pod_ranges.iter().any(|range| range.contains(address));
        let has_family = |subnet: &Cidr| subnet.is_ipv6() == address.is_ipv6();

        self.subnets.iter().any(has_family)
            && (direction == Direction::Ingress || !is_in_pod_network)
    }

    /// Returns the items of a rule's `from` or `to`, after a comment that explains them.
    pub(super) fn yaml(&self, direction: Direction) -> String {
        let mut yaml = COMMENT.to_owned();
        if direction == Direction::Ingress {
            yaml += INGRESS_COMMENT;
        }

        for subnet in &self.subnets {
            let except = match self.pod_ranges.iter().find(|range| range.overlaps(subnet)) {
                Some(range) => format!(", except: [\"{range}\"]"),
                None => String::new(),
            };
            yaml += &format!("    - ipBlock: {{cidr: \"{subnet}\"{except}}}\n");
        }
        yaml
    }
}
