//! The texts of `weft status policy` and `weft policy explain`.

use api::v1::policy::{End, Explanation, Finding, Pod, Status};

use crate::policy_containers;
use crate::table::table;

/// Formats the summary of a node, and its pods as a table whose lines have at most `width_max` characters.
pub fn status(status: &Status, width_max: usize) -> String {
    if let Some(containers) = &status.containers {
        return policy_containers::status(status, containers, width_max);
    }
    let state = match (&status.error, status.current) {
        (Some(error), _) => format!("failing: {error}"),
        (None, true) => "enforcing".to_owned(),
        (None, false) => "enforcing the last known state; waiting for the API server".to_owned(),
    };
    let isolated = status
        .pods
        .iter()
        .filter(|pod| pod.ingress.is_some() || pod.egress.is_some());
    let multicast = if status.allow_multicast {
        "passes all policies, because of --allow-mcast"
    } else {
        "blocked for isolated pods; --allow-mcast lets it pass"
    };

    let everywhere =
        (!status.own_pods_only).then(|| format!("{} in the cluster, ", status.cluster_pods));
    let mut lines = vec![
        format!("      Status: {state}"),
        format!("    Policies: {} in the cluster", status.cluster_policies),
        format!(
            "        Pods: {}{} on this node, {} of those isolated",
            everywhere.unwrap_or_default(),
            status.pods.len(),
            isolated.count()
        ),
        format!(
            "       Rules: {}, with {} set elements",
            status.rules, status.elements
        ),
        format!("   Multicast: {multicast}"),
        format!("     Blocked: {} connection attempts", status.blocked),
    ];
    if !status.current && status.cluster_pods == 0 && status.cluster_policies == 0 {
        let pods = status.pods.len();
        // This replaces the lines about policies, pods and rules.
        lines.splice(1..4, [format!("        Pods: {pods} on this node; the cluster's pods and policies are not known yet")]);
    }

    let problems = status.problems.iter();
    lines.extend(problems.map(|problem| {
        format!(
            "Not enforced: {} allows nothing: {}",
            problem.policy, problem.reason
        )
    }));

    let summary = lines.join("\n");
    if status.pods.is_empty() {
        return format!("{summary}\n");
    }
    let pods = table(
        &["POD", "ADDRESS", "INGRESS", "EGRESS", "NOTE"],
        status.pods.iter().map(row),
        width_max,
    );
    format!("{summary}\n\n{pods}")
}

fn row(pod: &Pod) -> Vec<String> {
    let isolation = |policies: &Option<Vec<String>>| match policies {
        None => "open".to_owned(),
        Some(_) if !pod.known => "closed".to_owned(),
        // A pod's policies are in its own namespace.
        Some(policies) => Vec::from_iter(
            policies
                .iter()
                .filter_map(|policy| policy.rsplit('/').next()),
        )
        .join(","),
    };

    let mut notes = Vec::new();
    if !pod.known {
        notes.push("not in the API".to_owned());
    } else if pod.exempt {
        notes.push("exempt".to_owned());
    }
    notes.extend(
        pod.audited
            .iter()
            .map(|direction| format!("{direction} audited")),
    );

    vec![
        pod.name.clone(),
        pod.addresses.join(","),
        isolation(&pod.ingress),
        isolation(&pod.egress),
        notes.join(", "),
    ]
}

/// Formats the verdict on a connection, and what the policies of each end say.
pub fn explanation(explanation: &Explanation) -> String {
    let Explanation {
        port,
        allowed,
        own_node,
        from,
        to,
        current,
        ..
    } = explanation;
    let name = |end: &End| match (end.pod.as_ref().or(end.container.as_ref()), &end.node) {
        (Some(pod), _) => format!("{pod} ({})", end.address),
        (None, Some(node)) => format!("node {node} ({})", end.address),
        (None, None) => end.address.clone(),
    };
    let verdict = match (port, allowed) {
        (Some(port), true) => format!(", port {port}: allowed"),
        (Some(port), false) => format!(", port {port}: blocked"),
        (None, true) => ": allowed on at least one port".to_owned(),
        (None, false) => ": blocked on all ports".to_owned(),
    };

    let mut lines = vec![format!("{} -> {}{verdict}", name(from), name(to))];
    if explanation.of_containers {
        lines.extend(policy_containers::reasons(explanation));
        return lines.join("\n") + "\n";
    }

    if from.address == to.address {
        lines.push("  no policy keeps a pod from reaching itself".to_owned());
    } else if *own_node {
        lines.push("  no policy separates a pod from its own node".to_owned());
    } else {
        lines.extend(side("egress", from));
        lines.extend(side("ingress", to));
    }

    if !allowed
        && [from, to]
            .iter()
            .any(|end| end.pod.is_none() && end.node.is_none())
    {
        lines.push("This does not hold for an address of the pod's own node, which is always allowed. For a Service, ask about its pods.".to_owned());
    }
    if !current {
        lines.push(
            "This answer may be outdated: the daemon cannot reach the API server.".to_owned(),
        );
    }
    lines.join("\n") + "\n"
}

/// Returns the lines that say what the policies of one end do in this direction.
fn side(direction: &str, end: &End) -> Vec<String> {
    let Some(pod) = &end.pod else {
        return vec![format!(
            "  {direction}: open, because {} is not a pod",
            end.address
        )];
    };
    if end.policies.is_empty() {
        return vec![format!(
            "  {direction}: open, because no policy isolates {pod}"
        )];
    }

    let is_allowed = end.policies.iter().any(|finding| finding.allows);
    let shown = end
        .policies
        .iter()
        .filter(|finding| finding.allows == is_allowed);
    let head = if is_allowed {
        "allowed".to_owned()
    } else if end.audit {
        format!("would be blocked, but passes, because the policies that isolate {pod} are audited")
    } else {
        format!("blocked, because no policy that isolates {pod} allows it")
    };
    [format!("  {direction}: {head}")]
        .into_iter()
        .chain(shown.map(finding))
        .collect()
}

fn finding(
    Finding {
        policy,
        allows,
        ports,
        problem,
    }: &Finding,
) -> String {
    let what = match (problem, allows) {
        (Some(why), _) => format!("is not enforced and allows nothing: {why}"),
        (None, true) => format!("allows {}", ports.join(", ")),
        (None, false) if ports.is_empty() => "has no rule for this peer".to_owned(),
        (None, false) => format!("allows only {}", ports.join(", ")),
    };
    format!("    {policy} {what}")
}
