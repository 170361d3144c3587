//! Both ends of a port that leads to another host: the address of the entrance in a network, and the containers' way back to it
//! (docs/internals/access.md).

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::Context as _;
use api::v1::access::{Entrance, WayBack};
use host::Placement;
use ipam::Order;
use linux::container::attachments::Attachment;
use linux::container::way_back;
use linux::netfilter::isolation::Hold;
use linux::netns::run_in;
use platform::task;
use wire::{Cidr, Ipv4Cidr};

use super::addresses::Wanted;
use super::service::Endpoints;

impl Endpoints {
    /// Gives this host an address in a network's subnet, unless it has one, and keeps that until [`let_go`](Self::let_go).
    pub(crate) async fn hold(&self, subnet: Ipv4Cidr) -> anyhow::Result<Ipv4Addr> {
        let networks = self.networks();
        let is_new = !networks.held().contains_key(&subnet);
        if is_new {
            networks.begin_hold(subnet).await?;
        }

        let mut own = self.own_address_in(subnet).await?;
        if own.is_none() {
            networks.change_hold(subnet, Some(Hold::Guest)).await;
            let exposed = self.steps.expose_in(subnet.into(), Order::High).await?;
            own = exposed.and_then(Cidr::ipv4);
        } else if is_new {
            networks.change_hold(subnet, Some(Hold::Shared)).await;
        }
        Ok(own.context("Weft allocates no addresses there")?.address())
    }

    /// Gives up the address in a held subnet, unless it has another purpose.
    pub(crate) async fn let_go(&self, subnet: Ipv4Cidr) -> anyhow::Result<()> {
        if self.networks().held().get(&subnet) == Some(&Hold::Guest)
            && let Some(own) = self.own_address_in(subnet).await?
        {
            self.hide(vec![Wanted::Exactly(own)]).await?;
        }
        self.networks().change_hold(subnet, None).await;
        Ok(())
    }

    async fn own_address_in(&self, subnet: Ipv4Cidr) -> anyhow::Result<Option<Ipv4Cidr>> {
        let exposed = self.steps.host.call(|host| Ok(host.exposed())).await?;
        let found = exposed
            .into_iter()
            .find(|own| own.network() == subnet.into());
        Ok(found.and_then(Cidr::ipv4))
    }

    /// Makes containers of this host reply through an entrance. Returns the result for each.
    pub(crate) async fn enter_from(&self, entrance: &Entrance) -> Vec<WayBack> {
        let mut done = self.steps.ways_back.lock().await;
        let ports = self.steps.table.read(|table| {
            let mut ports = BTreeMap::new();
            for entry in table.entries() {
                let cidrs = entry.placed(Placement::Interface).filter_map(Cidr::ipv4);
                ports.extend(cidrs.filter_map(|cidr| Some((cidr.address(), entry.port()?.index))));
            }
            ports
        });
        done.retain(|(port, _), _| ports.values().any(|index| index == port));

        let network = self
            .networks()
            .overlapping(Ipv4Cidr::new(entrance.address, 32).expect("an address"));
        let port_of = |address: &Ipv4Addr| {
            let is_member = network
                .as_ref()
                .is_some_and(|network| network.contains(*address));
            ports.get(address).copied().filter(|_| is_member)
        };
        let mut missing = Vec::from_iter(entrance.containers.iter().filter_map(port_of));
        missing.retain(|port| !done.contains_key(&(*port, entrance.address)));

        let mut failed = BTreeMap::new();
        if let Some(network) = network.as_ref().filter(|_| !missing.is_empty()) {
            self.networks().admit_entrances(network.subnet).await;
            for (port, result) in self.add_ways_back(missing, entrance.address).await {
                match result {
                    Ok(way) => drop(done.insert((port, entrance.address), way)),
                    Err(error) => drop(failed.insert(port, WayBack::Missing(error.to_string()))),
                }
            }
        }

        let result = |address| {
            let port = port_of(address)?;
            done.get(&(port, entrance.address))
                .or_else(|| failed.get(&port))
                .cloned()
        };
        let unknown = || WayBack::Missing("its host does not find it on that network".to_owned());
        let results = entrance.containers.iter().map(result);
        results
            .map(|result| result.unwrap_or_else(unknown))
            .collect()
    }

    async fn add_ways_back(
        &self,
        ports: Vec<u32>,
        entrance: Ipv4Addr,
    ) -> Vec<(u32, anyhow::Result<WayBack>)> {
        let veths = self.steps.veths.clone();
        let prefix = self.families().available().prefix();
        let add = move |container: &Attachment| {
            let add = || way_back::add(&container.interface, entrance, prefix);
            let has_ipv6 = run_in(&container.netns, add)??;
            Ok(if has_ipv6 {
                WayBack::Both
            } else {
                WayBack::Ipv4
            })
        };
        task::run_blocking(move || {
            let containers = veths.attachments().unwrap_or_default().into_iter();
            let wanted = containers.filter(|container| ports.contains(&container.port.index));
            wanted
                .map(|container| (container.port.index, add(&container)))
                .collect()
        })
        .await
    }
}
