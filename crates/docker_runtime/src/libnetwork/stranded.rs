//! Connects running containers again whose interface is gone, as it is after `weft reset`.
//!
//! Docker Engine still shows the address of such a container, and resolves its names to it. Weft has released that address,
//! so the names would lead to the next container that gets it.

use std::collections::BTreeMap;

use docker::naming::SHORT_ID_CHARS;
use linux::container::libnetwork_veth::LibnetworkVeth;
use platform::task;
use report::health::{Condition, Kind};
use serde_json::Value;
use wire::quote::printable;

use super::default_network::connect_request;
use super::drivers::Plugin;
use docker_engine::client::DockerError;

/// The name of the record with [`Pending`]. The Engine forgets an endpoint's settings when it is disconnected.
const RECORD: &str = "docker_reconnections";

/// The requests that connect containers again, by the id of the container and the name of the network.
type Pending = BTreeMap<String, BTreeMap<String, Value>>;

async fn is_gone(endpoint: &str) -> bool {
    let Ok(pair) = LibnetworkVeth::new(endpoint) else {
        return false;
    };
    matches!(task::run_blocking(move || pair.exists()).await, Ok(false))
}

impl Plugin {
    /// Disconnects the endpoints of Weft's networks that have no interface, for [`Self::connect_stranded`].
    pub(super) async fn disconnect_stranded(&self) -> Result<(), DockerError> {
        let view = &self.setup.view;
        let mut own = view.networks().await?;
        own.retain(|network| self.setup.options.drivers().contains(&network.driver));

        for container in view.containers().await? {
            if container.is_stopped() {
                continue;
            }
            let settings = container.network_settings;
            let endpoints = settings.and_then(|settings| settings.networks);
            for (name, endpoint) in &endpoints.unwrap_or_default() {
                let is_own = own.iter().any(|network| network.id == endpoint.network);
                if is_own && is_gone(&endpoint.id).await {
                    match self.disconnect(&container.id, name, &endpoint.id).await {
                        Ok(()) | Err(DockerError::NoSuchContainer(_)) => {}
                        Err(error @ DockerError::Unreachable { .. }) => return Err(error),
                        Err(error) => {
                            tracing::warn!(id = container.id, network = name, %error, "cannot disconnect a container that has lost its interface")
                        }
                    }
                }
            }
        }
        Ok(())
    }

    async fn disconnect(&self, id: &str, network: &str, endpoint: &str) -> Result<(), DockerError> {
        // The list may have shown a container in the course of a stop. An inspection waits for the end of that.
        let view = &self.setup.view;
        let described = view.inspect_fully(id).await?;
        let former = &described["NetworkSettings"]["Networks"][network];
        if former["EndpointID"] != endpoint || described["State"]["Running"] != true {
            return Ok(());
        }

        let mut pending = self.pending();
        let of_container = pending.entry(id.to_owned()).or_default();
        of_container.insert(network.to_owned(), connect_request(id, former));
        self.store.put_eventually(RECORD, &pending);
        view.engine().disconnect_container(network, id).await
    }

    /// Connects the containers that [`Self::disconnect_stranded`] has disconnected. What fails is repeated by the next call.
    pub(super) async fn connect_stranded(&self) {
        let before = self.pending();
        let mut pending = Pending::new();
        for (id, requests) in &before {
            for (network, request) in requests {
                if let Err(error) = self.connect(id, network, request).await {
                    tracing::warn!(id, network, %error, "cannot connect a container that has lost its interface yet");
                    let of_container = pending.entry(id.clone()).or_default();
                    of_container.insert(network.clone(), request.clone());
                }
            }
        }
        if pending != before {
            self.store.put_eventually(RECORD, &pending);
        }
    }

    /// Connects a container, unless it or the network is gone, or its user has connected it.
    async fn connect(&self, id: &str, network: &str, request: &Value) -> Result<(), DockerError> {
        let view = &self.setup.view;
        let connect = async {
            view.describe_network(network).await?;
            let described = view.inspect_fully(id).await?;
            // After a failed attempt, a running container has the network but no endpoint.
            let endpoint = &described["NetworkSettings"]["Networks"][network];
            let is_running = described["State"]["Running"] == true;
            if endpoint.is_null() || is_running && endpoint["EndpointID"] == "" {
                let request = request.to_string().into_bytes();
                view.engine().connect_container(network, request).await?;
                tracing::info!(
                    id,
                    network,
                    "connected a container that had lost its interface"
                );
            }
            Ok(())
        };
        match connect.await {
            Err(DockerError::NoSuchContainer(_) | DockerError::NoSuchNetwork(_)) => Ok(()),
            outcome => outcome,
        }
    }

    /// Returns a condition for each container that could not be connected again yet.
    pub(super) fn stranded_conditions(&self) -> Vec<Condition> {
        let describe = |(id, requests): (String, BTreeMap<String, Value>)| {
            let networks = Vec::from_iter(requests.keys().map(|name| printable(name)));
            let evidence = format!(
                "the container {id:.SHORT_ID_CHARS$} has lost its interface on {}, and the log says why it cannot get a new one",
                networks.join(", ")
            );
            Condition::new(Kind::ContainersCutOff, evidence).about(&id)
        };
        self.pending().into_iter().map(describe).collect()
    }

    fn pending(&self) -> Pending {
        self.store.get(RECORD).ok().flatten().unwrap_or_default()
    }
}
