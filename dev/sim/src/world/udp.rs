//! Datagrams: path MTUs, weather, arrival at the data plane.

use std::net::SocketAddr;

use node::Input;
use overlay::kind::{Kind, TunnelEventKind};
use overlay::sleeve::params::SleeveEvent;
use overlay::tunnel::Signal;
use wire::ethernet::ETHERNET_HEADER_BYTES;

use super::{Event, World};
use crate::forwarder::{Arrival, Datagram};
use crate::host::Power;
use crate::line::LineConfig;
use crate::plan::{INTERFACE_MTU_BYTES, PathMtu};
use crate::violation::Violation;

impl World {
    pub(super) fn transmit_all(&mut self, site: usize, datagrams: Vec<Datagram>) {
        for datagram in datagrams {
            self.transmit(site, datagram);
        }
    }

    /// Makes the direction from one site to another a real link, or changes it.
    pub fn set_line(&mut self, from: usize, to: usize, config: LineConfig) {
        self.network
            .set_line((from, to), config, &mut self.rng, self.now);
    }

    /// Counts a frame, and tells the node of the first since it read the link's counters.
    fn count_sent(&mut self, site: usize, datagram: &Datagram) {
        let host = &mut self.hosts[site];
        if host.forwarder.count_sent(datagram) {
            let run = host.run;
            let event = SleeveEvent::Busy.on(datagram.link);
            self.queue.push(self.now, Event::News { site, run, event });
        }
    }

    fn transmit(&mut self, site: usize, mut datagram: Datagram) {
        self.count_sent(site, &datagram);
        if datagram.kind == Kind::Tcp {
            return self.transmit_in_stream(site, datagram);
        }

        let host = &self.hosts[site];
        let own = SocketAddr::new(host.site.ip, datagram.kind.port(host.udp_port));
        let from = self.translate(site, (own, datagram.to), false);

        // Where it would arrive matters for the MTU, even if a NAT does not let it in.
        let behind =
            |host: &crate::host::Host| host.site.nat.is_some_and(|nat| nat.ip == datagram.to.ip());
        let inside = self.reach.udp.receive(from, datagram.to, self.now);
        let to = inside.and_then(|address| self.sites_by_ip.get(&address.ip()).copied());
        let to = to.or_else(|| self.routed(site, datagram.to));
        let Some(to) = to.or_else(|| self.hosts.iter().position(behind)) else {
            return;
        };

        let host = &self.hosts[site];
        let known = host
            .learned_mtus
            .get(&to)
            .copied()
            .unwrap_or(INTERFACE_MTU_BYTES);
        if datagram.df && datagram.packet_bytes > known {
            let refusal = Signal::TooBig {
                path_mtu_bytes: known,
            };
            let Some(event) = TunnelEventKind::from_signal(datagram.kind, refusal, datagram.to)
            else {
                return;
            };
            let event = Event::News {
                site,
                run: host.run,
                event: event.on(datagram.link),
            };
            return self.queue.push(self.now, event);
        }

        let fragments = datagram.packet_bytes.div_ceil(known);
        let wire_bytes = datagram.packet_bytes + fragments * ETHERNET_HEADER_BYTES;
        self.sent[site].wire_bytes += wire_bytes as u64;

        let path: PathMtu = self.network.path_mtu(site, to);
        if datagram.df && datagram.packet_bytes > path.bytes {
            if path.truthful && self.network.passes(site, to) {
                self.hosts[site].learned_mtus.insert(to, path.bytes);
            }
            return;
        }

        datagram.to = inside.unwrap_or(datagram.to);
        let ends = [site, to].map(|end| &self.hosts[end].site);
        if datagram.to.ip() != ends[1].ip || ends.iter().any(|end| end.blocks_udp) {
            return;
        }

        let delays =
            self.network
                .copies((site, to), datagram.packet_bytes, &mut self.rng, self.now);
        for (copy, delay) in delays.into_iter().enumerate() {
            let mut datagram = Box::new(datagram.clone());
            datagram.trail.is_duplicate |= copy > 0;
            let event = Event::Datagram {
                from,
                datagram,
                site: to,
            };
            self.queue.push(self.now + delay, event);
        }
    }

    fn transmit_in_stream(&mut self, site: usize, datagram: Datagram) {
        if let Some(to) = self.through_tunnel(site, datagram.link) {
            self.sent[site].wire_bytes += datagram.packet_bytes as u64;
            let from = self.hosts[site].listen_address();
            let datagram = Box::new(datagram);
            let at = self.now
                + self
                    .network
                    .segment_delay((site, to), &mut self.rng, self.now);
            self.queue.push(
                at,
                Event::Datagram {
                    from,
                    datagram,
                    site: to,
                },
            );
        }
    }

    pub(super) fn datagram(
        &mut self,
        from: SocketAddr,
        mut datagram: Datagram,
        site: usize,
    ) -> Result<(), Violation> {
        let host = &mut self.hosts[site];
        let port = datagram.kind.port(host.udp_port);
        let is_misdirected = datagram.kind != Kind::Tcp && datagram.to.port() != port;
        if host.power != Power::Running || is_misdirected {
            return Ok(());
        }

        let trail = std::mem::take(&mut datagram.trail);
        match host
            .forwarder
            .receive(datagram, from, self.now.as_millis() as u64)
        {
            Arrival::Dropped => Ok(()),
            Arrival::Event(event) => {
                let run = host.run;
                self.input(site, run, Input::Tunnel(event))
            }
            Arrival::Frame { delivered, copies } => {
                let learned = host.forwarder.take_learned();
                let run = host.run;
                self.follow_frame(site, trail, delivered, copies)?;
                if learned.is_empty() {
                    return Ok(());
                }
                self.input(site, run, Input::Learned(learned))
            }
        }
    }
}
