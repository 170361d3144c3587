//! The kernel's part of the data plane: its programs are told what the threads are told, and send heartbeats
//! by the way that frames go.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use linux::fastdp::{Fastdp, FastdpError, Rest, Setup, Tables, Way};
use linux::ipsec::{self, Ipsec};
use overlay::fastdp::{FastdpEvent, FastdpProbe};
use overlay::forward::Envelope;
use overlay::kernel::{self, KernelTable};
use overlay::table::{ForwardingTable, Neighbour};
use wire::ethernet::MacAddr;
use wire::{LinkId, PeerName};

use crate::clock;
use crate::events::{Ended, Sender, lock};
use crate::graceful_restart::GracefulRestart;
use crate::label::{Address, Label, What};
use crate::seals::{Seals, needs_seal};

/// The programs and what they were told.
pub(crate) struct Kernel(Mutex<State>);

struct State {
    fastdp: Fastdp,
    /// Behind the programs, to be dropped after them.
    seals: Seals,
    table: Arc<ForwardingTable>,
    graceful_restart: GracefulRestart,
    /// Packets with frames at the last heartbeat to each neighbour.
    packets: BTreeMap<LinkId, u64>,
}

/// What the kernel has forwarded for one connection.
#[derive(Debug)]
pub struct Traffic {
    /// The connection.
    pub link: LinkId,
    /// Its other end.
    pub peer: PeerName,
    /// Packets, bytes and buffers each way, and drops by cause (docs/fastdp.md).
    pub counters: BTreeMap<String, u64>,
}

impl Kernel {
    /// Has the kernel take packets at this port and forward nothing yet.
    pub(crate) fn start(setup: &Setup<'_>, ipsec: Option<Ipsec>) -> Result<Self, FastdpError> {
        let fastdp = Fastdp::start(setup)?;
        Ok(Self(Mutex::new(State {
            graceful_restart: GracefulRestart::after(fastdp.tables()),
            fastdp,
            seals: Seals::new(ipsec),
            table: Arc::default(),
            packets: BTreeMap::new(),
        })))
    }

    /// Publishes a snapshot. Tunnels that the kernel does not take are given up, and others carry their traffic.
    pub(crate) fn program(&self, table: &Arc<ForwardingTable>, events: &Sender) {
        let mut state = lock(&self.0);
        let is_there = |link: &LinkId, _: &mut u64| table.neighbour(*link).is_some();
        state.packets.retain(is_there);
        // The programs forget a lane before it loses its seal, and hear of one after it got it.
        state.follow(table, events);
        if state.seals.follow(table, events) {
            state.follow(table, events);
        }
    }

    /// The short id that the programs have for us.
    pub(crate) fn short_id(&self) -> Option<u16> {
        let state = lock(&self.0);
        let tables = state.fastdp.tables();
        tables.ways.get(&tables.us)?.short_id()
    }

    /// When [`Self::renew`] has something to do.
    pub(crate) fn next(&self) -> Option<Instant> {
        lock(&self.0).graceful_restart.next()
    }

    /// Ends what was kept of neighbours that are gone.
    pub(crate) fn renew(&self, events: &Sender) {
        let mut state = lock(&self.0);
        let told = state.graceful_restart.renew(clock::now());
        state.tell(told, events);
    }

    /// What a heartbeat is labelled with, if there is a tunnel. Tells whether frames took it since the last one.
    pub(crate) fn label(&self, link: LinkId, events: &Sender) -> Option<Label> {
        let mut state = lock(&self.0);
        let table = Arc::clone(&state.table);
        let neighbour = table.neighbour(link)?;
        let lane = neighbour.lanes.fastdp()?;
        let counters = state.fastdp.counters_of(lane.remote_address.ip());
        let packets = counters.get("packets_out").copied().unwrap_or_default();
        if state.packets.insert(link, packets) != Some(packets) && packets > 0 {
            events.send(FastdpEvent::Busy.on(link));
        }
        Some(Label {
            what: What::Probe,
            envelope: Envelope {
                origin: table.us,
                destination: neighbour.remote,
            },
            address: Some(Address {
                ip: lane.remote_address.ip(),
                local: lane.local_ip,
                has_checksums: lane.has_checksums,
            }),
        })
    }

    /// What a heartbeat that arrived tells, if it is from a neighbour.
    pub(crate) fn heard(&self, label: &Label, frame: &[u8]) -> Option<overlay::kind::TunnelEvent> {
        let connection_uid = wire::fastdp::parse_heartbeat(frame)?;
        let state = lock(&self.0);
        let neighbour = state.table.neighbours.get(&label.envelope.origin)?;
        let ip = label.address?.ip;
        let heard = FastdpEvent::Heard {
            from: SocketAddr::new(ip, 0),
            connection_uid,
        };
        Some(heard.on(neighbour.link))
    }

    /// Puts right what others did to it. An error if that takes a new start.
    pub(crate) fn reconcile(&self) -> Result<(), Ended> {
        let mut state = lock(&self.0);
        for (what, is_there) in [
            ("the VXLAN device", state.fastdp.reconcile()),
            (
                "our part of IPsec",
                state.seals.reconcile().map_err(Into::into),
            ),
        ] {
            match is_there {
                Ok(true) => {}
                Ok(false) => return Err(Ended::Removed(what)),
                Err(error) => tracing::warn!(what, %error, "not looked after"),
            }
        }
        Ok(())
    }

    /// Ends forwarding, and only then what kept it secret.
    pub(crate) fn stop(&self) -> Result<(), FastdpError> {
        let mut state = lock(&self.0);
        state.fastdp.remove()?;
        state.seals = Seals::default();
        Ok(ipsec::remove_all()?)
    }

    /// Known Ethernet addresses, where each was last seen, and how long ago.
    pub(crate) fn macs(&self) -> Vec<(MacAddr, PeerName, Duration)> {
        lock(&self.0).fastdp.places()
    }

    /// What the programs counted for each connection that they serve.
    pub(crate) fn traffic(&self) -> Vec<Traffic> {
        let table = Arc::clone(&lock(&self.0).table);
        let counted = |neighbour: &Arc<Neighbour>| {
            let ip = neighbour.lanes.fastdp()?.remote_address.ip();
            let counters = lock(&self.0).fastdp.counters_of(ip).into_iter();
            Some(Traffic {
                link: neighbour.link,
                peer: neighbour.remote,
                counters: counters
                    .map(|(name, count)| (name.to_owned(), count))
                    .collect(),
            })
        };
        table.neighbours.values().filter_map(counted).collect()
    }

    /// What the programs counted.
    pub(crate) fn counters(&self) -> Vec<(&'static str, u64)> {
        lock(&self.0).fastdp.counters().collect()
    }
}

impl State {
    fn follow(&mut self, table: &Arc<ForwardingTable>, events: &Sender) {
        let before = std::mem::replace(&mut self.table, self.seals.safe(table));
        let said = tables(&KernelTable::new(&self.table));
        let others = self
            .table
            .neighbours
            .values()
            .filter(|neighbour| neighbour.lanes.fastdp().is_none());
        // A seal ends with its connection.
        let sealed = before
            .neighbours
            .values()
            .filter(|neighbour| needs_seal(neighbour));
        let address = |neighbour: &Neighbour| {
            let mut lanes = neighbour.lanes.iter();
            lanes.find_map(|lane| lane.remote_address())
        };
        let refused = sealed
            .chain(others)
            .map(|other| (other.remote, address(other).map(|at| at.ip())));
        let told = self
            .graceful_restart
            .follow(said, refused.collect(), clock::now());
        self.tell(told, events);
    }

    fn tell(&mut self, tables: Tables, events: &Sender) {
        if let Err(error) = self.fastdp.program(tables) {
            tracing::error!(%error, "the kernel does not forward as it should");
            let neighbours = self.table.neighbours.values();
            for neighbour in neighbours.filter(|n| n.lanes.fastdp().is_some()) {
                events.send(FastdpEvent::Broken.on(neighbour.link));
            }
        }
    }
}

/// The frame of a heartbeat.
pub(crate) fn heartbeat(probe: FastdpProbe) -> Vec<u8> {
    wire::fastdp::heartbeat_frame(probe.connection_uid, probe.mtu_bytes)
}

fn tables(table: &KernelTable) -> Tables {
    let by_vxlan =
        |id, vxlan: &kernel::Vxlan| Way::by_vxlan(id, vxlan.to, vxlan.from, vxlan.has_checksums);
    let way = |known: &kernel::Known| match (&known.way, known.short_id) {
        (kernel::Way::Closed, id) => Way::closed(id),
        (kernel::Way::Kernel(vxlan), Some(id)) => by_vxlan(id, vxlan),
        (kernel::Way::Threads | kernel::Way::Kernel(_), id) => Way::by_daemon(id),
    };
    let flood = |flood: &kernel::Flood| {
        let copies = flood.copies.iter();
        let copies = copies.map(|(id, vxlan)| by_vxlan(*id, vxlan)).collect();
        let rest = match flood.rest {
            kernel::Rest::Nothing => Rest::Nothing,
            kernel::Rest::Some => Rest::Some,
            kernel::Rest::All => Rest::All,
        };
        (copies, rest)
    };
    Tables {
        us: table.us,
        ways: table
            .peers
            .iter()
            .map(|(p, known)| (*p, way(known)))
            .collect(),
        short_ids: table.short_ids.clone(),
        floods: table.floods.iter().map(|(p, f)| (*p, flood(f))).collect(),
        neighbours: table.neighbours.clone(),
    }
}
