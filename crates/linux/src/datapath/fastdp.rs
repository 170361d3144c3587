//! The fast datapath in the kernel: a VXLAN device as a port of the bridge, and eBPF programs on it and on the TAP
//! (`bpf/fastdp.c`). This module loads the programs and writes the BPF maps that they forward by.
//! `docs/internals/datapath.md` draws the path of a frame.

mod bypass;
mod bypass_check;
mod bypass_scope;
mod floods;
mod hook;
mod learning;
mod leftover;
mod neighbours;
mod object;
mod sizes;
mod standby;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use aya::maps::{Array, MapData, MapError, PerCpuArray};
use aya::programs::TcAttachType;
use aya::{Ebpf, include_bytes_aligned};
use rustix::process::{Resource, Rlimit, setrlimit};
use wire::{Cidr, PeerName};

use crate::netlink::{Link, LinkError, LinkKind, LinkProperty, Netlink};
use crate::socket::inherited;
use bypass::BridgeBypass;
use floods::Floods;
use hook::Hook;
use leftover::Leftover;
pub use neighbours::NeighbourStats;
use neighbours::Neighbours;
use object::{Table, failed, take, with_program};
use values::{NO_SHORT_ID, ReversePath, Settings, key_of, number};

pub use bypass::BypassState;
pub use bypass_scope::Addressing;
pub use learning::{BpfEvents, LearnedMac, MacMap, ProxyReply};
pub use object::FastdpError;
pub use sizes::MAC_TABLE_SIZES;
pub use standby::TapProgress;
pub use values::{FloodRemainder, ForwardingTables, KernelNextHop};

/// The eBPF object, which `cargo xtask bpf` compiles.
static OBJECT: &[u8] = include_bytes_aligned!("../../../../bpf/fastdp.o");

/// The names of the eBPF programs' counters, in their order. Where the daemon's data threads count the same, the name
/// is that of `overlay::frame::counters`.
const COUNTERS: [&str; 18] = [
    "kernel_frames_out",
    "kernel_frames_in",
    "kernel_floods",
    "kernel_left_to_threads",
    "dropped_malformed_frame",
    "dropped_spanning_tree",
    "dropped_local_destination",
    "dropped_injected",
    "dropped_unknown_peer",
    "dropped_own_origin",
    "dropped_relay_loop",
    "dropped_no_route",
    "dropped_unknown_sender",
    "kernel_arp_answers",
    "kernel_shortcuts_out",
    "kernel_shortcuts_in",
    "dropped_reverse_path",
    "kernel_standby_frames",
];

/// The settings with which the fast datapath starts.
#[derive(Debug, Clone, Copy)]
pub struct FastdpSetup<'a> {
    /// The name of the VXLAN device, which is created as a bridge port.
    pub port: &'a str,
    /// The name of the TAP device through which the eBPF programs exchange frames with the daemon. It must exist.
    pub tap: &'a str,
    /// The UDP port on which VXLAN packets are sent and received.
    pub udp_port: u16,
    /// This host's peer name.
    pub local_peer: PeerName,
    /// Whether ARP requests and neighbour solicitations for known addresses are answered on this host instead of
    /// flooded.
    pub has_proxy_arp: bool,
    /// Whether the DSCP of a frame is copied to the outer header.
    pub copies_dscp: bool,
    /// The number of MAC addresses to remember, within [`MAC_TABLE_SIZES`]; `None` for the default.
    pub mac_table_size: Option<u32>,
    /// If set, the forwarding state that is inherited from the previous daemon is kept only for neighbours whose VXLAN
    /// address is in this range.
    pub keep_only_range: Option<Cidr>,
    /// The addresses of containers, between which the firewall may allow the bridge bypass.
    pub addressing: Addressing,
}

/// The in-kernel VXLAN forwarding of one host. Dropping it removes the VXLAN device, and with it the eBPF programs.
pub struct Fastdp {
    /// The VXLAN device.
    port: Link,
    tap: Link,
    tap_progress: Arc<TapProgress>,
    hooks: Vec<Hook>,
    /// The thread that manages the bridge bypass. It runs until this is dropped.
    bypass: BridgeBypass,
    next_hops: Table<u64, KernelNextHop>,
    floods: Floods,
    reverse_paths: Table<u64, ReversePath>,
    /// The BPF map of the IP addresses of this host's containers.
    attached: Table<[u8; 16], u8>,
    neighbours: Neighbours,
    short_ids: Array<MapData, u64>,
    relays: Array<MapData, u64>,
    mac_map: MacMap,
    counters: PerCpuArray<MapData, u64>,
    settings_map: Array<MapData, Settings>,
    settings: Settings,
    /// Owns the programs and the remaining maps.
    programs: Ebpf,
    /// The forwarding tables that were last written to the BPF maps.
    written: ForwardingTables,
    /// Whether the VXLAN device had a queueing discipline at the last reconciliation.
    is_shaped: bool,
}

impl Fastdp {
    /// Creates the VXLAN device in the network namespace of the calling thread, and attaches the eBPF programs to it
    /// and to the TAP. Nothing is forwarded before [`Self::write_tables`], unless a killed daemon with our peer name
    /// left its device behind: that is taken over, and forwarding continues with its tables ([`Self::tables`]).
    pub fn start(setup: &FastdpSetup<'_>) -> Result<(Self, BpfEvents), FastdpError> {
        let existed = Netlink::open()?.link(setup.port)?.is_some();
        let started = Self::start_on(setup);
        // A device that a killed daemon left may be incomplete. The failed attempt has removed it.
        match started {
            Err(error) if existed => {
                tracing::warn!(%error, "cannot reuse the existing fast datapath; recreating it");
                Self::start_on(setup)
            }
            started => started,
        }
    }

    fn start_on(setup: &FastdpSetup<'_>) -> Result<(Self, BpfEvents), FastdpError> {
        let (mut fastdp, events, is_taken_over) = Self::load(setup, take_port)?;
        let port = fastdp.port.index;
        fastdp.attach(|interface| is_taken_over && interface.index == port)?;

        // Setting the device up binds the UDP port.
        match Netlink::open()?.change(&fastdp.port, &[LinkProperty::Up(true)]) {
            Ok(()) => Ok((fastdp, events)),
            Err(error) if error.errno() == Some(libc::EADDRINUSE) => {
                Err(FastdpError::PortTaken(setup.udp_port))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Loads the eBPF programs during an upgrade, for the VXLAN device and TAP of the daemon that is still running. Its
    /// own programs keep forwarding until [`Self::replace_programs`].
    pub fn load_successor(setup: &FastdpSetup<'_>) -> Result<(Self, BpfEvents), FastdpError> {
        let find = |netlink: &mut _, setup: &FastdpSetup<'_>, ours| {
            let (leftover, link) =
                find_port(netlink, setup, ours)?.ok_or(FastdpError::Incompatible)?;
            Ok((Some(leftover), link))
        };
        Self::load(setup, find).map(|(fastdp, events, _)| (fastdp, events))
    }

    /// Replaces the running daemon's eBPF programs. Each is swapped atomically, so every frame meets the old or the new
    /// one.
    pub fn replace_programs(&mut self) -> Result<(), FastdpError> {
        self.attach(|_| true)
    }

    /// Loads the programs without attaching them. The flag says whether their tables were copied from running ones.
    fn load(
        setup: &FastdpSetup<'_>,
        get_port: GetPort,
    ) -> Result<(Self, BpfEvents, bool), FastdpError> {
        // Before Linux 5.11, BPF maps count as locked memory.
        let unlimited = Rlimit {
            current: None,
            maximum: None,
        };
        let _ = setrlimit(Resource::Memlock, unlimited);
        let mut ebpf = sizes::loader(setup.mac_table_size)
            .load(OBJECT)
            .map_err(Box::new)?;

        let mut netlink = Netlink::open()?;
        let tap = netlink.require_link(setup.tap)?;
        let mut settings = settings(setup, &tap);
        let (leftover, link) = get_port(&mut netlink, setup, settings)?;
        settings.port = link.index;
        let delete_on_error = DeleteOnDrop(&link);

        let settings_error = |error| failed("settings", error);
        let mut settings_map =
            Array::try_from(take(&mut ebpf, "settings")).map_err(settings_error)?;
        settings_map.set(0, &settings, 0).map_err(settings_error)?;
        let events = BpfEvents::of(&mut ebpf)?;
        let array = |ebpf: &mut Ebpf, name| {
            Array::try_from(take(ebpf, name)).map_err(|error| failed(name, error))
        };

        let mut fastdp = Self {
            port: link.clone(),
            tap_progress: Arc::new(TapProgress::of(&mut ebpf, &tap)?),
            tap,
            hooks: Vec::new(),
            bypass: BridgeBypass::start(&mut ebpf, &link, setup.addressing)?,
            next_hops: Table::of(&mut ebpf, "ways")?,
            floods: Floods::of(&mut ebpf)?,
            reverse_paths: Table::of(&mut ebpf, "reverse_paths")?,
            attached: Table::of(&mut ebpf, "attached")?,
            neighbours: Neighbours::of(take(&mut ebpf, "neighbours"))
                .map_err(|error| failed("neighbours", error))?,
            short_ids: array(&mut ebpf, "short_ids")?,
            relays: array(&mut ebpf, "relays")?,
            mac_map: MacMap::of(&mut ebpf)?,
            counters: PerCpuArray::try_from(take(&mut ebpf, "counters"))
                .map_err(|error| failed("counters", error))?,
            settings_map,
            settings,
            programs: ebpf,
            written: ForwardingTables::default(),
            is_shaped: false,
        };
        // From here on, dropping `fastdp` deletes the device.
        std::mem::forget(delete_on_error);

        let is_taken_over = leftover.is_some();
        if let Some(mut leftover) = leftover {
            if let Some(range) = setup.keep_only_range {
                leftover.confine_to(range);
            }
            tracing::info!(
                port = setup.port,
                "reusing the fast datapath of the previous daemon"
            );
            fastdp.take_over(leftover)?;
        }

        for (name, ..) in fastdp.attach_points() {
            with_program(&mut fastdp.programs, name, |program| program.load())?;
        }
        Ok((fastdp, events, is_taken_over))
    }

    /// Returns each program's name, with the interface and direction that it is attached to.
    fn attach_points(&self) -> [(&'static str, Link, TcAttachType); 4] {
        [
            ("to_daemon", self.tap.clone(), TcAttachType::Egress),
            ("from_daemon", self.tap.clone(), TcAttachType::Ingress),
            ("weft_inward", self.port.clone(), TcAttachType::Ingress),
            ("weft_outward", self.port.clone(), TcAttachType::Egress),
        ]
    }

    /// Attaches the programs. On interfaces for which `has_old_programs` holds, they replace an earlier daemon's.
    fn attach(&mut self, has_old_programs: impl Fn(&Link) -> bool) -> Result<(), FastdpError> {
        for (name, interface, direction) in self.attach_points() {
            let hook = Hook::new(name, &interface, direction);
            with_program(&mut self.programs, name, |program| {
                if has_old_programs(&interface) {
                    hook.replace(program)
                } else {
                    hook.attach(program).map(drop)
                }
            })?;
            self.hooks.push(hook);
        }
        Ok(())
    }

    /// Reattaches any eBPF programs that were detached, and sets the TAP up. Returns `false` if the VXLAN device is
    /// gone, and the fast datapath must be started again.
    pub fn reconcile(&mut self) -> Result<bool, FastdpError> {
        let mut netlink = Netlink::open()?;
        let port = netlink.link(&self.port.name)?;
        if port.is_none_or(|port| port.index != self.port.index) {
            return Ok(false);
        }

        if !netlink.require_link(&self.tap.name)?.up {
            netlink.change(&self.tap, &[LinkProperty::Up(true)])?;
        }

        for hook in &self.hooks {
            if with_program(&mut self.programs, hook.program, |program| {
                hook.attach(program)
            })? {
                tracing::warn!(
                    program = hook.program,
                    "reattached an eBPF program that had been detached"
                );
            }
        }

        self.is_shaped = netlink.has_qdisc(&self.port)?;
        Ok(true)
    }

    /// Describes a problem that only the operator can fix, as of the last [`Self::reconcile`].
    pub fn health_problem(&self) -> Option<String> {
        // Each CPU has one tunnel key for all frames, which the next frame overwrites while this one is queued.
        let port = &self.port.name;
        self.is_shaped.then(|| {
            format!(
                "frames queued in the qdisc of {port} may go to the wrong peer: remove it ('tc qdisc \
             del dev {port} root') and shape traffic on the containers' interfaces instead"
            )
        })
    }

    /// Returns the result of the last check of the bridge bypass.
    pub fn bypass_state(&self) -> BypassState {
        self.bypass.state.lock().clone()
    }

    /// Copies the tables and learned MAC addresses of the previous daemon.
    fn take_over(&mut self, leftover: Leftover) -> Result<(), FastdpError> {
        self.write_tables(leftover.tables)?;
        self.mac_map.add(leftover.macs);
        Ok(())
    }

    /// Returns the forwarding tables that were last written.
    pub const fn tables(&self) -> &ForwardingTables {
        &self.written
    }

    /// Writes forwarding tables to the BPF maps. If one map is full the others are still written; the error names the
    /// first.
    pub fn write_tables(&mut self, tables: ForwardingTables) -> Result<(), FastdpError> {
        let by_number = |(peer, hop): (&PeerName, &KernelNextHop)| (number(peer.to_bytes()), *hop);
        let hops = self
            .next_hops
            .write(tables.next_hops.iter().map(by_number).collect());

        let reverse_paths = tables.next_hops.keys().map(|origin| {
            let parent = tables.parents.get(origin);
            let parent = parent.map_or(0, |parent| number(parent.to_bytes()));
            (number(origin.to_bytes()), [parent, 0, 0])
        });
        let reverse_paths = self.reverse_paths.write(reverse_paths.collect());

        let own_short_id = tables
            .next_hops
            .get(&tables.local_peer)
            .map(|hop| hop.short_id);
        let short_id = own_short_id.unwrap_or(NO_SHORT_ID);
        if self.settings.short_id != short_id {
            self.settings.short_id = short_id;
            let result = self.settings_map.set(0, &self.settings, 0);
            result.map_err(|error| failed("settings", error))?;
        }

        write_by_short_id(
            &mut self.short_ids,
            &mut self.written.short_ids,
            &tables.short_ids,
        )
        .map_err(|error| failed("short_ids", error))?;
        write_by_short_id(&mut self.relays, &mut self.written.relays, &tables.relays)
            .map_err(|error| failed("relays", error))?;

        let neighbours = tables.neighbours.iter();
        let neighbours = neighbours.map(|(&ip, peer)| (key_of(ip).1, number(peer.to_bytes())));
        let result = self.neighbours.write(neighbours.collect());
        let neighbours = result.map_err(|error| failed("neighbours", error));

        let floods = self.floods.write(&tables.floods);
        hops.and(reverse_paths).and(neighbours).and(floods)?;
        self.written = tables;
        Ok(())
    }

    /// Sets the addresses of this host's containers, so that ARP requests and neighbour solicitations for them are not
    /// sent to other hosts.
    pub fn set_local_addresses(
        &mut self,
        addresses: impl Iterator<Item = IpAddr>,
    ) -> Result<(), FastdpError> {
        let key = |address| match address {
            IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
            IpAddr::V6(address) => address.octets(),
        };
        self.attached
            .write(addresses.map(|address| (key(address), 1)).collect())
    }

    /// Removes the VXLAN device, which stops forwarding. It is idempotent.
    pub fn remove(&self) -> Result<(), LinkError> {
        Netlink::open()?.delete_link(&self.port).map(drop)
    }

    /// Returns the traffic counters of the neighbour with this address.
    pub fn neighbour_stats(&self, ip: IpAddr) -> NeighbourStats {
        self.neighbours.stats(&key_of(ip).1)
    }

    /// Returns the word by which the threads that read the TAP show that they run.
    pub fn tap_progress(&self) -> Arc<TapProgress> {
        Arc::clone(&self.tap_progress)
    }

    /// Returns a handle of the map of learned MAC addresses.
    pub fn mac_map(&self) -> MacMap {
        self.mac_map.clone()
    }

    /// Returns the name and value of each of the eBPF programs' counters, summed over all CPUs.
    pub fn counters(&self) -> impl Iterator<Item = (&'static str, u64)> {
        (0..).zip(COUNTERS).map(|(index, name)| {
            let values = self.counters.get(&index, 0);
            (name, values.map_or(0, |values| values.iter().sum()))
        })
    }
}

impl Drop for Fastdp {
    fn drop(&mut self) {
        drop(DeleteOnDrop(&self.port));
    }
}

/// Changes a BPF array of peer names from `written` to `next`.
fn write_by_short_id(
    array: &mut Array<MapData, u64>,
    written: &mut BTreeMap<u16, PeerName>,
    next: &BTreeMap<u16, PeerName>,
) -> Result<(), MapError> {
    let ids = written.keys().chain(next.keys());
    let changed: BTreeSet<u16> = ids
        .filter(|id| written.get(id) != next.get(id))
        .copied()
        .collect();

    for id in changed {
        let name = next.get(&id).map_or(0, |peer| number(peer.to_bytes()));
        array.set(id.into(), &name, 0)?;
        match next.get(&id) {
            Some(peer) => written.insert(id, *peer),
            None => written.remove(&id),
        };
    }
    Ok(())
}

/// Deletes a device when dropped. It goes by index, so a later device of the same name is safe.
struct DeleteOnDrop<'a>(&'a Link);

impl Drop for DeleteOnDrop<'_> {
    fn drop(&mut self) {
        if inherited::is_handover_pending() {
            return;
        }
        let removed = Netlink::open().and_then(|mut netlink| netlink.delete_link(self.0));
        if let Err(error) = removed {
            tracing::warn!(interface = self.0.name, %error, "cannot remove interface");
        }
    }
}

/// Finds or creates the VXLAN device, and returns it with any state of the previous daemon.
type GetPort =
    fn(&mut Netlink, &FastdpSetup<'_>, Settings) -> Result<(Option<Leftover>, Link), FastdpError>;

/// Returns the programs' settings, without the index of the VXLAN device.
fn settings(setup: &FastdpSetup<'_>, tap: &Link) -> Settings {
    Settings {
        us: number(setup.local_peer.to_bytes()),
        port: 0,
        tap: tap.index,
        short_id: NO_SHORT_ID,
        answers: setup.has_proxy_arp.into(),
        copies_dscp: setup.copies_dscp.into(),
        udp_port: setup.udp_port.into(),
        namespace: namespace(),
    }
}

/// Creates the VXLAN device, or takes over that of a killed daemon with our peer name, with its state.
fn take_port(
    netlink: &mut Netlink,
    setup: &FastdpSetup<'_>,
    ours: Settings,
) -> Result<(Option<Leftover>, Link), FastdpError> {
    if let Some((leftover, link)) = find_port(netlink, setup, ours)? {
        return Ok((Some(leftover), link));
    }
    remove_leftover(setup.port)?;
    netlink.create_vxlan(setup.port, setup.udp_port)?;
    Ok((None, netlink.require_link(setup.port)?))
}

/// Finds the VXLAN device and state of another daemon with our peer name, if its maps are compatible.
fn find_port(
    netlink: &mut Netlink,
    setup: &FastdpSetup<'_>,
    ours: Settings,
) -> Result<Option<(Leftover, Link)>, LinkError> {
    let old = netlink
        .link(setup.port)?
        .filter(|link| link.kind == LinkKind::Vxlan);
    let Some(link) = old else {
        return Ok(None);
    };

    let expected = Settings {
        port: link.index,
        ..ours
    };
    let leftover = Leftover::find(&expected, setup.local_peer);
    Ok(leftover.map(|leftover| (leftover, link)))
}

/// Removes the VXLAN device that a killed daemon left behind.
pub fn remove_leftover(port: &str) -> Result<(), LinkError> {
    let mut netlink = Netlink::open()?;
    match netlink.link(port)? {
        Some(link) if link.kind == LinkKind::Vxlan => netlink.delete_link(&link).map(|_| ()),
        Some(_) | None => Ok(()),
    }
}

/// Sets the TAP up, with its GSO limit and an MTU that leaves room for the metadata that the eBPF programs put before
/// each frame that they pass to the daemon.
pub fn prepare_tap(tap: &str, mtu_bytes: u32, gso_max_bytes: u32) -> Result<(), LinkError> {
    let mut netlink = Netlink::open()?;
    let link = netlink.require_link(tap)?;
    netlink.change(
        &link,
        &[
            LinkProperty::Mtu(mtu_bytes + LABEL_ROOM_BYTES),
            LinkProperty::GsoMax(gso_max_bytes),
            LinkProperty::Up(true),
        ],
    )
}

/// An upper bound for the length of the metadata that precedes each frame on the TAP.
const LABEL_ROOM_BYTES: u32 = 64;

/// Returns the inode of the calling thread's network namespace.
fn namespace() -> u64 {
    let metadata = std::fs::metadata("/proc/thread-self/ns/net");
    metadata.map_or(0, |metadata| metadata.ino())
}
