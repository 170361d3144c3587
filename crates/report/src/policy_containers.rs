//! The texts of `weft status policy` and `weft policy explain` on a host that enforces the rules of containers.

use api::v1::policy::{Container, End, Explanation, Status};

use crate::table::table;

/// Formats the summary of a host, and its containers as a table whose lines have at most `width_max` characters.
pub(crate) fn status(status: &Status, containers: &[Container], width_max: usize) -> String {
    let state = match &status.error {
        Some(error) => format!("failing: {error}"),
        None => "enforcing".to_owned(),
    };
    let isolated = containers
        .iter()
        .filter(|container| container.ingress.is_some() || container.egress.is_some());
    let summary = [
        format!("    Status: {state}\n"),
        format!(
            "Containers: {} on this host, {} of those with rules\n",
            containers.len(),
            isolated.count()
        ),
        format!(
            "  nftables: {} rules, with {} set elements\n",
            status.rules, status.elements
        ),
        format!("   Blocked: {} connection attempts\n", status.blocked),
    ];
    if containers.is_empty() {
        return summary.concat();
    }

    let head = [
        "CONTAINER",
        "ADDRESS",
        "INGRESS",
        "EGRESS",
        "PUBLISHED",
        "NOTE",
    ];
    format!(
        "{}\n{}",
        summary.concat(),
        table(&head, containers.iter().map(row), width_max)
    )
}

fn row(container: &Container) -> Vec<String> {
    let rules = |rules: &Option<Vec<String>>| match rules {
        None => "open".to_owned(),
        Some(rules) if rules.is_empty() => "none".to_owned(),
        Some(rules) => rules.join(" "),
    };
    let within_network =
        |direction: &str, own: &Option<Vec<String>>, of_network: &Option<Vec<String>>| {
            of_network.as_ref()?;
            Some(if own == of_network {
                format!("{direction} from its network")
            } else {
                format!("{direction} within its network's {}", rules(of_network))
            })
        };

    let notes = [
        container
            .bypasses
            .first()
            .map(|bypass| format!("bypassed by {bypass}")),
        within_network("ingress", &container.ingress, &container.network_ingress),
        within_network("egress", &container.egress, &container.network_egress),
        container.audit.then(|| "audit".to_owned()),
        container.unbound.then(|| "unbound".to_owned()),
        (container.learned > 0).then(|| format!("{} learned", container.learned)),
    ];
    vec![
        container.name.clone(),
        container.addresses.join(","),
        rules(&container.ingress),
        rules(&container.egress),
        container.ports.join(" "),
        Vec::from_iter(notes.into_iter().flatten()).join(", "),
    ]
}

/// Returns the lines that say what the rules of each end do.
pub(crate) fn reasons(explanation: &Explanation) -> Vec<String> {
    let Explanation {
        from,
        to,
        own_node,
        notes,
        ..
    } = explanation;
    let lines = if from.address == to.address {
        vec!["  no rule keeps a container from reaching itself".to_owned()]
    } else if *own_node {
        vec!["  no rule keeps a host from reaching its own containers".to_owned()]
    } else {
        vec![
            format!("  egress: {}", side(from)),
            format!("  ingress: {}", side(to)),
        ]
    };
    lines.into_iter().chain(notes.iter().cloned()).collect()
}

/// Says what the rules of one end do.
pub(crate) fn side(end: &End) -> String {
    let Some(name) = &end.container else {
        return format!(
            "open, because {} is not a container with rules",
            end.address
        );
    };
    let Some(finding) = end.policies.first() else {
        return format!("open, because {name} has no rules in this direction");
    };

    let rules = &finding.policy;
    let matching = finding.ports.join(" ");
    let verdict = if end.audit {
        "allowed and logged, because of weft.audit"
    } else {
        "blocked"
    };
    if finding.allows {
        format!("allowed by {matching}; {name} has {rules}")
    } else if let Some(problem) = &finding.problem {
        format!("{verdict}: {name} has {rules}, but {problem}")
    } else if matching.is_empty() {
        format!("{verdict}: {name} has {rules}, and no rule names this peer")
    } else {
        format!("{verdict}: {name} has {rules}, and allows this peer only as {matching}")
    }
}
