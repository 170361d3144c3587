//! Polls the status of Weft's daemons for changes of tunnel or MTU, and for health conditions.

use std::collections::BTreeSet;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use lab::Outcome;
use lab::control::request;
use lab::namespace::Namespace;
use lab::polling::during;
use serde_json::Value;

const INTERVAL: Duration = Duration::from_millis(250);

/// Returns the result of `work`, and a phrase for each kind of incident while it ran.
pub(super) fn during_work<T>(
    daemons: &[&Namespace],
    work: impl FnOnce() -> Outcome<T>,
) -> Outcome<(T, Vec<String>)> {
    for daemon in daemons {
        let status = status(daemon)?;
        let tunnel = tunnel(&status);
        if tunnel["kind"].is_null() || tunnel["mtu_bytes"].is_null() {
            return Err(format!("no tunnel with an MTU to watch: {status}"));
        }
    }

    let (sender, samples) = mpsc::channel();
    let poll = || {
        let statuses: Outcome<Vec<Value>> = daemons.iter().copied().map(status).collect();
        let _ = sender.send(statuses);
        thread::sleep(INTERVAL);
    };
    let result = during(poll, work)?;

    let samples: Outcome<Vec<_>> = samples.try_iter().collect();
    Ok((result, incidents(&samples?)))
}

fn status(daemon: &Namespace) -> Outcome<Value> {
    let response = daemon.within(|| request("GET", "/v1/status"))?;
    let status: Value = serde_json::from_str(&response.body).unwrap_or_default();
    if !status["connections"].is_array() {
        return Err(format!("not a status: {response:?}"));
    }
    Ok(status)
}

/// Each sample has the status of every daemon.
fn incidents(samples: &[Vec<Value>]) -> Vec<String> {
    let mut phrases = Vec::new();
    for (field, name) in [("kind", "tunnel"), ("mtu_bytes", "MTU")] {
        let neighbours = samples.windows(2);
        let changes = neighbours
            .flat_map(|pair| pair[0].iter().zip(&pair[1]))
            .filter(|(before, after)| tunnel(before)[field] != tunnel(after)[field])
            .count();
        if changes > 0 {
            phrases.push(format!("{name} changes: {changes}"));
        }
    }

    let statuses = samples.iter().flatten();
    let conditions: BTreeSet<&str> = statuses
        .flat_map(|status| elements(&status["troubles"]))
        .filter_map(|trouble| trouble["id"].as_str())
        .collect();
    phrases.extend(conditions.iter().map(|id| format!("`{id}`")));
    phrases
}

/// The tunnel of the daemon's established connection, or `null`.
fn tunnel(status: &Value) -> &Value {
    elements(&status["connections"])
        .find(|connection| connection["state"] == "established")
        .map_or(&Value::Null, |connection| &connection["tunnel"])
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn changes_are_counted_and_conditions_named_once() {
        let sample = |kind: &str, mtu_bytes: u32, troubles: Value| {
            let tunnel = json!({"kind": kind, "mtu_bytes": mtu_bytes});
            let connection = json!({"state": "established", "tunnel": tunnel});
            vec![json!({"connections": [connection], "troubles": troubles})]
        };
        let calm = sample("sleeve", 1414, json!([]));
        let lossy = sample("sleeve", 490, json!([{"id": "packet-loss"}]));
        let blocked = sample("tcp", 490, json!([{"id": "packet-loss"}]));

        assert!(incidents(&[calm.clone(), calm.clone()]).is_empty());
        assert_eq!(
            incidents(&[calm, lossy.clone(), blocked, lossy]),
            ["tunnel changes: 2", "MTU changes: 1", "`packet-loss`"]
        );
    }
}
