//! What Weft has put into one sandbox: the sockets of the DNS server, and the nftables table. All of it blocks.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Context;
use daemon::runtime::{ContainerId, ContainerView, Resolver};
use linux::container::published::{PortRange, lead_ports_to};
use linux::container::resolver::{self, LISTEN_ADDRESS, ResolverSockets};
use linux::netns::{Netns, NetnsInode, run_in};
use wire::ethernet::protocol;

use super::Wanted;

/// How often, and at what interval, a port that is in use is tried. Weft's previous sockets may just be closing.
const BIND_ATTEMPTS: u32 = 50;
const BIND_PERIOD: Duration = Duration::from_millis(10);

pub(super) struct Installed {
    id: ContainerId,
    dns: Option<Resolver>,
    /// The namespace, once it has been found.
    netns: Option<NetnsInode>,
    is_listening: bool,
    /// The address to which these published ports lead.
    published: Option<(Ipv4Addr, Vec<PortRange>)>,
}

impl Installed {
    pub(super) const fn new(id: ContainerId, dns: Option<Resolver>) -> Self {
        Self {
            id,
            dns,
            netns: None,
            is_listening: false,
            published: None,
        }
    }

    /// Opens the namespace through a process in it. A process id may have been reused since the namespace was found.
    pub(super) fn reopen(&self, pid: Option<u32>) -> Option<Netns> {
        let netns = Netns::of_process(pid?).ok()?;
        let is_same = self.netns.is_none_or(|known| known == netns.identity());
        is_same.then_some(netns)
    }

    /// Makes the sockets and the table match `wanted`. It binds new sockets unless it has or `inherited` some.
    pub(super) fn update(
        &mut self,
        netns: &Netns,
        wanted: &Wanted,
        view: ContainerView,
        inherited: Option<ResolverSockets>,
    ) -> anyhow::Result<()> {
        netns.ensure_not_host()?;
        self.netns = Some(netns.identity());
        run_in(netns, || {
            self.serve_names(view, inherited)?;
            self.lead_ports(wanted);
            Ok(())
        })?
    }

    fn serve_names(
        &mut self,
        view: ContainerView,
        inherited: Option<ResolverSockets>,
    ) -> anyhow::Result<()> {
        let Some(dns) = &self.dns else {
            return resolver::stop_redirecting()
                .context("cannot return a container's DNS queries to Docker");
        };

        if self.is_listening {
            return Ok(());
        }

        let sockets = inherited.map_or_else(bind, Ok).with_context(|| {
            format!("Weft's DNS server cannot listen on {LISTEN_ADDRESS} in the container")
        })?;
        resolver::redirect_queries().context(
            "cannot redirect the container's DNS queries, which needs the kernel modules nft_nat and nft_ct",
        )?;
        dns.enter_container(self.id, sockets, view);
        self.is_listening = true;
        Ok(())
    }

    /// A failure here affects only a server that listens on its own name, so the container runs nevertheless.
    fn lead_ports(&mut self, wanted: &Wanted) {
        let ranges = port_ranges(wanted);
        let address = wanted.members.first().map(|member| member.address);
        let published = address
            .filter(|_| !ranges.is_empty())
            .map(|address| (address, ranges));
        if published == self.published {
            return;
        }

        if let Some((address, ranges)) = &published
            && let Err(error) = lead_ports_to(*address, ranges)
        {
            tracing::warn!(
                %error,
                "published ports reach only servers that listen on all addresses; Weft needs the kernel modules nft_socket and nft_fib_ipv4"
            );
        }
        self.published = published;
    }

    /// Closes the sockets, and removes the table if the namespace still exists.
    pub(super) fn remove(&mut self, netns: Option<&Netns>) -> anyhow::Result<()> {
        // The table goes first, so that no query is redirected to a closed port.
        let removed = netns.map(|netns| anyhow::Ok(run_in(netns, resolver::remove_table)??));
        if let Some(dns) = self.dns.as_ref().filter(|_| self.is_listening) {
            dns.leave_container(self.id);
        }
        self.is_listening = false;
        self.published = None;
        removed
            .unwrap_or(Ok(()))
            .context("cannot return a container's DNS queries to Docker")
    }
}

fn bind() -> io::Result<ResolverSockets> {
    for _ in 1..BIND_ATTEMPTS {
        match ResolverSockets::bind() {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                std::thread::sleep(BIND_PERIOD)
            }
            bound => return bound,
        }
    }
    ResolverSockets::bind()
}

/// Returns the published TCP and UDP ports, with consecutive ones joined.
pub(super) fn port_ranges(wanted: &Wanted) -> Vec<PortRange> {
    let mut ranges = Vec::<PortRange>::new();
    for (name, protocol) in [("tcp", protocol::TCP), ("udp", protocol::UDP)] {
        for &port in wanted.ports.get(name).into_iter().flatten() {
            match ranges.last_mut() {
                Some(range) if range.protocol == protocol && range.last + 1 == port => {
                    range.last = port
                }
                Some(_) | None => ranges.push(PortRange {
                    protocol,
                    first: port,
                    last: port,
                }),
            }
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_ports_of_one_protocol_are_one_range() {
        let mut wanted = Wanted::default();
        let ports = [
            ("tcp", 81),
            ("tcp", 80),
            ("tcp", 65535),
            ("udp", 82),
            ("sctp", 83),
        ];
        wanted.add(
            Vec::new(),
            ports.map(|(name, port)| (name.to_owned(), port)),
        );

        let ranges = port_ranges(&wanted).into_iter();
        let ranges = Vec::from_iter(ranges.map(|range| (range.protocol, range.first, range.last)));
        assert_eq!(ranges, [(6, 80, 81), (6, 65535, 65535), (17, 82, 82)]);
    }
}
