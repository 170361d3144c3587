//! The check of Docker.

use std::time::Duration;

use api::client::Endpoint;
use api::doctor::Check;
use daemon::base::config::DEFAULT_DOCKER_ADDRESS;
use report::doctor::finding;
use report::health::Kind;

use super::setup::{Setup, check, skipped};

/// How long Docker Engine may take to respond.
const TIMEOUT: Duration = Duration::from_millis(1200);

/// Checks that Docker Engine responds on its Unix socket.
pub(super) fn docker(setup: &Setup) -> Check {
    let address = setup
        .flag("docker-api")
        .or(setup.config.host.docker_address.as_deref());
    let Some(address) = address.filter(|address| !address.is_empty()) else {
        return skipped("docker", "not used");
    };
    let Some(path) = address
        .strip_prefix("unix://")
        .or_else(|| address.starts_with('/').then_some(address))
    else {
        return skipped("docker", format!("{address} is no Unix socket"));
    };
    if address == DEFAULT_DOCKER_ADDRESS && !std::path::Path::new(path).exists() {
        return skipped("docker", "not running");
    }

    let error = match Endpoint::Unix(path.into()).probe("/_ping", TIMEOUT) {
        Ok(response) if response.status == 200 => None,
        Ok(response) => Some(format!(
            "Docker at {address} answers with status {}",
            response.status
        )),
        Err(error) => Some(format!("Docker does not respond at {address}: {error}")),
    };
    let findings = error.map(|evidence| finding(Kind::DockerUnreachable, evidence));
    check(
        "docker",
        format!("the engine responds at {address}"),
        findings.into_iter().collect(),
    )
}
