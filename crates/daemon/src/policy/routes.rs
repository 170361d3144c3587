//! The routes under `/v1/policy`.

use std::net::IpAddr;
use std::sync::Arc;

use api::v1::policy::{self as v1, EXPLAIN_ROUTE, STATUS_ROUTE};
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::routing::get;
use axum::{Json, Router};
use serde::Deserialize;

use super::{ContainerPolicy, Policies, explanation, pods};
use crate::http::Refusal;

/// What enforces NetworkPolicies, and what enforces the rules of containers. A daemon has at most one of them.
type Shared = State<(Option<Arc<Policies>>, Option<Arc<ContainerPolicy>>)>;

/// The query parameters of the status route.
#[derive(Deserialize)]
struct Selection {
    address: Option<IpAddr>,
}

/// The query parameters of the explain route.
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

/// Returns the enforcer of NetworkPolicies, or the error that says that this daemon has none.
fn enforced(State((policies, _)): Shared) -> Result<Arc<Policies>, Refusal> {
    policies.ok_or_else(|| {
        Refusal::bad("this daemon enforces no network policy: launch it with --policy for the rules of containers; 'weft kube' enforces NetworkPolicies, unless EXPECT_NPC is 0")
    })
}

async fn status(
    shared: Shared,
    selection: Result<Query<Selection>, QueryRejection>,
) -> Result<Json<v1::Status>, Refusal> {
    let Query(Selection { address }) =
        selection.map_err(|error| Refusal::bad(error.body_text()))?;
    if let Some(containers) = &shared.1
        && let Some(status) = containers.status(address).await
    {
        return Ok(Json(status));
    }
    Ok(Json(pods::status(&*enforced(shared)?)))
}

async fn explain(
    shared: Shared,
    question: Result<Query<Question>, QueryRejection>,
) -> Result<Json<v1::Explanation>, Refusal> {
    let Query(Question { from, to, port }) =
        question.map_err(|error| Refusal::bad(error.body_text()))?;
    if let Some(containers) = shared.1.as_ref().filter(|policy| policy.is_on) {
        return containers
            .explain([from, to], port)
            .await
            .map(Json)
            .map_err(Refusal::bad);
    }
    explanation(enforced(shared)?, [from, to], port).await
}
