//! The fast datapath of the kernel: a VXLAN device as a port of the bridge, and programs on it and on the TAP
//! (`bpf/fastdp.c`) that forward by tables which are written here. `docs/fastdp.md` draws a frame's way.

mod floods;
mod hook;
mod learning;
mod leftover;
mod neighbours;
mod policy;
mod shortcuts;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use aya::maps::{Array, HashMap, Map, MapData, MapError, PerCpuArray};
use aya::programs::{ProgramError, SchedClassifier, TcAttachType};
use aya::{Ebpf, EbpfError, EbpfLoader, Pod, include_bytes_aligned};
use rustix::process::{Resource, Rlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use wire::PeerName;

use crate::ipsec::IpsecError;
use crate::netlink::{Link, LinkError, LinkKind, LinkProperty, Netlink};
use floods::Floods;
use hook::Hook;
use leftover::Leftover;
use neighbours::Neighbours;
use shortcuts::Shortcuts;

pub use learning::{Answer, Arrival, News, Places};

/// The programs, as `cargo xtask bpf` makes them of their source.
static OBJECT: &[u8] = include_bytes_aligned!("../../../bpf/fastdp.o");

/// What the programs count, in their order. Words of `overlay::frame::counters` where the threads count the same.
const COUNTERS: [&str; 16] = [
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
];

// linux/bpf.h: flags of a tunnel key.
const IS_IPV6: u32 = 1;
const HAS_NO_CHECKSUM: u32 = 2;
const MUST_NOT_BE_FRAGMENTED: u32 = 4;
const NO_SHORT_ID: u16 = u16::MAX;

/// Why there is no fast datapath here.
#[derive(Debug, thiserror::Error)]
pub enum FastdpError {
    /// Another program has the UDP port.
    #[error("UDP port {0} is in use; end what has it, then stop and launch again")]
    PortTaken(u16),
    /// The kernel has no VXLAN.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The kernel does not seal.
    #[error(transparent)]
    Ipsec(#[from] IpsecError),
    /// The kernel does not take the programs.
    #[error("eBPF: {0}")]
    Load(#[from] Box<EbpfError>),
    /// It does not run them.
    #[error("eBPF program {name}: {source}")]
    Program {
        /// Which.
        name: &'static str,
        /// Why not.
        source: Box<ProgramError>,
    },
    /// The system has no more threads or descriptors for us.
    #[error("keeping shortcuts past the bridge: {0}")]
    Shortcuts(#[from] std::io::Error),
    /// A table is full or gone.
    #[error("table {name} of the eBPF programs: {source}")]
    Table {
        /// Which.
        name: &'static str,
        /// Why not.
        source: Box<MapError>,
    },
}

/// How frames for a peer leave (`struct way`).
#[repr(C)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Way {
    by: u16,
    short_id: u16,
    how: u32,
    address: [u32; 4],
    local: [u32; 4],
}

impl Way {
    /// Of a peer that cannot be reached.
    pub const fn closed(short_id: Option<u16>) -> Self {
        Self::by(0, short_id)
    }

    /// Of one that the daemon sends to.
    pub const fn by_daemon(short_id: Option<u16>) -> Self {
        Self::by(1, short_id)
    }

    /// Of one that VXLAN packets to this address reach, with UDP checksums or without, and that knows us by another.
    pub fn by_vxlan(short_id: u16, to: IpAddr, from: Option<IpAddr>, has_checksums: bool) -> Self {
        let (mut how, address) = key_of(to);
        if !has_checksums {
            how |= HAS_NO_CHECKSUM;
        }
        Self {
            by: 2,
            short_id,
            how,
            address,
            local: from.map_or([0; 4], |ip| key_of(ip).1),
        }
    }

    /// Where its packets go, if by VXLAN.
    pub fn vxlan_address(&self) -> Option<IpAddr> {
        (self.by == 2).then(|| ip_of(self.address))
    }

    /// Whether the peer cannot be reached.
    pub const fn is_closed(&self) -> bool {
        self.by == 0
    }

    /// The short id of the peer.
    pub fn short_id(&self) -> Option<u16> {
        (self.short_id != NO_SHORT_ID).then_some(self.short_id)
    }

    const fn by(by: u16, short_id: Option<u16>) -> Self {
        let short_id = match short_id {
            Some(id) => id,
            None => NO_SHORT_ID,
        };
        Self {
            by,
            short_id,
            how: 0,
            address: [0; 4],
            local: [0; 4],
        }
    }
}

/// Flags and address, as a tunnel key has them.
fn key_of(to: IpAddr) -> (u32, [u32; 4]) {
    match to {
        IpAddr::V4(ip) => (MUST_NOT_BE_FRAGMENTED, [ip.to_bits(), 0, 0, 0]),
        IpAddr::V6(ip) => {
            let bytes = ip.octets();
            let word = |n: usize| std::array::from_fn(|byte| bytes[4 * n + byte]);
            let address = std::array::from_fn(|n| u32::from_ne_bytes(word(n)));
            (MUST_NOT_BE_FRAGMENTED | IS_IPV6, address)
        }
    }
}

/// The address of a key. None of IPv6 has zeros alone behind its first four bytes.
fn ip_of(address: [u32; 4]) -> IpAddr {
    if let [ip, 0, 0, 0] = address {
        return Ipv4Addr::from_bits(ip).into();
    }
    let mut bytes = [0; 16];
    for (four, word) in bytes.chunks_exact_mut(4).zip(address) {
        four.copy_from_slice(&word.to_ne_bytes());
    }
    Ipv6Addr::from(bytes).into()
}

/// What the daemon has to do about a flood.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rest {
    /// Nothing.
    Nothing = 0,
    /// Copies to the neighbours that it carries.
    Some = 2,
    /// All copies.
    All = 3,
}

/// Everything the programs forward by.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tables {
    /// Our own name.
    pub us: PeerName,
    /// How each peer is reached; ourselves for our short id.
    pub ways: BTreeMap<PeerName, Way>,
    /// Who has each short id.
    pub short_ids: BTreeMap<u16, PeerName>,
    /// Who gets copies of what a peer floods.
    pub floods: BTreeMap<PeerName, (Vec<Way>, Rest)>,
    /// From where packets are taken.
    pub neighbours: BTreeMap<IpAddr, PeerName>,
}

/// `struct settings`.
#[repr(C)]
#[derive(Debug, Clone, Copy)]
struct Settings {
    us: u64,
    port: u32,
    tap: u32,
    short_id: u16,
    answers: u16,
    /// Of the device.
    udp_port: u32,
    /// The inode of the network namespace.
    namespace: u64,
}

// SAFETY: structs of integers without padding, of the sizes that the programs state.
unsafe impl Pod for Way {}
// SAFETY: as above.
unsafe impl Pod for Settings {}

const _: () = assert!(size_of::<Way>() == 40 && size_of::<Settings>() == 32);

/// A table by keys, and what was written to it last.
struct Table<K, V> {
    name: &'static str,
    map: HashMap<MapData, K, V>,
    written: BTreeMap<K, V>,
}

impl<K: Pod + Ord, V: Pod + PartialEq> Table<K, V> {
    fn of(ebpf: &mut Ebpf, name: &'static str) -> Result<Self, FastdpError> {
        let map = HashMap::try_from(take(ebpf, name)).map_err(|error| failed(name, error))?;
        Ok(Self {
            name,
            map,
            written: BTreeMap::new(),
        })
    }

    /// Writes what is another than last time.
    fn write(&mut self, next: BTreeMap<K, V>) -> Result<(), FastdpError> {
        // First what is gone: it makes room.
        let gone = self.written.keys().filter(|key| !next.contains_key(key));
        for key in gone.copied().collect::<Vec<K>>() {
            match self.map.remove(&key) {
                Ok(()) | Err(MapError::KeyNotFound) => self.written.remove(&key),
                Err(error) => return Err(failed(self.name, error)),
            };
        }
        for (key, value) in next {
            if self.written.get(&key) != Some(&value) {
                let done = self.map.insert(key, value, 0);
                done.map_err(|error| failed(self.name, error))?;
                self.written.insert(key, value);
            }
        }
        Ok(())
    }
}

fn failed(name: &'static str, error: MapError) -> FastdpError {
    FastdpError::Table {
        name,
        source: Box::new(error),
    }
}

fn take(ebpf: &mut Ebpf, name: &str) -> Map {
    ebpf.take_map(name).expect("the programs have this table")
}

/// What a fast datapath is started with.
#[derive(Debug, Clone, Copy)]
pub struct Setup<'a> {
    /// The port of the bridge, to be made.
    pub port: &'a str,
    /// The TAP, which exists.
    pub tap: &'a str,
    /// Where packets go and arrive.
    pub udp_port: u16,
    /// Our name.
    pub us: PeerName,
    /// Whether ARP requests and neighbour solicitations for known addresses are answered on this host.
    pub has_arp_answers: bool,
}

/// The fast datapath of one host. Dropping it removes the device and with it the programs.
pub struct Fastdp {
    port: Link,
    tap: Link,
    hooks: Vec<Hook>,
    _shortcuts: Shortcuts,
    ways: Table<u64, Way>,
    floods: Floods,
    attached: Table<[u8; 16], u8>,
    neighbours: Neighbours,
    short_ids: Array<MapData, u64>,
    places: Places,
    counters: PerCpuArray<MapData, u64>,
    our: Array<MapData, Settings>,
    settings: Settings,
    /// Holds the other tables and the programs.
    programs: Ebpf,
    written: Tables,
    /// Whether the port had a queueing discipline at the last look.
    is_shaped: bool,
}

impl Fastdp {
    /// Makes the port, in the network namespace of the calling thread, for packets to this UDP port, and has the programs
    /// run on it and on the TAP, which exists. Nothing is forwarded before [`Self::program`], unless a daemon of this name
    /// was killed: then its port is taken over, and all goes on as it was ([`Self::tables`]).
    pub fn start(setup: &Setup<'_>) -> Result<(Self, News), FastdpError> {
        let is_there = Netlink::open()?.link(setup.port)?.is_some();
        let started = Self::start_on(setup);
        // What a killed daemon left may be less than it seems. It is gone now.
        match started {
            Err(error) if is_there => {
                tracing::warn!(%error, "beginning anew");
                Self::start_on(setup)
            }
            started => started,
        }
    }

    fn start_on(setup: &Setup<'_>) -> Result<(Self, News), FastdpError> {
        let Setup {
            port,
            tap,
            udp_port,
            ..
        } = *setup;
        // Before Linux 5.11 tables count as locked memory.
        let all = Rlimit {
            current: None,
            maximum: None,
        };
        let _ = setrlimit(Resource::Memlock, all);
        let mut ebpf = EbpfLoader::new().load(OBJECT).map_err(Box::new)?;
        let mut netlink = Netlink::open()?;
        let tap = netlink.need_link(tap)?;
        let (left, link, settings) = take_port(&mut netlink, setup, tap.index)?;
        let undo = Undo(&link);
        let table = |error| failed("settings", error);
        let mut our = Array::try_from(take(&mut ebpf, "settings")).map_err(table)?;
        our.set(0, settings, 0).map_err(table)?;
        let news = News::of(&mut ebpf)?;
        let array = |ebpf: &mut Ebpf, name| {
            Array::try_from(take(ebpf, name)).map_err(|error| failed(name, error))
        };
        let mut fastdp = Self {
            port: link.clone(),
            tap,
            hooks: Vec::new(),
            _shortcuts: Shortcuts::start(&mut ebpf, &link)?,
            ways: Table::of(&mut ebpf, "ways")?,
            floods: Floods::of(&mut ebpf)?,
            attached: Table::of(&mut ebpf, "attached")?,
            neighbours: Neighbours::of(take(&mut ebpf, "neighbours"))
                .map_err(|error| failed("neighbours", error))?,
            short_ids: array(&mut ebpf, "short_ids")?,
            places: Places::of(&mut ebpf)?,
            counters: PerCpuArray::try_from(take(&mut ebpf, "counters"))
                .map_err(|error| failed("counters", error))?,
            our,
            settings,
            programs: ebpf,
            written: Tables::default(),
            is_shaped: false,
        };
        std::mem::forget(undo);
        let is_taken_over = left.is_some();
        if let Some(left) = left {
            tracing::info!(port, "the kernel goes on as for the daemon before us");
            fastdp.take_over(left)?;
        }
        fastdp.attach(is_taken_over)?;
        // Now the UDP port is taken, if it is free.
        match netlink.change(&link, &[LinkProperty::Up(true)]) {
            Ok(()) => Ok((fastdp, news)),
            Err(error) if error.errno() == Some(libc::EADDRINUSE) => {
                Err(FastdpError::PortTaken(udp_port))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Has the programs run; on the port perhaps in the place of others.
    fn attach(&mut self, is_taken_over: bool) -> Result<(), FastdpError> {
        for (name, interface, direction, is_there) in [
            ("to_daemon", &self.tap, TcAttachType::Egress, false),
            ("from_daemon", &self.tap, TcAttachType::Ingress, false),
            (
                "weft_inward",
                &self.port,
                TcAttachType::Ingress,
                is_taken_over,
            ),
            (
                "weft_outward",
                &self.port,
                TcAttachType::Egress,
                is_taken_over,
            ),
        ] {
            let hook = Hook::new(name, interface, direction);
            with_program(&mut self.programs, name, |program| {
                program.load()?;
                if is_there {
                    hook.replace(program)
                } else {
                    hook.attach(program).map(drop)
                }
            })?;
            self.hooks.push(hook);
        }
        Ok(())
    }

    /// Puts right what others did to the programs and the TAP. `false`: the port is gone, and only a new start helps.
    pub fn reconcile(&mut self) -> Result<bool, FastdpError> {
        let mut netlink = Netlink::open()?;
        let port = netlink.link(&self.port.name)?;
        if port.is_none_or(|port| port.index != self.port.index) {
            return Ok(false);
        }
        if !netlink.need_link(&self.tap.name)?.up {
            netlink.change(&self.tap, &[LinkProperty::Up(true)])?;
        }
        for hook in &self.hooks {
            if with_program(&mut self.programs, hook.program, |program| {
                hook.attach(program)
            })? {
                tracing::warn!(
                    program = hook.program,
                    "attached again: somebody had detached it"
                );
            }
        }
        self.is_shaped = netlink.queueing_links()?.contains(&self.port.index);
        Ok(true)
    }

    /// What is wrong and only the operator can put right, as of the last [`Self::reconcile`].
    pub fn trouble(&self) -> Option<String> {
        // A processor has one tunnel key for all frames, and the next frame writes over it.
        let port = &self.port.name;
        self.is_shaped.then(|| {
            format!(
                "frames that wait in the queueing discipline of {port} may go to the wrong peer: \
             remove it ('tc qdisc del dev {port} root') and shape the containers' interfaces"
            )
        })
    }

    /// Goes on with what a killed daemon had.
    fn take_over(&mut self, left: Leftover) -> Result<(), FastdpError> {
        self.program(left.tables)?;
        self.places.add(left.places);
        Ok(())
    }

    /// What the programs forward by.
    pub const fn tables(&self) -> &Tables {
        &self.written
    }

    /// Has the programs forward by these tables.
    pub fn program(&mut self, tables: Tables) -> Result<(), FastdpError> {
        let by_number = |(peer, way): (&PeerName, &Way)| (number(peer.to_bytes()), *way);
        self.ways
            .write(tables.ways.iter().map(by_number).collect())?;
        let own = tables.ways.get(&tables.us).map(|way| way.short_id);
        let short_id = own.unwrap_or(NO_SHORT_ID);
        if self.settings.short_id != short_id {
            self.settings.short_id = short_id;
            let done = self.our.set(0, self.settings, 0);
            done.map_err(|error| failed("settings", error))?;
        }
        self.write_short_ids(&tables.short_ids)?;
        let neighbours = tables.neighbours.iter();
        let neighbours = neighbours.map(|(&ip, peer)| (key_of(ip).1, number(peer.to_bytes())));
        let done = self.neighbours.write(neighbours.collect());
        done.map_err(|error| failed("neighbours", error))?;
        self.floods.write(&tables.floods)?;
        self.written = tables;
        Ok(())
    }

    fn write_short_ids(&mut self, next: &BTreeMap<u16, PeerName>) -> Result<(), FastdpError> {
        let written = &mut self.written.short_ids;
        let ids = written.keys().chain(next.keys());
        let changed: BTreeSet<u16> = ids
            .filter(|id| written.get(id) != next.get(id))
            .copied()
            .collect();
        for id in changed {
            let owner = next.get(&id).map_or(0, |peer| number(peer.to_bytes()));
            let done = self.short_ids.set(id.into(), owner, 0);
            done.map_err(|error| failed("short_ids", error))?;
            match next.get(&id) {
                Some(peer) => written.insert(id, *peer),
                None => written.remove(&id),
            };
        }
        Ok(())
    }

    /// Says which addresses containers of this host have: questions for them stay here.
    pub fn set_attached(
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

    /// Removes the port: nothing is forwarded any more. Safe to repeat.
    pub fn remove(&self) -> Result<(), LinkError> {
        Netlink::open()?.delete_link(&self.port).map(drop)
    }

    /// What went to this neighbour and came from it, heartbeats aside, and what of that was dropped: by a name for each.
    pub fn counters_of(&self, ip: IpAddr) -> BTreeMap<&'static str, u64> {
        self.neighbours.counters(&key_of(ip).1)
    }

    /// Where they have learned Ethernet addresses to be.
    pub fn places(&self) -> Places {
        self.places.clone()
    }

    /// What the programs counted so far, by a name for each.
    pub fn counters(&self) -> impl Iterator<Item = (&'static str, u64)> {
        (0..).zip(COUNTERS).map(|(index, name)| {
            let values = self.counters.get(&index, 0);
            (name, values.map_or(0, |values| values.iter().sum()))
        })
    }
}

impl Drop for Fastdp {
    fn drop(&mut self) {
        drop(Undo(&self.port));
    }
}

/// Removes a device, and no later one of its name.
struct Undo<'a>(&'a Link);

impl Drop for Undo<'_> {
    fn drop(&mut self) {
        let removed = Netlink::open().and_then(|mut netlink| netlink.delete_link(self.0));
        if let Err(error) = removed {
            tracing::warn!(interface = self.0.name, %error, "not removed");
        }
    }
}

/// Makes the port, or takes over that of a killed daemon with our name, with what it had.
fn take_port(
    netlink: &mut Netlink,
    setup: &Setup<'_>,
    tap: u32,
) -> Result<(Option<Leftover>, Link, Settings), FastdpError> {
    let Setup {
        port, udp_port, us, ..
    } = *setup;
    let settings = Settings {
        us: number(us.to_bytes()),
        port: 0,
        tap,
        short_id: NO_SHORT_ID,
        answers: setup.has_arp_answers.into(),
        udp_port: udp_port.into(),
        namespace: namespace(),
    };
    let on = |link: &Link| Settings {
        port: link.index,
        ..settings
    };
    let old = netlink.link(port)?;
    let old = old.filter(|link| link.kind == LinkKind::Vxlan);
    let left = old.and_then(|link| Some((Leftover::find(&on(&link), us)?, link)));
    if let Some((left, link)) = left {
        let settings = on(&link);
        return Ok((Some(left), link, settings));
    }
    remove_leftover(port)?;
    netlink.create_vxlan(port, udp_port)?;
    let link = netlink.need_link(port)?;
    let settings = on(&link);
    Ok((None, link, settings))
}

/// Removes the port that a daemon left behind which was killed.
pub fn remove_leftover(port: &str) -> Result<(), LinkError> {
    let mut netlink = Netlink::open()?;
    match netlink.link(port)? {
        Some(link) if link.kind == LinkKind::Vxlan => netlink.delete_link(&link).map(|_| ()),
        Some(_) | None => Ok(()),
    }
}

/// A TAP that takes frames of the programs: wide enough for what stands in front of them, and up.
pub fn prepare_tap(tap: &str, mtu_bytes: u32, gso_max_bytes: u32) -> Result<(), LinkError> {
    let mut netlink = Netlink::open()?;
    let link = netlink.need_link(tap)?;
    netlink.change(
        &link,
        &[
            LinkProperty::Mtu(mtu_bytes + LABEL_ROOM_BYTES),
            LinkProperty::GsoMax(gso_max_bytes),
            LinkProperty::Up(true),
        ],
    )
}

/// More than a label has.
const LABEL_ROOM_BYTES: u32 = 64;

/// Does something with the program of this name.
fn with_program<'e, T>(
    ebpf: &'e mut Ebpf,
    name: &'static str,
    work: impl FnOnce(&'e mut SchedClassifier) -> Result<T, ProgramError>,
) -> Result<T, FastdpError> {
    let program = ebpf.program_mut(name).expect("there is this program");
    let done = program.try_into().and_then(work);
    done.map_err(|error| FastdpError::Program {
        name,
        source: Box::new(error),
    })
}

/// The time, as the programs have it.
fn uptime() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
}

/// Which network namespace the calling thread is in.
fn namespace() -> u64 {
    let metadata = std::fs::metadata("/proc/thread-self/ns/net");
    metadata.map_or(0, |metadata| metadata.ino())
}

/// Six bytes as the programs have them: the first in memory.
fn number(bytes: [u8; 6]) -> u64 {
    let [a, b, c, d, e, f] = bytes;
    u64::from_le_bytes([a, b, c, d, e, f, 0, 0])
}

fn peer(number: u64) -> PeerName {
    PeerName::from_bytes(six_bytes(number))
}

fn six_bytes(number: u64) -> [u8; 6] {
    let [a, b, c, d, e, f, ..] = number.to_le_bytes();
    [a, b, c, d, e, f]
}
