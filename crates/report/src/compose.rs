//! The tables of `weft compose --status`: where each service should run, and what does.

use std::collections::{BTreeMap, BTreeSet};

use api::v1::compose::{HostParts, Part, ServiceContainer};

use crate::ping::duration;
use crate::table::table;

const HEADER: [&str; 6] = ["SERVICE", "HOST", "STATE", "IMAGE", "UPTIME", "RESTARTS"];

/// Formats a table for each project.
pub fn status(hosts: &[HostParts]) -> String {
    let projects = BTreeSet::from_iter(hosts.iter().flat_map(|host| host.parts.keys()));
    let of_project = |project: &String| {
        // A project that is down may have left only its data.
        let rows = Some(rows(hosts, project)).filter(|rows| !rows.is_empty())?;
        let rows = table(&HEADER, rows, usize::MAX);
        Some(format!("Project {}\n{rows}", project.escape_debug()))
    };
    Vec::from_iter(projects.into_iter().filter_map(of_project)).join("\n")
}

fn rows(hosts: &[HostParts], project: &str) -> Vec<Vec<String>> {
    let parts = hosts
        .iter()
        .filter_map(|host| Some((host, host.parts.get(project)?)));
    let parts = BTreeMap::from_iter(parts.map(|(host, part)| (host.nickname.as_str(), part)));

    // A host's own files say what it should run. Those of the others count for a host that has deployed nothing.
    let mut wanted = BTreeSet::new();
    for (speaker, part) in &parts {
        for (service, named) in &part.placement {
            let counts = |host: &&String| {
                let has_own = |part: &&Part| !part.placement.is_empty();
                host == speaker || !parts.get(host.as_str()).is_some_and(has_own)
            };
            wanted.extend(
                named
                    .iter()
                    .filter(counts)
                    .map(|host| (service.as_str(), host.as_str())),
            );
        }
    }

    let mut rows = Vec::new();
    let mut missing = wanted.clone();
    for (host, part) in &parts {
        for container in &part.containers {
            let key = (container.service.as_str(), *host);
            missing.remove(&key);
            rows.push(row(host, container, wanted.contains(&key)));
        }
    }
    for (service, host) in missing {
        let has_answered = hosts
            .iter()
            .any(|known| known.nickname == host && !known.is_absent);
        let state = if has_answered {
            "missing"
        } else {
            "host does not answer"
        };
        rows.push([service, host, state, "", "", ""].map(str::to_owned).into());
    }
    rows.sort();
    rows
}

fn row(host: &str, container: &ServiceContainer, is_wanted: bool) -> Vec<String> {
    let state = [Some(container.state.as_str()), container.health.as_deref()]
        .into_iter()
        .chain([
            (!is_wanted).then_some("wrong host"),
            container.is_outranked.then_some("outdated data"),
        ]);
    vec![
        container.service.clone(),
        host.to_owned(),
        Vec::from_iter(state.flatten()).join(", "),
        container.image.clone(),
        container.uptime_secs.map_or_default(duration),
        container.restarts.to_string(),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_table_has_what_should_run_and_what_does() {
        let placement = json!({ "db": ["b"], "web": ["a", "c"] });
        let hosts: Vec<HostParts> = serde_json::from_value(json!([
            { "nickname": "a", "parts": { "shop": { "placement": placement, "containers": [
                { "service": "db", "state": "running", "image": "redis", "uptime_secs": 5 },
                { "service": "web", "state": "restarting", "image": "web:2", "restarts": 7 },
            ] } } },
            { "nickname": "b" },
        ]))
        .unwrap();

        let expected = "\
Project shop
SERVICE  HOST  STATE                 IMAGE  UPTIME  RESTARTS
db       a     running, wrong host   redis  5s      0
db       b     missing               -      -       -
web      a     restarting            web:2  -       7
web      c     host does not answer  -      -       -
";
        assert_eq!(status(&hosts), expected);
    }
}
