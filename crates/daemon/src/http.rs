//! The HTTP API: Weave Net's routes (docs/protocol/cli-api.md 4) and Weft's own under `/v1/`.
//!
//! The control listener serves all routes, and the status listener only those that change nothing. On TCP, `control`
//! authorises each request and `origin` refuses those from web pages. On a Unix socket, the file's permissions decide.

mod attach;
mod commands;
mod control;
mod descriptor;
mod endpoints;
mod error;
mod ipam;
pub(crate) mod listen;
mod names;
mod origin;
mod peers;
mod response_budget;
mod rotation;
mod saved;
mod state;
mod status;
mod text;
mod ui;
mod v1;
mod write_timeout;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Request};
use axum::middleware::Next;
use axum::response::Response;
use http_body_util::LengthLimitError;

pub(crate) use commands::Commands;
pub(crate) use error::{Answer, Refusal};
pub(crate) use state::Api;
use text::failure;
pub(crate) use text::not_found;
pub(crate) use text::text;

/// The maximum size of a request body, in bytes. Thousands of peers fit.
const BODY_BYTES_MAX: usize = 1 << 20;
/// The timeout for reading a request body.
const BODY_TIME_MAX: Duration = Duration::from_secs(10);

/// Returns the routes of the control listener, with those of the container runtimes.
pub(crate) fn control(api: Arc<Api>, runtime_routes: Router) -> Router {
    let routes = status::routes()
        .merge(attach::routes())
        .merge(endpoints::routes())
        .merge(ipam::routes())
        .merge(names::routes())
        .merge(peers::routes())
        .merge(runtime_routes.with_state(()))
        .nest("/v1", v1::routes())
        .route_layer(axum::middleware::from_fn_with_state(
            Arc::clone(&api.store),
            saved::require,
        ))
        .route_layer(axum::middleware::from_fn_with_state(
            Arc::clone(&api.commands),
            commands::track,
        ));
    finish(routes, api)
}

/// Returns the routes of the status listener, which any user of this host may read.
pub(crate) fn status_only(api: Arc<Api>) -> Router {
    finish(status::routes().merge(ui::routes()), api)
}

/// Returns the routes of the metrics listener.
pub(crate) fn metrics_only(api: Arc<Api>) -> Router {
    finish(status::metrics_route(), api)
}

/// Returns the routes of the listener that stands in for that of Weave Net's policy controller.
pub(crate) fn policy_metrics_only(api: Arc<Api>) -> Router {
    finish(status::policy_metrics_route(), api)
}

fn finish(routes: Router<Arc<Api>>, app: Arc<Api>) -> Router {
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
