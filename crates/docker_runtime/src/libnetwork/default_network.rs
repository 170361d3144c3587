//! The Docker network `weave`: created whenever it is missing, and removed by `stop` unless a container refers to it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::v1::Guests;
use docker::naming::SHORT_ID_CHARS;
use docker::network::Network;
use parking_lot::Mutex;
use platform::clock;
use report::health::{Condition, Kind};
use serde_json::{Map, Value, json};
use wire::{Cidr, Ipv4Cidr};

use docker::network::options::MULTICAST;

use crate::plugin_config::DriverSetup;
use docker::container::ListEntry;
use docker_engine::client::DockerError;

const NAME: &str = "weave";
/// How long an operator has after `docker network rm weave` to create a different network of that name.
const PAUSE_AFTER_REMOVAL: Duration = Duration::from_secs(5);
/// How long the network is not recreated after `stop` has removed it, in case the daemon keeps running.
const PAUSE_AFTER_STOP: Duration = Duration::from_secs(60);
/// The settings of an endpoint that the user chooses.
const USER_SETTINGS: [&str; 6] = [
    "IPAMConfig",
    "Aliases",
    "Links",
    "DriverOpts",
    "MacAddress",
    "GwPriority",
];

/// The Docker network `weave`.
pub(crate) struct DefaultNetwork {
    setup: Arc<DriverSetup>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The end of [`PAUSE_AFTER_REMOVAL`].
    removed_until: Option<Instant>,
    /// The end of [`PAUSE_AFTER_STOP`].
    stopped_until: Option<Instant>,
    /// The id of the network to which all stopped containers are known to refer.
    checked_id: String,
    /// Why the network is unusable, as the end of a sentence about it.
    problem: Option<String>,
}

impl DefaultNetwork {
    pub(super) fn new(setup: Arc<DriverSetup>) -> Self {
        Self {
            setup,
            state: Mutex::default(),
        }
    }

    pub(crate) fn condition(&self) -> Option<Condition> {
        let evidence = format!(
            "the Docker network {NAME:?} {}",
            self.state.lock().problem.as_ref()?
        );
        Some(Condition::new(Kind::DockerNetworkUnusable, evidence))
    }

    /// Delays the recreation of the network, in case the operator has removed it in order to replace it.
    pub(super) fn handle_removed(&self, name: &str) {
        if name == NAME {
            self.state.lock().removed_until = Some(clock::now() + PAUSE_AFTER_REMOVAL);
        }
    }

    /// Cancels that delay, because `docker network prune` has removed the network only as a side effect.
    pub(super) fn handle_pruned(&self) {
        self.state.lock().removed_until = None;
    }

    /// Returns how much longer to wait before a missing network is recreated.
    pub(super) fn pause(&self) -> Option<Duration> {
        let state = self.state.lock();
        state
            .removed_until
            .max(state.stopped_until)?
            .checked_duration_since(clock::now())
    }

    /// Creates the network unless it is among the Engine's `networks`.
    pub(super) async fn reconcile(&self, networks: &[Network]) -> Result<(), DockerError> {
        let (Some(driver), Some(subnet)) = (self.setup.options.mesh_driver(), self.setup.default)
        else {
            return Ok(());
        };
        let view = &self.setup.view;
        if let Some(network) = networks.iter().find(|network| network.name == NAME) {
            return self.check(network, &driver).await;
        }

        // A rootless Engine has a network namespace of its own, where it finds no interface that the driver creates.
        if view.engine().is_rootless().await? || self.pause().is_some() {
            return Ok(());
        }

        let wanted = json!({
            "Name": NAME,
            "CheckDuplicate": true,
            "Driver": driver,
            "IPAM": { "Driver": driver, "Config": [{ "Subnet": subnet.to_string() }] },
            "Options": { MULTICAST: "true" },
        });
        let created = view
            .engine()
            .create_network(wanted.to_string().into_bytes())
            .await;
        created.inspect_err(|error| {
            self.state.lock().problem = Some(format!("cannot be created: {error}"))
        })?;
        tracing::info!("created the Docker network {NAME:?}");
        self.check(&view.describe_network(NAME).await?, &driver)
            .await
    }

    /// Reports a subnet outside the allocation range, and reconnects the stopped containers if the network is new.
    async fn check(&self, network: &Network, driver: &str) -> Result<(), DockerError> {
        let pools = network
            .ipam
            .config
            .iter()
            .flatten()
            .filter(|_| network.ipam.driver == driver);
        let mut subnets = pools.filter_map(|pool| pool.subnet.parse::<Ipv4Cidr>().ok());
        self.state.lock().problem = self.setup.range.and_then(|range| {
            let subnet =
                subnets.find(|subnet| !Cidr::from(range).overlaps(&Cidr::from(*subnet)))?;
            Some(format!(
                "has the subnet {subnet}, which is outside the allocation range {range}"
            ))
        });

        if network.driver == driver && self.state.lock().checked_id != network.id {
            self.reconnect_stopped(&network.id).await?;
            self.state.lock().checked_id.clone_from(&network.id);
        }
        Ok(())
    }

    /// Connects stopped containers to the current network. `docker network prune` removes a network that only stopped
    /// containers refer to, and a driver cannot prevent that. Weft recreates the network with a new id, and containers
    /// that still have the old id would never start again.
    async fn reconnect_stopped(&self, network: &str) -> Result<(), DockerError> {
        for container in self.setup.view.containers().await? {
            let is_outdated =
                stored_network_id(&container).is_some_and(|id| !id.is_empty() && id != network);
            if is_outdated && is_stopped(&container) {
                let id = &container.id;
                match self.reconnect(id, network).await {
                    Ok(()) => tracing::info!(
                        id,
                        "connected a stopped container to the new network {NAME:?}"
                    ),
                    Err(error @ DockerError::Unreachable { .. }) => return Err(error),
                    Err(error) => {
                        tracing::warn!(id, %error, "cannot connect a stopped container to the new network {NAME:?}")
                    }
                }
            }
        }
        Ok(())
    }

    /// Connects one container to `network`, with the endpoint settings that its user chose for the old network.
    async fn reconnect(&self, container: &str, network: &str) -> Result<(), DockerError> {
        let view = &self.setup.view;
        let described = view.inspect_fully(container).await?;
        let request = connect_request(container, &described["NetworkSettings"]["Networks"][NAME]);
        view.engine()
            .connect_container(network, request.to_string().into_bytes())
            .await
    }

    /// Removes the network, or returns the containers that refer to it. Call it while the driver still runs, because
    /// Docker Engine waits for the driver of each network.
    pub(crate) async fn remove(&self) -> Result<Guests, DockerError> {
        self.state.lock().stopped_until = Some(clock::now() + PAUSE_AFTER_STOP);
        let view = &self.setup.view;
        let network = match view.describe_network(NAME).await {
            Ok(network) if Some(&network.driver) == self.setup.options.mesh_driver().as_ref() => {
                network
            }
            Ok(_) | Err(DockerError::NoSuchNetwork(_)) => return Ok(Guests::default()),
            Err(error) => return Err(error),
        };
        self.remove_if_unused(&network).await
    }

    /// Removes the named networks to which no container refers, and returns the names of the others.
    pub(crate) async fn remove_named(&self) -> Result<Vec<String>, DockerError> {
        let mut kept = Vec::new();
        for network in self.setup.view.networks().await? {
            if Some(&network.driver) == self.setup.options.named_driver().as_ref()
                && self.remove_if_unused(&network).await? != Guests::default()
            {
                kept.push(network.name);
            }
        }
        Ok(kept)
    }

    async fn remove_if_unused(&self, network: &Network) -> Result<Guests, DockerError> {
        let view = &self.setup.view;
        let mut guests = Guests::default();
        for container in view.containers().await? {
            let mut networks = container
                .network_settings
                .iter()
                .flat_map(|settings| &settings.networks)
                .flatten();
            // A container that has never run may name the network by its id.
            if networks.any(|(name, _)| {
                *name == network.name
                    || name.len() >= SHORT_ID_CHARS && network.id.starts_with(name)
            }) {
                let list = if is_stopped(&container) {
                    &mut guests.stopped
                } else {
                    &mut guests.containers
                };
                list.push(container.id.chars().take(SHORT_ID_CHARS).collect());
            }
        }

        if guests == Guests::default() {
            view.engine().remove_network(&network.id).await?;
        }
        Ok(guests)
    }
}

/// Returns the request that connects a container with the settings that its user chose for the `former` endpoint.
pub(super) fn connect_request(container: &str, former: &Value) -> Value {
    let settings = USER_SETTINGS
        .into_iter()
        .filter_map(|key| Some((key.to_owned(), former.get(key)?.clone())));
    json!({ "Container": container, "EndpointConfig": settings.collect::<Map<_, _>>() })
}

/// Returns the network id that a container has stored for the network `weave`.
fn stored_network_id(container: &ListEntry) -> Option<&str> {
    Some(
        &container
            .network_settings
            .as_ref()?
            .networks
            .as_ref()?
            .get(NAME)?
            .network,
    )
}

fn is_stopped(container: &ListEntry) -> bool {
    matches!(container.state.as_str(), "created" | "exited")
}
