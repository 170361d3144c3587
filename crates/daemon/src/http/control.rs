//! Authorisation: who may do more than read the status.
//!
//! A Unix socket is protected by its file permissions. Any local user can connect by TCP, and so can a container with the
//! host's network, under any user ID. TCP therefore serves only root with `CAP_NET_ADMIN`, which could change the host's
//! network anyway, and changes only through the routes that Weave Net's clients need.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Extension, MatchedPath, Request};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use platform::http::caller::Caller;
use platform::http::response_budget::budgeted;
use report::health::Kind;
use tokio::sync::Semaphore;

/// The routes that any client may `GET`, besides those of the status page. None changes anything, opens a file that the caller names, or renders the
/// caller's input.
const OPEN: [&str; 20] = [
    "/status",
    "/status/targets",
    "/status/connections",
    "/status/peers",
    "/status/ipam",
    "/status/dns",
    REPORT,
    "/metrics",
    "/ipinfo/defaultsubnet",
    "/ipinfo/tracker",
    "/ip",
    "/ip/{id}",
    "/ip/{id}/{ip}/{len}",
    "/name",
    "/domain",
    "/dns-address",
    "/dns-address-port",
    "/proxyaddrs",
    "/v1/status",
    api::v1::NODE_READY_ROUTE,
];
/// The report route. With a query, it renders a template.
const REPORT: &str = "/report";

/// The path of the control socket, which each request has as an extension.
#[derive(Clone)]
pub(crate) struct ControlSocket(pub(crate) Arc<Path>);

/// Middleware that restricts unprivileged clients to the `OPEN` routes.
pub(super) async fn check(
    Extension(ControlSocket(socket)): Extension<ControlSocket>,
    request: Request,
    next: Next,
) -> Response {
    let caller = request.extensions().get().cloned();
    let caller = caller.unwrap_or(Caller::Visitor);
    if matches!(caller, Caller::Controller) {
        return next.run(request).await;
    }
    if is_open(&request) {
        // No open route takes a body, so it is not read.
        return charge_to_budget(next.run(request.map(|_| Body::empty())).await).await;
    }

    let is_v1 = request.uri().path().starts_with("/v1/");
    let is_v1_change = is_v1 && !request.method().is_safe();
    let cause = match &caller {
        Caller::Root(_) if is_v1_change => "changes through /v1 need the control socket".to_owned(),
        Caller::Root(client) if client.is_network_admin().await => return next.run(request).await,
        Caller::Root(_) => {
            "over TCP, this needs a process with CAP_NET_ADMIN that the daemon can see".to_owned()
        }
        Caller::LocalUser => format!(
            "only root on this host may do this, and the control group through {}",
            socket.display()
        ),
        Caller::Controller | Caller::Visitor => "only root on this host may do this".to_owned(),
    };
    let hint = match caller {
        Caller::Root(_) => format!("send the request to the Unix socket {}", socket.display()),
        Caller::Controller | Caller::LocalUser | Caller::Visitor => {
            Kind::ControlDenied.remedy().to_owned()
        }
    };

    let mut response = refusal(format!("permission denied: {cause}"), hint, is_v1);
    // For a client on another host, the path would lead to another daemon.
    if !matches!(caller, Caller::Visitor)
        && let Ok(path) = HeaderValue::from_bytes(socket.as_os_str().as_bytes())
    {
        response.headers_mut().insert(api::SOCKET_HEADER, path);
    }
    response
}

/// Returns status 403, with JSON for Weft's own routes and text for Weave Net's.
fn refusal(error: String, hint: String, is_v1: bool) -> Response {
    if !is_v1 {
        return (StatusCode::FORBIDDEN, format!("{error}: {hint}\n")).into_response();
    }
    let failure = api::v1::Failure {
        error,
        code: None,
        hint: Some(hint),
    };
    (StatusCode::FORBIDDEN, axum::Json(failure)).into_response()
}

/// The budget for all responses that TCP clients have not read yet, in KiB.
static UNREAD: Semaphore = Semaphore::const_new(64 << 10);

/// Charges a response to the `UNREAD` budget, or returns 503 if that is exhausted.
async fn charge_to_budget(answer: Response) -> Response {
    let (head, body) = answer.into_parts();
    // None of these responses is streamed.
    let Ok(bytes) = axum::body::to_bytes(body, usize::MAX).await else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    let kib = u32::try_from(bytes.len() / 1024 + 1).unwrap_or(u32::MAX);
    match UNREAD.try_acquire_many(kib) {
        Ok(permit) => Response::from_parts(head, Body::from(budgeted(bytes, permit))),
        Err(_) => {
            let message =
                "too many responses are waiting to be read by other clients: try again later\n";
            (StatusCode::SERVICE_UNAVAILABLE, message).into_response()
        }
    }
}

/// Returns whether an unprivileged client may make this request.
fn is_open(request: &Request) -> bool {
    let path = request.uri().path();
    if request.method() == Method::GET && (path == "/" || path.split('/').nth(1) == Some("ui")) {
        return true;
    }

    let path = request.extensions().get::<MatchedPath>();
    let path = path.map_or("", MatchedPath::as_str);
    let is_template = path == REPORT && request.uri().query().is_some();
    matches!(*request.method(), Method::GET | Method::HEAD) && OPEN.contains(&path) && !is_template
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::middleware::from_fn;
    use axum::routing::get;
    use hyper::service::Service;
    use hyper_util::service::TowerToHyperService;

    use super::*;

    /// Two responses of this size exceed the budget.
    const LARGE: usize = 40 << 20;

    #[tokio::test]
    async fn unread_responses_to_unprivileged_callers_are_limited() {
        let routes = Router::new().route("/status", get(async || vec![0; LARGE]));
        let socket = ControlSocket(Path::new("/run/weft/weft.sock").into());
        let routes = routes.route_layer(from_fn(check)).layer(Extension(socket));
        let service = TowerToHyperService::new(routes);
        let ask = async |caller| {
            let mut request = Request::get("/status").body(Body::empty()).expect("valid");
            request.extensions_mut().insert(caller);
            service.call(request).await.expect("it always answers")
        };
        let unread = ask(Caller::Visitor).await;
        assert_eq!(unread.status(), StatusCode::OK);
        let refused = ask(Caller::Visitor).await.status();
        assert_eq!(refused, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(ask(Caller::Controller).await.status(), StatusCode::OK);
        drop(unread);
        assert_eq!(ask(Caller::Visitor).await.status(), StatusCode::OK);
    }
}
