//! The steps before the network: a published port, and the tunnel of a WireGuard client.

use api::v1::access::{Client, Publication};
use api::v1::explain::{Explanation, Request, Step, Verdict};
use api::v1::policy;

use crate::ping::duration;

/// WireGuard renews a session in use every two minutes, and drops it after three.
const SESSION_SECS_MAX: u64 = 180;

fn step(kind: &str, at: &str, result: Verdict, detail: String) -> Step {
    Step {
        back: false,
        kind: kind.to_owned(),
        at: at.to_owned(),
        result,
        detail,
        guess: None,
    }
}

/// Returns the explanation for a port that leads nowhere.
pub fn unserved(client: &str, own: &Publication) -> Explanation {
    let port = own.port.to_string();
    let detail = format!(
        "it should lead to {}, but {}",
        own.service,
        own.problems.join("; ")
    );
    Explanation {
        from: client.to_owned(),
        to: own.service.name.clone(),
        port: Some(own.port.port),
        result: Verdict::Stopped,
        summary: format!("Stopped at the port {port}: it leads to no container."),
        steps: vec![step("port", &port, Verdict::Stopped, detail)],
    }
}

/// Completes the `path` from the host to one of a port's containers. The host's probes stand for the client's packets, but
/// ingress rules tell the two apart, so `rules` has their verdict on the client.
pub fn through_port(
    client: &str,
    own: &Publication,
    mut path: Explanation,
    rules: Option<&policy::Explanation>,
) -> Explanation {
    let count = own.containers.iter().filter(|one| one.is_ipv4()).count();
    let detail = format!(
        "it leads to {}; this is one of its {count} containers",
        own.service
    );
    let detail = if count > 1 {
        detail
    } else {
        format!("it leads to {}", own.service)
    };
    let mut first = step("port", &own.port.to_string(), Verdict::Passed, detail);
    first.guess = own.problems.first().cloned();
    path.steps.insert(0, first);
    path.from = client.to_owned();

    let is_ingress = |step: &Step| step.kind == "policy" && step.at == path.to;
    let Some((rules, index)) = rules.zip(path.steps.iter().position(is_ingress)) else {
        return path;
    };
    let step = &mut path.steps[index];
    if step.result == Verdict::NotReached {
        return path;
    }
    let side = crate::policy_containers::side(&rules.to);
    step.detail = format!("for {client}, ingress is {side}");

    if !rules.allowed && !rules.to.audit {
        step.result = Verdict::Stopped;
        for later in &mut path.steps[index + 1..] {
            (later.result, later.guess) = (Verdict::NotReached, None);
        }
        path.result = Verdict::Stopped;
        path.summary = format!("Stopped at {}: its rules do not admit {client}.", path.to);
    } else if step.result == Verdict::Stopped {
        step.result = Verdict::Passed;
        path.result = Verdict::Unknown;
        path.summary = format!(
            "The rules of {} admit {client}, but not this host's probes, so the steps after them were not tried.",
            path.to
        );
    }
    path
}

/// Returns the explanation for a client that is in no network.
pub fn cut_off(client: &Client, request: &Request) -> Explanation {
    let detail = client.problems.join("; ");
    Explanation {
        from: client.name.clone(),
        to: request.to.clone(),
        port: request.port,
        result: Verdict::Stopped,
        summary: format!("Stopped at {}: it is in none of its networks.", client.name),
        steps: vec![step("client", &client.name, Verdict::Stopped, detail)],
    }
}

/// Puts a client's tunnel before the `path` from its address in the network.
pub fn from_client(client: &Client, mut path: Explanation) -> Explanation {
    let (result, detail) = match client.handshake_secs {
        Some(secs @ ..=SESSION_SECS_MAX) => (
            Verdict::Passed,
            format!("its last handshake was {} ago", duration(secs)),
        ),
        Some(secs) => (
            Verdict::Unknown,
            format!("it has been silent for {}", duration(secs)),
        ),
        None => (
            Verdict::Unknown,
            "it has not connected since the daemon started".to_owned(),
        ),
    };
    let mut first = step("client", &client.name, result, detail);
    if result == Verdict::Unknown {
        first.guess = Some(
            "its tunnel is off, or a firewall drops the UDP port of this host's clients".to_owned(),
        );
        if path.result == Verdict::Passed {
            path.result = Verdict::Unknown;
            path.summary = format!(
                "The path works from this host on, but {} is not connected.",
                client.name
            );
        }
    }
    if !client.problems.is_empty() {
        first.guess = Some(client.problems.join("; "));
    }

    // The advice for containers does not apply, and the hub's filter is the only one that a client's packets pass there.
    let stopped = path
        .steps
        .iter_mut()
        .find(|step| step.result == Verdict::Stopped);
    if let Some(step) = stopped.filter(|step| ["network", "send"].contains(&step.kind.as_str())) {
        let networks = client.networks.join(", ");
        step.detail = format!(
            "{} reaches only containers that have a name on {networks}",
            client.name
        );
        step.guess = None;
        path.summary = format!(
            "Stopped at {}: {} is out of its reach.",
            client.name, path.to
        );
    }
    path.steps.insert(0, first);
    path
}
