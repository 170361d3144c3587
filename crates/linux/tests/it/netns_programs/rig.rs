//! The programs of the fast datapath without a daemon, between two devices that are read and written here.
//!
//! ```text
//!  machine (TAP) ── bridge ── port (VXLAN) ── cable (TUN)
//! ```

use std::io::IoSlice;
use std::net::{IpAddr, Ipv4Addr};

use linux::datapath::fastdp::{
    Addressing, BpfEvents, Fastdp, FastdpSetup, FloodRemainder, ForwardingTables, KernelNextHop,
};
use linux::datapath::tap::{Layer, Tap};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use wire::PeerName;
use wire::ethernet::checksum;

use crate::support::Space;

/// What stands in front of a frame that wants no offloads.
const PLAIN: [u8; 10] = [0; 10];
/// IPv4, UDP and VXLAN.
pub const OUTER_BYTES: usize = 36;
/// The address of the rig.
pub const HERE: Ipv4Addr = Ipv4Addr::new(192, 168, 77, 2);
const US: PeerName = PeerName::from_u64(1 << 40);
pub const SETUP: FastdpSetup<'_> = FastdpSetup {
    port: "port",
    tap: "daemon",
    udp_port: 6784,
    local_peer: US,
    has_proxy_arp: false,
    copies_dscp: false,
    mac_table_size: None,
    keep_only_range: None,
    addressing: Addressing {
        range: None,
        prefix: None,
    },
};

#[allow(dead_code, reason = "the benchmark needs less than the tests")]
pub struct Rig {
    pub fastdp: Fastdp,
    pub news: BpfEvents,
    pub machine: End,
    pub cable: End,
    pub daemon: End,
}

impl Rig {
    /// Lets one work, and end, in a namespace of its own.
    pub fn with<T: Send>(work: impl FnOnce(&mut Self) -> T + Send) -> T {
        let space = Space::new("programs");
        space.sh("echo 1 >/proc/sys/net/ipv6/conf/default/disable_ipv6");
        space.run(|| {
            let daemon = End(Tap::create("daemon", Layer::Frames).unwrap());
            let (fastdp, news) = Fastdp::start(&SETUP).unwrap();
            let mut rig = Self {
                fastdp,
                news,
                daemon,
                machine: End(Tap::create("machine", Layer::Frames).unwrap()),
                cable: End(Tap::create("cable", Layer::Packets).unwrap()),
            };
            space.sh(&format!(
                "ip link add weave up type bridge mcast_snooping 0 && ip link set port master weave && \
                 ip link set daemon up && ip link set machine up && ip link set machine master weave && ip link set cable txqueuelen 2000 up && \
                 ip address add {HERE}/16 dev cable && ip address add 192.168.78.2/24 dev cable"
            ));
            work(&mut rig)
        })
    }
}

/// Where frames or packets go in and come out.
pub struct End(Tap);

impl End {
    pub fn send(&self, bytes: &[u8]) {
        self.0.write(&[&PLAIN, bytes].map(IoSlice::new)).unwrap();
    }

    pub fn next(&self) -> Vec<u8> {
        let patience = Timespec {
            tv_sec: 20,
            tv_nsec: 0,
        };
        poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&patience)).unwrap();
        self.waiting().expect("something comes out")
    }

    pub fn waiting(&self) -> Option<Vec<u8>> {
        let mut buffer = [0; 2048];
        let bytes = self.0.read(&mut buffer).ok()?;
        Some(buffer[PLAIN.len()..bytes].to_vec())
    }
}

/// Of the hub of a star with this short id, and Weave Net peers with these around it, named by their places.
pub fn tables(own_id: u16, others: &[(u16, Ipv4Addr)]) -> ForwardingTables {
    let mut tables = ForwardingTables {
        local_peer: US,
        ..ForwardingTables::default()
    };
    for (name, &(id, ip)) in (1..).map(PeerName::from_u64).zip(others) {
        tables
            .next_hops
            .insert(name, KernelNextHop::via_vxlan(id, ip.into(), None, false));
        tables.short_ids.insert(id, name);
        tables.parents.insert(name, name);
        tables.neighbours.insert(IpAddr::V4(ip), name);
    }
    let all: Vec<KernelNextHop> = tables.next_hops.values().copied().collect();
    for origin in [US, PeerName::from_u64(1)] {
        tables
            .floods
            .insert(origin, (all.clone(), FloodRemainder::Nothing));
    }
    tables
        .next_hops
        .insert(US, KernelNextHop::unreachable(Some(own_id)));
    tables.short_ids.insert(own_id, US);
    tables
}

/// So many neighbours, with short ids from 1 on.
pub fn crowd(count: u16) -> Vec<(u16, Ipv4Addr)> {
    let first = Ipv4Addr::new(192, 168, 100, 0).to_bits();
    (1..=count)
        .map(|n| (n % 4096, Ipv4Addr::from_bits(first + u32::from(n))))
        .collect()
}

/// A frame of an experimental type between machines that have these numbers.
pub fn frame(from: u32, to: u32) -> Vec<u8> {
    let [from, to] = [from, to].map(|number| (2 << 40 | u64::from(number)).to_be_bytes());
    [&to[2..], &from[2..], &[0x88, 0xb5], &[7; 50]].concat()
}

/// The packet in which a neighbour sends a frame to short id 0.
pub fn packet((id, ip): (u16, Ipv4Addr), frame: &[u8]) -> Vec<u8> {
    let length = |head: usize| u16::try_from(head + frame.len()).unwrap().to_be_bytes();
    let mut ip = [
        &[0x45, 0][..],
        &length(OUTER_BYTES),
        &[0, 0, 0x40, 0, 64, 17, 0, 0],
        &ip.octets(),
        &HERE.octets(),
    ]
    .concat();
    let sum = checksum(&ip);
    ip[10..12].copy_from_slice(&sum.to_be_bytes());
    let (port, id) = (6784_u16.to_be_bytes(), (u32::from(id) << 8).to_be_bytes());
    [
        &ip[..],
        &port,
        &port,
        &length(16),
        &[0, 0, 8, 0, 0, 0],
        &id,
        frame,
    ]
    .concat()
}
