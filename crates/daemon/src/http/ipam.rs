//! Weave Net's routes for address allocation (docs/protocol/ipam.md 11).
//!
//! A request that cannot be served gets a 503 with the reason after five seconds. With `wait=true` it waits forever, as
//! it always does in Weave Net. A client that disconnects cancels its request: hyper then drops the handler, and with
//! it the request to the node.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use api::v1::query::AbsenceCause;
use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use host::EndpointId;
use ipam::address::Subnet;
use ipam::{Allocate, Ask, Claim, Holding, Leave, List, Lookup, Prime, TakeOver, WaitPolicy};
use platform::clock;
use platform::http::text::{BadForm, failure, form, not_found, text};
use serde::Serialize;
use wire::Ipv4Cidr;

use super::state::{Api, Shared};
use crate::diagnostics::presence::{announce_departure, announce_removal};
use crate::endpoint::AddressError;

/// Returns the routes, relative to the root.
pub(super) fn routes() -> Router<Arc<Api>> {
    Router::new()
        .route("/ipinfo/defaultsubnet", get(default_subnet))
        .route("/ipinfo/tracker", get(tracker))
        .route("/ring", get(prime))
        .route("/ip", get(list))
        .route("/ip/{id}", post(allocate).get(look_up).delete(delete_all))
        .route("/ip/{id}/{ip}", delete(free))
        .route(
            "/ip/{id}/{ip}/{len}",
            post(allocate_in).get(look_up_in).put(claim),
        )
        .route("/peer", delete(leave))
        .route("/peer/{name}", delete(take_over))
}

/// The options of a request, from its query or form.
#[derive(Debug, Clone, Copy)]
struct Options {
    check_alive: bool,
    no_error_on_unknown: bool,
    is_forced: bool,
    wait: WaitPolicy,
}

impl Options {
    fn parse(uri: &Uri, body: &[u8]) -> Result<Self, BadForm> {
        let form = form(uri, body)?;
        let is_set = |name: &str| {
            let values = form.get(name);
            values.is_some_and(|values| values.iter().any(|value| value == "true"))
        };
        Ok(Self {
            check_alive: is_set("check-alive"),
            no_error_on_unknown: is_set("noErrorOnUnknown"),
            is_forced: is_set("force"),
            wait: if is_set("wait") {
                WaitPolicy::Forever
            } else {
                WaitPolicy::Short
            },
        })
    }
}

impl Api {
    /// Sends a request to the allocator, and converts an error to a response.
    async fn ask<Q: Ask>(&self, request: Q) -> Result<Q::Answer, Response> {
        self.endpoints
            .ask(request)
            .await
            .map_err(|error| refusal(&error, ""))
    }

    /// Returns the response to a malformed request: 400, or 404 if allocation is off.
    async fn malformed(&self, error: String) -> Response {
        match self.endpoints.is_allocating().await {
            Ok(false) => not_found().await,
            Ok(true) | Err(_) => failure(400, &error),
        }
    }

    async fn subnet(&self, ip: &str, len: &str) -> Result<Subnet, Response> {
        match format!("{ip}/{len}").parse() {
            Ok(subnet) => Ok(subnet),
            Err(error) => Err(self.malformed(error.to_string()).await),
        }
    }
}

/// Returns the response to a failed request. `action` precedes the reason of a refusal. The text is Weave Net's, so the
/// allocator's error code goes in a header.
fn refusal(error: &AddressError, action: &str) -> Response {
    let response = match error {
        AddressError::Refused(ipam::Refusal::NotSaved(_)) => failure(503, error),
        AddressError::Refused(refusal) if !refusal.is_retryable() => {
            failure(400, &format!("{action}{error}"))
        }
        AddressError::OtherPrefix { .. } | AddressError::Conflict(_) => failure(400, error),
        AddressError::Cancelled => cancelled(),
        AddressError::NotEnabled => text(StatusCode::NOT_FOUND, "404 page not found\n".to_owned()),
        AddressError::Refused(_)
        | AddressError::PeersMissing(..)
        | AddressError::Busy
        | AddressError::InvalidPolicy(_)
        | AddressError::NotAdmitted(_)
        | AddressError::Host(_)
        | AddressError::Stopped(_) => failure(503, error),
    };
    with_code(response, error)
}

/// Adds the allocator's error code as a header.
fn with_code(mut response: Response, error: &AddressError) -> Response {
    if let Some(code) = error.code() {
        let headers = response.headers_mut();
        headers.insert(api::REFUSAL_HEADER, HeaderValue::from_static(code));
    }
    response
}

fn cancelled() -> Response {
    text(StatusCode::OK, "cancelled".to_owned())
}

fn flatten(result: Result<Response, Response>) -> Response {
    result.unwrap_or_else(|refusal| refusal)
}

async fn default_subnet(State(app): Shared) -> Response {
    match app.driver.counts().await {
        Ok(counts) => match &counts.ipam {
            Some(ipam) => text(StatusCode::OK, ipam.default_subnet.to_string()),
            None => not_found().await,
        },
        Err(error) => failure(503, &error),
    }
}

/// Returns an empty name, because Weft has no range tracker.
async fn tracker(State(app): Shared) -> Response {
    match app.endpoints.is_allocating().await {
        Ok(true) => text(StatusCode::OK, "\n".to_owned()),
        Ok(false) => not_found().await,
        Err(error) => refusal(&error, ""),
    }
}

async fn prime(State(app): Shared, uri: Uri) -> Response {
    let prime = async {
        let options = Options::parse(&uri, b"").map_err(|error| failure(400, &error))?;
        app.ask(Prime(options.wait)).await?;
        Ok(text(StatusCode::OK, String::new()))
    };
    flatten(prime.await)
}

async fn allocate(
    State(app): Shared,
    Path(ident): Path<String>,
    uri: Uri,
    body: Bytes,
) -> Response {
    flatten(allocate_for(&app, ident, None, &uri, &body).await)
}

async fn allocate_in(
    State(app): Shared,
    Path((ident, ip, len)): Path<(String, String, String)>,
    uri: Uri,
    body: Bytes,
) -> Response {
    let allocate = async {
        let subnet = app.subnet(&ip, &len).await?;
        allocate_for(&app, ident, Some(subnet), &uri, &body).await
    };
    flatten(allocate.await)
}

async fn allocate_for(
    app: &Api,
    ident: String,
    subnet: Option<Subnet>,
    uri: &Uri,
    body: &[u8],
) -> Result<Response, Response> {
    let options = Options::parse(uri, body).map_err(|error| failure(400, &error))?;
    if options.check_alive && app.endpoints.has_ended(&ident).await {
        return Ok(cancelled());
    }

    let id = EndpointId::parse(&ident);
    let request = Allocate {
        ident,
        subnet,
        order: ipam::Order::Lowest,
        is_container: options.check_alive,
        wait: options.wait,
    };
    let cidr = app.ask(request).await?;
    app.endpoints.note_allocated(&id).await;
    Ok(text(StatusCode::OK, cidr.to_string()))
}

async fn claim(
    State(app): Shared,
    Path((ident, ip, len)): Path<(String, String, String)>,
    uri: Uri,
    body: Bytes,
) -> Response {
    let claim = async {
        let cidr: Ipv4Cidr = match format!("{ip}/{len}").parse() {
            Ok(cidr) => cidr,
            Err(error) => return Err(app.malformed(error.to_string()).await),
        };
        let options = Options::parse(&uri, &body).map_err(|error| failure(400, &error))?;
        if options.check_alive && app.endpoints.has_ended(&ident).await {
            return Ok(cancelled());
        }

        let kept = options.no_error_on_unknown.then(|| ipam::Keep {
            ident: ident.clone(),
            cidr,
            is_container: options.check_alive,
        });
        let id = EndpointId::parse(&ident);
        let request = Claim {
            ident,
            cidr,
            is_container: options.check_alive,
            no_error_on_unknown: options.no_error_on_unknown,
            wait: options.wait,
        };

        let claimed = app.endpoints.ask(request).await;
        // With `noErrorOnUnknown`, the caller uses the address even if the peer that owns its range
        // is not known yet. Register the address as in use, so that a later conflict shows in the
        // status.
        if let (Ok(()), Some(kept)) = (&claimed, kept) {
            // This is refused only if the address already has an owner on this host.
            let _ = app.endpoints.ask(kept).await;
        }

        app.endpoints.note_allocated(&id).await;
        match claimed {
            Ok(()) => Ok(StatusCode::NO_CONTENT.into_response()),
            Err(error) => Err(refusal(&error, "Unable to claim: ")),
        }
    };
    flatten(claim.await)
}

async fn look_up(State(app): Shared, Path(ident): Path<String>) -> Response {
    flatten(look_up_for(&app, ident, None).await)
}

async fn look_up_in(
    State(app): Shared,
    Path((ident, ip, len)): Path<(String, String, String)>,
) -> Response {
    let look_up = async {
        let subnet = app.subnet(&ip, &len).await?;
        look_up_for(&app, ident, Some(subnet)).await
    };
    flatten(look_up.await)
}

async fn look_up_for(
    app: &Api,
    ident: String,
    subnet: Option<Subnet>,
) -> Result<Response, Response> {
    let mut cidrs = app
        .ask(Lookup {
            ident: ident.clone(),
            subnet,
        })
        .await?;
    // Weave Net's CNI plugin allocated under the container's id, and scripts look addresses up by it.
    if cidrs.is_empty() {
        for ident in app.endpoints.ids_of(&ident) {
            cidrs.extend(app.ask(Lookup { ident, subnet }).await?);
        }
    }

    let texts: Vec<String> = cidrs.iter().map(ToString::to_string).collect();
    Ok(text(StatusCode::OK, texts.join(" ")))
}

/// Weave Net's list of owners and their addresses.
#[derive(Serialize)]
struct Owned {
    owned: Option<Vec<Owner>>,
}

#[derive(Serialize)]
struct Owner {
    containerid: String,
    addrs: Vec<String>,
}

impl From<Holding> for Owner {
    fn from(holding: Holding) -> Self {
        Self {
            containerid: holding.ident,
            addrs: holding.cidrs.iter().map(ToString::to_string).collect(),
        }
    }
}

async fn list(State(app): Shared) -> Response {
    // Limits concurrent requests, because any client may make one and each copies all addresses.
    static LISTS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(2);
    let _permit = LISTS.acquire().await;
    let list = async {
        let holdings = app.ask(List).await?;
        let owners: Vec<Owner> = holdings.into_iter().map(Owner::from).collect();
        let owned = Owned {
            owned: (!owners.is_empty()).then_some(owners),
        };
        let json = serde_json::to_string(&owned).expect("texts are always serializable");
        Ok(text(StatusCode::OK, json + "\n"))
    };
    flatten(list.await)
}

async fn free(State(app): Shared, Path((ident, ip)): Path<(String, String)>) -> Response {
    let free = async {
        let Ok(address) = ip.parse::<Ipv4Addr>() else {
            let error = format!("invalid IP Address: {ip}");
            return Err(app.malformed(error).await);
        };
        match app
            .endpoints
            .forget(&EndpointId::parse(&ident), Some(address))
            .await
        {
            Ok(()) => Ok(StatusCode::NO_CONTENT.into_response()),
            Err(error) => Err(refusal(&error, "Unable to free: ")),
        }
    };
    flatten(free.await)
}

async fn delete_all(State(app): Shared, Path(ident): Path<String>) -> Response {
    let delete = async {
        let forgotten = app.endpoints.forget(&EndpointId::parse(&ident), None).await;
        forgotten.map_err(|error| refusal(&error, ""))?;
        Ok(StatusCode::NO_CONTENT.into_response())
    };
    flatten(delete.await)
}

/// Donates all ranges to another peer. It fails only if the state cannot be written, so that a reset can continue.
async fn leave(State(app): Shared) -> Response {
    match app.endpoints.ask(Leave).await {
        Ok(()) | Err(AddressError::NotEnabled) => {}
        Err(error @ AddressError::Refused(ipam::Refusal::NotSaved(_))) => {
            return refusal(&error, "");
        }
        Err(error) => tracing::warn!(%error, "addresses not handed over"),
    }
    // Other peers see the removal in the ring only if this host owned addresses.
    announce_departure(&app.peers, AbsenceCause::Removed).await;
    StatusCode::NO_CONTENT.into_response()
}

/// How long `rmpeer` waits for the other peers to report that their connections to a peer have just closed.
const DEATH_NOTICE_MAX: Duration = Duration::from_secs(3);
const DEATH_POLL_PERIOD: Duration = Duration::from_millis(20);

async fn take_over(
    State(app): Shared,
    Path(peer): Path<String>,
    uri: Uri,
    body: Bytes,
) -> Response {
    let is_forced = match Options::parse(&uri, &body) {
        Ok(options) => options.is_forced,
        Err(error) => return failure(400, &error),
    };

    let name = peer.clone();
    let deadline = clock::now() + DEATH_NOTICE_MAX;
    let request = TakeOver { peer, is_forced };
    let taken = loop {
        match app.endpoints.ask(request.clone()).await {
            Err(AddressError::Refused(ipam::Refusal::PeerInReach(_)))
                if clock::now() < deadline =>
            {
                tokio::time::sleep(DEATH_POLL_PERIOD).await;
            }
            taken => break taken,
        }
    };

    // A lost peer that owned no addresses is removed too.
    let owns_nothing = matches!(
        taken,
        Err(AddressError::NotEnabled | AddressError::Refused(ipam::Refusal::UnknownPeer { .. }))
    );
    let was_absent = (taken.is_ok() || owns_nothing) && announce_removal(&app.peers, &name).await;
    let taken = if was_absent && owns_nothing {
        Ok(0)
    } else {
        taken
    };

    if let Ok(addresses) = taken {
        tracing::info!(peer = name, addresses, forced = is_forced, "peer removed");
    }
    taken_over(&name, taken)
}

fn taken_over(name: &str, taken: Result<u64, AddressError>) -> Response {
    let count = |count: u64| {
        text(
            StatusCode::OK,
            format!("{count} IPs taken over from {name}\n"),
        )
    };
    match &taken {
        Ok(taken) => count(*taken),
        Err(error @ AddressError::NotEnabled) => {
            with_code(text(StatusCode::OK, String::new()), error)
        }
        // Weave Net's clients also remove peers that are gone and owned nothing. Weft's client checks the code.
        Err(error @ AddressError::Refused(ipam::Refusal::UnknownPeer { .. })) => {
            with_code(count(0), error)
        }
        Err(error) => refusal(error, ""),
    }
}

#[cfg(test)]
mod tests {
    use ipam::Refusal;

    use super::*;

    async fn parts_of(response: Response) -> (u16, Option<String>, String) {
        let status = response.status().as_u16();
        let code = response.headers().get(api::REFUSAL_HEADER);
        let code = code.map(|code| code.to_str().expect("ASCII").to_owned());
        let body = axum::body::to_bytes(response.into_body(), 1 << 10).await;
        let body = body.expect("short").to_vec();
        (status, code, String::from_utf8(body).expect("text"))
    }

    #[tokio::test]
    async fn a_refusal_has_weave_nets_text_and_an_error_code() {
        let cidr = "10.32.0.1/12".parse().expect("an address");
        let owned = Refusal::OwnedHere {
            cidr,
            holder: "a".to_owned(),
        };
        for (error, status, code, text) in [
            (
                owned.into(),
                400,
                Some("owned-here"),
                "Unable to claim: address 10.32.0.1/12 is already owned by a\n",
            ),
            (
                Refusal::TooManyWaiting { limit: 9 }.into(),
                503,
                Some("too-many-waiting"),
                "9 address requests are already waiting\n",
            ),
            (
                Refusal::Disabled.into(),
                404,
                Some("disabled"),
                "404 page not found\n",
            ),
            (
                Refusal::Cancelled.into(),
                200,
                Some("cancelled"),
                "cancelled",
            ),
        ] {
            let expected = (status, code.map(str::to_owned), text.to_owned());
            let response = refusal(&error, "Unable to claim: ");
            assert_eq!(parts_of(response).await, expected);
        }
    }

    #[tokio::test]
    async fn rmpeer_of_an_unknown_peer_returns_an_error_code() {
        let typed = "b".to_owned();
        for (taken, code, text) in [
            (Ok(7), None, "7 IPs taken over from b\n"),
            (
                Err(Refusal::UnknownPeer { typed }.into()),
                Some("unknown-peer"),
                "0 IPs taken over from b\n",
            ),
            (Err(AddressError::NotEnabled), Some("disabled"), ""),
        ] {
            let expected = (200, code.map(str::to_owned), text.to_owned());
            assert_eq!(parts_of(taken_over("b", taken)).await, expected);
        }
    }
}
