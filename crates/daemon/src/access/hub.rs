//! The task that connects the WireGuard clients to their networks (docs/internals/access.md#clients).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use api::v1::access::{CLIENT_MTU_BYTES, Client, ClientServer};
use dns_server::Dns;
use ipam::WaitPolicy;
use ipam::address::Subnet;
use linux::container::client_hub::{HubNamespace, Passage};
use linux::socket::port::UdpPort;
use linux::socket::udp::UdpError;
use names::answer::Scope;
use names::networks::Network;
use platform::{clock, task};
use policy::containers::CLIENT_MARK;
use serde::{Deserialize, Serialize};
use wg::embedded::Interface;
use wire::{Cidr, Ipv4Cidr};
use wireguard::allowed_ips::Prefix;
use wireguard::keys::{PrivateKey, PublicKey};
use wireguard::settings::{PeerSettings, Settings};

use super::clients::{Clients, StoredClient};
use super::{Access, ClientsView, Failures, PERIOD};
use crate::endpoint::{CallersNetns, OwnNames, Request, Sandbox, Target, Wanted};

/// The record of this host's private key.
const KEY: &str = "client_key";
/// The record of the [`Place`] of each client, by its public key.
const PLACES: &str = "client_places";

/// Where a client was. With that, its connections outlast the daemon.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Place {
    endpoint: Option<SocketAddr>,
    addresses: Vec<Ipv4Addr>,
}

/// The namespace with its tunnel, while this host has clients.
struct Hub {
    access: Arc<Access>,
    dns: Dns,
    namespace: Arc<HubNamespace>,
    tunnel: Arc<Interface>,
    server: ClientServer,
    members: BTreeMap<String, Member>,
    /// What the record has.
    places: BTreeMap<String, Place>,
    /// What the namespace's rules were made from.
    loaded: (Vec<Passage>, BTreeSet<Ipv4Addr>),
}

/// The name of a network, and one of its subnets.
type Part = (String, Ipv4Cidr);

/// A client that is a peer of the tunnel.
struct Member {
    stored: StoredClient,
    /// The networks in which it has addresses.
    networks: Vec<Part>,
    passage: Passage,
    /// Why it is not in the networks that it should be in.
    failure: Option<String>,
}

/// Runs until the daemon stops.
pub(super) async fn run(access: Arc<Access>) {
    let mut wanted = access.subscribe();
    let mut names = access.driver.peer_changes();
    let mut failures = Failures::default();
    let mut hub = None;
    loop {
        names.mark_unchanged();
        let clients = wanted.borrow_and_update().clients.clone();
        let failure = pass(&access, &mut hub, &clients).await.err();
        let failure = failure.map(|error| format!("{error:#}"));

        let known = access.endpoints.networks().all();
        let describe = |(name, stored): (&String, &StoredClient)| {
            let mut client = describe(hub.as_ref(), name, stored);
            let unreached = unreached(stored, &known, access.endpoints.networks().range());
            client
                .problems
                .extend(unreached.into_iter().chain(failure.clone()));
            client
        };
        let described = Vec::from_iter(clients.by_name.iter().map(describe));
        let is_idle = described.is_empty();
        access.clients.send_replace(Some(ClientsView {
            conditions: failures.of_clients(&described),
            server: hub.as_ref().map(|hub| hub.server.clone()),
            clients: described,
            settled: clients,
        }));

        tokio::select! {
            _ = wanted.changed() => {}
            Ok(()) = names.changed(), if !is_idle => {}
            () = tokio::time::sleep(PERIOD), if !is_idle => {}
        }
    }
}

async fn pass(
    access: &Arc<Access>,
    hub: &mut Option<Hub>,
    clients: &Clients,
) -> anyhow::Result<()> {
    let is_outdated = |hub: &mut Hub| {
        let failed = hub.tunnel.check();
        let failed =
            failed.inspect_err(|error| tracing::error!(%error, "the clients' tunnel has failed"));
        failed.is_err() || Some(hub.server.port) != clients.port
    };
    if let Some(outdated) = hub.take_if(is_outdated) {
        outdated.close().await;
    }
    let Some(port) = clients.port else {
        return Ok(());
    };
    match hub {
        Some(hub) => hub.follow(clients).await,
        None => {
            hub.insert(Hub::open(access, port).await?)
                .follow(clients)
                .await
        }
    }
}

fn describe(hub: Option<&Hub>, name: &str, stored: &StoredClient) -> Client {
    let member = hub.and_then(|hub| hub.members.get(name));
    let addresses = member.iter().flat_map(|member| &member.passage.addresses);
    let handshake = hub.and_then(|hub| hub.tunnel.last_handshake(&PublicKey(stored.key)));
    let age = |time: Duration| clock::unix_time().saturating_sub(time).as_secs();
    Client {
        name: name.to_owned(),
        networks: stored.networks.clone(),
        public_key: PublicKey(stored.key).to_string(),
        tunnel_address: member.map(|member| member.passage.source),
        addresses: addresses.map(Ipv4Cidr::address).collect(),
        handshake_secs: handshake.map(age),
        problems: Vec::from_iter(member.and_then(|member| member.failure.clone())),
    }
}

/// Says which of a client's networks are gone, or have a subnet to which its configuration has no route.
fn unreached(stored: &StoredClient, known: &[Network], range: Option<Subnet>) -> Vec<String> {
    let parts = parts(&stored.networks, known);
    let missing = stored
        .networks
        .iter()
        .filter(|own| parts.iter().all(|(name, _)| name != *own));
    let has_route = |subnet: &Ipv4Cidr| {
        stored.subnets.contains(&subnet.to_string())
            || range.is_none_or(|range| range.contains(subnet.address().to_bits()))
    };
    let moved = parts.iter().filter(|(_, subnet)| !has_route(subnet));
    let moved = moved.map(|(name, subnet)| {
        format!("{name} has moved to {subnet}, which its AllowedIPs lack: add the client again")
    });
    missing
        .map(|name| format!("no host has a network {name}"))
        .chain(moved)
        .collect()
}

/// Returns the subnets of the networks with these names, in their order. Several hosts announce each.
pub(super) fn parts(names: &[String], known: &[Network]) -> Vec<Part> {
    let of_name = |name: &String| {
        let namesakes = known.iter().filter(|network| network.name == *name);
        BTreeSet::from_iter(namesakes.map(|network| (name.clone(), network.subnet)))
    };
    names.iter().flat_map(of_name).collect()
}

pub(super) fn change_peer(
    tunnel: &Interface,
    client: &StoredClient,
    change: impl FnOnce(&mut PeerSettings),
) {
    let mut peer = PeerSettings::new(PublicKey(client.key));
    change(&mut peer);
    tunnel.apply(Settings {
        peers: vec![peer],
        ..Settings::default()
    });
}

fn interface_of(client: &StoredClient) -> String {
    format!("{}{}", host::CLIENT_INTERFACE, client.number)
}

/// Binds the clients' port.
pub(super) fn bind(port: u16) -> anyhow::Result<UdpPort> {
    let explain =
        |error: UdpError| anyhow!("cannot use UDP port {port} for clients: {}", error.source);
    UdpPort::bind(port, 1).map_err(explain)
}

impl Hub {
    async fn open(access: &Arc<Access>, port: u16) -> anyhow::Result<Self> {
        let dns = access.dns()?.clone();
        let store = Arc::clone(&access.store);
        let (tunnel, namespace, sockets, server) = task::run_blocking(move || {
            let bound = bind(port)?;
            let secret = match store.get::<[u8; 32]>(KEY)? {
                Some(secret) => secret.into(),
                None => {
                    let secret = wg::engine::entropy()?;
                    store.put(KEY, &*secret)?;
                    secret
                }
            };
            let key = PrivateKey::from_bytes(&secret);

            // No LAN has these addresses (RFC 2544). The third byte lets a device be a client of several hosts.
            let own = Ipv4Addr::new(198, 19, key.public().0[0], 1);
            let cidr = Ipv4Cidr::new(own, 24).expect("a valid length");
            let (namespace, tun, sockets) = HubNamespace::create(cidr, CLIENT_MTU_BYTES)?;
            let server = ClientServer {
                public_key: key.public().to_string(),
                port,
                dns: own,
            };

            let tunnel = Interface::start(tun, bound)?;
            tunnel.apply(Settings {
                private_key: Some(Some(key)),
                ..Settings::default()
            });
            anyhow::Ok((tunnel, namespace, sockets, server))
        })
        .await?;

        let tunnel = Arc::new(tunnel);
        *access.tunnel.lock() = Arc::downgrade(&tunnel);
        dns.listen(sockets).await;
        Ok(Self {
            access: Arc::clone(access),
            dns,
            namespace: Arc::new(namespace),
            tunnel,
            server,
            members: BTreeMap::new(),
            places: access.store.get(PLACES).ok().flatten().unwrap_or_default(),
            loaded: Default::default(),
        })
    }

    async fn close(mut self) {
        if let Err(error) = self.follow(&Clients::default()).await {
            tracing::warn!(%error, "cannot remove a client's interface");
        }
        let address = SocketAddr::from((self.server.dns, 53));
        self.dns.stop_listening(address).await;
    }

    /// Makes the members, their interfaces and the rules match the list.
    async fn follow(&mut self, clients: &Clients) -> anyhow::Result<()> {
        let is_removed =
            |name: &String, member: &Member| clients.by_name.get(name) != Some(&member.stored);
        // All removed clients are locked out before anything that can wait or fail.
        let removed = self.members.iter();
        let removed = Vec::from_iter(removed.filter(|(name, member)| is_removed(name, member)));
        for (_, member) in &removed {
            change_peer(&self.tunnel, &member.stored, |peer| peer.remove = true);
        }
        for (name, member) in removed {
            self.detach(name, member).await?;
            let source = member.passage.source;
            self.dns.set_scope(source.into(), Scope::Domain);
        }
        self.members
            .retain(|name, member| !is_removed(name, member));

        let known = self.access.endpoints.networks().all();
        let namespace = Arc::clone(&self.namespace);
        let routed = task::run_blocking(move || namespace.routed_interfaces()).await?;
        for (name, stored) in &clients.by_name {
            let networks = parts(&stored.networks, &known);
            let mut member = self
                .members
                .remove(name)
                .unwrap_or_else(|| self.admit(stored));

            let is_lost = !networks.is_empty() && !routed.contains(&interface_of(stored));
            if is_lost || member.failure.is_some() || member.networks != networks {
                let placed = self.place(name, &mut member, networks).await;
                member.failure = placed.err().map(|error| format!("{error:#}"));
            }
            self.members.insert(name.clone(), member);
        }
        self.store_places();
        self.load().await
    }

    fn former_place(&self, stored: &StoredClient) -> Place {
        let key = PublicKey(stored.key).to_string();
        self.places.get(&key).cloned().unwrap_or_default()
    }

    fn store_places(&mut self) {
        let place = |member: &Member| {
            let key = PublicKey(member.stored.key);
            let mut place = self.former_place(&member.stored);
            place.endpoint = self.tunnel.endpoint(&key);
            // After a start, the networks may be unknown for a moment.
            if !member.passage.addresses.is_empty() {
                place.addresses = member
                    .passage
                    .addresses
                    .iter()
                    .map(Ipv4Cidr::address)
                    .collect();
            }
            (key.to_string(), place)
        };
        let places = self.members.values().map(place).collect();
        if places != self.places {
            self.access.store.put_eventually(PLACES, &places);
            self.places = places;
        }
    }

    /// Makes a client a peer that has no network yet.
    fn admit(&self, stored: &StoredClient) -> Member {
        let [a, b, c, _] = self.server.dns.octets();
        let source = Ipv4Addr::new(a, b, c, stored.number);
        let member = Member {
            stored: stored.clone(),
            networks: Vec::new(),
            passage: Passage {
                source,
                addresses: Vec::new(),
            },
            failure: None,
        };
        self.tell_dns(&member);
        let own = Prefix::new(source.into(), 32).expect("a valid length");
        let endpoint = self.former_place(stored).endpoint;
        change_peer(&self.tunnel, stored, |peer| {
            peer.allowed_ips.push((own, true));
            peer.endpoint = endpoint;
        });
        // The device would notice only after 15 s that its session has ended with the previous daemon.
        if endpoint.is_some() {
            self.tunnel.greet(PublicKey(stored.key));
        }
        member
    }

    fn tell_dns(&self, member: &Member) {
        let scoped = |(name, subnet): &Part| names::Network::new(name, *subnet);
        let scope = Scope::Confined(member.networks.iter().map(scoped).collect());
        self.dns.set_scope(member.passage.source.into(), scope);
    }

    /// Gives a client a new interface, with an address in each of these networks.
    async fn place(
        &self,
        name: &str,
        member: &mut Member,
        networks: Vec<Part>,
    ) -> anyhow::Result<()> {
        member.networks.clear();
        member.passage.addresses.clear();
        self.tell_dns(member);
        self.detach(name, member).await?;
        if networks.is_empty() {
            return Ok(());
        }

        let mut target = self.target(name, member)?;
        let domain = self.dns.domain();
        let full = |(network, _): &Part| {
            format!(
                "{CLIENT_MARK}{name}.{}.{domain}",
                names::Network::suffix(network)
            )
        };
        // Rules match these names, but DNS does not answer them, so a client never gets the connections of a container.
        target.names = Some(OwnNames {
            hostnames: networks.iter().map(full).collect(),
            withheld: networks.iter().map(full).collect(),
            is_suspended: true,
            is_stopping: false,
        });
        let former = self.former_place(&member.stored).addresses;
        let added = match self.attach(&target, &networks, &former).await {
            // Others have its addresses by now.
            Err(_) if !former.is_empty() => self.attach(&target, &networks, &[]).await?,
            added => added?,
        };

        let passage = Passage {
            source: member.passage.source,
            addresses: added,
        };
        let (namespace, routed) = (Arc::clone(&self.namespace), passage.clone());
        task::run_blocking(move || namespace.route(&routed, &target.interface)).await?;
        (member.passage, member.networks) = (passage, networks);
        self.tell_dns(member);
        Ok(())
    }

    /// Returns the address in each network, which is one of `former` if that is in its subnet.
    async fn attach(
        &self,
        target: &Target,
        networks: &[Part],
        former: &[Ipv4Addr],
    ) -> anyhow::Result<Vec<Ipv4Cidr>> {
        let mut wanted = Vec::new();
        for (_, subnet) in networks {
            let kept = former
                .iter()
                .find(|one| Cidr::from(*subnet).contains((**one).into()));
            wanted.push(
                match kept.and_then(|one| Ipv4Cidr::new(*one, subnet.prefix_len())) {
                    Some(cidr) => Wanted::Exactly(cidr),
                    None => Wanted::In(Some(Subnet::new(*subnet)?)),
                },
            );
        }
        let mut request = Request::new(wanted, WaitPolicy::Short);
        request.register_hostname = true;
        Ok(self.access.endpoints.add(target, request).await?.cidrs)
    }

    /// Removes a client's interface, if it has one, and ends its connections.
    async fn detach(&self, name: &str, member: &Member) -> anyhow::Result<()> {
        let target = self.target(name, member)?;
        let endpoints = &self.access.endpoints;
        if !endpoints.resolve(&target).await?.addresses.is_empty() {
            endpoints.delete(&target, Vec::new()).await?;
        }
        let (namespace, source) = (Arc::clone(&self.namespace), member.passage.source);
        Ok(task::run_blocking(move || namespace.forget(source)).await?)
    }

    fn target(&self, name: &str, member: &Member) -> anyhow::Result<Target> {
        let sandbox = Sandbox::Callers(CallersNetns {
            path: format!("{}{name}", host::CLIENT_PREFIX),
            inode: None,
            descriptor: Some(self.namespace.descriptor()?),
        });
        Ok(Target {
            interface: interface_of(&member.stored),
            ..Target::bare(sandbox)
        })
    }

    /// Loads the rules if they have changed. Only an address with a DNS name counts as a container's, which leaves out the hosts.
    async fn load(&mut self) -> anyhow::Result<()> {
        let passages = Vec::from_iter(self.members.values().map(|member| member.passage.clone()));
        let addresses = passages.iter().flat_map(|passage| &passage.addresses);
        let subnets =
            BTreeSet::from_iter(addresses.filter_map(|own| Cidr::from(*own).network().ipv4()));
        let rules = (passages, self.dns.named_addresses(subnets).await);
        if rules != self.loaded {
            let (namespace, (passages, containers)) = (Arc::clone(&self.namespace), rules.clone());
            task::run_blocking(move || namespace.load(&passages, &containers)).await?;
            self.loaded = rules;
        }
        Ok(())
    }
}
