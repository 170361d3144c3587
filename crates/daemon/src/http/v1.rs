//! Weft's own JSON API (types and table of requests: `api::v1`).

use std::sync::Arc;
use std::time::Duration;

use api::ping::{Ping, PingRequest};
use api::v1::{
    Addresses, AttachRequest, Attachment, ClaimRequest, DetachRequest, ExposeRequest, Failure,
    Guests, HideRequest, PassphraseFound, PassphraseProof, Pulse, Rotation, Status, Target,
};
use api::verification::Verification;
use axum::extract::rejection::JsonRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use host::{DEFAULT_INTERFACE, EndpointId, IfaliasTag};
use ipam::WaitPolicy;
use wire::Cidr;

use super::{App, Shared};
use crate::base::clock;
use crate::base::task;
use crate::cluster::driver::Stopped;
use crate::endpoint::{AddressError, AttachError, Attachments, Done, Found, ResolveError, Wanted};
use crate::host::{Host, HostError};
use crate::runtime::docker::client::{DEFAULT_ADDRESS, DockerError};
use crate::status::advice;
use crate::status::ping::{Means, PingError};

/// Characters of a container id that are shown.
const SHORT_ID_CHARS: usize = 12;
/// How long an engine may take to say what its containers are called.
const NAMES_TIME_MAX: Duration = Duration::from_secs(2);
/// Most addresses in one request.
const ADDRESSES_MAX: usize = 256;

/// A refusal: status and body.
pub(crate) struct Refusal(StatusCode, Failure);

impl Refusal {
    fn new(status: StatusCode, error: impl Into<String>) -> Self {
        Self(
            status,
            Failure {
                error: error.into(),
                code: None,
                hint: None,
            },
        )
    }

    /// The request cannot be carried out as it is.
    pub(crate) fn bad(error: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error)
    }

    /// The state cannot be written.
    pub(crate) fn not_saved(reason: String) -> Self {
        let mut refusal = Self::new(StatusCode::SERVICE_UNAVAILABLE, reason);
        refusal.1.code = Some(report::troubles::Kind::StateNotWritable.id().to_owned());
        refusal
    }

    /// There is no name service.
    pub(crate) fn no_names() -> Self {
        Self::new(StatusCode::NOT_FOUND, "DNS is disabled (--no-dns)")
    }

    /// The daemon goes away.
    pub(crate) fn stopping(error: &Stopped) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
    }

    fn hint(mut self, hint: &str) -> Self {
        self.1.hint = Some(hint.to_owned());
        self
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        (self.0, Json(self.1)).into_response()
    }
}

impl From<HostError> for Refusal {
    fn from(error: HostError) -> Self {
        let status = if error.is_refusal() {
            StatusCode::BAD_REQUEST
        } else {
            StatusCode::INTERNAL_SERVER_ERROR
        };
        Self::new(status, error.to_string())
    }
}

impl From<AddressError> for Refusal {
    fn from(error: AddressError) -> Self {
        let text = error.to_string();
        let code = error.code();
        let mut refusal = match error {
            AddressError::Host(error) => error.into(),
            AddressError::Refused(ipam::Refusal::NotSaved(_)) => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, text)
            }
            AddressError::Refused(refusal) if !refusal.is_passing() => {
                Self::new(StatusCode::BAD_REQUEST, text)
            }
            AddressError::NotEnabled => Self::new(StatusCode::BAD_REQUEST, text)
                .hint("launch with --ipalloc-range, or give an address such as 10.32.1.5/12"),
            AddressError::OtherPrefix { had, .. } => Self::new(StatusCode::BAD_REQUEST, text)
                .hint(&format!("to change the prefix, detach or hide {had} first")),
            // Waiting does not help.
            AddressError::Refused(ipam::Refusal::OtherRange { .. }) => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, text)
            }
            AddressError::Refused(_) | AddressError::Busy => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, text).hint("use --wait to keep waiting")
            }
            AddressError::Cancelled | AddressError::Stopped(_) => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, text)
            }
        };
        refusal.1.code = code.map(str::to_owned);
        refusal
    }
}

impl From<AttachError> for Refusal {
    fn from(error: AttachError) -> Self {
        match error {
            AttachError::Target(error) => error.into(),
            AttachError::Address(error) => error.into(),
        }
    }
}

impl From<ResolveError> for Refusal {
    fn from(error: ResolveError) -> Self {
        let text = error.to_string();
        match error {
            ResolveError::NoEngine(_) => Self::new(StatusCode::BAD_REQUEST, text).hint(&format!(
                "launch with --docker-api={DEFAULT_ADDRESS}, or use --netns or --pid"
            )),
            ResolveError::NotRunning(_) => Self::new(StatusCode::BAD_REQUEST, text),
            ResolveError::Docker(error) => error.into(),
            ResolveError::Host(error) => error.into(),
        }
    }
}

impl From<PingError> for Refusal {
    fn from(error: PingError) -> Self {
        let refusal = |status| Self::new(status, error.to_string());
        match error {
            PingError::Unknown(_) => refusal(StatusCode::BAD_REQUEST).hint(
                "'weft status peers' lists the peers; to ping a container, give its address, such as 10.32.0.5",
            ),
            PingError::Ambiguous(..) => refusal(StatusCode::BAD_REQUEST).hint("use the peer name"),
            PingError::NotIpv4(_) => refusal(StatusCode::BAD_REQUEST),
            PingError::Bridge(_) => refusal(StatusCode::INTERNAL_SERVER_ERROR),
            PingError::Stopped(_) => refusal(StatusCode::SERVICE_UNAVAILABLE),
        }
    }
}

impl From<JsonRejection> for Refusal {
    fn from(error: JsonRejection) -> Self {
        Self::new(error.status(), error.body_text())
    }
}

impl From<DockerError> for Refusal {
    fn from(error: DockerError) -> Self {
        let refusal = |status| Self::new(status, error.to_string());
        match error {
            DockerError::NoSuchContainer(_)
            | DockerError::NoSuchNetwork(_)
            | DockerError::NoSuchImage(_) => refusal(StatusCode::BAD_REQUEST),
            DockerError::Unreachable { .. } => refusal(StatusCode::BAD_GATEWAY)
                .hint("is Docker running? for anything other than a Docker container, use --netns or --pid"),
            DockerError::Address(_) | DockerError::Refused(_) | DockerError::TooOld(_) => {
                refusal(StatusCode::BAD_GATEWAY)
            }
        }
    }
}

pub(crate) type Body<T> = Result<Json<T>, JsonRejection>;
pub(crate) type Answer<T> = Result<Json<T>, Refusal>;

/// Routes relative to `/v1`.
pub(super) fn routes() -> Router<Arc<App>> {
    Router::new()
        .route("/status", get(status))
        .route("/pulse", get(pulse))
        .route(
            "/settings",
            get(async |State(app): Shared| Json(app.reading.settings())),
        )
        .route("/ps", get(ps))
        .route("/ping", post(ping))
        .route("/rotate-keys", post(rotate_keys))
        .route("/verify-encryption", post(verify_encryption))
        .route("/attach", post(attach))
        .route("/detach", post(detach))
        .route("/claim", post(claim))
        .route("/expose", post(expose))
        .route("/hide", post(hide))
        .route("/docker-network", delete(remove_docker_network))
        .route("/passphrase", get(compare_passphrase))
}

async fn status(State(app): Shared) -> Answer<Status> {
    let made = app
        .reading
        .report(|node, report| crate::status::v1::status(&node.mesh, report));
    made.await
        .map(Json)
        .map_err(|error| Refusal::stopping(&error))
}

/// Answers if the node does.
async fn pulse(State(app): Shared) -> Answer<Pulse> {
    let snapshot = app.driver.snapshot().await;
    let snapshot = snapshot.map_err(|error| Refusal::stopping(&error))?;
    let status = task::aside(move || snapshot.own_status(clock::now())).await;
    Ok(Json(Pulse {
        addresses: advice::hindrance(&status),
    }))
}

impl App {
    /// Attachments of the interface that is meant.
    fn on(&self, interface: Option<&str>) -> Attachments {
        self.attachments.on(interface.unwrap_or(DEFAULT_INTERFACE))
    }
}

async fn rotate_keys(State(app): Shared) -> Answer<Rotation> {
    let rotation = super::rotation::rotate(&app.driver, &app.reading.plane).await;
    rotation
        .map(Json)
        .map_err(|error| Refusal::stopping(&error))
}

async fn verify_encryption(State(app): Shared) -> Answer<Verification> {
    let snapshot = app.driver.snapshot().await;
    let snapshot = snapshot.map_err(|error| Refusal::stopping(&error))?;
    let verify = move || {
        let node = snapshot.status(clock::now());
        crate::status::verification::verify(&node, &app.reading.plane, app.host.bridge())
    };
    task::aside(verify).await.map(Json).map_err(|error| {
        let error = format!("sending and capturing marked frames: {error}");
        Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, error)
    })
}

async fn ping(State(app): Shared, body: Body<PingRequest>) -> Answer<Ping> {
    let Json(request) = body?;
    let means = Means {
        driver: &app.driver,
        plane: &app.reading.plane,
        bridge: app.host.bridge(),
    };
    Ok(Json(means.ping(&request.target).await?))
}

async fn compare_passphrase(
    State(app): Shared,
    Query(request): Query<PassphraseProof>,
) -> Json<PassphraseFound> {
    let proof = app.password.as_ref().map(|ours| ours.proof(&request.salt));
    let is_right = proof.is_none_or(|proof| proof == request.proof);
    Json(PassphraseFound { is_right })
}

async fn attach(State(app): Shared, body: Body<AttachRequest>) -> Answer<Addresses> {
    let Json(request) = body?;
    let wanted = some_wanted(&request.addresses)?;
    let wait = wait(request.wait);
    let attached = app
        .on(request.interface.as_deref())
        .attach(&request.target, wanted, request.multicast, wait)
        .await?;
    let warnings = app.register(&attached, None).await;
    Ok(answer(attached, warnings))
}

async fn detach(State(app): Shared, body: Body<DetachRequest>) -> Answer<Addresses> {
    let Json(request) = body?;
    let wanted = wanted(&request.addresses)?;
    let attachments = app.on(request.interface.as_deref());
    let detached = attachments.detach(&request.target, wanted).await?;
    app.unregister(&detached).await;
    Ok(answer(detached, Vec::new()))
}

async fn claim(State(app): Shared, body: Body<ClaimRequest>) -> Answer<Addresses> {
    let Json(request) = body?;
    let wanted = wanted(&request.addresses)?;
    let is_exact = |wanted: &Wanted| matches!(wanted, Wanted::Exactly(_));
    if wanted.is_empty() || !wanted.iter().all(is_exact) {
        let error = "only addresses such as 10.32.1.5/12 can be claimed";
        return Err(Refusal::new(StatusCode::BAD_REQUEST, error));
    }
    if !app.attachments.is_allocating().await? {
        return Err(AddressError::NotEnabled.into());
    }
    let wait = wait(request.wait);
    let claimed = app.attachments.claim(&request.target, wanted, wait);
    Ok(answer(claimed.await?, Vec::new()))
}

async fn expose(State(app): Shared, body: Body<ExposeRequest>) -> Answer<Addresses> {
    let Json(request) = body?;
    let wanted = some_wanted(&request.addresses)?;
    let wait = wait(request.wait);
    let exposed = app
        .attachments
        .expose(wanted, request.masquerade, wait)
        .await?;
    let hostname = request.hostname.as_deref();
    let warnings = app.register(&exposed, hostname).await;
    Ok(answer(exposed, warnings))
}

async fn hide(State(app): Shared, body: Body<HideRequest>) -> Answer<Addresses> {
    let Json(request) = body?;
    let wanted = wanted(&request.addresses)?;
    let hidden = app.attachments.hide(wanted).await?;
    app.unregister(&hidden).await;
    Ok(answer(hidden, Vec::new()))
}

/// Takes back the network that an engine got from us, before we are gone.
async fn remove_docker_network(State(app): Shared) -> Answer<Guests> {
    let containers = match &app.reading.services.plugin {
        Some(plugin) => plugin.remove_network().await?,
        None => Vec::new(),
    };
    Ok(Json(Guests { containers }))
}

/// All attachments, or those asked for: `container`, `netns` and `pid` may be repeated; one that is
/// not attached gives an entry without hardware address, one that nobody knows a refusal. With `names` the engine is
/// asked for those that only it knows.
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
        let target = match kind.as_str() {
            "container" => Target::Container(value.clone()),
            "netns" => Target::Netns(value.clone()),
            "pid" => Target::Pid(value.parse().map_err(|_| {
                Refusal::new(
                    StatusCode::BAD_REQUEST,
                    format!("invalid process id {value:?}"),
                )
            })?),
            _ => {
                let error = format!("unknown parameter {kind:?}");
                return Err(Refusal::new(StatusCode::BAD_REQUEST, error));
            }
        };
        wanted.push((value.clone(), app.attachments.known(&target).await?));
    }
    let mut listed = Vec::new();
    if list_expose {
        let exposed = |host: &mut Host| Ok((host.bridge_mac()?, texts(&host.exposed())));
        let (mac, addresses) = app.host.call(exposed).await?;
        listed.push(Attachment {
            id: EndpointId::Bridge.to_string(),
            name: None,
            mac: mac.unwrap_or_default(),
            addresses,
        });
    }
    let found = app.attachments.list().await?;
    if query.is_empty() {
        listed.extend(found.iter().map(|found| entry(found, None)));
    }
    for (text, identity) in wanted {
        listed.push(match found.iter().find(|f| Some(f.netns) == identity) {
            Some(found) => entry(found, Some(&text)),
            None => Attachment {
                id: text,
                name: None,
                mac: String::new(),
                addresses: Vec::new(),
            },
        });
    }
    if wants_names {
        // The list is worth more than the names.
        let _ = tokio::time::timeout(NAMES_TIME_MAX, add_names(&app, &found, &mut listed)).await;
    }
    Ok(Json(listed))
}

async fn add_names(app: &App, found: &[Found], listed: &mut [Attachment]) {
    for found in found.iter().filter(|found| is_endpoint(&found.label)) {
        if let Some(entry) = listed.iter_mut().find(|entry| entry.mac == found.mac) {
            entry.name = app.attachments.name_of(found.label.called()).await;
        }
    }
}

/// Whether Docker plugged it in: such a one is called by its container's id.
fn is_endpoint(label: &IfaliasTag) -> bool {
    matches!(EndpointId::parse(label.ident()), EndpointId::Libnetwork(_))
}

/// An attachment by its own name, or as it was asked for.
fn entry(found: &Found, asked: Option<&str>) -> Attachment {
    let label = &found.label;
    let is_endpoint = is_endpoint(label);
    let is_container = label.is_container();
    let own = if is_container && !is_endpoint {
        label.ident()
    } else {
        label.called()
    };
    let id = asked.unwrap_or(own);
    Attachment {
        id: if is_container {
            id.chars().take(SHORT_ID_CHARS).collect()
        } else {
            id.to_owned()
        },
        name: (is_container && !is_endpoint).then(|| label.called().to_owned()),
        mac: found.mac.clone(),
        addresses: texts(&found.addresses),
    }
}

/// What is asked for; any address when nothing is said.
fn some_wanted(texts: &[String]) -> Result<Vec<Wanted>, Refusal> {
    let mut wanted = wanted(texts)?;
    if wanted.is_empty() {
        wanted.push(Wanted::In(None));
    }
    Ok(wanted)
}

fn wanted(texts: &[String]) -> Result<Vec<Wanted>, Refusal> {
    if texts.len() > ADDRESSES_MAX {
        let error = format!("more than {ADDRESSES_MAX} addresses");
        return Err(Refusal::new(StatusCode::BAD_REQUEST, error));
    }
    let parse = |text: &String| {
        Wanted::parse(text)
            .map_err(|error| Refusal::new(StatusCode::BAD_REQUEST, error.to_string()))
    };
    texts.iter().map(parse).collect()
}

fn wait(wait: bool) -> WaitPolicy {
    if wait {
        WaitPolicy::Forever
    } else {
        WaitPolicy::Short
    }
}

fn answer(done: Done, more: Vec<String>) -> Json<Addresses> {
    Json(Addresses {
        addresses: done.cidrs.iter().map(ToString::to_string).collect(),
        warnings: done.warnings.into_iter().chain(more).collect(),
    })
}

fn texts(cidrs: &[Cidr]) -> Vec<String> {
    cidrs.iter().map(ToString::to_string).collect()
}
