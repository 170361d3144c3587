//! From what the control plane publishes to what the threads forward by.

mod framings;
mod opening;

use std::collections::HashMap;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;

use wire::{LinkId, PeerName};

use crate::frame::counters::{DropReason, Tally};
use crate::frame::path::Limits;
use crate::frame::plan::{Hop, Plan, Traffic, UdpPath};
use crate::frame::ways::Ways;
use crate::kind::{Kind, Lane};
use crate::routes::Routes;
use crate::sleeve::framing::{Count, SleeveFraming, SleeveTunnel};
use crate::sleeve::lane::SleeveLane;
use crate::table::{ForwardingTable, Neighbour};
use crate::wireguard::WireguardLane;
use crate::wireguard::framing::{
    INNER_BYTES, Sealer, VXLAN_PAYLOAD_BYTES, WireguardFraming, WireguardTunnel,
};

pub use framings::{Framings, Tunnel};
pub use opening::{Handshakes, SleeveOpening, WireguardOpening};

pub use crate::frame::ways::{
    Captured, Class, Envelope, NextHop, Received, decide_captured, decide_received,
};
pub use wire::ethernet::ETHERNET_HEADER_BYTES as ETHERNET_BYTES;

/// A next hop and the lane that carries a frame there now.
#[derive(Debug, Clone, Copy)]
pub struct Carrier<'t> {
    /// The next hop.
    pub neighbour: &'t Arc<Neighbour>,
    /// The chosen lane.
    pub lane: &'t Lane,
    /// Where its datagrams go.
    pub to: SocketAddr,
}

/// The way to a next hop, if it may carry a frame now.
pub fn carrier_to(table: &ForwardingTable, next_hop: PeerName) -> Result<Carrier<'_>, DropReason> {
    let neighbour = table.neighbours.get(&next_hop);
    let neighbour = neighbour.ok_or(DropReason::NoTunnel)?;
    let lane = &**neighbour.carrier().ok_or(DropReason::NoTunnel)?;
    let to = lane.remote_address().ok_or(DropReason::AwaitingContact)?;
    Ok(Carrier {
        neighbour,
        lane,
        to,
    })
}

/// The ways of a table.
pub fn ways_of(table: &ForwardingTable) -> Ways {
    let neighbours = table.neighbours.keys().copied();
    Ways::new(table.us, &table.routes, neighbours)
}

/// What the threads forward by.
pub type ThreadPlan = Plan<Framings>;

/// Makes plans of tables, so that a tunnel keeps its numbers for life.
#[derive(Default)]
pub struct Compiler {
    /// The neighbours of the newest table, each with its tunnel once it needs one.
    tunnels: HashMap<LinkId, Option<Lasting>>,
    /// The highest serial number of a neighbour so far. One that is not above it and not live was
    /// removed before: a tunnel made anew would repeat numbers under the same key.
    newest: u64,
    /// The ways of the newest table, kept while nobody comes or goes.
    ways: Option<CompiledWays>,
}

/// What a hop takes over from plan to plan.
type Lasting = (Arc<SleeveTunnel>, Arc<Tally>);

struct CompiledWays {
    us: PeerName,
    routes: Arc<Routes>,
    neighbours: Vec<PeerName>,
    ways: Arc<Ways>,
    short_ids: WireguardFraming,
}

impl Compiler {
    /// A compiler that has seen no table.
    pub fn new() -> Self {
        Self::default()
    }

    /// How far each tunnel has come. Nothing may be sealed by any afterwards.
    pub fn counts(&self) -> Vec<(LinkId, Count)> {
        let tunnels = self.tunnels.iter();
        tunnels
            .filter_map(|(link, tunnel)| Some((*link, tunnel.as_ref()?.0.count())))
            .collect()
    }

    /// The compiler for the tunnels of another process, of which this is the table. `None` if it does not say how far one of
    /// them has come: numbers would be used twice.
    pub fn resume(table: &ForwardingTable, counts: Vec<(LinkId, Count)>) -> Option<Self> {
        let (counts, mut compiler) = (HashMap::<_, _>::from_iter(counts), Self::new());
        for neighbour in table.neighbours.values() {
            if let Some(lane) = neighbour.lanes.sleeve() {
                let tunnel = SleeveTunnel::resume(lane, *counts.get(&neighbour.link)?);
                let lasting = (Arc::new(tunnel), Arc::default());
                compiler.tunnels.insert(neighbour.link, Some(lasting));
            }
        }
        Some(compiler)
    }

    /// The next plan of a host without WireGuard.
    pub fn compile(&mut self, table: &ForwardingTable) -> ThreadPlan {
        self.compile_with(table, &|_| None)
    }

    /// The next plan, where `sealer` says what seals for each connection that is a peer of our WireGuard. Tunnels that are
    /// gone end with the last thread to let go.
    pub fn compile_with(
        &mut self,
        table: &ForwardingTable,
        sealer: &dyn Fn(LinkId) -> Option<Sealer>,
    ) -> ThreadPlan {
        let (ways, short_ids) = self.ways(table);
        let mut names = HashMap::new();
        let before = self.newest;
        let mut last = std::mem::take(&mut self.tunnels);
        let mut hops = Vec::with_capacity(table.neighbours.len());
        for neighbour in table.neighbours.values() {
            let mut tunnel = match last.remove(&neighbour.link) {
                Some(tunnel) => tunnel,
                None if neighbour.serial > before => None,
                None => {
                    tracing::error!(
                        peer = %neighbour.remote,
                        "ignoring a tunnel that reappeared after it was removed"
                    );
                    continue;
                }
            };
            self.newest = self.newest.max(neighbour.serial);
            if let Some(lane) = neighbour.lanes.sleeve() {
                let tunnel = tunnel
                    .get_or_insert_with(|| (Arc::new(SleeveTunnel::new(lane)), Arc::default()));
                tunnel.0 = tunnel.0.following(lane);
                let by_sleeve = Tunnel::Sleeve(Arc::clone(&tunnel.0));
                let mut first = hop(neighbour, lane, by_sleeve, &tunnel.1);
                let second = neighbour.lanes.wireguard().and_then(|lane| {
                    let by_wireguard = inside(table.us, neighbour, lane, &short_ids, sealer)?;
                    names.insert(lane.pairing.key, neighbour.remote);
                    Some(wireguard_hop(neighbour, lane, by_wireguard, &tunnel.1))
                });
                // It stands in until the control half has noticed.
                first.is_chosen |= second.is_none() && neighbour.chosen == Some(Kind::Wireguard);
                let third = neighbour.lanes.get(Kind::Tcp).and_then(|lane| lane.tcp());
                let third = third.map(|lane| {
                    hop(
                        neighbour,
                        lane,
                        Tunnel::Tcp(Arc::clone(&tunnel.0)),
                        &tunnel.1,
                    )
                });
                hops.extend(chosen_first([Some(first), second, third]));
            }
            self.tunnels.insert(neighbour.link, tunnel);
        }
        let framings = Framings {
            sleeve: SleeveFraming { us: table.us },
            wireguard: short_ids,
            names: Arc::new(names),
        };
        Plan::new(framings, ways, hops)
    }

    fn ways(&mut self, table: &ForwardingTable) -> (Arc<Ways>, WireguardFraming) {
        let last = self.ways.take().filter(|last| {
            last.us == table.us
                && Arc::ptr_eq(&last.routes, &table.routes)
                && last.neighbours.iter().eq(table.neighbours.keys())
        });
        let compiled = last.unwrap_or_else(|| CompiledWays {
            us: table.us,
            routes: Arc::clone(&table.routes),
            neighbours: table.neighbours.keys().copied().collect(),
            ways: Arc::new(ways_of(table)),
            short_ids: WireguardFraming::new(&table.routes.short_ids),
        });
        let compiled = self.ways.insert(compiled);
        (Arc::clone(&compiled.ways), compiled.short_ids.clone())
    }
}

fn hop(
    neighbour: &Neighbour,
    lane: &SleeveLane,
    tunnel: Tunnel,
    tally: &Arc<Tally>,
) -> Hop<Framings> {
    let path = lane.remote_address.map(|to| UdpPath {
        link: neighbour.link,
        to,
        from: lane.local_ip.filter(|ip| ip.is_ipv4() == to.is_ipv4()),
        max_payload_bytes: lane.max_payload_bytes,
        exceeds_kernel_mtu: lane.exceeds_kernel_mtu,
        takes_batches: lane.batches,
    });
    Hop {
        link: neighbour.link,
        remote: neighbour.remote,
        is_chosen: neighbour.chosen == Some(tunnel.kind()),
        tunnel: Arc::new(tunnel),
        limits: Limits {
            mtu_bytes: lane.mtu_bytes,
            may_be_fragmented: lane.stack_frag,
            routers_fragment: path.is_some_and(|path| path.to.is_ipv4()),
        },
        path,
        traffic: Traffic::default(),
        tally: Arc::clone(tally),
        other: None,
    }
}

/// The tunnel to a neighbour by WireGuard, once the interface has that peer and both ends have a short id.
fn inside(
    us: PeerName,
    neighbour: &Neighbour,
    lane: &WireguardLane,
    short_ids: &WireguardFraming,
    sealer: &dyn Fn(LinkId) -> Option<Sealer>,
) -> Option<WireguardTunnel> {
    let (ours, theirs) = (
        short_ids.short_id(us)?,
        short_ids.short_id(neighbour.remote)?,
    );
    let (range, port) = (lane.pairing.range, Kind::Fastdp.port(lane.pairing.port));
    Some(WireguardTunnel {
        sealer: sealer(neighbour.link)?,
        ends: [(us, ours), (neighbour.remote, theirs)],
        here: range.address(ours),
        there: SocketAddrV4::new(range.address(theirs), port),
        endpoint: lane.endpoint,
        room_bytes: lane.path.mtu_bytes + INNER_BYTES,
    })
}

fn wireguard_hop(
    neighbour: &Neighbour,
    lane: &WireguardLane,
    tunnel: WireguardTunnel,
    tally: &Arc<Tally>,
) -> Hop<Framings> {
    let path = match tunnel.sealer {
        Sealer::Engine(_) => lane.path.clone(),
        // What the threads send ends in the interface, which cuts batches itself.
        Sealer::Kernel => SleeveLane {
            remote_address: lane.path.remote_address.map(|_| tunnel.there.into()),
            local_ip: None,
            max_payload_bytes: lane.path.mtu_bytes + VXLAN_PAYLOAD_BYTES,
            exceeds_kernel_mtu: false,
            batches: true,
            ..lane.path.clone()
        },
    };
    let mut hop = hop(neighbour, &path, Tunnel::Wireguard(tunnel), tally);
    hop.is_chosen &= !lane.is_for_programs;
    hop
}

/// Chains the hops of one neighbour. Sleeve, which is given first, follows the chosen one.
fn chosen_first(mut hops: [Option<Hop<Framings>>; 3]) -> Option<Hop<Framings>> {
    hops.sort_by_key(|hop| !hop.as_ref().is_some_and(|hop| hop.is_chosen));
    let hops = hops.into_iter().flatten().rev();
    hops.reduce(|next, hop| Hop {
        other: Some(Box::new(next)),
        ..hop
    })
}

#[cfg(test)]
mod tests;
