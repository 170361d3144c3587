//! The bridge bypass: frames of the busiest ports skip the bridge (docs/internals/datapath.md, "Shortcuts").
//!
//! The eBPF programs report samples of the busy ports. Every second a thread renews a lease that lets those ports
//! bypass the bridge, as long as the [check](super::bypass_check) finds nothing that must see bridged frames. Without
//! that thread the leases expire, the BPF links close, and all frames cross the bridge.

use std::collections::BTreeMap;
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use aya::Ebpf;
use aya::maps::{MapData, RingBuf};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::bypass_check::{BypassBlocker, BypassCheck};
use super::hook;
use super::object::{FastdpError, Table, failed, take, with_program};
use super::values::{number, uptime};
use crate::netlink::Link;

/// The most ports that bypass the bridge, which is the size of the map. Detaching each takes the kernel some
/// milliseconds.
const BYPASSED_PORTS_MAX: usize = 32;
/// Samples read in one round; no fewer than a page of 4 KiB holds.
const SAMPLES_MAX: usize = 256;
/// The interval between two bypass checks.
const ROUND: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};
/// How long a port may bypass the bridge after one check.
const LEASE: Duration = Duration::from_secs(2);
/// Without a sample for so long a port is not busy.
const IDLE: Duration = Duration::from_secs(60);

/// The thread that manages the bridge bypass. It ends when this is dropped.
pub(super) struct BridgeBypass {
    _life: PipeWriter,
}

impl BridgeBypass {
    /// Starts the thread for the bridge that this VXLAN device is, or will be, a port of.
    pub(super) fn start(ebpf: &mut Ebpf, port: &Link) -> Result<Self, FastdpError> {
        let program = with_program(ebpf, "weft_shortcut", |program| {
            program.load()?;
            Ok(program.fd()?.as_fd().try_clone_to_owned()?)
        })?;
        let samples = RingBuf::try_from(take(ebpf, "busy_ports"));
        let lender = BypassWorker {
            port: port.index,
            program,
            samples: samples.map_err(|error| failed("busy_ports", error))?,
            leases: Table::of(ebpf, "leases")?,
            bypassed: BTreeMap::new(),
            logged_reason: None,
        };
        let (end, life) = io::pipe()?;
        let thread = std::thread::Builder::new().name("weft-shortcuts".to_owned());
        thread.spawn(move || lender.run(&end))?;
        Ok(Self { _life: life })
    }
}

struct BypassWorker {
    /// The VXLAN device.
    port: u32,
    program: OwnedFd,
    samples: RingBuf<MapData>,
    /// By port, `struct bypass_lease`: until which millisecond, and the address of the bridge.
    leases: Table<u32, [u64; 2]>,
    bypassed: BTreeMap<u32, BypassedPort>,
    /// The last logged reason why the bridge bypass is off.
    logged_reason: Option<String>,
}

struct BypassedPort {
    _link: OwnedFd,
    busy_at: Duration,
}

impl BypassWorker {
    fn run(mut self, end: &PipeReader) {
        loop {
            if self.bypassed.is_empty() {
                // Whatever ends the wait, a round does no harm.
                let fds = [end.as_fd(), self.samples.as_fd()];
                let _ = poll(
                    &mut fds.each_ref().map(|fd| PollFd::new(fd, PollFlags::IN)),
                    None,
                );
            }
            let why = self.update().err();
            let is_final = matches!(why, Some(BypassBlocker::OldKernel));
            let why = why.map(|why| why.to_string());
            if let Some(why) = &why {
                self.renew([]);
                self.bypassed.clear();
                if self.logged_reason.as_ref() != Some(why) {
                    tracing::info!("bridge bypass is off: {why}");
                }
            }
            self.logged_reason = why;
            if is_final || poll(&mut [PollFd::new(end, PollFlags::IN)], Some(&ROUND)) == Ok(1) {
                return;
            }
        }
    }

    /// Repeats the bypass check, adds busy ports, removes idle ones and renews the leases.
    fn update(&mut self) -> Result<(), BypassBlocker> {
        let (busy, now) = (self.busy_ports(), uptime());
        let mut policy = BypassCheck::run(self.port)?;
        self.bypassed
            .retain(|port, lent| now < lent.busy_at + IDLE && policy.can_bypass(*port));
        for port in busy {
            if let Some(lent) = self.bypassed.get_mut(&port) {
                lent.busy_at = now;
            } else if self.bypassed.len() < BYPASSED_PORTS_MAX
                && policy.can_bypass(port)
                // It may be gone by now.
                && let Ok(link) = hook::link_to_ingress(self.program.as_fd(), port)
            {
                self.bypassed.insert(
                    port,
                    BypassedPort {
                        _link: link,
                        busy_at: now,
                    },
                );
            }
        }
        let until = u64::try_from((now + LEASE).as_millis()).unwrap_or(u64::MAX);
        let leases: BTreeMap<_, _> = self
            .bypassed
            .keys()
            .map(|port| (*port, [until, number(policy.bridge.0)]))
            .collect();
        self.renew(leases);
        Ok(())
    }

    /// Returns the ports that were sampled since the last round, the busiest first.
    fn busy_ports(&mut self) -> Vec<u32> {
        let next = || Some(u32::from_ne_bytes(*self.samples.next()?.first_chunk()?));
        let mut counts = BTreeMap::<u32, usize>::new();
        for port in std::iter::from_fn(next).take(SAMPLES_MAX) {
            *counts.entry(port).or_default() += 1;
        }
        let mut ports: Vec<u32> = counts.keys().copied().collect();
        ports.sort_by_key(|port| std::cmp::Reverse(counts[port]));
        ports
    }

    fn renew(&mut self, leases: impl Into<BTreeMap<u32, [u64; 2]>>) {
        if let Err(error) = self.leases.write(leases.into()) {
            tracing::debug!(%error, "leases run out");
        }
    }
}
