//! Finds the containers that a change of the range or of the bridge has cut off.

use std::collections::BTreeSet;

use host::{IfaliasTag, Link, LinkKind, Observed, display_name};
use platform::store::StoreError;
use report::health::{Condition, Kind};
use report::hosts::some_of;
use serde::{Deserialize, Serialize};
use wire::Cidr;
use wire::quote::printable;

use super::Host;

/// The store key of the [`RangeHistory`].
const RANGE_HISTORY: &str = "range_history";

/// The allocation range and the default subnet of the last start, and the default subnets of earlier ranges.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct RangeHistory {
    range: String,
    default_subnet: String,
    former_subnets: BTreeSet<String>,
}

/// Returns the name by which the operator knows the owner of an interface. For a Docker container, that is not its id.
pub(crate) fn container_name(tag: &IfaliasTag) -> String {
    if tag.is_container() && !tag.called().is_empty() {
        tag.called().to_owned()
    } else {
        display_name(tag)
    }
}

impl Host {
    /// Records the range and the default subnet, and reads the other default subnets that this host had in earlier ranges.
    pub(super) fn record_range(
        &mut self,
        range: Cidr,
        default_subnet: Cidr,
    ) -> Result<(), StoreError> {
        let last: Option<RangeHistory> = self.store.get(RANGE_HISTORY)?;
        let mut history = RangeHistory {
            range: range.to_string(),
            default_subnet: default_subnet.to_string(),
            former_subnets: BTreeSet::new(),
        };

        if let Some(last) = &last {
            history.former_subnets.clone_from(&last.former_subnets);
            if last.range != history.range {
                history.former_subnets.insert(last.default_subnet.clone());
            }
            history.former_subnets.remove(&history.default_subnet);
        }
        if last.as_ref() != Some(&history) {
            self.store.put_eventually(RANGE_HISTORY, &history);
        }

        let subnets = history.former_subnets.iter();
        self.former_subnets = subnets.filter_map(|subnet| subnet.parse().ok()).collect();
        Ok(())
    }

    /// Returns the conditions for containers on another bridge, and for addresses with the netmask of an earlier range.
    pub(super) fn find_stranded(&self, observed: &Observed) -> Vec<Condition> {
        let mut conditions = Vec::new();
        let mut report = |names: Vec<String>, cause: String| {
            if !names.is_empty() {
                let names = some_of(&Vec::from_iter(names.iter().map(String::as_str)));
                let message = printable(&format!("{cause}: {names}"));
                conditions.push(Condition::new(Kind::ContainersCutOff, message));
            }
        };

        let own = &self.desired.bridge.name;
        let is_other_bridge = |link: &&Link| link.kind == LinkKind::Bridge && link.name != *own;
        for bridge in observed.links.iter().filter(is_other_bridge) {
            let ports = observed.links.iter();
            let ports = ports.filter(|port| port.master == Some(bridge.index));
            let tags = ports.filter_map(|port| port.label.as_ref());
            let other = &bridge.name;
            report(
                tags.map(container_name).collect(),
                format!("attached to the bridge {other} instead of {own}"),
            );
        }

        for subnet in &self.former_subnets {
            let is_in_subnet = |cidr: &&Cidr| cidr.network() == *subnet;
            let containers = observed.links.iter().filter_map(|port| {
                let inside = observed.containers.get(&port.index)?;
                let address = inside.addresses.iter().find(is_in_subnet)?;
                Some(format!(
                    "{} ({address})",
                    container_name(port.label.as_ref()?)
                ))
            });
            let exposed = self.exposed.keys().filter(is_in_subnet);
            let exposed = exposed.map(|address| format!("this host ({address})"));
            report(
                containers.chain(exposed).collect(),
                format!(
                    "still in {subnet} of an earlier range, and unable to reach new containers outside it"
                ),
            );
        }
        conditions
    }
}
