//! Who may do more than look: root of this host, and a group if the operator names one.
//!
//! A Unix socket is guarded by its file. By TCP anybody on the host can come, and from a container whoever finds a
//! way: there the kernel says whose socket is at the other end, when the connection is accepted.

use axum::body::Body;
use axum::extract::{MatchedPath, Request};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use linux::socket_owner::{self, Connection};
use report::health::Kind;
use tokio::sync::Semaphore;

use super::response_budget::budgeted;
use crate::base::admin_group::AdminGroup;

/// What anybody may `GET`: none of it changes anything, opens a file the caller names, or renders what the caller wrote.
const OPEN: [&str; 18] = [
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
    "/v1/status",
];
/// With a query it is a template.
const REPORT: &str = "/report";

/// Who is at the other end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller {
    /// Somebody who may do everything.
    Controller,
    /// Anybody else.
    Visitor,
}

impl Caller {
    /// Asks the kernel. Blocks for a moment.
    pub(super) fn of(connection: &Connection, group: Option<&AdminGroup>) -> Self {
        let user = socket_owner::owner_of(connection).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot identify local TCP clients, so control requests over TCP are refused");
            None
        });
        match user {
            Some(0) => Self::Controller,
            Some(user) if group.is_some_and(|group| group.has(user)) => Self::Controller,
            Some(_) | None => Self::Visitor,
        }
    }
}

/// Lets visitors look, and nothing else.
pub(super) async fn check(request: Request, next: Next) -> Response {
    let caller = request.extensions().get::<Caller>();
    if caller == Some(&Caller::Controller) {
        return next.run(request).await;
    }
    if is_open(&request) {
        return counted(next.run(request).await).await;
    }
    let error = "permission denied: only root on this host may do this";
    let hint = Kind::ControlDenied.remedy();
    if request.uri().path().starts_with("/v1/") {
        let refusal = api::v1::Failure {
            error: error.to_owned(),
            code: None,
            hint: Some(hint.to_owned()),
        };
        return (StatusCode::FORBIDDEN, axum::Json(refusal)).into_response();
    }
    (StatusCode::FORBIDDEN, format!("{error}: {hint}\n")).into_response()
}

/// Answers that visitors have not read yet, all together, KiB.
static UNREAD: Semaphore = Semaphore::const_new(64 << 10);

/// Refuses an answer if visitors let too many lie.
async fn counted(answer: Response) -> Response {
    let (head, body) = answer.into_parts();
    // All answers are there as a whole.
    let Ok(bytes) = axum::body::to_bytes(body, usize::MAX).await else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    let kib = u32::try_from(bytes.len() / 1024 + 1).unwrap_or(u32::MAX);
    match UNREAD.try_acquire_many(kib) {
        Ok(room) => Response::from_parts(head, Body::from(budgeted(bytes, room))),
        Err(_) => {
            let words =
                "too many responses are waiting to be read by other clients: try again later\n";
            (StatusCode::SERVICE_UNAVAILABLE, words).into_response()
        }
    }
}

fn is_open(request: &Request) -> bool {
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

    /// Two of them are too much.
    const LARGE: usize = 40 << 20;

    #[tokio::test]
    async fn visitors_leave_only_so_much_unread() {
        let routes = Router::new().route("/status", get(async || vec![0; LARGE]));
        let service = TowerToHyperService::new(routes.route_layer(from_fn(check)));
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
