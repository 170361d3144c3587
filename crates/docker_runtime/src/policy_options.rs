//! The options of network policy on Docker's containers: where they count, and what keeps them from working.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use daemon::runtime::{Confinement, WayOut};
use docker::container::Container;
use docker::rewrite::Image;
use parking_lot::Mutex;
use platform::task;
use policy::containers::{EGRESS, INGRESS, KEYS, OTHER_NETWORKS, UNBOUND};
use report::health::{Condition, Kind};
use wire::quote::printable;

use crate::libnetwork::Plugin;
use crate::published_ports::ports_in_place_of_bridge;
use crate::view::EngineView;
use docker_engine::client::DockerError;
use docker_engine::labels::{labels_for_policy, select_labels};

/// The size limit of a container's `resolv.conf`.
const RESOLV_CONF_BYTES_MAX: usize = 64 << 10;

/// Returns the network policy settings for the interface that Weft attaches to a container.
pub(crate) async fn confinement(
    view: &EngineView,
    container: &Container,
) -> Result<Confinement, DockerError> {
    let mut confinement = Confinement {
        way_out: WayOut::OfRuntime,
        ..Confinement::default()
    };
    if !container.is_from_proxy {
        // Invalid labels are passed on, so that they fail an attachment and no other command.
        let labels = labels_for_policy(view.engine(), &container.image, &container.labels).await?;
        confinement.keys = select_labels(labels.clone()).unwrap_or(labels);
        return Ok(confinement);
    }

    // The proxy has checked the labels, and has masked those of the image with empty ones.
    let keys = &mut confinement.keys;
    keys.clone_from(&container.labels);
    keys.retain(|key, value| KEYS.contains(&key.as_str()) && !value.is_empty());

    // The proxy of an earlier release did not mask the image's labels. An image must not weaken the policy, so these
    // keys are dropped if the image sets them.
    let weakening = [UNBOUND, OTHER_NETWORKS];
    if weakening.iter().any(|key| keys.contains_key(*key)) {
        let image = Image::parse(&view.engine().describe_image(&container.image).await?)?;
        let is_of_image = |key: &str| image.label(key).is_some_and(|value| !value.is_empty());
        keys.retain(|key, _| !weakening.contains(&key.as_str()) || !is_of_image(key));
    }

    let has_rules = keys.contains_key(INGRESS) || keys.contains_key(EGRESS);
    if has_rules && container.has_left_docker_network() {
        confinement.way_out = WayOut::InPlaceOfRuntime;
        confinement.ports = ports_in_place_of_bridge(view, container).await?;
    }
    Ok(confinement)
}

/// The health conditions of the running containers whose DNS queries bypass their rules, by their ids.
#[derive(Default)]
pub(crate) struct Findings(Mutex<BTreeMap<String, Condition>>);

impl Findings {
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        self.0.lock().values().cloned().collect()
    }

    pub(crate) fn forget(&self, id: &str) {
        self.0.lock().remove(id);
    }

    /// Forgets the containers that are not running. A check can finish, and record a result, after its container has
    /// exited.
    pub(crate) fn retain(&self, is_running: impl Fn(&String) -> bool) {
        self.0.lock().retain(|id, _| is_running(id));
    }

    /// Records whether a running container has rules that need Weft's DNS server, and uses none of `dns_servers`.
    pub(crate) async fn check(
        &self,
        container: &Container,
        plugin: &Plugin,
        dns_servers: &[SocketAddr],
    ) {
        let restricts_dns = container
            .endpoints
            .iter()
            .any(|endpoint| plugin.needs_own_dns(endpoint));
        if !restricts_dns || !uses_other_resolver(container, dns_servers).await {
            return self.forget(&container.id);
        }

        let name = printable(&container.name);
        let what = format!(
            "the container {name} has egress rules, but Docker sends its DNS queries to another server than Weft's"
        );
        let condition = Condition::new(Kind::PolicyBypassed, what).about(&name);
        self.0.lock().insert(container.id.clone(), condition);
    }
}

/// Returns whether a container's DNS queries go to another server than Weft's. That can bypass its rules: Docker's
/// embedded resolver queries a server on the host's loopback interface from outside the container, where no rule
/// applies.
async fn uses_other_resolver(container: &Container, dns_servers: &[SocketAddr]) -> bool {
    let is_own = |text: &str| {
        dns_servers
            .iter()
            .any(|server| text.parse() == Ok(server.ip()))
    };
    if !container.dns_servers.is_empty() {
        return !container.dns_servers.iter().all(|server| is_own(server));
    }

    // Docker Engine may have default DNS servers of its own. Versions from 26 on name them in a comment in the
    // container's `resolv.conf`; earlier versions do not reveal them.
    let path = std::path::PathBuf::from(&container.resolv_conf_path);
    let text =
        task::run_blocking(move || linux::system::file::read(&path, RESOLV_CONF_BYTES_MAX)).await;
    let text = String::from_utf8_lossy(&text.unwrap_or_default()).into_owned();
    let servers = text
        .lines()
        .find_map(|line| line.strip_prefix("# ExtServers: ["));
    servers.is_some_and(|list| !list.trim_end_matches(']').split(' ').all(is_own))
}
