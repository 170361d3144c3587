//! Enforces the rules of containers outside Kubernetes, and publishes their ports (docs/internals/container-policy.md).

mod explain;
mod interfaces;
mod ports;
mod records;
mod relay;
mod relay_filter;
mod rules;
mod screen;
mod status;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::v1::endpoint::PublishedPort;
use dns_server::{Dns, NamesReader, Screen};
use names::ZoneChange;
use parking_lot::Mutex;
use platform::clock;
use platform::store::Store;
use platform::task::{Task, Tasks};
use policy::blocked::Counters;
use policy::containers::{Keys, Options, Settings};
use tokio::time::sleep;
use wire::Ipv4Cidr;

use super::enforcer::Enforcer;
use super::service::Service;
use crate::base::config::Config;
use crate::cluster::driver::Handle;
use crate::endpoint::{
    AddressError, Admission, Admitted, Candidate, ContainerAdmission, Decision, Endpoints, Handover,
};
use crate::flows::Flows;
use records::Records;
use relay::Relay;
use relay_filter::RelayFilter;
use rules::{ContainerRules, Refusal};
use screen::DnsScreen;

/// How long a new container waits for a temporary obstacle to pass, such as an exiting container that holds its published port.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_PERIOD: Duration = Duration::from_millis(25);

/// The enforcement of containers' rules on this host.
pub(crate) struct ContainerPolicy {
    /// Whether `--policy` is given. Without it, this daemon only keeps blocking the containers that an earlier daemon
    /// has isolated.
    pub(crate) is_on: bool,
    settings: Settings,
    /// The domain of Weft's DNS, as rules are parsed with it.
    domain: Option<String>,
    service: Service<ContainerRules>,
    /// Applies egress rules to DNS queries.
    screen: Arc<DnsScreen>,
    /// The counts of blocked connections.
    blocked: Mutex<Counters>,
    /// Used to query other hosts. Set by [`start`](Self::start).
    driver: std::sync::OnceLock<Handle>,
    /// Also set by [`start`](Self::start).
    networks: std::sync::OnceLock<crate::endpoint::NamedNetworks>,
}

impl ContainerPolicy {
    /// Reads what the previous daemon has recorded, so that the DNS server knows the rules from its first query. Returns
    /// `None` if policy is off and was off.
    pub(crate) fn new(config: &Config, store: &Arc<Store>) -> anyhow::Result<Option<Arc<Self>>> {
        let is_on = config.host.enforces_policy;
        let records = Records::new(Arc::clone(store));
        if config.orchestration.is_some() || !is_on && !records.was_policy_on() {
            return Ok(None);
        }

        let range = config.ipam.as_ref().map(|ipam| ipam.universe);
        let settings = Settings {
            bridge: config.host.bridge.clone(),
            range: range.map(|range| range.cidr(range.base())),
            families: config.host.families,
            counts_flows: config.host.counts_flows,
        };
        let domain = config
            .dns
            .as_ref()
            .map(|dns| dns.domain.folded().trim_end_matches('.').to_owned());

        let rules = ContainerRules::new(settings.clone(), domain.clone(), records, is_on)
            .context("cannot read the rules of the containers")?;
        let service = Service::new(rules);

        Ok(Some(Arc::new(Self {
            screen: Arc::new(DnsScreen::new(service.subscribe(), settings.families)),
            is_on,
            settings,
            domain,
            service,
            blocked: Mutex::default(),
            driver: std::sync::OnceLock::new(),
            networks: std::sync::OnceLock::new(),
        })))
    }

    /// Returns the filter that the DNS server applies to the queries of containers.
    pub(crate) fn for_dns(&self) -> Arc<dyn Screen> {
        Arc::<DnsScreen>::clone(&self.screen)
    }

    /// Subscribes to the names in Weft's DNS, starting with the `known` ones. The returned reader passes each change
    /// to the enforcer and then to the `next` reader.
    pub(crate) fn follow_names(
        self: &Arc<Self>,
        known: &[ZoneChange],
        mut next: NamesReader,
    ) -> NamesReader {
        self.service.inbox().extend_from_slice(known);
        let this = Arc::clone(self);
        Box::new(move |changes| {
            this.service.inbox().extend_from_slice(&changes);
            this.service.wake();
            next(changes);
        })
    }

    /// Returns whether a container has rules or published ports, which need a daemon with `--policy`.
    pub(crate) fn is_needed(&self) -> bool {
        let view = self.service.view();
        let mut members = view.interfaces.iter().map(|interface| &interface.member);
        self.is_on
            && members.any(|member| member.options.has_rules() || !member.published.is_empty())
    }

    /// Starts enforcing.
    pub(crate) fn start(
        self: &Arc<Self>,
        (endpoints, dns): (Endpoints, Option<Dns>),
        flows: Option<Arc<Flows>>,
        driver: Handle,
        tasks: &Tasks,
    ) -> Vec<Task> {
        self.driver.get_or_init(|| driver);
        self.networks.get_or_init(|| endpoints.networks().clone());
        let filter = RelayFilter {
            policy: Arc::downgrade(self),
            flows,
        };
        let relay = Relay::new(filter, tasks.clone());

        let this = || Arc::clone(self);
        let mut started = vec![tasks.keep("network policy", this().enforce(endpoints, dns, relay))];
        if self.is_on {
            let reporter = this();
            let blocked =
                super::packet_log::listen_for_blocked(move |blocked| reporter.report(&blocked));
            started.push(tasks.spawn("blocked connections", blocked));
            started.push(tasks.spawn("learning addresses", this().learn()));
        }
        started
    }

    async fn enforce(
        self: Arc<Self>,
        endpoints: Endpoints,
        dns: Option<Dns>,
        relay: Relay,
    ) -> anyhow::Result<()> {
        let endpoints_for_rules = endpoints.clone();
        let notifications = self
            .service
            .turn(|enforcer| enforcer.start(endpoints_for_rules, dns, relay));
        let notifications = notifications
            .await
            .context("watching nftables for network policy")?;

        let reconcile =
            |enforcer: &mut Enforcer<ContainerRules>, _: &Endpoints| enforcer.reconcile();
        self.service.run(endpoints, notifications, reconcile).await
    }

    /// Repeats `attempt` with the enforcer until it succeeds, fails permanently, or times out.
    fn decide<T: Send + 'static>(
        &self,
        attempt: impl Fn(&mut Enforcer<ContainerRules>) -> Result<T, Refusal>
        + Clone
        + Send
        + Sync
        + 'static,
    ) -> Decision<'_, T> {
        Box::pin(async move {
            let deadline = clock::now() + ADMISSION_TIMEOUT;
            loop {
                match self.service.turn(attempt.clone()).await {
                    Ok(result) => return Ok(result),
                    Err(Refusal::ForNow(_)) if clock::now() < deadline => sleep(POLL_PERIOD).await,
                    Err(Refusal::ForNow(why) | Refusal::HostFault(why)) => {
                        return Err(AddressError::NotAdmitted(why));
                    }
                    Err(Refusal::ForGood(why)) => return Err(AddressError::InvalidPolicy(why)),
                }
            }
        })
    }
}

impl Admission for ContainerPolicy {
    fn admit(&self, candidate: Candidate) -> Admitted<'_> {
        self.decide(move |enforcer| enforcer.admit(&candidate))
    }
}

impl ContainerAdmission for ContainerPolicy {
    fn parse(&self, keys: &Keys) -> Result<Options, String> {
        Options::parse(keys, self.domain.as_deref())
    }

    fn join(&self, port: &str, sandbox: &str) -> Decision<'_, (Arc<Options>, Option<Ipv4Cidr>)> {
        let port = port.to_owned();
        let sandbox = sandbox.to_owned();
        self.decide(move |enforcer| enforcer.source.join(&port, &sandbox))
    }

    fn publish(&self, port: &str, ports: Vec<PublishedPort>) -> Decision<'_, ()> {
        let port = port.to_owned();
        self.decide(move |enforcer| enforcer.publish(&port, &ports))
    }

    fn leave(&self, port: &str) -> Decision<'_, Option<Handover>> {
        let port = port.to_owned();
        self.decide(move |enforcer| enforcer.leave(&port))
    }
}
