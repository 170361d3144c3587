//! NAT routers. Each lets in only packets from an address and port that an inside host has recently sent to.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// A router. Sites with the same public address share it, and a LAN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Nat {
    /// Its public address.
    pub ip: IpAddr,
    /// Whether it keeps source ports where it can. If not, each destination sees another port.
    pub keeps_ports: bool,
    /// How long it remembers a mapping that no outgoing packet uses.
    pub timeout: Duration,
}

/// The mappings of all routers for one protocol.
#[derive(Debug, Default)]
pub struct Mappings {
    /// By private source and destination: the public source.
    outward: BTreeMap<(SocketAddr, SocketAddr), SocketAddr>,
    /// By public source and destination: the private source, and when the mapping expires.
    inward: BTreeMap<(SocketAddr, SocketAddr), (SocketAddr, Duration)>,
    changed_ports: u16,
}

impl Mappings {
    /// Returns the public source of an outgoing packet.
    pub fn send(
        &mut self,
        nat: Nat,
        from: SocketAddr,
        to: SocketAddr,
        now: Duration,
    ) -> SocketAddr {
        let is_own = |public: &SocketAddr| self.receive(to, *public, now) == Some(from);
        let known = self.outward.get(&(from, to)).copied().filter(is_own);
        let public = known.unwrap_or_else(|| self.allocate(nat, from, now));
        self.outward.insert((from, to), public);
        self.inward.insert((public, to), (from, now + nat.timeout));
        public
    }

    /// Returns the private destination of an incoming packet, if it is let in.
    pub fn receive(&self, from: SocketAddr, to: SocketAddr, now: Duration) -> Option<SocketAddr> {
        let (private, until) = self.inward.get(&(to, from))?;
        (now < *until).then_some(*private)
    }

    /// A router that keeps ports gives a source the public port that it has already, or else its own if that is free.
    fn allocate(&mut self, nat: Nat, from: SocketAddr, now: Duration) -> SocketAddr {
        let same = SocketAddr::new(nat.ip, from.port());
        let live = || {
            let live = self.inward.iter().filter(|(_, (_, until))| now < *until);
            live.map(|((public, _), (private, _))| (*public, *private))
        };
        let in_use = live()
            .find(|(_, private)| *private == from)
            .map(|(public, _)| public);
        let kept = in_use.or_else(|| live().all(|(public, _)| public != same).then_some(same));
        kept.filter(|_| nat.keeps_ports).unwrap_or_else(|| {
            self.changed_ports = (self.changed_ports + 1) % 15_000;
            SocketAddr::new(nat.ip, 1024 + self.changed_ports)
        })
    }
}
