//! `docker_gwbridge`, which publishes the ports of containers on Weft's networks. It must have the Engine's defaults for
//! bridges, or a port that those keep on one address would be open on all (docs/internals/networks.md#the-gateway-network).

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use docker::network::gateway::{Wanted, may_be_replaced};
use docker::network::options::{Bridges, ICC, IPV6, Options, parse_bool, port_address};
use docker::network::{GATEWAY_NETWORK, Network};
use docker_engine::client::{DockerError, Version};
use platform::store::Store;
use report::health::{Condition, Kind};
use serde_json::json;

use crate::view::{BRIDGE_DEFAULTS, EngineView, NetworkRecord};

/// The first API versions with `default-network-opts`, and with an IPv6 subnet of the Engine's choice.
const HAS_DEFAULTS: Version = (1, 43);
const CHOOSES_IPV6: Version = (1, 46);
/// The name of the network that shows the defaults. It has only a configuration, and exists for a moment.
const PROBE: &str = "weft-bridge-defaults";

pub(crate) struct GatewayNetwork {
    view: Arc<EngineView>,
    store: Arc<Store>,
    /// Whether containers have IPv6 addresses.
    has_ipv6: bool,
    /// Whether the stored defaults are those of the running Engine. They change only when it restarts.
    has_current_defaults: AtomicBool,
    /// Held while the defaults are read or the network is created, which a starting container must wait for.
    turn: tokio::sync::Mutex<()>,
}

/// What the next container needs.
enum Step {
    Keep(Options),
    /// A new network, in place of this one if there is one.
    Create(Option<Box<Network>>),
}

impl GatewayNetwork {
    pub(super) fn new(view: Arc<EngineView>, store: Arc<Store>, has_ipv6: bool) -> Self {
        Self {
            view,
            store,
            has_ipv6,
            has_current_defaults: AtomicBool::new(false),
            turn: tokio::sync::Mutex::default(),
        }
    }

    /// Records that the Engine may have restarted.
    pub(crate) fn forget_defaults(&self) {
        self.has_current_defaults.store(false, Ordering::Relaxed);
    }

    /// Returns the host address on which Weft publishes a port that names none, for a container with rules.
    pub(super) fn port_address(&self) -> Option<IpAddr> {
        port_address(&self.stored_defaults()).or_else(|| port_address(&self.recorded()?.options))
    }

    /// Returns the settings under which the next container publishes its ports.
    pub(crate) async fn outlook(&self) -> Result<Bridges, DockerError> {
        let _turn = self.turn.lock().await;
        let defaults = self.defaults().await?;
        let gateway = match self.next_step(&self.wanted(&defaults).await?).await? {
            Step::Keep(options) => options,
            Step::Create(_) => defaults.clone(),
        };
        Ok(Bridges { defaults, gateway })
    }

    /// Learns the defaults for a starting container. If the Engine is going to put that on the gateway network, this
    /// creates the network, or replaces an outdated one. A failure stops the start only if a port would be more open.
    pub(super) async fn prepare(&self, is_needed: bool) -> Result<(), String> {
        let Err(error) = self.try_to_prepare(is_needed).await else {
            return Ok(());
        };
        let failure =
            format!("cannot give {GATEWAY_NETWORK} Docker's defaults for bridges: {error}");
        if port_address(&self.stored_defaults()).is_some() {
            return Err(failure);
        }
        tracing::warn!("{failure}");
        Ok(())
    }

    /// Fails if a booting Engine is about to create the gateway network itself, which would then publish the ports of all containers on all
    /// addresses, against its defaults.
    pub(super) fn check_at_boot(&self) -> Result<(), String> {
        match port_address(&self.stored_defaults()).filter(|_| self.recorded().is_none()) {
            Some(address) => Err(format!(
                "{GATEWAY_NETWORK} is missing, and while Docker starts, Weft cannot create it with the ports on {address}: start the container again"
            )),
            None => Ok(()),
        }
    }

    async fn try_to_prepare(&self, is_needed: bool) -> Result<(), DockerError> {
        let _turn = self.turn.lock().await;
        let defaults = self.defaults().await?;
        let wanted = self.wanted(&defaults).await?;
        if is_needed && let Step::Create(former) = self.next_step(&wanted).await? {
            if let Some(former) = &former {
                self.view.engine().remove_network(&former.id).await?;
                self.view.note_removed(&former.id);
            }
            let request = wanted.request(former.as_deref()).to_string();
            self.view
                .engine()
                .create_network(request.into_bytes())
                .await?;
            tracing::info!("created the Docker network {GATEWAY_NETWORK:?}");
            self.view.network(GATEWAY_NETWORK).await?;
        }
        Ok(())
    }

    /// Returns what is wrong with the gateway network, if there is one.
    pub(super) async fn conditions(&self, has_named_networks: bool) -> Vec<Condition> {
        let Some(record) = self.recorded() else {
            return Vec::new();
        };

        let mut conditions = Vec::new();
        if has_named_networks
            && record.options.get(ICC).and_then(|text| parse_bool(text)) != Some(false)
        {
            let evidence = format!(
                "{GATEWAY_NETWORK} was created without {ICC}=false, so the containers of all networks reach each other there"
            );
            conditions.push(Condition::new(Kind::NetworksNotIsolated, evidence));
        }
        if let Ok(Err(refusal)) = self.outlook().await.map(|bridges| bridges.check_gateway()) {
            conditions.push(Condition::new(Kind::DockerDefaultsIgnored, refusal.cause));
        }
        conditions
    }

    fn recorded(&self) -> Option<Arc<NetworkRecord>> {
        let found = self
            .view
            .find_recorded(|_, record| record.name == GATEWAY_NETWORK);
        found.map(|(_, record)| record)
    }

    async fn wanted<'a>(&self, defaults: &'a Options) -> Result<Wanted<'a>, DockerError> {
        // With an IPv6 network, the Engine turns forwarding on at each start, and the host then ignores router advertisements.
        // So that is left to hosts whose Engine has IPv6 already.
        let has_bridge =
            |_: &str, record: &NetworkRecord| record.name == "bridge" && record.has_ipv6;
        let is_on = self.view.find_recorded(has_bridge).is_some()
            || defaults.get(IPV6).and_then(|text| parse_bool(text)) == Some(true);
        let has_ipv6 =
            self.has_ipv6 && is_on && self.view.engine().version().await? >= CHOOSES_IPV6;
        Ok(Wanted { defaults, has_ipv6 })
    }

    async fn next_step(&self, wanted: &Wanted<'_>) -> Result<Step, DockerError> {
        // The Engine's own network does as well.
        if wanted.is_met_by(&Options::new(), false) && self.recorded().is_none() {
            return Ok(Step::Keep(Options::new()));
        }
        if let Some(record) = self
            .recorded()
            .filter(|record| wanted.is_met_by(&record.options, record.has_ipv6))
        {
            return Ok(Step::Keep(record.options.clone()));
        }

        let network = match self.view.describe_network(GATEWAY_NETWORK).await {
            Err(DockerError::NoSuchNetwork(_)) => return Ok(Step::Create(None)),
            described => described?,
        };
        let options = network.options.clone().unwrap_or_default();
        if wanted.is_met_by(&options, network.enable_ipv6) || !may_be_replaced(&network) {
            return Ok(Step::Keep(options));
        }
        Ok(Step::Create(Some(Box::new(network))))
    }

    pub(super) fn stored_defaults(&self) -> Options {
        self.store
            .get(BRIDGE_DEFAULTS)
            .ok()
            .flatten()
            .unwrap_or_default()
    }

    /// Returns the Engine's `default-network-opts` for bridges. Its API shows them only as the options of a new network.
    async fn defaults(&self) -> Result<Options, DockerError> {
        if self.has_current_defaults.load(Ordering::Relaxed) {
            return Ok(self.stored_defaults());
        }

        let engine = self.view.engine();
        let mut defaults = Options::new();
        if engine.version().await? >= HAS_DEFAULTS {
            // A daemon that was killed may have left one.
            let _ = engine.remove_network(PROBE).await;
            let request = json!({ "Name": PROBE, "Driver": "bridge", "ConfigOnly": true });
            engine
                .create_network(request.to_string().into_bytes())
                .await?;
            defaults = self
                .view
                .describe_network(PROBE)
                .await?
                .options
                .unwrap_or_default();
            engine.remove_network(PROBE).await?;
        }

        if defaults != self.stored_defaults() {
            self.store.put_eventually(BRIDGE_DEFAULTS, &defaults);
        }
        self.has_current_defaults.store(true, Ordering::Relaxed);
        Ok(defaults)
    }
}
