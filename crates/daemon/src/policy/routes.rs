//! The routes under `/v1/policy`.

use std::sync::Arc;

use api::v1::policy::{self as v1, EXPLAIN_ROUTE, STATUS_ROUTE};
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::routing::get;
use axum::{Json, Router};
use policy::explain::Side;
use policy::{Direction, LocalPod};
use serde::Deserialize;

use super::{ContainerPolicy, Policies};
use crate::base::sync::locked;
use crate::http::Refusal;

/// What enforces NetworkPolicies, and what enforces the rules of containers. A daemon has at most one of them.
type Shared = State<(Option<Arc<Policies>>, Option<Arc<ContainerPolicy>>)>;

#[derive(Deserialize)]
struct Question {
    from: String,
    to: String,
    port: Option<String>,
}

/// Returns the routes. Without either argument, they say that no policy is enforced.
pub(crate) fn routes(
    policies: Option<Arc<Policies>>,
    containers: Option<Arc<ContainerPolicy>>,
) -> Router {
    Router::new()
        .route(STATUS_ROUTE, get(status))
        .route(EXPLAIN_ROUTE, get(explain))
        .with_state((policies, containers))
}

fn enforced(State((policies, _)): Shared) -> Result<Arc<Policies>, Refusal> {
    policies.ok_or_else(|| {
        Refusal::bad("this daemon enforces no network policy: launch it with --policy for the rules of containers; 'weft kube' enforces NetworkPolicies, unless EXPECT_NPC is 0")
    })
}

async fn status(shared: Shared) -> Result<Json<v1::Status>, Refusal> {
    if let Some(containers) = &shared.1
        && let Some(status) = containers.status().await
    {
        return Ok(Json(status));
    }
    let policies = enforced(shared)?;
    let view = policies.view();
    let mut pods = Vec::from_iter(
        view.pods
            .values()
            .map(|it| pod(it, policies.settings.families)),
    );
    pods.sort_by(|a, b| a.name.cmp(&b.name));
    let own_pods_only = !locked(&policies.inbox).has_other_pods();
    let problems = view.problems.clone().into_iter();
    Ok(Json(v1::Status {
        current: policies.is_current(),
        error: view.failure(),
        allow_multicast: policies.settings.allows_multicast,
        cluster_policies: view.counts.policies,
        cluster_pods: view.counts.pods,
        own_pods_only,
        rules: view.rules,
        elements: view.elements,
        blocked: policies.counters().blocked.0.values().sum(),
        pods,
        problems: problems
            .map(|(policy, reason)| v1::Problem { policy, reason })
            .collect(),
        containers: None,
    }))
}

fn pod(pod: &LocalPod, families: wire::IpFamilies) -> v1::Pod {
    let addresses = families.addresses(&pod.interface.addresses).into_iter();
    v1::Pod {
        name: pod.name(),
        addresses: addresses.map(|it| it.address().to_string()).collect(),
        known: pod.is_known,
        exempt: pod.is_exempt,
        ingress: pod.isolation.get(&Direction::Ingress).cloned(),
        egress: pod.isolation.get(&Direction::Egress).cloned(),
        audited: pod.audited.iter().map(ToString::to_string).collect(),
    }
}

async fn explain(
    shared: Shared,
    question: Result<Query<Question>, QueryRejection>,
) -> Result<Json<v1::Explanation>, Refusal> {
    let Query(Question { from, to, port }) =
        question.map_err(|error| Refusal::bad(error.body_text()))?;
    if let Some(containers) = shared.1.as_ref().filter(|it| it.is_on) {
        return containers
            .explain([from, to], port)
            .await
            .map(Json)
            .map_err(Refusal::bad);
    }
    explanation(enforced(shared)?, [from, to], port).await
}

/// Returns what the policies say about a connection between two pods or addresses.
pub(crate) async fn explanation(
    policies: Arc<Policies>,
    [from, to]: [String; 2],
    port: Option<String>,
) -> Result<Json<v1::Explanation>, Refusal> {
    let (one, other) = tokio::join!(policies.find(&from), policies.find(&to));
    let failure = one.as_ref().and(other.as_ref()).err().cloned();
    let more = Vec::from_iter([one, other].into_iter().flatten().flatten());
    let answer = policies.turn(move |enforcer| {
        let explain = || {
            enforcer
                .compiler
                .explain_with(&more, &from, &to, port.as_deref())
        };
        enforcer.view().is_compiled.then(explain)
    });
    let answer = answer.await.ok_or_else(|| {
        Refusal::unavailable("the daemon has not received the pods and policies from the API server yet; see 'weft status'")
    });
    let is_complete = failure.is_none();
    let answer =
        answer?.map_err(|why| failure.map_or_else(|| Refusal::bad(why), Refusal::unavailable))?;
    Ok(Json(v1::Explanation {
        port: answer.port,
        allowed: answer.is_allowed,
        own_node: answer.is_own_node,
        from: end(answer.egress),
        to: end(answer.ingress),
        current: is_complete && policies.is_current(),
        ..v1::Explanation::default()
    }))
}

fn end(
    Side {
        pod,
        node,
        address,
        policies,
        is_audited,
    }: Side,
) -> v1::End {
    let findings = policies.into_iter().map(|it| v1::Finding {
        policy: it.policy,
        allows: it.allows,
        ports: it.ports,
        problem: it.problem,
    });
    v1::End {
        pod,
        node,
        address: address.to_string(),
        policies: findings.collect(),
        audit: is_audited,
        ..v1::End::default()
    }
}
