//! What the threads of the data plane and the control plane have in common: the plan, who is where, and
//! the word to stop.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Instant;

use arc_swap::ArcSwap;
use overlay::forward::ThreadTable;
use overlay::mac::MacTable;
use rustix::fd::OwnedFd;

use crate::events::{Sender, StopReason};
use crate::kernel::KernelDatapath;
use crate::wireguard::Wireguard;

/// What the threads and the control plane have in common.
pub(crate) struct Shared {
    pub(crate) table: ArcSwap<ThreadTable>,
    /// The kernel's programs, where they forward.
    pub(crate) kernel: Option<KernelDatapath>,
    /// The WireGuard of this host, where there is a passphrase.
    pub(crate) wireguard: Option<Arc<Wireguard>>,
    pub(crate) macs: RwLock<MacTable>,
    pub(crate) stopped: AtomicBool,
    /// Written to make each thread look at `stopped`.
    pub(crate) wakers: Vec<OwnedFd>,
    /// Zero of the MAC table's clock.
    pub(crate) started: Instant,
    /// Largest IP packet our bridge takes.
    pub(crate) bridge_mtu_bytes: usize,
    /// Where news goes.
    pub(crate) events: Sender,
}

impl Shared {
    /// Who is where, unless the kernel knows.
    pub(crate) fn macs(&self) -> Option<&RwLock<MacTable>> {
        self.kernel.is_none().then_some(&self.macs)
    }

    /// The MAC table's clock.
    pub(crate) fn millis(&self, now: Instant) -> u64 {
        u64::try_from((now - self.started).as_millis()).unwrap_or(u64::MAX)
    }

    /// Ends all threads. The first reason given is the one told.
    pub(crate) fn stop(&self, why: StopReason) {
        self.events.end(why);
        self.stopped.store(true, Ordering::Release);
        self.wireguard.iter().for_each(|wireguard| wireguard.stop());
        for waker in &self.wakers {
            // Fails only when the counter is full, and then the thread is awake.
            let _ = rustix::io::write(waker, &1_u64.to_ne_bytes());
        }
    }

    /// Has WireGuard forget the peers whose grace is over.
    pub(crate) fn release_peers(&self) {
        if let (Some(kernel), Some(wireguard)) = (&self.kernel, &self.wireguard) {
            wireguard.release(|| kernel.keyed_addresses());
        }
    }

    /// Ends what the kernel forwards, and if that is done what kept it secret. Safe to repeat.
    pub(crate) fn end_forwarding(&self) {
        if self.kernel.as_ref().is_none_or(KernelDatapath::stop) {
            self.wireguard.iter().for_each(|of| of.remove());
        }
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }
}
