//! An endpoint service with a real bridge and allocator, in a network namespace of its own.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::v1::endpoint::Pod;
use host::{CNI, DOCKER, EndpointId, ManagedId, PairUser};
use ipam::WaitPolicy;
use lab::namespace::{Namespace, next_id};
use lab::scratch::Scratch;
use linux::kernel::FirewallConfig;
use linux::netns::{Netns, run_in};
use platform::store::Store;
use platform::task::{Task, Tasks};
use wire::Ipv4Cidr;
use wire::ethernet::MacAddr;

use crate::cluster::driver::{Handle, fake};
use crate::endpoint::{
    Admission, Container, Endpoints, OwnNames, Record, Request, Sandbox, Target, Wanted,
};
use crate::host::{Host, HostConfig, HostHandle};

/// The state that outlasts a restart of the service.
pub(super) struct Site {
    pub(super) namespace: Namespace,
    driver: Handle,
    pub(super) store: Arc<Store>,
    _scratch: Scratch,
}

/// One run of the service.
pub(super) struct Service {
    pub(super) endpoints: Endpoints,
    host: HostHandle,
    _tasks: Vec<Task>,
}

/// The ways in which a container gets an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Attach,
    Proxy,
    Cni,
    Netavark,
    Libnetwork,
}

pub(super) const KINDS: [Kind; 5] = [
    Kind::Attach,
    Kind::Proxy,
    Kind::Cni,
    Kind::Netavark,
    Kind::Libnetwork,
];

/// A container with its namespace.
pub(super) struct Guest {
    pub(super) kind: Kind,
    pub(super) name: String,
    pub(super) namespace: Namespace,
    /// Its address in a Docker network, while it has one.
    pub(super) pair_address: Option<Ipv4Cidr>,
}

/// Runs a test on a thread in a new namespace. The threads that it starts are in there too.
pub(super) fn run(test: impl AsyncFnOnce(Site) + Send) {
    let name = format!("{}-table", next_id());
    let (namespace, scratch) = (Namespace::new(&name), Scratch::new(&name));
    let netns = Netns::named(&name).expect("it was just made");
    let work = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime.expect("a runtime").block_on(async {
            let site = Site {
                namespace,
                driver: fake::alone(true),
                store: Store::open(scratch.path()).expect("it is empty").into(),
                _scratch: scratch,
            };
            test(site).await;
        });
    };
    run_in(&netns, work).expect("root can enter it");
}

impl Site {
    /// Starts the service as a new daemon does.
    pub(super) async fn start(&self, admission: Option<Arc<dyn Admission>>) -> Service {
        let config = HostConfig {
            families: wire::IpFamilies::Ipv4,
            range: None,
            bridge: host::Bridge {
                name: "weave".to_owned(),
                mac: MacAddr([2, 0, 0, 0, 0, 1]),
                mtu_bytes: 1376,
                gso_max_bytes: 65536,
                calls_iptables: false,
                calls_ip6tables: false,
            },
            ports: FirewallConfig {
                docker_bridge: None,
                control_port: 6784,
                blocked_tcp: BTreeSet::from([6783]),
                blocked_udp: BTreeSet::from([6783]),
                preserves_client_ip: false,
                has_container_policy: false,
                sources: BTreeSet::new(),
                pod_bridge: None,
            },
            services: linux::firewall::TrafficSettings::default(),
        };
        let (tasks, store) = (Tasks::default(), || Arc::clone(&self.store));
        let host = Host::new(config, store()).expect("the bridge is set up");
        let host = HostHandle::start(host, &tasks).expect("a thread starts");
        let driver = self.driver.clone();
        let (endpoints, gc) = Endpoints::new(
            driver,
            host.clone(),
            Vec::new(),
            crate::endpoint::Gate {
                policy: admission,
                ..Default::default()
            },
            None,
            store(),
            &tasks,
        );
        Service {
            _tasks: endpoints.restore(gc, &self.store, true, &tasks).await,
            endpoints,
            host,
        }
    }
}

impl Service {
    /// Runs reconcile passes until nothing is left of an endpoint.
    pub(super) async fn wait_until_gone(&self, id: &EndpointId) {
        let waited = lab::polling::Stopwatch::start();
        while self.endpoints.table().get(id).is_some() {
            assert!(
                waited.elapsed() < lab::polling::LONG,
                "{:#?} stays",
                self.endpoints.table().get(id)
            );
            self.host
                .call(|host| Ok(host.look()))
                .await
                .expect("it runs");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

pub(super) fn request(wanted: Wanted) -> Request {
    Request::new(vec![wanted], WaitPolicy::Short)
}

impl Guest {
    pub(super) fn new(kind: Kind, number: usize) -> Self {
        let name = format!("c{number}");
        Self {
            kind,
            namespace: Namespace::new(&format!("{}-{name}", next_id())),
            name,
            pair_address: None,
        }
    }

    /// Returns the name of the runtime that adds it by a `ManagedId`.
    fn runtime(&self) -> Option<&'static str> {
        match self.kind {
            Kind::Cni => Some(CNI),
            Kind::Netavark => Some("podman"),
            Kind::Attach | Kind::Proxy | Kind::Libnetwork => None,
        }
    }

    pub(super) fn managed_id(&self) -> Option<ManagedId> {
        Some(ManagedId::new(self.runtime()?, "weave", &self.name, "eth0").expect("valid"))
    }

    pub(super) fn target(&self) -> Target {
        let mut target = Target::bare(Sandbox::Netns(self.namespace.name().to_owned()));
        target.container = (self.kind != Kind::Attach).then(|| Container {
            runtime: self.runtime().unwrap_or(DOCKER).to_owned(),
            network: "weave".to_owned(),
            id: self.name.clone(),
            name: format!("name of {}", self.name),
        });
        if self.runtime().is_some() {
            "eth0".clone_into(&mut target.interface);
        }
        target
    }

    pub(super) fn record(&self) -> Option<Record> {
        self.runtime().map(|runtime| Record {
            pod: (runtime == CNI).then(|| Pod {
                namespace: "default".to_owned(),
                name: self.name.clone(),
                uid: None,
            }),
            ..Record::default()
        })
    }

    /// Makes the calls that its runtime makes to give it an interface, or a further address.
    pub(super) async fn add(
        &mut self,
        site: &Site,
        endpoints: &Endpoints,
        wanted: Wanted,
        multicast_route: bool,
    ) -> anyhow::Result<()> {
        if self.kind == Kind::Libnetwork {
            return self.add_pair(site, endpoints, multicast_route).await;
        }
        if self.kind == Kind::Proxy {
            endpoints
                .reserve(&self.target(), vec![wanted], WaitPolicy::Short)
                .await?;
        }
        let request = Request {
            multicast_route,
            record: self.record(),
            ..request(wanted)
        };
        Ok(endpoints.add(&self.target(), request).await.map(drop)?)
    }

    async fn add_pair(
        &mut self,
        site: &Site,
        endpoints: &Endpoints,
        multicast_route: bool,
    ) -> anyhow::Result<()> {
        if self.pair_address.is_some() {
            return Ok(());
        }
        let subnet = "10.32.0.0/24".parse().expect("a subnet");
        let address = endpoints.reserve_address(subnet, None).await?;
        let cidr = Ipv4Cidr::new(address, 24).expect("a prefix length");
        self.pair_address = Some(cidr);
        endpoints
            .create_pair(&self.name, (Some(cidr), true), None, Default::default())
            .await?;
        let (guest, namespace) = (format!("vethwg{}", self.name), self.namespace.name());
        site.namespace.ip(&[
            "link", "set", &guest, "netns", namespace, "name", "ethwe0", "up",
        ]);
        self.namespace
            .ip(&["address", "add", &cidr.to_string(), "dev", "ethwe0"]);
        if multicast_route {
            endpoints.note_multicast_route(&self.name).await;
            self.namespace
                .ip(&["route", "add", "224.0.0.0/4", "dev", "ethwe0"]);
        }
        self.report(endpoints).await;
        Ok(())
    }

    /// Reports the user of its pair, as Docker Engine does after the container's start and after the daemon's.
    pub(super) async fn report(&self, endpoints: &Endpoints) {
        if let Some(cidr) = self.pair_address {
            let user = PairUser {
                name: String::new(),
                container: self.name.clone(),
                address: cidr.address().into(),
            };
            assert!(
                endpoints
                    .set_pair_user(&self.name, user, OwnNames::default())
                    .await
            );
        }
    }

    /// Makes the calls that its runtime makes to remove its interface.
    pub(super) async fn remove(&mut self, endpoints: &Endpoints) {
        if let Some(id) = self.managed_id() {
            endpoints
                .delete_by_id(&id)
                .await
                .expect("it succeeds whatever is missing");
        } else if let Some(cidr) = self.pair_address.take() {
            endpoints.delete_pair(&self.name).await.expect("it exists");
            endpoints
                .release_address(cidr.address(), [24; 2])
                .await
                .expect("it is reserved");
        } else if self.kind != Kind::Libnetwork {
            // This fails if it has no interface.
            let _ = endpoints.delete(&self.target(), Vec::new()).await;
        }
    }
}
