//! The routes of the status page, whose files are built into the binary.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Json, Router};

use super::state::{Api, Shared};
use super::text::failure;

/// The page may load only its own files, and no script may turn a text into markup.
const HEADERS: [(HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::CACHE_CONTROL, "no-store"),
];

const FILES: [(&str, &str, &str); 4] = [
    (
        "/ui",
        "text/html; charset=utf-8",
        include_str!("ui/index.html"),
    ),
    (
        "/ui/page.js",
        "text/javascript; charset=utf-8",
        include_str!("ui/page.js"),
    ),
    (
        "/ui/page.css",
        "text/css; charset=utf-8",
        include_str!("ui/page.css"),
    ),
    ("/ui/icon.svg", "image/svg+xml", include_str!("ui/icon.svg")),
];

pub(super) fn routes() -> Router<Arc<Api>> {
    let routes = Router::new()
        .route("/ui/status", get(overview))
        .route("/ui/", get(Redirect::permanent("/ui")));
    FILES
        .into_iter()
        .fold(routes, |routes, (path, kind, text)| {
            routes.route(path, get((HEADERS, [(header::CONTENT_TYPE, kind)], text)))
        })
}

async fn overview(State(app): Shared) -> Response {
    let respond = |overview| (HEADERS, Json(overview)).into_response();
    match app.summaries.overview(&app.peers, respond).await {
        Ok(response) => response,
        Err(error) => failure(503, &error),
    }
}
