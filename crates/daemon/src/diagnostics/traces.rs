//! This host's part in an explanation: finds the interface of an address, and sends and records probes there. All of it blocks.

mod listeners;
pub(super) mod lookup;
pub(super) mod routes;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use api::v1::query::{Flow, Interface, Packet, Place, Probed, Recorded, Route, Sighting};
use linux::container::attachments::find_attachments;
use linux::diagnostics::trace::{ProbeType, Prober, Recorder, Replies};
use linux::netlink::{LinkKind, Netlink, RouteQuery, cached_links};
use linux::netns::{Netns, run_in};
use platform::clock;
use wire::Cidr;

/// The most rounds of probes, and the time between them. Probing ends once all probes have been answered.
const ROUNDS: usize = 3;
const ROUND_TIME: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// An interface with a certain address.
struct FoundInterface {
    netns: Netns,
    name: String,
    /// The address that was looked for, with its prefix length.
    cidr: Cidr,
    all_cidrs: Vec<Cidr>,
    is_port_up: bool,
}

/// Returns the interfaces on the bridge that have each of two addresses, the bridge itself included.
fn interfaces_with_addresses(
    bridge: &str,
    addresses: [IpAddr; 2],
) -> io::Result<[Vec<FoundInterface>; 2]> {
    let attachments = find_attachments(bridge).map_err(io::Error::other)?;
    let mut netlink = Netlink::open().map_err(io::Error::other)?;
    let exposed = netlink
        .require_link(bridge)
        .and_then(|link| netlink.addresses(&link));

    let host = (
        Netns::current().map_err(io::Error::other)?,
        bridge.to_owned(),
        exposed.map_err(io::Error::other)?,
        true,
    );
    let attached = attachments.into_iter().map(|attachment| {
        (
            attachment.netns,
            attachment.interface,
            attachment.addresses,
            attachment.port.up,
        )
    });

    let mut found = [Vec::new(), Vec::new()];
    for (netns, name, all_cidrs, is_port_up) in attached.chain([host]) {
        let match_end = |end: usize| {
            Some((
                end,
                *all_cidrs
                    .iter()
                    .find(|cidr| cidr.address() == addresses[end])?,
            ))
        };
        if let Some((end, cidr)) = match_end(0).or_else(|| match_end(1)) {
            found[end].push(FoundInterface {
                netns,
                name,
                cidr,
                all_cidrs,
                is_port_up,
            });
        }
    }
    Ok(found)
}

impl FoundInterface {
    /// Returns the interface's index, and its description with the route to `other`.
    fn describe(&self, other: IpAddr) -> io::Result<(u32, Interface)> {
        let read = || {
            let mut netlink = Netlink::open()?;
            // WireGuard clients share a namespace, in which the source chooses the interface.
            let egress_index = if self.netns.is_held() {
                netlink.egress_between(Some((self.cidr.address(), 0).into()), (other, 0).into())?
            } else {
                netlink.egress_to(other)?
            };
            Ok::<_, linux::netlink::LinkError>((
                netlink.require_link(&self.name)?,
                egress_index,
                match other {
                    IpAddr::V4(other) => routes::next_hop(&mut netlink, RouteQuery::to(other)).ok(),
                    IpAddr::V6(_) => None,
                },
            ))
        };

        let (link, egress_index, next_hop) = run_in(&self.netns, read)
            .map_err(io::Error::other)?
            .map_err(io::Error::other)?;

        let route = match egress_index {
            _ if self.all_cidrs.iter().any(|cidr| cidr.address() == other) => Route::Own,
            None => Route::Missing,
            Some(index) if index != link.index => Route::Elsewhere,
            Some(_) if self.cidr.contains(other) => Route::Direct,
            Some(_) => Route::Routed,
        };

        let interface = Interface {
            name: link.name,
            mac: link.mac.map_or_default(|mac| mac.to_string()),
            cidr: self.cidr.to_string(),
            mtu_bytes: link.mtu_bytes,
            is_up: link.up && self.is_port_up,
            route,
            next_hop,
            answers_reach: true,
        };
        Ok((link.index, interface))
    }
}

/// Describes the interfaces that have each of two addresses.
pub(super) fn locate(bridge: &str, addresses: [IpAddr; 2]) -> io::Result<[Vec<Interface>; 2]> {
    let found = interfaces_with_addresses(bridge, addresses)?;
    let describe = |end: usize| {
        found[end]
            .iter()
            .filter_map(|holder| Some(holder.describe(addresses[1 - end]).ok()?.1))
            .collect()
    };
    Ok([describe(0), describe(1)])
}

/// The recording of a flow at one of its ends.
#[derive(Debug)]
pub(super) struct Recording {
    to: IpAddr,
    /// The capture in the container's network namespace, and the index of the container's
    /// interface.
    container: (Recorder, u32),
    /// Two captures on the host: one for plain frames, and one for frames that the eBPF programs
    /// pass to the daemon with metadata in front.
    host: [Recorder; 2],
    /// The addresses on which the container listens on the probed port.
    listeners: Vec<IpAddr>,
}

impl Recording {
    /// Begins to record at the destination.
    pub(super) fn at_destination(bridge: &str, flow: Flow) -> io::Result<Self> {
        let [_, found] = interfaces_with_addresses(bridge, [flow.from, flow.to])?;
        let holder = found.first().ok_or(io::ErrorKind::AddrNotAvailable)?;
        let listeners = flow
            .port
            .and_then(|port| run_in(&holder.netns, || listeners::on_port(port)).ok());
        Ok(Self {
            listeners: listeners.unwrap_or_default(),
            ..Self::open(holder, holder.describe(flow.from)?.0, flow)?
        })
    }

    fn open(holder: &FoundInterface, index: u32, flow: Flow) -> io::Result<Self> {
        let open = |offset| Recorder::open([flow.from, flow.to], flow.token, offset);
        Ok(Self {
            to: flow.to,
            container: (
                run_in(&holder.netns, || open(0)).map_err(io::Error::other)??,
                index,
            ),
            host: [open(0)?, open(plane::METADATA_BYTES as u8)?],
            listeners: Vec::new(),
        })
    }

    pub(super) fn collect(&self) -> Recorded {
        let links = cached_links().unwrap_or_default().into_iter();
        let tunnels = links.filter(|link| matches!(link.kind, LinkKind::Tun | LinkKind::Vxlan));
        let tunnels: BTreeSet<u32> = tunnels.map(|link| link.index).collect();

        let (container, index) = &self.container;
        let inside = container
            .collect()
            .into_iter()
            .filter(|seen| seen.interface == *index);
        let outside = self
            .host
            .iter()
            .flat_map(Recorder::collect)
            .filter(|seen| tunnels.contains(&seen.interface));
        let all = inside
            .map(|seen| (Place::Container, seen))
            .chain(outside.map(|seen| (Place::Tunnels, seen)));

        let sightings = all.map(|(place, seen)| Sighting {
            place,
            packet: match seen.probe {
                ProbeType::Arp => Packet::Arp,
                ProbeType::Echo => Packet::Echo,
                ProbeType::LargeEcho => Packet::Large,
                ProbeType::Port => Packet::Port,
            },
            is_reply: seen.from == self.to,
            to_mac: seen.to_mac.to_string(),
        });
        Recorded {
            sightings: BTreeSet::from_iter(sightings).into_iter().collect(),
            ports: Vec::new(),
            listeners: self.listeners.clone(),
        }
    }
}

/// Sends probes from the source, but only into a subnet of its interface: no peer can aim them at another network.
pub(super) fn probe(bridge: &str, flow: Flow) -> io::Result<Probed> {
    let [found, _] = interfaces_with_addresses(bridge, [flow.from, flow.to])?;
    let holder = found.first().ok_or(io::ErrorKind::AddrNotAvailable)?;
    let (index, interface) = holder.describe(flow.to)?;
    if interface.route != Route::Direct {
        return Err(io::ErrorKind::NetworkUnreachable.into());
    }

    let recording = Recording::open(holder, index, flow)?;
    let replies = run_in(&holder.netns, || send(flow, interface.mtu_bytes as usize))
        .map_err(io::Error::other)??;

    let answered = [
        (Packet::Echo, replies.echo),
        (Packet::Large, replies.large_echo),
        (Packet::Port, replies.is_port_open.is_some()),
    ];
    Ok(Probed {
        answered: answered
            .into_iter()
            .filter_map(|(packet, is_answered)| is_answered.then_some(packet))
            .collect(),
        is_refused: replies.is_port_open == Some(false),
        recorded: recording.collect(),
    })
}

fn send(flow: Flow, mtu_bytes: usize) -> io::Result<Replies> {
    let mut prober = Prober::open([flow.from, flow.to], flow.token)?;
    for _ in 0..ROUNDS {
        prober.send_echoes(mtu_bytes);
        if let Some(port) = flow
            .port
            .filter(|_| prober.replies().is_port_open.is_none())
        {
            prober.probe_port(port.number, port.is_udp)?;
        }

        let deadline = clock::now() + ROUND_TIME;
        while clock::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
            let replies = prober.replies();
            if replies.echo
                && replies.large_echo
                && replies.is_port_open.is_some() == flow.port.is_some()
            {
                return Ok(replies);
            }
        }
    }
    Ok(prober.replies())
}
