//! Tracks the health of the upstream resolvers: which to query first, and which forward back to us.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::StdRng;

use super::outages::Outage;
use crate::message;

/// The most upstream servers that are used. The C library uses three.
pub const SERVERS_MAX: usize = 8;
/// How often an unresponsive server is queried alongside a responsive one, to see whether it has recovered.
const TRIAL_EVERY: Duration = Duration::from_secs(5);
/// After this many unanswered client queries in a row a server is unresponsive, even if it answers probes.
const MISSES_MAX: u32 = 4;
/// How often a server in use is probed for a forwarding loop, because its configuration may have changed.
const PROBE_EVERY: Duration = Duration::from_secs(30);
/// The prefix of probe names. A random hexadecimal number follows it.
const PROBE_PREFIX: &str = "weft-loop-";
/// The domain of probe names. It is reserved (RFC 6761, 6.2), and resolvers forward it.
const PROBE_DOMAIN: &str = "test.";

/// The health of an upstream resolver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerHealth {
    /// The server responds, as far as is known.
    Responsive,
    /// The server has not responded recently, and is queried last.
    Unresponsive,
    /// The server forwards our queries back to us, and is not used.
    ForwardingLoop,
}

#[derive(Debug)]
struct Server {
    address: SocketAddr,
    /// When it is asked again although it was silent.
    trial_at: Option<Instant>,
    /// Since when it is asked whether it is there; nothing came of it since.
    doubted_at: Option<Instant>,
    /// Questions it left unanswered since it last answered one that somebody asked.
    misses: u32,
    is_looping: bool,
    probe: Option<Probe>,
    /// Whether it was asked for anything else since.
    is_used: bool,
    outage: Option<Outage>,
}

impl Server {
    /// Returns a new probe: a query for a random name.
    fn probe(&mut self, now: Instant, rng: &mut StdRng) -> Vec<u8> {
        let number = rng.random();
        self.probe = Some(Probe {
            number,
            sent: now,
            came_back: false,
        });
        message::txt_query(&format!("{PROBE_PREFIX}{number:016x}.{PROBE_DOMAIN}"))
    }
}

/// A question for a name nobody else knows.
#[derive(Clone, Copy, Debug)]
struct Probe {
    /// Part of the name.
    number: u64,
    sent: Instant,
    /// Whether it came to us.
    came_back: bool,
}

/// The upstream servers, in configured order.
#[derive(Debug, Default)]
pub(super) struct Servers(Vec<Server>);

impl Servers {
    /// Replaces the servers, and keeps the health of those that remain.
    pub(super) fn replace(&mut self, addresses: &[SocketAddr]) {
        let mut known = std::mem::take(&mut self.0);
        for address in addresses {
            if self.0.len() == SERVERS_MAX || self.get(*address).is_some() {
                continue;
            }
            let at = known.iter().position(|server| server.address == *address);
            let server = at.map(|at| known.swap_remove(at));
            let mut server = server.unwrap_or(Server {
                address: *address,
                trial_at: None,
                doubted_at: None,
                misses: 0,
                is_looping: false,
                probe: None,
                is_used: true,
                outage: None,
            });
            // Whoever changed one configuration may have changed others.
            server.is_used = true;
            server.probe = None;
            self.0.push(server);
        }
    }

    pub(super) fn conditions(&self) -> impl Iterator<Item = (SocketAddr, ServerHealth)> + '_ {
        self.0.iter().map(|server| {
            let condition = match server {
                Server {
                    is_looping: true, ..
                } => ServerHealth::ForwardingLoop,
                Server {
                    trial_at: Some(_), ..
                } => ServerHealth::Unresponsive,
                Server { .. } => ServerHealth::Responsive,
            };
            (server.address, condition)
        })
    }

    fn get(&mut self, address: SocketAddr) -> Option<&mut Server> {
        self.0.iter_mut().find(|server| server.address == address)
    }

    /// Returns why no server can be queried, or `None` if one can.
    pub(super) fn obstacle(&self) -> Option<&'static str> {
        if self.0.iter().any(|server| !server.is_looping) {
            return None;
        }
        Some(if self.0.is_empty() {
            "no upstream resolver is configured"
        } else {
            "the upstream resolver forwards queries back to Weft"
        })
    }

    /// Returns the next server to query: the first of those that occur least in `asked`, preferring responsive ones.
    pub(super) fn choose(&mut self, asked: &[SocketAddr]) -> Option<SocketAddr> {
        let usable = self.0.iter_mut().filter(|server| !server.is_looping);
        let rank = |server: &&mut Server| {
            let times = asked.iter().filter(|asked| **asked == server.address);
            (times.count(), server.trial_at.is_some())
        };
        let server = usable.min_by_key(rank)?;
        server.is_used = true;
        Some(server.address)
    }

    /// Returns an unresponsive server that is due for a trial query, unless it is in `asked`.
    pub(super) fn take_trial(&mut self, asked: &[SocketAddr], now: Instant) -> Option<SocketAddr> {
        let is_due = |server: &&mut Server| {
            let is_due = server.trial_at.is_some_and(|at| at <= now);
            is_due && !server.is_looping && !asked.contains(&server.address)
        };
        let server = self.0.iter_mut().find(is_due)?;
        server.trial_at = Some(now + TRIAL_EVERY);
        Some(server.address)
    }

    /// Records any response from a server. Returns whether it had been unresponsive.
    pub(super) fn note_answer(&mut self, address: SocketAddr) -> bool {
        let Some(server) = self.get(address) else {
            return false;
        };
        server.doubted_at = None;
        server.outage = None;
        server.trial_at.take().is_some()
    }

    /// Records that a server has left a client's query unanswered.
    pub(super) fn suspect(&mut self, address: SocketAddr, now: Instant) {
        if let Some(server) = self.get(address) {
            server.outage.get_or_insert_with(|| Outage::begin(now));
        }
    }

    /// Returns the suspected and the dead servers. A looping server is neither.
    pub(super) fn outages(&self) -> impl Iterator<Item = (SocketAddr, Outage)> + '_ {
        let usable = self.0.iter().filter(|server| !server.is_looping);
        usable.filter_map(|server| Some((server.address, server.outage?)))
    }

    pub(super) fn take_outage(&mut self, address: SocketAddr) -> Option<Outage> {
        self.get(address)?.outage.take()
    }

    /// Returns the next probe of a suspected or dead server that is due, with that server.
    pub(super) fn take_outage_probe(
        &mut self,
        now: Instant,
        rng: &mut StdRng,
    ) -> Option<(SocketAddr, Vec<u8>)> {
        let (address, _) = self.outages().find(|(_, it)| it.probe_at <= now)?;
        let server = self.get(address)?;
        server.outage.as_mut()?.note_probe(now);
        Some((address, server.probe(now, rng)))
    }

    /// Records that a server has answered a client's query.
    pub(super) fn note_use(&mut self, address: SocketAddr) {
        if let Some(server) = self.get(address) {
            server.misses = 0;
        }
    }

    /// Records an unanswered query. Returns whether there are too many in a row: some servers answer easy queries
    /// themselves, and nothing else.
    pub(super) fn note_miss(&mut self, address: SocketAddr) -> bool {
        let Some(server) = self.get(address) else {
            return false;
        };
        server.misses = server.misses.saturating_add(1);
        server.misses >= MISSES_MAX
    }

    /// Returns a liveness probe for a server that missed a query, unless it is already unresponsive or being probed.
    pub(super) fn doubt(
        &mut self,
        address: SocketAddr,
        now: Instant,
        rng: &mut StdRng,
    ) -> Option<Vec<u8>> {
        let server = self.get(address)?;
        if server.trial_at.is_some() || server.doubted_at.is_some() {
            return None;
        }
        server.doubted_at = Some(now);
        Some(server.probe(now, rng))
    }

    /// Returns a server whose liveness probe has been unanswered since `then` or earlier.
    pub(super) fn doubted_before(&self, then: Instant) -> Option<SocketAddr> {
        let is_doubted = |server: &&Server| server.doubted_at.is_some_and(|at| at <= then);
        self.0.iter().find(is_doubted).map(|server| server.address)
    }

    /// Records the response to a probe. Returns whether that ends a forwarding loop, because the probe did not come
    /// back to us.
    pub(super) fn note_probe_answer(&mut self, address: SocketAddr) -> bool {
        let server = self.get(address);
        let is_well = |server: &&mut Server| {
            server.is_looping && server.probe.is_some_and(|probe| !probe.came_back)
        };
        let well = server.filter(is_well);
        well.is_some_and(|server| std::mem::take(&mut server.is_looping))
    }

    /// Marks a server as unresponsive. Returns whether that is a change.
    pub(super) fn note_silence(&mut self, address: SocketAddr, now: Instant) -> bool {
        let Some(server) = self.get(address) else {
            return false;
        };
        server.doubted_at = None;
        let is_new = server.trial_at.is_none();
        server.trial_at.get_or_insert(now + TRIAL_EVERY);
        is_new
    }

    /// Returns the next loop probe that is due, with its server and whether that server has just stopped looping.
    pub(super) fn take_due_probe(
        &mut self,
        now: Instant,
        rng: &mut StdRng,
    ) -> Option<(SocketAddr, Vec<u8>, bool)> {
        let is_due = |server: &&mut Server| match server.probe {
            None => true,
            // A looping server is unusable, so it is probed more often.
            Some(probe) if server.is_looping => probe.sent + TRIAL_EVERY <= now,
            Some(probe) => probe.sent + PROBE_EVERY <= now && server.is_used,
        };
        let server = self.0.iter_mut().find(is_due)?;
        let is_well = server.is_looping && server.probe.is_some_and(|probe| !probe.came_back);
        server.is_looping &= !is_well;
        server.is_used = false;
        Some((server.address, server.probe(now, rng), is_well))
    }

    /// Returns the server that was sent this query, if it is one of our probes, and marks that server as looping.
    pub(super) fn take_probe(&mut self, question: &[u8]) -> Option<SocketAddr> {
        let label = question.get(message::HEADER_BYTES + 1..)?;
        let (prefix, rest) = label.split_at_checked(PROBE_PREFIX.len())?;
        if !prefix.eq_ignore_ascii_case(PROBE_PREFIX.as_bytes()) {
            return None;
        }
        let number = std::str::from_utf8(rest.get(..16)?).ok()?;
        let number = u64::from_str_radix(number, 16).ok()?;
        for server in &mut self.0 {
            if let Some(probe) = server.probe.as_mut().filter(|probe| probe.number == number) {
                probe.came_back = true;
                server.is_looping = true;
                return Some(server.address);
            }
        }
        None
    }
}
