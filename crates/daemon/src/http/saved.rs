//! Refuses the commands whose effect must survive a restart, while the state cannot be written.
//!
//! Requests for addresses and new names are refused where they are written. Releasing an address or detaching a container is
//! never refused, because that may be how the operator makes room.

use axum::extract::{MatchedPath, Request, State};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::{Refusal, Shared, failure};

const ROUTES: [(Method, &str); 7] = [
    (Method::POST, "/connect"),
    (Method::POST, "/forget"),
    (Method::POST, "/v1/names/remove"),
    (Method::DELETE, "/name"),
    (Method::DELETE, "/name/{container}"),
    (Method::DELETE, "/name/{container}/{ip}"),
    (Method::DELETE, "/peer/{name}"),
];

/// Middleware for the control API.
pub(super) async fn require(
    State(app): Shared,
    path: MatchedPath,
    request: Request,
    next: Next,
) -> Response {
    let mut routes = ROUTES.iter();
    if !routes.any(|(method, route)| method == request.method() && *route == path.as_str()) {
        return next.run(request).await;
    }
    if let Err(error) = app.store.ensure_writable() {
        return refusal(&path, error.to_string());
    }
    let response = next.run(request).await;
    match app.store.ensure_saved() {
        Ok(()) => response,
        Err(error) => refusal(
            &path,
            format!("the change is made, but a restart would lose it: {error}"),
        ),
    }
}

fn refusal(path: &MatchedPath, error: String) -> Response {
    if !path.as_str().starts_with("/v1/") {
        return failure(503, &error);
    }
    Refusal::not_saved(error).into_response()
}
