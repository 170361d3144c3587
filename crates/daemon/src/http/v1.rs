//! Weft's JSON routes for status and diagnostics.

use std::sync::Arc;

use api::ping::{Ping, PingRequest};
use api::v1::access::{Access, Change};
use api::v1::explain::{Explanation, Ports, PortsRequest, Request};
use api::v1::hosts::{Acknowledge, Acknowledged, Host, Options};
use api::v1::{PassphraseFound, PassphraseProof, Pulse, Rotation};
use api::verification::Verification;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use platform::{clock, task};

use super::error::{Answer, Body, Refusal};
use super::state::{Api, Shared};
use crate::diagnostics::explain::{self, ExplainError};
use crate::diagnostics::ping::ProbeServices;
use crate::status::conditions::why_addresses_wait;

/// Returns the routes, relative to `/v1`.
pub(super) fn routes() -> Router<Arc<Api>> {
    Router::new()
        .route("/status", get(status))
        .route("/pulse", get(pulse))
        .route(
            "/settings",
            get(async |State(app): Shared| Json(app.settings.clone())),
        )
        .route(
            "/access",
            get(async |State(app): Shared| Json(app.access.describe().await)).post(change_access),
        )
        .route("/hosts", get(hosts))
        .route("/containers", get(containers))
        .route("/flows", get(flows))
        .route("/acknowledge", post(acknowledge))
        .route("/ping", post(ping))
        .route("/explain", post(explain))
        .route("/probe-ports", post(probe_ports))
        .route("/rotate-keys", post(rotate_keys))
        .route("/renew-connections", post(renew_connections))
        .route("/verify-encryption", post(verify_encryption))
        .route("/passphrase", get(compare_passphrase))
        .route(
            "/passphrase-files",
            get(async |State(app): Shared| Json(app.passphrase_files.clone())),
        )
}

async fn status(State(app): Shared) -> Result<Response, Refusal> {
    // The JSON of a large network has megabytes, so it is not written on a thread of the runtime.
    let response = app
        .status
        .full(|status| Json(crate::status::v1::status(&status)).into_response());
    response.await.map_err(|error| Refusal::stopping(&error))
}

/// The liveness probe: responds only if the node does.
async fn pulse(State(app): Shared) -> Answer<Pulse> {
    let snapshot = app.driver.snapshot().await;
    let snapshot = snapshot.map_err(|error| Refusal::stopping(&error))?;
    let status = task::run_blocking(move || snapshot.own_status(clock::now())).await;
    Ok(Json(Pulse {
        addresses: why_addresses_wait(&status),
    }))
}

async fn change_access(State(app): Shared, body: Body<Change>) -> Answer<Access> {
    let changed = app.access.change(body?.0).await;
    changed.map_err(|error| Refusal::bad(format!("{error:#}")))?;
    Ok(Json(app.access.describe().await))
}

async fn hosts(State(app): Shared, Query(options): Query<Options>) -> Answer<Vec<Host>> {
    let hosts = crate::diagnostics::hosts::hosts(&app.peers, options).await;
    hosts.map(Json).map_err(|error| Refusal::stopping(&error))
}

async fn containers(State(app): Shared) -> Result<Response, Refusal> {
    let hosts = crate::directory::exchange::gather(&app.peers.directory).await;
    let hosts = hosts.map_err(|error| Refusal::stopping(&error))?;
    Ok(task::run_blocking(move || Json(hosts).into_response()).await)
}

async fn flows(
    State(app): Shared,
    options: Result<Query<api::v1::flows::Options>, QueryRejection>,
) -> Result<Response, Refusal> {
    let Query(options) = options.map_err(|error| Refusal::bad(error.body_text()))?;
    let flows = crate::diagnostics::flows::gather(&app.peers, options).await;
    let flows = flows.map_err(|error| Refusal::stopping(&error))?;
    Ok(task::run_blocking(move || Json(flows).into_response()).await)
}

async fn acknowledge(State(app): Shared, body: Body<Acknowledge>) -> Answer<Acknowledged> {
    let matched = app.status.acknowledge(body?.0).await;
    let matched = matched.map_err(|error| Refusal::stopping(&error))?;
    let matched = matched.map_err(|error| Refusal::bad(error.to_string()))?;
    Ok(Json(Acknowledged {
        troubles: matched.iter().map(crate::status::v1::trouble).collect(),
    }))
}

async fn rotate_keys(State(app): Shared) -> Answer<Rotation> {
    let rotation = super::rotation::rotate(&app.driver, &app.plane).await;
    rotation
        .map(Json)
        .map_err(|error| Refusal::stopping(&error))
}

async fn renew_connections(State(app): Shared) -> Answer<Vec<String>> {
    let peers = app.driver.ask(node::RenewConnections).await;
    let peers = peers.map_err(|error| Refusal::stopping(&error))?;
    Ok(Json(peers.iter().map(ToString::to_string).collect()))
}

async fn verify_encryption(State(app): Shared) -> Answer<Verification> {
    let snapshot = app.driver.snapshot().await;
    let snapshot = snapshot.map_err(|error| Refusal::stopping(&error))?;
    let verify = move || {
        let node = snapshot.status(clock::now());
        crate::diagnostics::verification::verify(&node, &app.plane, &app.bridge)
    };
    task::run_blocking(verify).await.map(Json).map_err(|error| {
        let error = format!("sending and capturing marked frames: {error}");
        Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, error)
    })
}

async fn ping(State(app): Shared, body: Body<PingRequest>) -> Answer<Ping> {
    let Json(request) = body?;
    Ok(Json(services(&app).ping(&request.target).await?))
}

async fn explain(State(app): Shared, body: Body<Request>) -> Answer<Explanation> {
    let Json(request) = body?;
    let access = app.access.current();
    match explain::explain(&app.peers, &services(&app), &access, &request).await {
        Ok(explanation) => Ok(Json(explanation)),
        Err(ExplainError::Stopped(error)) => Err(Refusal::stopping(&error)),
        Err(
            error @ (ExplainError::Unknown(_)
            | ExplainError::NotAttached(..)
            | ExplainError::NotRunning(..)
            | ExplainError::NotPublished(_)
            | ExplainError::NoClient(_)
            | ExplainError::OptionsWithPort
            | ExplainError::Same(_)
            | ExplainError::NoIpv6
            | ExplainError::Ipv4Only(_)
            | ExplainError::OutsidePrefix(..)),
        ) => Err(Refusal::bad(error.to_string())),
    }
}

async fn probe_ports(State(app): Shared, body: Body<PortsRequest>) -> Answer<Ports> {
    let arrived = explain::probe_ports(&app.peers, body?.address).await;
    Ok(Json(Ports { arrived }))
}

fn services(app: &Api) -> ProbeServices<'_> {
    ProbeServices {
        driver: &app.driver,
        plane: &app.plane,
        bridge: &app.bridge,
        endpoints: &app.endpoints,
        records: app.status.records(),
    }
}

async fn compare_passphrase(
    State(app): Shared,
    Query(request): Query<PassphraseProof>,
) -> Json<PassphraseFound> {
    let proof = app.password.as_ref().map(|ours| ours.proof(&request.salt));
    let is_right = proof.is_none_or(|proof| proof == request.proof);
    Json(PassphraseFound { is_right })
}
