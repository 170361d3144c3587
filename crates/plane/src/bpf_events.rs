//! BPF events: the thread that reads the eBPF programs' ring buffers in batches. They report new or moved MAC
//! addresses, peers that are sent frames, and proxy-ARP replies to verify. It sleeps while there are no events.

use std::io;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use linux::datapath::fastdp::{BpfEvents, LearnedMac};
use overlay::fastdp::FastdpEvent;
use overlay::forward::Envelope;
use overlay::frame::segment::VnetHeader;
use overlay::mac::MacSighting;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fd::AsFd;

use crate::clock;
use crate::events::StopReason;
use crate::frame_metadata::{FrameAction, FrameMetadata};
use crate::packet_io::PacketIo;
use crate::proxy_arp_check::ProxyArpCheck;
use crate::shared::Shared;
use crate::threads::run_catching_panics;

const NAME: &str = "weft-news";
/// The interval between two batches.
const PAUSE: Duration = Duration::from_millis(50);
/// The maximum number of proxy-ARP replies verified at a time. Others wait in their ring buffer; when that is full,
/// requests are forwarded instead of answered locally.
const PROXY_ARP_CHECKS_MAX: usize = 128;

/// Starts the thread that reads the eBPF ring buffers. It is woken through the last of `Shared::wakers`. If it cannot
/// be started, all other data-plane threads are stopped.
pub(crate) fn spawn(
    shared: &Arc<Shared>,
    bpf_events: BpfEvents,
    port: PacketIo,
) -> io::Result<JoinHandle<()>> {
    let own = Arc::clone(shared);
    let thread = Builder::new().name(NAME.to_owned());
    let spawned = thread.spawn(move || {
        own.stop(run_catching_panics(NAME, || {
            read_events(&own, bpf_events, port)
        }))
    });
    spawned.inspect_err(|_| shared.stop(StopReason::Stopped))
}

/// The thread's main loop: reports the eBPF programs' events, and runs the proxy-ARP checks.
fn read_events(shared: &Shared, mut bpf_events: BpfEvents, mut port: PacketIo) -> io::Result<()> {
    let us = shared.table.load().us();
    let mut send = |action: FrameAction, frame: &[u8]| {
        let envelope = Envelope {
            origin: us,
            destination: us,
        };
        let metadata = FrameMetadata {
            action,
            envelope,
            address: None,
        };
        let whole = 0..frame.len();
        port.inject_to_ebpf(&metadata, &VnetHeader::default(), frame, &[whole]);
    };

    let mut proxy_arp_checks: Vec<ProxyArpCheck> = Vec::new();
    while !shared.is_stopped() {
        if proxy_arp_checks.is_empty() {
            wait(shared, Some(&bpf_events))?;
        }
        for LearnedMac {
            mac,
            peer,
            previous_peer: was_at,
        } in bpf_events.learned_macs()
        {
            tracing::debug!(%mac, %peer, was_at = was_at.map(tracing::field::display), "discovered remote MAC");
            shared.events.report_mac(MacSighting { mac, peer });
        }
        bpf_events
            .destination_peers()
            .for_each(|peer| shared.events.report_sent_to(peer));
        for peer in bpf_events.busy_neighbours() {
            if let Some(link) = shared
                .kernel
                .as_ref()
                .and_then(|kernel| kernel.link_to(peer))
            {
                shared.events.send(FastdpEvent::Busy.on(link));
            }
        }

        let now = clock::now();
        proxy_arp_checks.retain_mut(|check| {
            now < check.due
                || check.advance(bpf_events.mac_claimed_since(&check.reply), now, &mut send)
        });
        let room = PROXY_ARP_CHECKS_MAX - proxy_arp_checks.len();
        proxy_arp_checks.extend(
            bpf_events
                .proxy_replies()
                .take(room)
                .map(|answer| ProxyArpCheck::begin(answer, now, &mut send)),
        );
        wait(shared, None)?;
    }
    Ok(())
}

/// Waits for events if `bpf_events` is given, otherwise for [`PAUSE`]. Shutdown ends either wait.
fn wait(shared: &Shared, bpf_events: Option<&BpfEvents>) -> io::Result<()> {
    let waker = shared.wakers.last().map(AsFd::as_fd);
    let all = waker
        .into_iter()
        .chain(bpf_events.into_iter().flat_map(BpfEvents::descriptors));
    let mut all: Vec<_> = all
        .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN))
        .collect();
    let pause = Timespec::try_from(PAUSE)
        .ok()
        .filter(|_| bpf_events.is_none());
    match poll(&mut all, pause.as_ref()) {
        Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
