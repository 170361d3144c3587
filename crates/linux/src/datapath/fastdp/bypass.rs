//! The bridge bypass: frames of the busiest ports skip the bridge (docs/internals/datapath.md, "Shortcuts").
//!
//! The eBPF programs report samples of the busy ports. Twice a second a thread renews a lease that lets those ports
//! bypass the bridge, as long as the [check](super::bypass_check) finds no interface that must see their frames, and
//! within the [scope](super::bypass_scope) that the firewall allows. Without that thread the leases expire, the BPF links
//! close, and all frames cross the bridge.

use std::collections::BTreeMap;
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use aya::Ebpf;
use aya::maps::{MapData, RingBuf};
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::bypass_check::{BypassBlocker, BypassCheck};
use super::bypass_scope::{Addressing, Inputs, Scope, Scopes};
use super::hook;
use super::object::{FastdpError, Table, failed, take, with_program};
use super::values::{number, uptime};
use crate::netlink::{Link, conntrack};

/// The most ports that bypass the bridge, which is the size of the map. Detaching each takes the kernel some
/// milliseconds.
const BYPASSED_PORTS_MAX: usize = 32;
/// The number of samples that are read in one round: at least as many as a page of 4 KiB holds.
const SAMPLES_MAX: usize = 256;
/// The interval between two bypass checks.
const ROUND: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 500_000_000,
};
/// The interval while no port is busy. The first is short, and only lets the VXLAN device join the bridge.
const IDLE_ROUND: Timespec = Timespec {
    tv_sec: 10,
    tv_nsec: 0,
};
const FIRST_IDLE_ROUND: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};
/// How long a port may bypass the bridge after one check.
const LEASE: Duration = Duration::from_secs(2);
/// A port that has had no sample for this long is idle.
const IDLE: Duration = Duration::from_secs(60);

/// Whether busy ports bypass the bridge, or why some do not. It is `None` until the first check.
pub type BypassState = Option<Result<(), String>>;

/// The thread that manages the bridge bypass. It ends when this is dropped.
pub(super) struct BridgeBypass {
    pub(super) state: Arc<Mutex<BypassState>>,
    /// Closing this pipe stops the thread.
    _stop: PipeWriter,
}

impl BridgeBypass {
    /// Starts the thread for the bridge that this VXLAN device is, or will be, a port of.
    pub(super) fn start(
        ebpf: &mut Ebpf,
        port: &Link,
        addressing: Addressing,
    ) -> Result<Self, FastdpError> {
        let program = with_program(ebpf, "weft_shortcut", |program| {
            program.load()?;
            Ok(program.fd()?.as_fd().try_clone_to_owned()?)
        })?;
        let samples = RingBuf::try_from(take(ebpf, "busy_ports"));

        let state = Arc::default();
        let worker = BypassWorker {
            port: port.index,
            program,
            samples: samples.map_err(|error| failed("busy_ports", error))?,
            leases: Table::of(ebpf, "leases")?,
            bypassed: BTreeMap::new(),
            scopes: Scopes::new(addressing),
            may_follow_leases: true,
            state: Arc::clone(&state),
            logged_obstacle: None,
        };

        let (stop_reader, stop_writer) = io::pipe()?;
        let thread = std::thread::Builder::new().name("weft-shortcuts".to_owned());
        thread.spawn(move || worker.run(&stop_reader))?;
        Ok(Self {
            state,
            _stop: stop_writer,
        })
    }
}

struct BypassWorker {
    /// The interface index of the VXLAN device.
    port: u32,
    program: OwnedFd,
    samples: RingBuf<MapData>,
    /// The `struct bypass_lease` of each port: its expiry in milliseconds, the MAC address of the bridge, and its scope.
    leases: Table<u32, [u64; 8]>,
    bypassed: BTreeMap<u32, BypassedPort>,
    scopes: Scopes,
    /// Whether the leases of a previous daemon may have ended unnoticed.
    may_follow_leases: bool,
    state: Arc<Mutex<BypassState>>,
    /// The last logged reason why the bridge bypass is off.
    logged_obstacle: Option<String>,
}

/// A container port whose frames bypass the bridge.
struct BypassedPort {
    /// The BPF link that keeps the bypass program attached to the port.
    _link: OwnedFd,
    /// When the port was last sampled as busy.
    busy_at: Duration,
    scope: Scope,
}

impl BypassWorker {
    fn run(mut self, stop_reader: &PipeReader) {
        let mut idle_round = FIRST_IDLE_ROUND;
        loop {
            if self.bypassed.is_empty() {
                // With no lease to renew, a round without a sample only keeps the status current.
                let fds = [stop_reader.as_fd(), self.samples.as_fd()];
                let mut fds = fds.each_ref().map(|fd| PollFd::new(fd, PollFlags::IN));
                let _ = poll(&mut fds, Some(&idle_round));
                idle_round = IDLE_ROUND;
            }

            let busy = self.busy_ports();
            let has_traffic = !busy.is_empty() || !self.bypassed.is_empty();
            let outcome = self.run_round(busy);
            let is_final = matches!(outcome, Err(BypassBlocker::OldKernel));
            let obstacle = match outcome {
                Ok(()) => self.scopes.obstacle(),
                Err(blocker) => Some(blocker.to_string()),
            };
            if has_traffic && self.logged_obstacle != obstacle {
                if let Some(obstacle) = &obstacle {
                    tracing::info!("bridge bypass is off: {obstacle}");
                }
                self.logged_obstacle.clone_from(&obstacle);
            }
            *self.state.lock() = Some(obstacle.map_or(Ok(()), Err));

            let mut stop = [PollFd::new(stop_reader, PollFlags::IN)];
            if is_final || poll(&mut stop, Some(&ROUND)) == Ok(1) {
                return;
            }
        }
    }

    /// Renews or ends each lease.
    fn run_round(&mut self, busy: Vec<u32>) -> Result<(), BypassBlocker> {
        let before = Vec::from_iter(self.bypassed.iter().map(|(port, own)| (*port, own.scope)));
        let outcome = self.update(busy);
        if outcome.is_err() {
            self.renew([]);
            self.bypassed.clear();
            self.scopes.clear();
        }

        let has_ended = |(port, scope): &(u32, Scope)| {
            let own = self.bypassed.get(port);
            own.is_none_or(|own| own.scope != *scope)
        };
        let ended = before.into_iter().filter(has_ended);
        let mut ended = Vec::from_iter(ended.map(|(_, scope)| scope));
        if outcome.is_ok() && std::mem::take(&mut self.may_follow_leases) {
            ended.extend(self.scopes.homes());
        }

        let is_end = |address| ended.iter().any(|scope| scope.is_home_of(address));
        if !ended.is_empty()
            && let Err(error) = conntrack::forgive_missed_packets(&is_end)
        {
            tracing::warn!(%error, "conntrack may take the connections that have bypassed the bridge for invalid");
        }
        outcome
    }

    /// Repeats the checks, adds busy ports, removes idle ones and renews the leases.
    fn update(&mut self, busy: Vec<u32>) -> Result<(), BypassBlocker> {
        let now = uptime();
        // The firewall comes first, because policy and flows are also the cause of a setting of the bridge.
        let inputs = Inputs::read()?;
        let mut check = BypassCheck::run(self.port)?;
        self.scopes.update(inputs, &check.bridge)?;

        let mut scope_of = |port| self.scopes.of(check.plain_port(port)?.group);
        let mut ended = Vec::new();
        for (port, mut own) in std::mem::take(&mut self.bypassed) {
            match scope_of(port).filter(|_| now < own.busy_at + IDLE) {
                Some(scope) => {
                    own.scope = scope;
                    self.bypassed.insert(port, own);
                }
                None => ended.push(own),
            }
        }

        for port in busy {
            if let Some(bypassed) = self.bypassed.get_mut(&port) {
                bypassed.busy_at = now;
            } else if self.bypassed.len() < BYPASSED_PORTS_MAX
                && let Some(scope) = scope_of(port)
                // The port may be gone by now.
                && let Ok(link) = hook::link_to_ingress(self.program.as_fd(), port)
            {
                let own = BypassedPort {
                    _link: link,
                    busy_at: now,
                    scope,
                };
                self.bypassed.insert(port, own);
            }
        }

        let expiry_millis = u64::try_from((now + LEASE).as_millis()).unwrap_or(u64::MAX);
        let bridge = check.bridge.mac.map_or(0, |mac| number(mac.0));
        let lease = |(port, own): (&u32, &BypassedPort)| {
            let mut lease = [expiry_millis, bridge, 0, 0, 0, 0, 0, 0];
            lease[2..].copy_from_slice(&own.scope.words());
            (*port, lease)
        };
        self.renew(BTreeMap::from_iter(self.bypassed.iter().map(lease)));
        // Detaching is slow, so it follows the end of the leases.
        drop(ended);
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

    fn renew(&mut self, leases: impl Into<BTreeMap<u32, [u64; 8]>>) {
        if let Err(error) = self.leases.write(leases.into()) {
            tracing::debug!(%error, "leases run out");
        }
    }
}
