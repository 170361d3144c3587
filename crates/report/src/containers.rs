//! The containers of all hosts: the table of `weft ps --all-hosts`, and the storage that is split between hosts.

use std::collections::{BTreeMap, BTreeSet};

use api::v1::containers::{Container, Host, StorageUse};

use crate::hosts::some_of;
use crate::table::table;

/// Formats the containers as a table.
pub fn list(hosts: &[Host]) -> String {
    let row = |host: &Host, container: &Container| {
        let addresses = Vec::from_iter(container.addresses.iter().map(ToString::to_string));
        let stopping = container.is_stopping.then(|| "stopping".to_owned());
        let restarting = container.is_restarting.then(|| "restarting".to_owned());
        vec![
            container.name.clone(),
            host.label().to_owned(),
            addresses.join(" "),
            stopping
                .or(restarting)
                .or_else(|| container.health.clone())
                .unwrap_or_default(),
        ]
    };
    let rows = hosts.iter().flat_map(|host| {
        host.containers
            .iter()
            .map(move |container| row(host, container))
    });

    let mut rows = Vec::from_iter(rows);
    rows.sort();
    table(&["NAME", "HOST", "ADDRESSES", "HEALTH"], rows, usize::MAX)
}

/// Returns a sentence for each way in which the list is incomplete.
pub fn gaps(hosts: &[Host]) -> Vec<String> {
    let mut gaps = Vec::new();

    let silent = Vec::from_iter(
        hosts
            .iter()
            .filter(|host| !host.has_answered)
            .map(Host::label),
    );
    if !silent.is_empty() {
        gaps.push(format!(
            "only DNS names are known of the hosts that did not answer, or run Weave Net: {}",
            some_of(&silent)
        ));
    }
    for host in hosts.iter().filter(|host| host.left_out > 0) {
        gaps.push(format!(
            "{} has left out {} of its containers, because their shared labels are too large",
            host.label(),
            host.left_out
        ));
    }
    gaps
}

/// Describes each pair of containers on different hosts that use the same storage, if either can write.
pub fn split_storage(hosts: &[Host]) -> BTreeSet<String> {
    let mut users = BTreeMap::<&str, Vec<(&Host, &Container, &StorageUse)>>::new();
    for host in hosts {
        for container in &host.containers {
            for storage in &container.storage {
                users
                    .entry(&storage.hash)
                    .or_default()
                    .push((host, container, storage));
            }
        }
    }

    let conflicts = users.values().filter_map(|users| {
        let (host, writer, _) = users.iter().find(|(.., storage)| storage.is_writable)?;
        let (other_host, other, _) = users.iter().find(|(other, ..)| other.name != host.name)?;
        Some(format!(
            "{} on {} writes a volume or directory of which {} on {} has a separate copy",
            writer.name,
            host.label(),
            other.name,
            other_host.label()
        ))
    });
    conflicts.collect()
}
