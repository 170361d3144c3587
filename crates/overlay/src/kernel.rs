//! What the kernel's programs forward by (docs/internals/datapath.md), made of a [`ForwardingTable`]: how each peer is
//! reached, who gets copies, and what is left to the threads of sleeve.
//!
//! The programs serve the neighbours that the fast datapath or the kernel's WireGuard carries, and hand over what is for others.

use std::collections::BTreeMap;
use std::net::IpAddr;

use wire::PeerName;

use crate::kind::{Kind, Lane};
use crate::table::{ForwardingTable, Neighbour};

/// Copies of one flood that the programs make; of larger ones the threads make all.
pub const COPIES_MAX: usize = 1024;

/// A next hop that VXLAN reaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Vxlan {
    /// Where packets go.
    pub to: IpAddr,
    /// The address of ours that they are expected from.
    pub from: Option<IpAddr>,
    /// Whether they have UDP checksums.
    pub has_checksums: bool,
}

/// How frames for a peer leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// They do not: there is no route, or no tunnel that works.
    Closed,
    /// The threads send them.
    Threads,
    /// The kernel does.
    Kernel(Vxlan),
}

/// A peer, as the programs know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Known {
    /// By which it is named in packets (docs/protocol/mesh.md 9).
    pub short_id: Option<u16>,
    /// How it is reached.
    pub way: Way,
}

/// What the threads do about a flood after the kernel has done its part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rest {
    /// Nothing.
    Nothing,
    /// They send copies to the neighbours that they carry.
    Some,
    /// They send all copies.
    All,
}

/// Who gets copies of what a peer floods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flood {
    /// Those that the kernel makes: short id of the neighbour, and where to.
    pub copies: Vec<(u16, Vxlan)>,
    /// The others.
    pub rest: Rest,
}

/// What the programs forward by.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KernelTable {
    /// Our own name.
    pub us: PeerName,
    /// All peers, ourselves included.
    pub peers: BTreeMap<PeerName, Known>,
    /// Who has each short id.
    pub short_ids: BTreeMap<u16, PeerName>,
    /// By origin, if anybody gets a copy.
    pub floods: BTreeMap<PeerName, Flood>,
    /// By origin, the neighbour whose frames are passed on.
    pub parents: BTreeMap<PeerName, PeerName>,
    /// From where packets are taken.
    pub neighbours: BTreeMap<IpAddr, PeerName>,
}

impl KernelTable {
    /// The table that says what this one does.
    pub fn new(table: &ForwardingTable) -> Self {
        let routes = &table.routes;
        let short_ids = routes.short_ids_by_name();
        let inside = |neighbour: &Neighbour| inside(&short_ids, table.us, neighbour);
        let way_by = |hop: &PeerName| {
            let neighbour = table.neighbours.get(hop);
            neighbour.map_or(Way::Closed, |neighbour| way(neighbour, inside(neighbour)))
        };
        let all = routes.peers.iter().chain(table.neighbours.keys());
        let all = all.chain(short_ids.keys()).chain([&table.us]);
        let known = |peer: &PeerName| {
            let short_id = short_ids.get(peer).copied();
            let way = match routes.unicast.get(peer).map_or(Way::Closed, way_by) {
                Way::Kernel(_) if short_id.is_none() => Way::Threads,
                way @ (Way::Closed | Way::Threads | Way::Kernel(_)) => way,
            };
            (*peer, Known { short_id, way })
        };
        let peers = all.map(known).collect();
        let floods = routes.broadcast.iter().map(|(origin, hops)| {
            let ways = hops.iter().map(|hop| (short_ids.get(hop), way_by(hop)));
            (*origin, flood(short_ids.contains_key(origin), ways))
        });
        // Of several neighbours behind one NAT address, the last wins. It must be the one that sends VXLAN.
        let mut neighbours = Vec::from_iter(&table.neighbours);
        neighbours.sort_by_key(|(_, neighbour)| neighbour.chosen == Some(Kind::Fastdp));
        let lanes = neighbours.into_iter().flat_map(|(peer, neighbour)| {
            let outside = neighbour
                .lanes
                .fastdp()
                .map(|lane| lane.remote_address.ip());
            let addresses = outside
                .into_iter()
                .chain(inside(neighbour).map(|way| way.to));
            addresses.map(|ip| (ip, *peer))
        });
        Self {
            us: table.us,
            peers,
            short_ids: routes.short_ids.clone(),
            floods: floods.collect(),
            parents: routes.parents.clone(),
            neighbours: lanes.collect(),
        }
    }
}

/// How a neighbour itself is reached.
fn way(neighbour: &Neighbour, inside: Option<Vxlan>) -> Way {
    match neighbour.carrier().map(|lane| &**lane) {
        None => Way::Closed,
        Some(Lane::Fastdp(lane)) => Way::Kernel(Vxlan {
            to: lane.remote_address.ip(),
            from: lane.local_ip,
            has_checksums: lane.has_checksums,
        }),
        Some(Lane::Wireguard(lane)) if lane.is_for_programs => {
            inside.map_or(Way::Threads, Way::Kernel)
        }
        Some(Lane::Sleeve(_) | Lane::Wireguard(_) | Lane::Tcp(_)) => Way::Threads,
    }
}

/// The way to a neighbour inside the kernel's WireGuard, if there is one.
fn inside(
    short_ids: &BTreeMap<PeerName, u16>,
    us: PeerName,
    neighbour: &Neighbour,
) -> Option<Vxlan> {
    let pairing = neighbour.lanes.wireguard()?.pairing;
    let address = |peer| Some(pairing.range.address(*short_ids.get(peer)?).into());
    let way = Vxlan {
        to: address(&neighbour.remote)?,
        from: Some(address(&us)?),
        has_checksums: true,
    };
    pairing.is_kernel.then_some(way)
}

fn flood<'i>(is_numbered: bool, hops: impl Iterator<Item = (Option<&'i u16>, Way)>) -> Flood {
    let mut copies = Vec::new();
    let mut rest = Rest::Nothing;
    for (short_id, way) in hops {
        match (way, short_id) {
            (Way::Closed, _) => {}
            (Way::Kernel(vxlan), Some(&short_id)) => copies.push((short_id, vxlan)),
            (Way::Kernel(_), None) | (Way::Threads, _) => rest = Rest::Some,
        }
    }
    if !copies.is_empty() && (!is_numbered || copies.len() > COPIES_MAX) {
        copies.clear();
        rest = Rest::All;
    }
    Flood { copies, rest }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use wire::LinkId;

    use super::*;
    use crate::capabilities::Capabilities;
    use crate::fastdp::FastdpLane;
    use crate::protection::Protection;
    use crate::routes::Routes;
    use crate::sleeve::Sleeve;
    use crate::tunnel::{Local, TunnelConfig};

    fn peer(n: u64) -> PeerName {
        PeerName::from_u64(n)
    }

    fn ip(n: u64) -> IpAddr {
        IpAddr::from([10, 0, (n >> 8) as u8, n as u8])
    }

    fn neighbour(n: u64, chosen: Kind) -> (PeerName, Arc<Neighbour>) {
        let config = TunnelConfig {
            remote_label: String::new(),
            remote_address: (ip(n), 6783).into(),
            local_ip: None,
            outbound: true,
            uid: n,
            protection: Protection::Clear,
            ipsec_as: None,
            terms: None,
            punched: None,
            tcp_seed: None,
            quiet: None,
            local: Local {
                port: 6783,
                mtu_bytes: 1376,
            },
            capabilities: Capabilities::default(),
        };
        let fastdp = Lane::Fastdp(FastdpLane {
            esp: None,
            protection: Protection::Clear,
            remote_address: (ip(n), 6784).into(),
            local_ip: None,
            mtu_bytes: 1376,
            has_checksums: true,
        });
        let sleeve = Lane::Sleeve(Sleeve::new(config).lane());
        let neighbour = Neighbour {
            link: LinkId::outbound(n),
            serial: n,
            remote: peer(n),
            lanes: [fastdp, sleeve].into_iter().collect(),
            chosen: Some(chosen),
        };
        (peer(n), Arc::new(neighbour))
    }

    /// Us (1), a neighbour by the kernel (2), one by sleeve (3), and one behind each (4, 5); of all but the last two the
    /// short id is the number.
    fn table() -> ForwardingTable {
        let hops = [(2, 2), (3, 3), (4, 2), (5, 3)].map(|(to, hop)| (peer(to), peer(hop)));
        let routes = Routes {
            peers: (1..=5).map(peer).collect(),
            unicast: hops.into(),
            broadcast: [(peer(1), vec![peer(2), peer(3)]), (peer(5), vec![peer(2)])].into(),
            parents: hops.into(),
            short_ids: (1..=3).map(|n| (n as u16, peer(n))).collect(),
        };
        ForwardingTable {
            us: peer(1),
            routes: Arc::new(routes),
            neighbours: [neighbour(2, Kind::Fastdp), neighbour(3, Kind::Sleeve)].into(),
        }
    }

    const fn vxlan(to: IpAddr) -> Vxlan {
        Vxlan {
            to,
            from: None,
            has_checksums: true,
        }
    }

    #[test]
    fn the_kernel_serves_whom_it_can_name_and_the_threads_the_others() {
        let kernel = KernelTable::new(&table());
        let ways: Vec<Way> = kernel.peers.values().map(|known| known.way).collect();
        let by_kernel = Way::Kernel(vxlan(ip(2)));
        let expected = [
            Way::Closed,
            by_kernel,
            Way::Threads,
            Way::Threads,
            Way::Threads,
        ];
        assert_eq!(ways, expected);
        assert_eq!(
            kernel.neighbours,
            [(ip(2), peer(2)), (ip(3), peer(3))].into()
        );
    }

    #[test]
    fn an_address_that_two_neighbours_share_belongs_to_the_one_on_the_fast_datapath() {
        let mut table = table();
        let behind_same_nat = Neighbour {
            lanes: table.neighbours[&peer(2)].lanes.clone(),
            ..(*table.neighbours[&peer(3)]).clone()
        };
        table.neighbours.insert(peer(3), Arc::new(behind_same_nat));
        assert_eq!(
            KernelTable::new(&table).neighbours,
            [(ip(2), peer(2))].into()
        );
    }

    #[test]
    fn each_copy_of_a_flood_is_made_once() {
        let mut table = table();
        let kernel = KernelTable::new(&table);
        let ours = Flood {
            copies: vec![(2, vxlan(ip(2)))],
            rest: Rest::Some,
        };
        assert_eq!(kernel.floods[&peer(1)], ours);
        // Its origin has no short id, so no packet can name it.
        let theirs = &kernel.floods[&peer(5)];
        assert_eq!((theirs.copies.len(), theirs.rest), (0, Rest::All));

        let routes = Arc::make_mut(&mut table.routes);
        for n in 10..10 + COPIES_MAX as u64 {
            table.neighbours.extend([neighbour(n, Kind::Fastdp)]);
            routes.short_ids.insert(n as u16, peer(n));
            routes.broadcast.entry(peer(1)).or_default().push(peer(n));
        }
        let many = &KernelTable::new(&table).floods[&peer(1)];
        assert_eq!((many.copies.len(), many.rest), (0, Rest::All));
    }
}
