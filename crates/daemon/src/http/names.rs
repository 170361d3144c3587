//! The DNS routes: Weave Net's (docs/protocol/dns.md 7), and Weft's own, which take a container or a namespace.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use api::v1::{NameRequest, NameServer, Names};
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use axum::{Json, Router};
use dns_server::Dns;
use host::EndpointId;
use names::{AddName, Hostname, RegistryEntry, RemoveNames};
use node::Register;
use platform::http::text::{failure, form, not_found, text};
use serde::Serialize;
use wire::Cidr;

use super::attach::locate;
use super::error::{Answer, Body, Refusal};
use super::state::{Api, Shared};
use crate::cluster::driver::Stopped;
use crate::cluster::given_names::EXTERN;
use crate::endpoint::{ADDRESSES_MAX, Endpoint, hostname_of};

/// Returns the routes, relative to the root.
pub(super) fn routes() -> Router<Arc<Api>> {
    Router::new()
        .route("/v1/names/add", post(add_names))
        .route("/v1/names/remove", post(remove_names))
        .route("/v1/names/server", get(server))
        .route("/domain", get(domain))
        .route("/dns-address", get(address))
        .route("/dns-address-port", get(address_and_port))
        .route("/name", get(list).delete(delete_all))
        .route("/name/{container}", axum::routing::delete(delete_container))
        .route("/name/{container}/{ip}", put(add).delete(delete_address))
}

/// Responds with a text about the DNS server, or with 404 if DNS is off.
async fn from_dns(app: &Api, make: impl FnOnce(&Dns) -> String) -> Response {
    match &app.dns {
        Some(dns) => text(StatusCode::OK, make(dns)),
        None => not_found().await,
    }
}

async fn domain(State(app): Shared) -> Response {
    from_dns(&app, |dns| dns.domain().to_string()).await
}

async fn address(State(app): Shared) -> Response {
    let ip = |dns: &Dns| dns.address().map(|address| address.ip().to_string());
    from_dns(&app, |dns| ip(dns).unwrap_or_default()).await
}

async fn address_and_port(State(app): Shared) -> Response {
    let address = |dns: &Dns| dns.address().map(|address| address.to_string());
    from_dns(&app, |dns| address(dns).unwrap_or_default()).await
}

async fn server(State(app): Shared) -> Response {
    let Some(dns) = &app.dns else {
        return not_found().await;
    };
    let attached = app.endpoints.list().await.unwrap_or_default();
    let is_bare = |found: &&Endpoint| {
        !matches!(
            found.tag.id(),
            EndpointId::Container(_) | EndpointId::Libnetwork(_)
        )
    };
    let text = |address: Option<IpAddr>| address.map_or_default(|ip| ip.to_string());
    let server = NameServer {
        address: text(dns.address().map(|address| address.ip())),
        network_address: text(dns.network_address()),
        is_fixed: dns.is_fixed(),
        namespaces: attached.iter().filter(is_bare).count(),
    };
    Json(server).into_response()
}

/// A DNS entry in Weave Net's format.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    #[serde(rename = "ContainerID")]
    container_id: String,
    origin: u64,
    addr: Ipv4Addr,
    hostname: String,
    version: u64,
    tombstone: i64,
}

impl From<RegistryEntry> for Listed {
    fn from(entry: RegistryEntry) -> Self {
        Self {
            container_id: entry.container.to_string(),
            origin: entry.origin.to_u64(),
            addr: entry.address,
            hostname: entry.hostname.to_string(),
            version: entry.version,
            tombstone: entry.tombstone,
        }
    }
}

async fn list(State(app): Shared, headers: HeaderMap) -> Response {
    let accept = headers.get(header::ACCEPT);
    let is_json = accept.is_some_and(|accept| accept == "application/json");
    if app.dns.is_some() && !is_json {
        return StatusCode::METHOD_NOT_ALLOWED.into_response();
    }

    let json = app.status.names(|names| {
        let entries: Vec<Listed> = names.entries().into_iter().map(Listed::from).collect();
        // Weave Net writes `null` for an empty list.
        let entries = (!entries.is_empty()).then_some(entries);
        api::json::compact(&entries) + "\n"
    });
    match json.await {
        Ok(Some(json)) => text(StatusCode::OK, json),
        Ok(None) => not_found().await,
        Err(error) => failure(503, &error),
    }
}

async fn add(
    State(app): Shared,
    Path((container, ip)): Path<(String, String)>,
    uri: Uri,
    body: Bytes,
) -> Response {
    if app.dns.is_none() {
        return not_found().await;
    }

    let form = match form(&uri, &body) {
        Ok(form) => form,
        Err(error) => return failure(400, &error),
    };
    let field = |name: &str| form.get(name).and_then(|values| values.first());
    let Ok(address) = ip.parse::<Ipv4Addr>() else {
        return failure(400, &format!("invalid IP Address: {ip}"));
    };
    let fqdn = field("fqdn").map_or_default(String::as_str);
    let Ok(hostname) = Hostname::parse(fqdn) else {
        tracing::info!("Ignoring registration {fqdn} {address} {container} (not a domain name)");
        return StatusCode::NO_CONTENT.into_response();
    };

    let check_alive = field("check-alive").is_some_and(|value| value == "true");
    let add = AddName {
        hostname: hostname.clone(),
        container: container.clone(),
        address,
        is_manual: true,
    };
    match app.driver.ask(add).await {
        Ok(Ok(()) | Err(names::AddError::OutsideDomain { .. })) => {}
        Ok(Err(names::AddError::NotSaved(reason))) => return failure(503, &reason),
        Ok(Err(refusal)) => return failure(400, &refusal),
        Err(error) => return failure(503, &error),
    }

    if check_alive && app.endpoints.has_ended(&container).await {
        tracing::info!("container '{container}' is not running: removing");
        let remove = RemoveNames {
            hostname: Some(hostname),
            container: Some(container),
            address: Some(address),
        };
        return delete(&app, remove).await;
    }
    StatusCode::NO_CONTENT.into_response()
}

async fn delete_all(State(app): Shared, uri: Uri) -> Response {
    delete_matching(&app, &uri, None, None).await
}

async fn delete_container(State(app): Shared, Path(container): Path<String>, uri: Uri) -> Response {
    delete_matching(&app, &uri, Some(container), None).await
}

async fn delete_address(
    State(app): Shared,
    Path((container, ip)): Path<(String, String)>,
    uri: Uri,
) -> Response {
    delete_matching(&app, &uri, Some(container), Some(ip)).await
}

/// Removes the names that match the container, the address and the `fqdn` parameter, where each is
/// given.
async fn delete_matching(
    app: &Api,
    uri: &Uri,
    container: Option<String>,
    ip: Option<String>,
) -> Response {
    if app.dns.is_none() {
        return not_found().await;
    }

    let form = match form(uri, b"") {
        Ok(form) => form,
        Err(error) => return failure(400, &error),
    };
    let address = match ip.as_deref().map(str::parse::<Ipv4Addr>).transpose() {
        Ok(address) => address,
        Err(_) => {
            let ip = ip.unwrap_or_default();
            return failure(400, &format!("invalid IP Address: {ip}"));
        }
    };

    let fqdn = form.get("fqdn").and_then(|values| values.first());
    let fqdn = fqdn.filter(|fqdn| !fqdn.is_empty());
    let Ok(hostname) = fqdn.map(|fqdn| Hostname::parse(fqdn)).transpose() else {
        // An invalid name cannot be registered.
        return StatusCode::NO_CONTENT.into_response();
    };

    let remove = RemoveNames {
        hostname,
        container,
        address,
    };
    delete(app, remove).await
}

async fn delete(app: &Api, remove: RemoveNames) -> Response {
    match remove_for_good(app, remove).await {
        Ok(_) => StatusCode::NO_CONTENT.into_response(),
        Err(error) => failure(503, &error),
    }
}

/// Removes names so that they do not return with the next daemon, and returns their number.
async fn remove_for_good(
    app: &Api,
    request: RemoveNames,
) -> Result<Result<usize, names::AddError>, Stopped> {
    let wanted = request.clone();
    let is_match = move |entry: &RegistryEntry| {
        entry.tombstone == 0
            && wanted.container.as_deref() == Some(&entry.container)
            && wanted
                .address
                .is_none_or(|address| address == entry.address)
            && wanted
                .hostname
                .as_ref()
                .is_none_or(|name| name.folded() == entry.hostname.folded())
    };
    let matching = app
        .status
        .names(|names| Vec::from_iter(names.entries().into_iter().filter(is_match)));
    let matching = matching.await?.unwrap_or_default();

    let removed = app.driver.ask(request).await?;
    if removed.is_ok() {
        app.endpoints.note_removed_names(&matching).await;
    }
    Ok(removed)
}

/// The owner of the names in a request: its id, its addresses in the network, and its own host name.
struct Owner {
    ident: String,
    addresses: Vec<Ipv4Addr>,
    /// Its addresses in Docker networks.
    docker_addresses: Vec<Ipv4Addr>,
    hostname: Option<String>,
}

/// Resolves the target of a request to the owner of its names. Without a target, the names are
/// external.
async fn holder(app: &Api, request: &NameRequest) -> Result<Owner, Refusal> {
    let Some(target) = &request.target else {
        return Ok(Owner {
            ident: EXTERN.to_owned(),
            addresses: Vec::new(),
            docker_addresses: Vec::new(),
            hostname: None,
        });
    };

    let resolved = app
        .endpoints
        .resolve(&locate(app, target, None).await?)
        .await?;
    let v4 = |cidr: Cidr| match cidr.address() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    };
    let hostname = match resolved.pid {
        Some(pid) if request.hostname.is_none() => hostname_of(pid).await,
        Some(_) | None => None,
    };

    let ident = resolved.id.to_string();
    let docker_addresses = app.endpoints.pair_addresses(&ident);
    let on_interface = resolved
        .addresses
        .into_iter()
        .filter_map(v4)
        .filter(|address| !docker_addresses.contains(address));
    Ok(Owner {
        ident,
        addresses: on_interface.collect(),
        docker_addresses,
        hostname,
    })
}

/// Returns the addresses that a request names, or else all addresses of the owner.
fn addresses(request: &NameRequest, holder: &Owner) -> Result<Vec<Ipv4Addr>, Refusal> {
    if request.addresses.is_empty() {
        return Ok([&holder.addresses[..], &holder.docker_addresses].concat());
    }
    if request.addresses.len() > ADDRESSES_MAX {
        return Err(Refusal::bad(format!("more than {ADDRESSES_MAX} addresses")));
    }
    let parse = |text: &String| {
        let address = text.parse();
        address.map_err(|_| Refusal::bad(format!("invalid IP Address: {text}")))
    };
    request.addresses.iter().map(parse).collect()
}

fn hostname(text: &str) -> Result<Hostname, Refusal> {
    Hostname::parse(text).map_err(|error| Refusal::bad(error.to_string()))
}

async fn add_names(State(app): Shared, body: Body<NameRequest>) -> Answer<Names> {
    let Json(request) = body?;
    if app.dns.is_none() {
        return Err(Refusal::no_names());
    }

    let holder = holder(&app, &request).await?;
    let addresses = addresses(&request, &holder)?;

    let mut answer = Names {
        count: 0,
        warnings: Vec::new(),
    };
    let Some(name) = request.hostname.as_ref().or(holder.hostname.as_ref()) else {
        let warning = "no name was added: it has no fully qualified host name; give one with -h";
        answer.warnings.push(warning.to_owned());
        return Ok(Json(answer));
    };
    let hostname = hostname(name)?;
    if addresses.is_empty() {
        let warning = "it has no address in the network, so nothing was registered";
        answer.warnings.push(warning.to_owned());
    }

    for address in addresses {
        let add = AddName {
            hostname: hostname.clone(),
            container: holder.ident.clone(),
            address,
            is_manual: request.hostname.is_some(),
        };
        app.endpoints.note_added_name(&add).await;
        let is_own = holder.addresses.contains(&address);
        let added = if is_own {
            app.driver.ask(Register(add)).await
        } else {
            app.driver.ask(add).await
        };
        match added {
            Ok(Ok(())) => answer.count += 1,
            Ok(Err(refusal @ names::AddError::OutsideDomain { .. })) => {
                answer
                    .warnings
                    .push(format!("{refusal}, so it was not registered"));
                break;
            }
            Ok(Err(names::AddError::NotSaved(reason))) => return Err(Refusal::not_saved(reason)),
            Ok(Err(refusal)) => return Err(Refusal::bad(refusal.to_string())),
            Err(error) => return Err(Refusal::stopping(&error)),
        }
    }
    Ok(Json(answer))
}

async fn remove_names(State(app): Shared, body: Body<NameRequest>) -> Answer<Names> {
    let Json(request) = body?;
    if app.dns.is_none() {
        return Err(Refusal::no_names());
    }

    let holder = holder(&app, &request).await?;
    let hostname = request.hostname.as_deref().map(hostname).transpose()?;

    let mut count = 0;
    for address in addresses(&request, &holder)? {
        let remove = RemoveNames {
            hostname: hostname.clone(),
            container: Some(holder.ident.clone()),
            address: Some(address),
        };
        match remove_for_good(&app, remove).await {
            Ok(Ok(removed)) => count += removed,
            Ok(Err(names::AddError::NotSaved(reason))) => return Err(Refusal::not_saved(reason)),
            Ok(Err(refusal)) => return Err(Refusal::bad(refusal.to_string())),
            Err(error) => return Err(Refusal::stopping(&error)),
        }
    }
    let warnings = Vec::new();
    Ok(Json(Names { count, warnings }))
}
