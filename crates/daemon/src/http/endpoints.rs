//! The routes under `/v1/endpoints`, for container runtimes that call the daemon.

use std::convert::Infallible;
use std::sync::Arc;

use api::v1::endpoint::{self as v1, AddRequest, Checked, Collected, GcRequest, IdRequest};
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use host::ManagedId;
use wire::ethernet::MacAddr;

use super::attach::{request, texts};
use super::error::{Answer, Body, Refusal};
use super::state::{Api, Shared};
use crate::endpoint::{
    AddressError, Change, Container, Endpoint, EndpointResult, Interface, Request, Sandbox, Target,
};

/// The most pairs of alias and address in one request. Each costs a write to the disk.
const ALIASES_MAX: usize = 64;

pub(super) fn routes() -> Router<Arc<Api>> {
    Router::new()
        .route("/v1/endpoints", get(list))
        .route("/v1/endpoints/add", post(add))
        .route("/v1/endpoints/delete", post(delete))
        .route("/v1/endpoints/check", post(check))
        .route("/v1/endpoints/gc", post(collect_garbage))
        .route("/v1/endpoints/changes", get(changes))
}

async fn add(State(app): Shared, body: Body<AddRequest>) -> Answer<v1::Endpoint> {
    let Json(body) = body?;
    let id = parse_id(&body.id)?;
    if body.aliases.len() * body.addresses.len().max(1) > ALIASES_MAX {
        return Err(Refusal::bad(format!(
            "more than {ALIASES_MAX} aliases, counting each once per address"
        )));
    }
    let request = Request {
        mac: body.mac.as_deref().map(parse_mac).transpose()?,
        multicast_route: body.multicast,
        aliases: body.aliases,
        ..request(&body.addresses, body.wait)?
    };
    let Some(netns) = body.netns else {
        if request.mac.is_some() || request.multicast_route {
            return Err(Refusal::bad(
                "mac and multicast need an interface: give netns",
            ));
        }
        return match app.endpoints.add_addresses(&id, request).await {
            Err(AddressError::NotEnabled) => Err(Refusal::bad(
                "an endpoint without an interface needs address allocation: give netns, or launch with --ipalloc-range",
            )),
            added => Ok(answer(&id, added?)),
        };
    };
    let v1::Id {
        runtime,
        network,
        container,
        interface,
    } = body.id;
    let name = body.name.unwrap_or_else(|| container.clone());
    let target = Target {
        sandbox: Sandbox::Netns(netns),
        container: Some(Container {
            runtime,
            network,
            id: container,
            name,
        }),
        interface,
        names: None,
    };
    Ok(answer(&id, app.endpoints.add(&target, request).await?))
}

async fn delete(State(app): Shared, body: Body<IdRequest>) -> Answer<v1::Endpoint> {
    let id = parse_id(&body?.id)?;
    Ok(answer(&id, app.endpoints.delete_by_id(&id).await?))
}

async fn check(State(app): Shared, body: Body<IdRequest>) -> Answer<Checked> {
    let id = parse_id(&body?.id)?;
    let checked = app.endpoints.check(&id).await?;
    let without_interface = || v1::Endpoint {
        owner: id.to_string(),
        interface: None,
        addresses: texts(&checked.allocated),
        warnings: Vec::new(),
    };
    let endpoint = checked.endpoint.map_or_else(without_interface, describe);
    Ok(Json(Checked {
        endpoint,
        problems: checked.problems,
    }))
}

async fn list(State(app): Shared) -> Answer<Vec<v1::Endpoint>> {
    let attached = app.endpoints.list().await?.into_iter().map(describe);
    let others = app.endpoints.list_without_interface().await?.into_iter();
    let others = others.map(|(owner, addresses)| v1::Endpoint {
        owner,
        interface: None,
        addresses: texts(&addresses),
        warnings: Vec::new(),
    });
    Ok(Json(attached.chain(others).collect()))
}

async fn collect_garbage(State(app): Shared, body: Body<GcRequest>) -> Answer<Collected> {
    let Json(GcRequest {
        runtime,
        network,
        keep,
    }) = body?;
    ManagedId::check_network(&runtime, &network)?;
    let keep = keep
        .iter()
        .map(|kept| ManagedId::new(&runtime, &network, &kept.container, &kept.interface));
    let keep = keep.collect::<Result<_, _>>()?;
    let collected = app
        .endpoints
        .collect_garbage(&runtime, &network, &keep)
        .await?;
    let errors = collected
        .failed
        .iter()
        .map(|(id, error)| format!("{id}: {error}"));
    Ok(Json(Collected {
        deleted: texts(&collected.deleted),
        errors: errors.collect(),
    }))
}

/// Streams one JSON object per line. The stream ends if the client falls behind; it must then subscribe and list again.
async fn changes(State(app): Shared) -> Response {
    let lines = futures_util::stream::unfold(app.endpoints.subscribe(), async |mut changes| {
        let Change { id, added, removed } = changes.recv().await.ok()?;
        let change = v1::Change {
            owner: id,
            added: texts(&added),
            removed: texts(&removed),
        };
        Some((
            Ok::<_, Infallible>(api::json::compact(&change) + "\n"),
            changes,
        ))
    });
    let kind = [(header::CONTENT_TYPE, "application/x-ndjson")];
    (kind, axum::body::Body::from_stream(lines)).into_response()
}

fn parse_id(id: &v1::Id) -> Result<ManagedId, Refusal> {
    Ok(ManagedId::new(
        &id.runtime,
        &id.network,
        &id.container,
        &id.interface,
    )?)
}

fn parse_mac(text: &str) -> Result<MacAddr, Refusal> {
    let mac = text
        .parse()
        .ok()
        .filter(|mac: &MacAddr| !mac.is_group() && mac.0 != [0; 6]);
    mac.ok_or_else(|| Refusal::bad("invalid mac: use a unicast address such as 02:00:00:00:00:01"))
}

fn answer(id: &ManagedId, result: EndpointResult) -> Json<v1::Endpoint> {
    Json(v1::Endpoint {
        owner: id.to_string(),
        interface: result.interface.map(interface),
        addresses: texts(&result.cidrs),
        warnings: result.warnings,
    })
}

fn describe(endpoint: Endpoint) -> v1::Endpoint {
    v1::Endpoint {
        owner: endpoint.tag.ident().to_owned(),
        addresses: texts(&endpoint.addresses),
        interface: Some(interface(endpoint.interface)),
        warnings: Vec::new(),
    }
}

fn interface(interface: Interface) -> v1::Interface {
    v1::Interface {
        name: interface.name,
        host_name: interface.host_name,
        mac: interface.mac.to_string(),
        mtu_bytes: interface.mtu_bytes,
        routes: texts(&interface.routes),
    }
}
