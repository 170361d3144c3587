//! Sends the heartbeats and probes of the tunnels that the threads serve. They are sent at once, on the caller's
//! thread.

use std::sync::Arc;

use linux::cmsg::UdpPeer;
use linux::wireguard::MTU_BYTES as KERNEL_MTU_BYTES;
use overlay::forward::{ETHERNET_BYTES, Envelope, Framings, ThreadTable, Tunnel};
use overlay::frame::compiled::{Hop, UdpPath};
use overlay::frame::counters::DropReason;
use overlay::frame::egress::PacketSink as _;
use overlay::frame::gso::GsoBatch;
use overlay::kind::Kind;
use overlay::sleeve::params::{SleeveEvent, SleeveProbe};
use overlay::sleeve::pmtu::underlay_header_bytes;
use overlay::wireguard::framing::{
    Encryptor, INNER_BYTES, MESSAGE_BYTES, WireguardTunnel, padded_room_bytes,
};
use wire::LinkId;
use wire::sleeve::{PMTU_DISCOVERY_BYTES, UDP_PAYLOAD_MAX_BYTES};

use crate::packet_io::PacketIo;

/// The buffer and I/O handles for sending probes.
pub(crate) struct Probes {
    batch: GsoBatch<Framings>,
    pub(crate) port: PacketIo,
}

impl Probes {
    pub(crate) fn new(port: PacketIo) -> Self {
        let batch = GsoBatch::new();
        Self { batch, port }
    }

    /// Sends one probe through a tunnel. It is dropped if the peer's address is not known.
    pub(crate) fn send(
        &mut self,
        table: &ThreadTable,
        (link, kind): (LinkId, Kind),
        probe: SleeveProbe,
    ) {
        let Some(hop) = table.link(link).and_then(|hop| hop.of_kind(kind)) else {
            return self.port.counters.count(DropReason::NoTunnel);
        };
        let Some(path) = hop
            .path
            .filter(|path| self.port.resolve_egress(&hop.tunnel, path, 0).is_some())
        else {
            return self.port.counters.count(DropReason::AwaitingContact);
        };
        if let SleeveProbe::MtuTest { .. } = probe {
            hop.activity.reset();
        }
        let is_beyond = is_beyond(hop, probe);
        if let Some(path_mtu_bytes) = self.would_be_cut(hop, probe) {
            if !is_beyond {
                self.port
                    .report_for((link, kind), SleeveEvent::TooBig { path_mtu_bytes });
            }
            return;
        }
        // Probes find the limits, so none of the known ones apply.
        let unlimited = UdpPath {
            max_payload_bytes: UDP_PAYLOAD_MAX_BYTES,
            takes_batches: true,
            ..path
        };
        let envelope = Envelope {
            origin: table.us(),
            destination: hop.remote,
        };
        let (Self { batch, port }, tunnel) = (self, unpadded(&hop.tunnel));
        batch.begin(
            &table.framing,
            &tunnel,
            unlimited,
            !probe.may_be_fragmented(),
        );
        for _ in 0..probe.datagrams() {
            let appended = batch.append(envelope, probe.frame_bytes(), |out| probe.write(out));
            if appended.is_err() {
                port.counters.count(DropReason::TooBigDatagram);
            }
            batch.close();
        }
        let is_sent = batch.flush(|path, is_df, bytes, datagram_bytes| {
            if is_beyond {
                port.send_oversized(&tunnel, path, bytes);
            } else {
                port.send(&tunnel, path, is_df, bytes, datagram_bytes);
            }
        });
        if !is_sent {
            port.exhausted(link, &tunnel);
        }
    }

    /// Kernel WireGuard fragments instead of refusing a size. If it would fragment this probe, returns the largest
    /// packet in bytes that it sends whole on that path.
    fn would_be_cut(&self, hop: &Hop<Framings>, probe: SleeveProbe) -> Option<usize> {
        let (SleeveProbe::MtuTest { frame_bytes }, Tunnel::Wireguard(tunnel)) =
            (probe, &*hop.tunnel)
        else {
            return None;
        };
        let (Encryptor::Kernel, address) = (&tunnel.sealer, tunnel.endpoint) else {
            return None;
        };
        let pair = self.port.sockets.towards(address)?;
        let path_bytes = pair
            .path_mtu(UdpPeer {
                address,
                local: None,
            })
            .ok()?;
        let headers = underlay_header_bytes(address.ip());
        let room = padded_room_bytes(path_bytes.saturating_sub(headers)).min(KERNEL_MTU_BYTES);
        (frame_bytes - ETHERNET_BYTES + INNER_BYTES > room)
            .then_some(room + MESSAGE_BYTES + headers)
    }
}

/// Returns the tunnel without padding, so that a probe has exactly its size on the wire.
fn unpadded(tunnel: &Arc<Tunnel>) -> Arc<Tunnel> {
    match &**tunnel {
        Tunnel::Sleeve(_) | Tunnel::Tcp(_) => Arc::clone(tunnel),
        Tunnel::Wireguard(tunnel) => Arc::new(Tunnel::Wireguard(WireguardTunnel {
            room_bytes: 0,
            ..tunnel.clone()
        })),
    }
}

/// Returns whether a probe looks for more than its tunnel is known to carry. The discovery probe asks the kernel what
/// it knows, so it does not.
fn is_beyond(hop: &Hop<Framings>, probe: SleeveProbe) -> bool {
    let SleeveProbe::MtuTest { frame_bytes } = probe else {
        return false;
    };
    let known_bytes = hop.limits.mtu_bytes.saturating_add(ETHERNET_BYTES);
    frame_bytes > known_bytes && frame_bytes != PMTU_DISCOVERY_BYTES
}
