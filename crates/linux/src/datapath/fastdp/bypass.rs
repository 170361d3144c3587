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
/// The number of samples that are read in one round: at least as many as a page of 4 KiB holds.
const SAMPLES_MAX: usize = 256;
/// The interval between two bypass checks.
const ROUND: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};
/// How long a port may bypass the bridge after one check.
const LEASE: Duration = Duration::from_secs(2);
/// A port that has had no sample for this long is idle.
const IDLE: Duration = Duration::from_secs(60);

/// The thread that manages the bridge bypass. It ends when this is dropped.
pub(super) struct BridgeBypass {
    /// Closing this pipe stops the thread.
    _stop: PipeWriter,
}

impl BridgeBypass {
    /// Starts the thread for the bridge that this VXLAN device is, or will be, a port of.
    pub(super) fn start(ebpf: &mut Ebpf, port: &Link) -> Result<Self, FastdpError> {
        let program = with_program(ebpf, "weft_shortcut", |program| {
            program.load()?;
            Ok(program.fd()?.as_fd().try_clone_to_owned()?)
        })?;
        let samples = RingBuf::try_from(take(ebpf, "busy_ports"));

        let worker = BypassWorker {
            port: port.index,
            program,
            samples: samples.map_err(|error| failed("busy_ports", error))?,
            leases: Table::of(ebpf, "leases")?,
            bypassed: BTreeMap::new(),
            logged_reason: None,
        };

        let (stop_reader, stop_writer) = io::pipe()?;
        let thread = std::thread::Builder::new().name("weft-shortcuts".to_owned());
        thread.spawn(move || worker.run(&stop_reader))?;
        Ok(Self { _stop: stop_writer })
    }
}

struct BypassWorker {
    /// The interface index of the VXLAN device.
    port: u32,
    program: OwnedFd,
    samples: RingBuf<MapData>,
    /// The `struct bypass_lease` of each port: its expiry in milliseconds, and the MAC address of the bridge.
    leases: Table<u32, [u64; 2]>,
    bypassed: BTreeMap<u32, BypassedPort>,
    /// The last logged reason why the bridge bypass is off.
    logged_reason: Option<String>,
}

/// A container port whose frames bypass the bridge.
struct BypassedPort {
    /// The BPF link that keeps the bypass program attached to the port.
    _link: OwnedFd,
    /// When the port was last sampled as busy.
    busy_at: Duration,
}

impl BypassWorker {
    fn run(mut self, stop_reader: &PipeReader) {
        loop {
            if self.bypassed.is_empty() {
                // With no lease to renew, sleep until there is a sample. An early wakeup only causes a harmless round.
                let fds = [stop_reader.as_fd(), self.samples.as_fd()];
                let _ = poll(
                    &mut fds.each_ref().map(|fd| PollFd::new(fd, PollFlags::IN)),
                    None,
                );
            }

            let blocker = self.update().err();
            let is_final = matches!(blocker, Some(BypassBlocker::OldKernel));
            let reason = blocker.map(|blocker| blocker.to_string());
            if let Some(reason) = &reason {
                self.renew([]);
                self.bypassed.clear();
                if self.logged_reason.as_ref() != Some(reason) {
                    tracing::info!("bridge bypass is off: {reason}");
                }
            }
            self.logged_reason = reason;

            if is_final
                || poll(&mut [PollFd::new(stop_reader, PollFlags::IN)], Some(&ROUND)) == Ok(1)
            {
                return;
            }
        }
    }

    /// Repeats the bypass check, adds busy ports, removes idle ones and renews the leases.
    fn update(&mut self) -> Result<(), BypassBlocker> {
        let busy = self.busy_ports();
        let now = uptime();
        let mut check = BypassCheck::run(self.port)?;

        self.bypassed
            .retain(|port, bypassed| now < bypassed.busy_at + IDLE && check.can_bypass(*port));
        for port in busy {
            if let Some(bypassed) = self.bypassed.get_mut(&port) {
                bypassed.busy_at = now;
            } else if self.bypassed.len() < BYPASSED_PORTS_MAX
                && check.can_bypass(port)
                // The port may be gone by now.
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

        let expiry_millis = u64::try_from((now + LEASE).as_millis()).unwrap_or(u64::MAX);
        let leases: BTreeMap<_, _> = self
            .bypassed
            .keys()
            .map(|port| (*port, [expiry_millis, number(check.bridge.0)]))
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
