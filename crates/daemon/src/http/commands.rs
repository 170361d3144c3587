//! Lets the requests that change something finish before a handover, and holds new ones back.
//!
//! The client repeats a request that a handover interrupts. That is safe for one that has not begun or only waits for an
//! address, but a second `detach` would fail.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use tokio::sync::{RwLock, RwLockWriteGuard};

/// How long a handover waits for running requests. Some wait without limit, such as `attach --wait`.
const FINISHING_MAX: Duration = Duration::from_secs(2);

/// The requests that change something.
#[derive(Default)]
pub(crate) struct Commands {
    /// Each request acquires this briefly before it begins.
    entrance: RwLock<()>,
    /// Each request holds this until its response is ready.
    running: RwLock<()>,
}

impl Commands {
    /// Waits for the running requests. No other begins until the result is dropped.
    pub(crate) async fn pause(&self) -> RwLockWriteGuard<'_, ()> {
        let paused = self.entrance.write().await;
        if tokio::time::timeout(FINISHING_MAX, self.running.write())
            .await
            .is_err()
        {
            tracing::info!("dropping pending requests; their clients must retry");
        }
        paused
    }
}

/// Middleware for the control API.
pub(super) async fn track(
    State(commands): State<Arc<Commands>>,
    request: Request,
    next: Next,
) -> Response {
    if request.method().is_safe() {
        return next.run(request).await;
    }
    let entered = commands.entrance.read().await;
    let _running = commands.running.read().await;
    drop(entered);
    next.run(request).await
}
