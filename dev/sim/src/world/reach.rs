//! What stands between sites: address translation, simultaneous opens, and the connections of TCP tunnels.

use std::net::SocketAddr;
use std::time::Duration;

use overlay::kind::TunnelEventKind;
use overlay::tcp::TcpEvent;
use overlay::tunnel::StreamRequest;
use wire::LinkId;

use super::{Event, World};
use crate::nat_traversal::{Place, Punch};

/// How long the shell tries a simultaneous open.
const PUNCH_TIMEOUT: Duration = Duration::from_secs(4);

impl World {
    /// Returns whether two sites are behind the same NAT, or both behind none.
    pub(super) fn is_inside(&self, from: usize, to: usize) -> bool {
        let router = |site: usize| self.hosts[site].site.nat.map(|nat| nat.ip);
        router(from) == router(to)
    }

    /// Returns the site that has this address, if another site can send to it there.
    pub(super) fn routed(&self, from: usize, address: SocketAddr) -> Option<usize> {
        let to = *self.sites_by_ip.get(&address.ip())?;
        (self.hosts[to].site.nat.is_none() || self.is_inside(from, to)).then_some(to)
    }

    /// Returns the source address at which a packet of a site arrives.
    pub(super) fn translate(
        &mut self,
        site: usize,
        (from, to): (SocketAddr, SocketAddr),
        is_tcp: bool,
    ) -> SocketAddr {
        let is_local = self
            .routed(site, to)
            .is_some_and(|other| self.is_inside(site, other));
        let mappings = if is_tcp {
            &mut self.reach.tcp
        } else {
            &mut self.reach.udp
        };
        match self.hosts[site].site.nat {
            Some(nat) if !is_local => mappings.send(nat, from, to, self.now),
            Some(_) | None => from,
        }
    }

    /// Dials from a fixed port. That succeeds if the other end dials the source that it sees.
    pub(super) fn punch(
        &mut self,
        site: usize,
        link: Option<LinkId>,
        port: u16,
        remote: SocketAddr,
    ) {
        self.trace(|| format!("site {site} punches {remote} from port {port}"));
        let local = SocketAddr::new(self.hosts[site].site.ip, port);
        let run = self.hosts[site].run;
        let public = self.translate(site, (local, remote), true);

        let until = self.now + PUNCH_TIMEOUT;
        let ours = Punch {
            site,
            run,
            link,
            local,
            public,
            until,
        };

        self.reach.punches.retain(|_, punch| self.now < punch.until);
        let theirs = self.reach.punches.remove(&(remote, public));
        match (
            theirs.filter(|punch| self.network.passes(site, punch.site)),
            link,
        ) {
            // The acceptor is always first, because the dialler waits for its reply.
            (Some(theirs), Some(link))
                if theirs.link.is_none() && theirs.run == self.hosts[theirs.site].run =>
            {
                self.open_stream(
                    (site, link),
                    [local, public],
                    theirs.site,
                    [theirs.local, theirs.public],
                );
            }
            (_, Some(link)) => {
                let error = "connection timed out";
                self.queue.push(
                    until,
                    Event::DialFailed {
                        site,
                        run,
                        link,
                        error,
                    },
                );
            }
            (_, None) => drop(self.reach.punches.insert((public, remote), ours)),
        }
    }

    /// Does what a router asks about the connection of a TCP tunnel.
    pub(super) fn request_stream(&mut self, site: usize, link: LinkId, request: StreamRequest) {
        let here = (site, self.hosts[site].run, link);
        match request {
            StreamRequest::Expect(token) => drop(self.reach.tokens.insert(here, token)),
            StreamRequest::Dial(remote, token) => {
                let to = self
                    .routed(site, remote)
                    .filter(|to| self.network.passes(site, *to));
                let mut tokens = self.reach.tokens.iter();
                let found = tokens.find(|(there, known)| Some(there.0) == to && **known == token);
                if let Some((&there, _)) = found {
                    self.reach.tokens.remove(&there);
                    self.reach.tunnels.extend([(here, there), (there, here)]);
                    let delay = self.network.delay(site, there.0);
                    self.tell_tunnel(here, TcpEvent::Opened, 2 * delay);
                    self.tell_tunnel(there, TcpEvent::Opened, 3 * delay);
                }
            }
            StreamRequest::Close => self.close_tunnel(here, Duration::ZERO),
        }
    }

    /// Returns the site at the other end of a TCP tunnel. A tunnel whose path is cut ends some seconds later.
    pub(super) fn through_tunnel(&mut self, site: usize, link: LinkId) -> Option<usize> {
        const USER_TIMEOUT: Duration = Duration::from_secs(6);
        let here = (site, self.hosts[site].run, link);
        let (to, run, _) = *self.reach.tunnels.get(&here)?;
        if self.network.passes(site, to) && self.hosts[to].run == run && !self.hosts[to].is_silent()
        {
            return Some(to);
        }
        self.close_tunnel(here, USER_TIMEOUT);
        self.tell_tunnel(here, TcpEvent::Closed, USER_TIMEOUT);
        None
    }

    fn close_tunnel(&mut self, here: Place, after: Duration) {
        if let Some(there) = self.reach.tunnels.remove(&here) {
            self.reach.tunnels.remove(&there);
            self.tell_tunnel(there, TcpEvent::Closed, after);
        }
    }

    fn tell_tunnel(&mut self, (site, run, link): Place, event: TcpEvent, after: Duration) {
        let event = TunnelEventKind::Tcp(event).on(link);
        self.queue
            .push(self.now + after, Event::News { site, run, event });
    }
}
