//! The HTTP API: Weave Net's routes (docs/protocol/cli-api.md 4) and Weft's own under `/v1/`.
//!
//! The control listener serves all routes, and the status listener only those that change nothing. On TCP, `control`
//! authorises each request and `platform::http::origin` refuses those from web pages. On a Unix socket, the file's
//! permissions decide.

mod attach;
mod control;
mod endpoints;
mod error;
mod ipam;
mod names;
mod peers;
mod rotation;
mod saved;
mod state;
mod status;
mod ui;
mod v1;

use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn;
use platform::http::text::not_found;
use platform::http::{body, commands};

pub(crate) use control::ControlSocket;
pub(crate) use error::Refusal;
pub(crate) use state::Api;
pub(crate) use ui::page_url;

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
        ))
        .route_layer(from_fn(body::read::<{ body::API_BYTES_MAX }>));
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

/// Adds authorisation as the outermost layer, so that it runs before the routes' own layers. Only
/// the control listener's routes read a request body.
fn finish(routes: Router<Arc<Api>>, api: Arc<Api>) -> Router {
    routes
        .route_layer(from_fn(control::check))
        .fallback(not_found)
        .with_state(api)
}
