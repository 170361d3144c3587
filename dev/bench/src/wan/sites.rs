//! Two sites and the line between them.
//!
//! ```text
//!   branch ── 198.18.2.0/24 ── near router ── TUN ~ delay line ~ TUN ── far router ── 198.18.1.0/24 ── office
//! ```
//!
//! Each router has a token bucket in front of its TUN device, which is the bottleneck of that direction.

use std::time::Duration;

use lab::Outcome;
use lab::host::Host;
use lab::program::output;
use lab::testbed::{Testbed, cable};
use linux::datapath::tap::{Layer, Tap};

use super::delay::DelayLine;

/// The address of the office's host, to which the branch connects.
pub(super) const OFFICE: &str = "198.18.1.2";
/// The buffer of an ordinary bottleneck.
pub(super) const BUFFER: Duration = Duration::from_millis(50);

/// The properties of a line. The uplink leads from the branch to the office.
#[derive(Clone, Copy)]
pub(super) struct Line {
    pub(super) round_trip: Duration,
    /// The most by which a packet is early or late, in each direction.
    pub(super) jitter: Duration,
    pub(super) uplink_mbits: u32,
    pub(super) downlink_mbits: u32,
    pub(super) uplink_buffer: Duration,
    /// UDP at a constant rate that shares the uplink with a stream.
    pub(super) cross_traffic_mbits: u32,
}

pub(super) struct Sites {
    /// The first field, so that it stops before the namespaces are removed.
    _delay_line: DelayLine,
    pub(super) line: Line,
    pub(super) branch: Host,
    pub(super) office: Host,
    /// The router of the branch. Its interface `line` leads to the office.
    pub(super) near_router: Host,
    _far_router: Host,
}

impl Sites {
    pub(super) fn build(testbed: &Testbed, name: &str, line: Line) -> Outcome<Self> {
        let host = |role: &str, number| testbed.host(&format!("{name}-{role}"), number);
        let office = host("office", 1)?;
        let branch = host("branch", 2)?;
        let far_router = host("far", 3)?;
        let near_router = host("near", 4)?;

        connect(&office, &far_router, 1)?;
        connect(&branch, &near_router, 2)?;
        shell(&office, "ip route add default via 198.18.1.1")?;
        shell(&branch, "ip route add default via 198.18.2.1")?;

        let devices = [
            add_line(&near_router, line.uplink_mbits, line.uplink_buffer)?,
            add_line(&far_router, line.downlink_mbits, BUFFER)?,
        ];
        shell(&near_router, "ip route add 198.18.1.0/24 dev line")?;
        shell(&far_router, "ip route add 198.18.2.0/23 dev line")?;

        Ok(Self {
            _delay_line: DelayLine::start(devices, line.round_trip / 2, line.jitter),
            line,
            branch,
            office,
            near_router,
            _far_router: far_router,
        })
    }

    pub(super) const fn hosts(&self) -> [&Host; 2] {
        [&self.office, &self.branch]
    }
}

/// Joins a host to its router in `198.18.SUBNET.0/24`. The host sends single packets, as on a wire.
pub(super) fn connect(host: &Host, router: &Host, subnet: u8) -> Outcome<()> {
    cable(
        (host, &format!("198.18.{subnet}.2/24")),
        (router, &format!("198.18.{subnet}.1/24")),
    )?;

    let interface = host.interfaces().pop().expect("the cable has added one");
    let offloads = "tso off gso off tx-udp-segmentation off";
    shell(host, &format!("ethtool -K {interface} {offloads}"))
}

/// Creates a router's end of the line, with the bottleneck for what it sends.
fn add_line(router: &Host, mbits: u32, buffer: Duration) -> Outcome<Tap> {
    let namespace = &router.namespace;
    let device = namespace.within(|| Tap::create("line", Layer::Packets));
    let device = device.map_err(|error| error.to_string())?;

    // The device's own queue is long, so that only the token bucket drops packets.
    let script = format!(
        "sysctl -w net.ipv4.ip_forward=1
         ip link set line addrgenmode none txqueuelen 10000
         ip link set line up
         tc qdisc add dev line root tbf rate {mbits}mbit burst 16k latency {}ms",
        buffer.as_millis()
    );
    shell(router, &script)?;
    Ok(device)
}

/// Runs commands on a host, and stops at the first that fails.
pub(super) fn shell(host: &Host, script: &str) -> Outcome<()> {
    output(host.namespace.entered("sh").args(["-ec", script])).map(drop)
}
