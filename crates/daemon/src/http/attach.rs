//! The routes behind `attach`, `attach-bridge`, `detach`, `claim`, `expose`, `hide` and `ps`.

use std::sync::Arc;
use std::time::Duration;

use api::v1::{
    self, Addresses, AttachBridge, AttachRequest, Attachment, ClaimRequest, DetachRequest,
    ExposeRequest, HideRequest,
};
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use host::{EndpointId, IfaliasTag};
use ipam::WaitPolicy;
use platform::http::text::failure;
use wire::{Cidr, IpFamilies};

use super::error::{Answer, Body, Refusal};
use super::state::{Api, Shared};
use crate::endpoint::{
    ADDRESSES_MAX, AddressError, Confinement, Endpoint, EndpointResult, Endpoints, Request,
    Sandbox, Target, TargetError, Wanted,
};
use crate::host::Exposure;

/// How many characters of a container id are shown.
const SHORT_ID_CHARS: usize = 12;
/// How long `ps` waits for the runtimes to name their containers.
const NAMES_TIME_MAX: Duration = Duration::from_secs(2);

pub(super) fn routes() -> Router<Arc<Api>> {
    Router::new()
        .route("/v1/ps", get(ps))
        .route("/v1/attach", post(attach))
        .route("/v1/attach-bridge", post(attach_bridge))
        .route("/v1/detach", post(detach))
        .route("/v1/claim", post(claim))
        .route("/v1/expose", post(expose))
        .route("/v1/hide", post(hide))
        .route("/expose/{ip}/{len}", post(expose_allocated))
}

/// Finds the sandbox that a request names. `interface` is `ethwe` if absent.
pub(super) async fn locate(
    app: &Api,
    target: &v1::Target,
    interface: Option<String>,
) -> Result<Target, TargetError> {
    let mut target = match target {
        v1::Target::Container(container) => app.endpoints.locate(container).await?,
        v1::Target::Netns(path) => Target::bare(Sandbox::Netns(path.clone())),
        v1::Target::Pid(pid) => Target::bare(Sandbox::Process(*pid)),
    };
    target.interface = interface.unwrap_or(target.interface);
    Ok(target)
}

async fn attach(State(app): Shared, body: Body<AttachRequest>) -> Answer<Addresses> {
    let Json(body) = body?;
    let request = Request {
        multicast_route: body.multicast,
        register_hostname: !body.without_dns,
        confinement: Confinement {
            keys: body.policy,
            ..Confinement::default()
        },
        ..request(&app, &body.addresses, body.wait)?
    };

    if let Some(entries) = &body.hosts {
        check_hosts(&body.target, entries)?;
    }

    let target = locate(&app, &body.target, body.interface).await?;
    let mut added = app.endpoints.add(&target, request).await?;
    if let Some(entries) = body.hosts {
        let written = app.endpoints.write_hosts(&target, entries).await;
        if let Err(error) = written {
            added.warnings.push(error.to_string());
        }
    }

    Ok(answer(added))
}

fn check_hosts(target: &v1::Target, entries: &[String]) -> Result<(), Refusal> {
    if !matches!(target, v1::Target::Container(_)) {
        return Err(Refusal::bad(
            "--rewrite-hosts and --add-host need a Docker container, not --netns or --pid",
        ));
    }
    match entries.iter().find(|entry| !docker::hosts::is_entry(entry)) {
        Some(entry) => Err(Refusal::bad(format!(
            "invalid --add-host {entry:?}: use NAME:ADDRESS, such as db:10.32.0.9"
        ))),
        None => Ok(()),
    }
}

async fn attach_bridge(State(app): Shared, body: Body<AttachBridge>) -> Answer<AttachBridge> {
    let body = body?;
    app.endpoints.attach_bridge(body.bridge.clone()).await?;
    Ok(body)
}

async fn detach(State(app): Shared, body: Body<DetachRequest>) -> Answer<Addresses> {
    let Json(body) = body?;
    let addresses = parse_addresses(&app, &body.addresses)?;
    let target = locate(&app, &body.target, body.interface).await?;
    Ok(answer(app.endpoints.delete(&target, addresses).await?))
}

async fn claim(State(app): Shared, body: Body<ClaimRequest>) -> Answer<Addresses> {
    let Json(body) = body?;
    let Request {
        addresses, wait, ..
    } = request(&app, &body.addresses, body.wait)?;
    if !addresses
        .iter()
        .all(|wanted| matches!(wanted, Wanted::Exactly(_)))
    {
        return Err(Refusal::bad(
            "only addresses such as 10.32.1.5/12 can be claimed",
        ));
    }
    if !app.endpoints.is_allocating().await? {
        return Err(AddressError::NotEnabled.into());
    }

    let target = locate(&app, &body.target, None).await?;
    Ok(answer(app.endpoints.claim(&target, addresses, wait).await?))
}

async fn expose(State(app): Shared, body: Body<ExposeRequest>) -> Answer<Addresses> {
    let Json(body) = body?;
    let request = Request {
        aliases: Vec::from_iter(body.hostname),
        ..request(&app, &body.addresses, body.wait)?
    };

    let exposure = Exposure {
        masquerade: body.masquerade,
        is_open: Some(body.open),
    };
    let exposed = app.endpoints.expose_as(request, exposure).await?;
    let families = app
        .endpoints
        .families()
        .bridge_prefix()
        .map_or(IpFamilies::Ipv4, IpFamilies::DualStack);
    Ok(Json(Addresses {
        addresses: texts(&families.addresses(&exposed.cidrs)),
        warnings: exposed.warnings,
    }))
}

async fn hide(State(app): Shared, body: Body<HideRequest>) -> Answer<Addresses> {
    let Json(body) = body?;
    Ok(answer(
        app.endpoints
            .hide(parse_addresses(&app, &body.addresses)?)
            .await?,
    ))
}

/// Weave Net's route, for an address that the client has allocated.
async fn expose_allocated(
    State(app): Shared,
    Path((ip, len)): Path<(String, String)>,
    Query(query): Query<Vec<(String, String)>>,
) -> Response {
    let text_form = format!("{ip}/{len}");
    let Ok(cidr) = text_form.parse::<Cidr>() else {
        let error = format!("unable to parse ip addr: invalid CIDR address: {text_form}");
        return failure(400, &error);
    };

    let mut skip_nat = false;
    if let Some((_, value)) = query.iter().find(|(name, _)| name == "skipNAT") {
        skip_nat = match value.as_str() {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => true,
            "0" | "f" | "F" | "false" | "FALSE" | "False" => false,
            _ => {
                let error = format!(
                    "unable to parse skipNAT option: strconv.ParseBool: parsing {value:?}: invalid syntax"
                );
                return failure(400, &error);
            }
        };
    }

    let exposure = Exposure {
        masquerade: !skip_nat,
        is_open: Some(true),
    };
    match app.endpoints.expose_allocated(cidr, exposure).await {
        Ok(addresses) => {
            tracing::info!(%addresses, "exposed");
            StatusCode::NO_CONTENT.into_response()
        }
        Err(error) => failure(500, &format!("unable to expose: {error}")),
    }
}

/// Lists all endpoints, or those named by the repeatable parameters `container`, `netns` and `pid`.
///
/// A target that is not attached gives an entry without a MAC address, and an unknown one an error. With `names`, the
/// runtimes are asked for the names of containers on Docker networks.
async fn ps(
    State(app): Shared,
    Query(mut query): Query<Vec<(String, String)>>,
) -> Answer<Vec<Attachment>> {
    let wants_names = query.extract_if(.., |(kind, _)| kind == "names").count() > 0;
    let mut wanted = Vec::new();
    let mut list_expose = query.is_empty();
    for (kind, value) in &query {
        if EndpointId::parse(value) == EndpointId::Bridge {
            list_expose = true;
            continue;
        }
        let netns_id = match locate(&app, &ps_target(kind, value)?, None).await {
            Ok(target) => Endpoints::netns_id(target.sandbox).await?,
            Err(TargetError::NotRunning(_)) => None,
            Err(error) => return Err(error.into()),
        };
        wanted.push((value.clone(), netns_id));
    }

    let mut listed = Vec::new();
    if list_expose {
        let (mac, addresses) = app.endpoints.bridge().await?;
        listed.push(Attachment {
            id: EndpointId::Bridge.to_string(),
            name: None,
            mac: mac.unwrap_or_default(),
            addresses: texts(&addresses),
        });
    }

    let endpoints = app.endpoints.list().await?;
    if query.is_empty() {
        listed.extend(endpoints.iter().map(|endpoint| entry(endpoint, None)));
    }
    for (text, netns_id) in wanted {
        let found = netns_id.and_then(|id| {
            endpoints
                .iter()
                .find(|endpoint| endpoint.netns_id == Some(id))
        });
        listed.push(match found {
            Some(endpoint) => entry(endpoint, Some(&text)),
            None => Attachment {
                id: text,
                name: None,
                mac: String::new(),
                addresses: Vec::new(),
            },
        });
    }

    if wants_names {
        // The list matters more than the names.
        let _ =
            tokio::time::timeout(NAMES_TIME_MAX, add_names(&app, &endpoints, &mut listed)).await;
    }
    Ok(Json(listed))
}

fn ps_target(kind: &str, value: &str) -> Result<v1::Target, Refusal> {
    match kind {
        "container" => Ok(v1::Target::Container(value.to_owned())),
        "netns" => Ok(v1::Target::Netns(value.to_owned())),
        "pid" => value
            .parse()
            .map(v1::Target::Pid)
            .map_err(|_| Refusal::bad(format!("invalid process id {value:?}"))),
        _ => Err(Refusal::bad(format!("unknown parameter {kind:?}"))),
    }
}

async fn add_names(app: &Api, endpoints: &[Endpoint], listed: &mut [Attachment]) {
    for endpoint in endpoints
        .iter()
        .filter(|endpoint| is_libnetwork(&endpoint.tag))
    {
        let mac = endpoint.interface.mac.to_string();
        if let Some(entry) = listed.iter_mut().find(|entry| entry.mac == mac) {
            entry.name = app.endpoints.name_of(endpoint.tag.called()).await;
        }
    }
}

/// Returns whether an endpoint is on a Docker network. Its tag then has the container's id in place of a name.
fn is_libnetwork(tag: &IfaliasTag) -> bool {
    tag.id().is_libnetwork()
}

/// Describes an endpoint under its own name, or under the one that was `asked` for.
fn entry(endpoint: &Endpoint, asked: Option<&str>) -> Attachment {
    let tag = &endpoint.tag;
    let has_name = tag.is_container() && !is_libnetwork(tag);
    let id = asked.unwrap_or_else(|| if has_name { tag.ident() } else { tag.called() });
    Attachment {
        id: if tag.is_container() {
            id.chars().take(SHORT_ID_CHARS).collect()
        } else {
            id.to_owned()
        },
        name: has_name.then(|| tag.called().to_owned()),
        mac: endpoint.interface.mac.to_string(),
        addresses: texts(&endpoint.addresses),
    }
}

/// Returns a request for these addresses, or for any in the default subnet if there are none.
pub(super) fn request(app: &Api, addresses: &[String], wait: bool) -> Result<Request, Refusal> {
    let mut addresses = parse_addresses(app, addresses)?;
    if addresses.is_empty() {
        addresses.push(Wanted::In(None));
    }
    Ok(Request::new(
        addresses,
        if wait {
            WaitPolicy::Forever
        } else {
            WaitPolicy::Short
        },
    ))
}

fn parse_addresses(app: &Api, texts: &[String]) -> Result<Vec<Wanted>, Refusal> {
    if texts.len() > ADDRESSES_MAX {
        return Err(Refusal::bad(format!("more than {ADDRESSES_MAX} addresses")));
    }
    let prefix = app.endpoints.families().configured.prefix();
    let mut parsed = Vec::new();
    for text in texts {
        let wanted =
            Wanted::parse(text, prefix).map_err(|error| Refusal::bad(error.to_string()))?;
        // An address may be named in both families.
        if prefix.is_none() || !parsed.contains(&wanted) {
            parsed.push(wanted);
        }
    }
    Ok(parsed)
}

fn answer(result: EndpointResult) -> Json<Addresses> {
    Json(Addresses {
        addresses: texts(&result.addresses()),
        warnings: result.warnings,
    })
}

pub(super) fn texts(values: &[impl ToString]) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}
