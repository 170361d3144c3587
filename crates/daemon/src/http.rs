//! The HTTP API: the original's routes (docs/protocol/cli-api.md 4) and Weft's own under `/v1/`.
//!
//! The control listener serves everything, the status listener what cannot change anything. Over TCP `control` says who may
//! do what, and nothing is served that a web page of another origin made; over the Unix socket the file's permissions
//! decide.

mod commands;
mod control;
mod ipam;
pub mod listen;
pub(crate) mod names;
mod origin;
pub(crate) mod response_budget;
mod rotation;
mod saved;
mod v1;
mod write_timeout;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ::names::NamesSnapshot;
use api::report::Report;
use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, Query, Request, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use http_body_util::LengthLimitError;
use mesh::Password;
use node::{Connect, Forget};
use plane::Plane;
use report::{metrics, status};
use wire::Cidr;

use crate::base::store::Store;
use crate::cluster::driver::Handle;
use crate::cluster::resolve;
use crate::dns::Dns;
use crate::endpoint::Attachments;
use crate::host::HostHandle;
use crate::status::collector::{Collector, NotRendered};
pub use crate::status::collector::{DaemonInfo, Services};
pub(crate) use commands::Commands;
pub(crate) use v1::{Answer, Body, Refusal};

/// Largest request body, bytes: thousands of peers fit.
const BODY_BYTES_MAX: usize = 1 << 20;
/// How long a request body may take.
const BODY_TIME_MAX: Duration = Duration::from_secs(10);

/// What request handlers reach.
pub struct App {
    /// The node.
    pub driver: Handle,
    /// Bridge, attachments, firewall.
    pub host: HostHandle,
    /// Who has addresses.
    pub attachments: Attachments,
    /// Names, unless they are off.
    pub dns: Option<Dns>,
    /// Requests that change something.
    pub(crate) commands: Arc<Commands>,
    /// The passphrase of the mesh, to compare others with.
    password: Option<Password>,
    store: Arc<Store>,
    reading: Arc<Collector>,
}

pub(crate) type Shared = State<Arc<App>>;

impl App {
    /// Not ready yet.
    pub fn new(
        driver: Handle,
        host: HostHandle,
        plane: Arc<Plane>,
        attachments: Attachments,
        services: Services,
        (info, password): (DaemonInfo, Option<Password>),
        store: Arc<Store>,
    ) -> Self {
        let dns = services.dns.clone();
        Self {
            reading: Collector::new(
                driver.clone(),
                host.clone(),
                plane,
                services,
                info,
                store.failure(),
            ),
            store,
            attachments,
            driver,
            host,
            dns,
            commands: Arc::default(),
            password,
        }
    }

    /// Start-up is complete.
    pub fn set_ready(&self) {
        self.reading.ready.store(true, Ordering::Release);
    }

    /// Looks for troubles until the node is gone.
    pub fn watch(&self) -> impl Future<Output = ()> + use<> {
        Arc::clone(&self.reading).watch()
    }

    /// What is made of the report as of now.
    async fn read<T: Send + 'static>(
        &self,
        make: impl FnOnce(Report) -> T + Send + 'static,
    ) -> Result<T, Response> {
        let made = self.reading.report(|_, report| make(report)).await;
        made.map_err(|error| failure(503, &error))
    }

    /// What is made of the names all peers share.
    pub(crate) async fn read_names<T: Send + 'static>(
        &self,
        make: impl FnOnce(&NamesSnapshot) -> T + Send + 'static,
    ) -> Result<T, Response> {
        match self.reading.names(make).await {
            Ok(Some(made)) => Ok(made),
            Ok(None) => Err(not_found().await),
            Err(error) => Err(failure(503, &error)),
        }
    }
}

/// Everything, and what others add to it.
pub fn control(app: Arc<App>, more: Router<Arc<App>>) -> Router {
    let routes = status_routes()
        .route("/connect", post(connect))
        .route("/forget", post(forget))
        .route("/expose/{ip}/{len}", post(expose))
        .route("/proxyaddrs", get(proxy_addresses))
        .merge(ipam::routes())
        .merge(more)
        .nest("/v1", v1::routes())
        .route_layer(axum::middleware::from_fn_with_state(
            Arc::clone(&app.store),
            saved::require,
        ))
        .route_layer(axum::middleware::from_fn_with_state(
            Arc::clone(&app.commands),
            commands::track,
        ));
    finish(routes, app)
}

/// What a stranger on this host may read.
pub fn status_only(app: Arc<App>) -> Router {
    finish(status_routes(), app)
}

/// Metrics.
pub fn metrics_only(app: Arc<App>) -> Router {
    finish(Router::new().route("/metrics", get(show_metrics)), app)
}

fn status_routes() -> Router<Arc<App>> {
    Router::new()
        .route("/status", get(show_summary))
        .route("/status/targets", get(show_targets))
        .route("/status/connections", get(show_connections))
        .route("/status/peers", get(show_peers))
        .route("/status/ipam", get(show_ipam))
        .route("/status/dns", get(show_dns))
        .route("/report", get(show_report))
        .route("/metrics", get(show_metrics))
}

fn finish(routes: Router<Arc<App>>, app: Arc<App>) -> Router {
    routes
        .route_layer(axum::middleware::from_fn(control::check))
        .fallback(not_found)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(axum::middleware::from_fn(await_body))
        .with_state(app)
}

/// Reads the whole body before anything is done, so that no handler waits for a slow client.
async fn await_body(request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    let reading = axum::body::to_bytes(body, BODY_BYTES_MAX);
    match tokio::time::timeout(BODY_TIME_MAX, reading).await {
        Ok(Ok(bytes)) => next.run(Request::from_parts(parts, bytes.into())).await,
        Ok(Err(error)) if is_too_large(&error) => failure(413, &"request body is too large"),
        Ok(Err(error)) => failure(400, &error),
        Err(_) => failure(408, &"request body did not arrive"),
    }
}

fn is_too_large(error: &axum::Error) -> bool {
    std::error::Error::source(error).is_some_and(|cause| cause.is::<LengthLimitError>())
}

/// Adds the checks of TCP listeners to a router.
pub fn guarded(router: Router, loopback: bool) -> Router {
    router.layer(axum::middleware::from_fn(
        move |request: Request, next: Next| origin::check(loopback, request, next),
    ))
}

pub(crate) async fn not_found() -> Response {
    text(StatusCode::NOT_FOUND, "404 page not found\n".to_owned())
}

async fn show_summary(State(app): Shared) -> Response {
    let made = app.read(|report| (report.ready, status::summary(&report)));
    match made.await {
        Ok((true, summary)) => text(StatusCode::OK, summary),
        Ok((false, summary)) => text(StatusCode::SERVICE_UNAVAILABLE, summary),
        Err(refusal) => refusal,
    }
}

async fn show_targets(State(app): Shared) -> Response {
    show(&app, status::targets).await
}

async fn show_connections(State(app): Shared) -> Response {
    show(&app, status::connections).await
}

async fn show_peers(State(app): Shared) -> Response {
    show(&app, status::peers).await
}

async fn show_ipam(State(app): Shared) -> Response {
    let made = app.read(|report| report.ipam.is_some().then(|| status::ipam(&report)));
    match made.await {
        Ok(Some(ipam)) => text(StatusCode::OK, ipam),
        Ok(None) => not_found().await,
        Err(refusal) => refusal,
    }
}

async fn show_dns(State(app): Shared) -> Response {
    let made = app.read(|report| report.dns.is_some().then(|| status::dns(&report)));
    match made.await {
        Ok(Some(dns)) => text(StatusCode::OK, dns),
        Ok(None) => not_found().await,
        Err(refusal) => refusal,
    }
}

async fn show(app: &Arc<App>, render: fn(&Report) -> String) -> Response {
    match app.read(move |report| render(&report)).await {
        Ok(made) => text(StatusCode::OK, made),
        Err(refusal) => refusal,
    }
}

async fn show_report(
    State(app): Shared,
    headers: HeaderMap,
    Query(query): Query<Vec<(String, String)>>,
) -> Response {
    if headers
        .get(header::ACCEPT)
        .is_some_and(|accept| accept == "application/json")
    {
        let kind = [(header::CONTENT_TYPE, "application/json")];
        return match app.read(|report| report.to_json()).await {
            Ok(json) => (StatusCode::OK, kind, json).into_response(),
            Err(refusal) => refusal,
        };
    }
    let mut formats = query.into_iter().filter(|(name, _)| name == "format");
    let (Some((_, format)), None) = (formats.next(), formats.next()) else {
        return failure(400, &"error: must supply one format parameter");
    };
    let answer = match app.reading.rendered(format).await {
        Ok(rendered) => {
            let kind = [(header::CONTENT_TYPE, "text/plain; charset=utf-8")];
            (StatusCode::OK, kind, rendered).into_response()
        }
        Err(error @ NotRendered::Parse(_)) => failure(400, &error),
        Err(error @ NotRendered::Exec(_)) => failure(500, &error),
        Err(error @ (NotRendered::Busy | NotRendered::Stopped(_))) => failure(503, &error),
    };
    // What such a request left in the buffers of its connection goes with it.
    ([(header::CONNECTION, "close")], answer).into_response()
}

async fn show_metrics(State(app): Shared) -> Response {
    let kind = "text/plain; version=0.0.4; charset=utf-8";
    match app.reading.counts(metrics::render).await {
        Ok(made) => (StatusCode::OK, [(header::CONTENT_TYPE, kind)], made).into_response(),
        Err(error) => failure(503, &error),
    }
}

/// Where Docker clients find the proxy, one address a line.
async fn proxy_addresses(State(app): Shared) -> Response {
    match &app.reading.services.proxy {
        Some(addresses) => text(
            StatusCode::OK,
            addresses.iter().map(|a| format!("{a}\n")).collect(),
        ),
        None => not_found().await,
    }
}

async fn connect(State(app): Shared, uri: Uri, body: Bytes) -> Response {
    let form = match form(&uri, &body) {
        Ok(form) => form,
        Err(error) => return failure(400, &error),
    };
    let replace = form
        .get("replace")
        .is_some_and(|values| values.iter().any(|v| v == "true"));
    let mut texts = form.get("peer").cloned().unwrap_or_default();
    let mut taken = Vec::new();
    if !replace {
        // They need not wait for the names of others.
        let peers = resolve::take_addresses(&mut texts);
        taken.extend(peers.iter().map(|peer| peer.text.clone()));
        if let Err(error) = app.driver.ask(Connect { peers, replace }).await {
            return failure(503, &error);
        }
    }
    let (mut peers, mut errors) = resolve::resolve_all(&texts).await;
    for passing in errors.extract_if(.., |error| error.is_passing()) {
        tracing::warn!(error = %passing, "cannot resolve peer, will retry");
        peers.extend(passing.later());
    }
    taken.extend(peers.iter().map(|peer| peer.text.clone()));
    if let Err(error) = app.driver.ask(Connect { peers, replace }).await {
        return failure(503, &error);
    }
    if replace || !taken.is_empty() {
        tracing::info!(peer = taken.join(","), replace, "asked to connect");
    }
    if errors.is_empty() {
        return text(StatusCode::OK, String::new());
    }
    let lines: Vec<String> = errors.iter().map(ToString::to_string).collect();
    failure(400, &lines.join("\n"))
}

async fn forget(State(app): Shared, uri: Uri, body: Bytes) -> Response {
    let peers = match form(&uri, &body) {
        Ok(mut form) => form.remove("peer").unwrap_or_default(),
        Err(error) => return failure(400, &error),
    };
    let peer = peers.join(",");
    match app.driver.ask(Forget { peers }).await {
        Ok(unknown) => {
            tracing::info!(peer, "asked to forget");
            let lines = unknown
                .iter()
                .map(|peer| format!("{peer} is not a connection target\n"));
            text(StatusCode::OK, lines.collect())
        }
        Err(error) => failure(503, &error),
    }
}

/// The form cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid form data")]
pub(crate) struct BadForm;

/// Fields of the query and of a form body, by name.
pub(crate) fn form(uri: &Uri, body: &[u8]) -> Result<BTreeMap<String, Vec<String>>, BadForm> {
    let body = std::str::from_utf8(body).map_err(|_| BadForm)?;
    // A form body has the syntax of a query.
    let body_uri: Uri = format!("/?{body}").parse().map_err(|_| BadForm)?;
    let mut fields: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for uri in [uri, &body_uri] {
        let Query(pairs) =
            Query::<Vec<(String, String)>>::try_from_uri(uri).map_err(|_| BadForm)?;
        for (name, value) in pairs {
            fields.entry(name).or_default().push(value);
        }
    }
    Ok(fields)
}

async fn expose(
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
    let exposed = app.host.call(move |host| {
        host.expose(cidr, !skip_nat)?;
        // It keeps the prefix length it had.
        let mut all = host.exposed().into_iter();
        Ok(all
            .find(|had| had.address() == cidr.address())
            .unwrap_or(cidr))
    });
    match exposed.await {
        Ok(addresses) => {
            tracing::info!(%addresses, "exposed");
            StatusCode::NO_CONTENT.into_response()
        }
        Err(error) => failure(500, &format!("unable to expose: {error}")),
    }
}

pub(crate) fn text(status: StatusCode, body: String) -> Response {
    (
        status,
        [(header::CONTENT_TYPE, "text/plain; charset=utf-8")],
        body,
    )
        .into_response()
}

/// A refusal in the original's form: one line of text.
pub(crate) fn failure(status: u16, error: &dyn std::fmt::Display) -> Response {
    let status = StatusCode::from_u16(status).expect("status codes here are constants");
    text(status, format!("{error}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms_come_from_query_and_body() {
        let uri: Uri = "/connect?replace=true".parse().expect("a path");
        let fields = form(&uri, b"peer=a%3A1&peer=b").expect("a form");
        assert_eq!(fields["replace"], ["true"]);
        assert_eq!(fields["peer"], ["a:1", "b"]);
        assert!(form(&uri, b"\xff").is_err());
    }
}
