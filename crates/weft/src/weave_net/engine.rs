//! The Docker Engine requests that a migration needs.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use api::client::{Endpoint, RequestError};
use daemon::base::config::AdminGroup;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::base::variables;

/// Longer than Docker Engine takes to notice that a container has ended.
const UPDATE_RETRY_DELAY: Duration = Duration::from_secs(2);

/// How long Docker Engine may take to describe containers.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);

/// A container of Weave Net.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Container {
    pub(crate) engine: String,
    pub(crate) id: String,
    pub(crate) name: String,
    /// Whether it was running when it was found.
    pub(crate) was_running: bool,
    /// The restart policy, in Docker Engine's format.
    pub(crate) restart_policy: Value,
}

/// Returns the address of Docker Engine itself. After `weave env`, clients talk to Weave Net's proxy, which is about to end.
pub(crate) fn address() -> String {
    let is_proxied = std::env::var_os("ORIG_DOCKER_HOST").is_some();
    let configured = variables::read(if is_proxied {
        "ORIG_DOCKER_HOST"
    } else {
        "DOCKER_HOST"
    });
    configured.unwrap_or_else(|| daemon::base::config::DEFAULT_DOCKER_ADDRESS.to_owned())
}

/// Inspects a container. Returns `None` if it does not exist, or if this host has no Docker Engine.
pub(crate) fn describe(engine: &str, container: &str) -> anyhow::Result<Option<Value>> {
    let is_name = container
        .chars()
        .all(|letter| letter.is_ascii_alphanumeric() || "_.-".contains(letter));
    anyhow::ensure!(is_name, "{container:?} is not a valid container name");

    match call(engine, "GET", &format!("{container}/json"), None) {
        Err(error) if is_absent(&error) => Ok(None),
        body => body?
            .map(|body| serde_json::from_str(&body).context("invalid response from Docker"))
            .transpose(),
    }
}

/// Returns the IDs of the running containers.
pub(crate) fn running_containers(engine: &str) -> anyhow::Result<Vec<String>> {
    let body = match call(engine, "GET", "json", None) {
        Err(error) if is_absent(&error) => return Ok(Vec::new()),
        body => body?.unwrap_or_default(),
    };
    let containers: Vec<Value> =
        serde_json::from_str(&body).context("invalid response from Docker")?;
    let ids = containers
        .iter()
        .filter_map(|container| container["Id"].as_str());
    Ok(ids.map(str::to_owned).collect())
}

/// Returns the group that may use Docker Engine's socket besides root, if there is one.
pub(crate) fn group(engine: &str) -> Option<String> {
    const GROUP_WRITES: u32 = 0o020;

    let socket = std::fs::metadata(engine.trim_start_matches("unix://")).ok()?;
    if socket.uid() != 0 || socket.gid() == 0 || socket.mode() & GROUP_WRITES == 0 {
        return None;
    }
    AdminGroup::name_of(socket.gid(), Path::new("/etc"))
}

impl Container {
    /// Returns whether its restart policy starts it with Docker.
    pub(crate) fn starts_at_boot(&self) -> bool {
        let policy = self.restart_policy["Name"].as_str();
        matches!(policy, Some("always" | "unless-stopped"))
    }

    /// Returns whether Docker starts the container by itself, at the latest when it restarts.
    pub(crate) fn will_restart(&self) -> bool {
        self.restart_policy["Name"] == "always"
    }

    /// Keeps Docker from starting the container. Returns whether it exists.
    pub(crate) fn disable_restart(&self) -> anyhow::Result<bool> {
        self.set_restart_policy(&json!({ "Name": "no" }))
    }

    /// Sets the restart policy. Returns whether the container exists.
    pub(crate) fn set_restart_policy(&self, policy: &Value) -> anyhow::Result<bool> {
        let update = || self.post("update", Some(json!({ "RestartPolicy": policy })));
        // Docker refuses an update while the container is stopping, as it may be after a takeover was killed.
        update().or_else(|_| {
            std::thread::sleep(UPDATE_RETRY_DELAY);
            update()
        })
    }

    /// Stops the container. Returns whether it exists.
    pub(crate) fn stop(&self) -> anyhow::Result<bool> {
        self.post("stop?t=10", None)
    }

    /// Starts the container. Returns whether it exists.
    pub(crate) fn start(&self) -> anyhow::Result<bool> {
        self.post("start", None)
    }

    fn post(&self, action: &str, body: Option<Value>) -> anyhow::Result<bool> {
        Ok(call(&self.engine, "POST", &format!("{}/{action}", self.id), body)?.is_some())
    }
}

/// Sends a request for a path below `/containers`. Returns the body of the response, or `None` for 404.
fn call(
    engine: &str,
    method: &str,
    path: &str,
    body: Option<Value>,
) -> anyhow::Result<Option<String>> {
    let endpoint = match engine.strip_prefix("tcp://") {
        Some(address) => Endpoint::Tcp(address.trim_end_matches('/').to_owned()),
        None => Endpoint::Unix(engine.trim_start_matches("unix://").into()),
    };
    let body = body.map(|body| body.to_string());
    let body = body.as_deref().map(|body| ("application/json", body));
    let path = format!("/containers/{path}");

    let response = if method == "GET" {
        endpoint.probe(&path, QUERY_TIMEOUT)
    } else {
        endpoint.request(method, &path, None, body)
    };
    let response = response.context("querying Docker")?;
    match response.status {
        // 304 means that the container already is in the requested state.
        200..300 | 304 => Ok(Some(response.body)),
        404 => Ok(None),
        _ => bail!("Docker refused: {}", response.body.trim()),
    }
}

/// Returns whether Docker Engine has no socket. One that has a socket but does not respond is an error, because it may start
/// Weave Net at any time.
fn is_absent(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(RequestError::Connect { source, .. }) if source.kind() == std::io::ErrorKind::NotFound)
}
