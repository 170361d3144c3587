//! Source ports of questions to other resolvers, and their numbers.
//!
//! Who wants to slip in an answer has to guess both (RFC 5452). Questions to a server that follow each other in one
//! moment leave together from one port: a new one as long as not too many were opened lately, beyond that a random one
//! of those. To open and close one for each would cost as much as all the rest, and to open many at once keep those
//! waiting who ask next.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::StdRng;

use super::{Output, QuerySlot};

/// Ports towards one server that take questions.
const YOUNG_MAX: usize = 64;
/// Most questions that leave together: as many as one call sends, and few enough that a socket has room for the answers.
const TOGETHER_MAX: usize = 64;
/// How long a port takes questions: by chance between half of it and the whole, so that not all end at once.
const YOUTH: Duration = Duration::from_secs(1);

/// A port; never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PortId(pub u64);

/// What an answer is waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Somebody asked.
    Query(QuerySlot),
    /// We want to know whether the server leads back to us.
    Probe,
}

#[derive(Debug)]
struct Port {
    server: SocketAddr,
    /// Until when it takes questions.
    young_until: Instant,
    waiting: Vec<(u16, Purpose)>,
}

/// All that are open.
#[derive(Debug, Default)]
pub(super) struct Ports {
    /// The oldest first.
    open: BTreeMap<PortId, Port>,
    /// Those that take questions.
    young: Vec<(SocketAddr, PortId)>,
    /// The one that took the last question.
    drawn: Option<Drawn>,
    next: u64,
}

/// The port for questions to a server that leave at one moment, and how many it took.
#[derive(Debug, Clone, Copy)]
struct Drawn {
    at: Instant,
    server: SocketAddr,
    port: PortId,
    count: usize,
}

impl Ports {
    /// A port towards a server, and a number for the question on it.
    pub(super) fn take<R>(
        &mut self,
        server: SocketAddr,
        purpose: Purpose,
        now: Instant,
        rng: &mut StdRng,
        outputs: &mut VecDeque<Output<R>>,
    ) -> (PortId, u16) {
        let takes_more =
            |drawn: &Drawn| (drawn.at, drawn.server) == (now, server) && drawn.count < TOGETHER_MAX;
        let drawn = self.drawn.filter(takes_more);
        let known = drawn.map(|drawn| drawn.port);
        let id = match known.or_else(|| self.draw(server, rng)) {
            Some(id) => id,
            None => {
                let id = PortId(self.next);
                self.next += 1;
                let port = Port {
                    server,
                    young_until: now + YOUTH.mul_f64(rng.random_range(0.5..1.0)),
                    waiting: Vec::with_capacity(1),
                };
                self.open.insert(id, port);
                self.young.push((server, id));
                outputs.push_back(Output::Open { port: id, server });
                id
            }
        };
        self.drawn = Some(Drawn {
            at: now,
            server,
            port: id,
            count: drawn.map_or(1, |drawn| drawn.count + 1),
        });
        let port = self.open.get_mut(&id).expect("young ports are open");
        let number = loop {
            let number: u16 = rng.random();
            if port.waiting.iter().all(|(taken, _)| *taken != number) {
                break number;
            }
        };
        port.waiting.push((number, purpose));
        (id, number)
    }

    /// One of those that were opened lately, if no more are to be opened.
    fn draw(&self, server: SocketAddr, rng: &mut StdRng) -> Option<PortId> {
        let ours = |(to, _): &&(SocketAddr, PortId)| *to == server;
        let count = self.young.iter().filter(ours).count();
        let nth = (count >= YOUNG_MAX).then(|| rng.random_range(..count))?;
        self.young.iter().filter(ours).nth(nth).map(|(_, id)| *id)
    }

    /// Which server a port leads to, and what waits on it for an answer of this number.
    pub(super) fn find(&self, id: PortId, number: u16) -> Option<(SocketAddr, Purpose)> {
        let port = self.open.get(&id)?;
        let mut waiting = port.waiting.iter();
        let (_, purpose) = waiting.find(|(known, _)| *known == number)?;
        Some((port.server, *purpose))
    }

    /// The answer of this number came.
    pub(super) fn release(&mut self, id: PortId, number: u16) {
        if let Some(port) = self.open.get_mut(&id) {
            port.waiting.retain(|(known, _)| *known != number);
        }
    }

    /// A port is of no use any more: where it led to, and what waited on it.
    pub(super) fn remove(
        &mut self,
        id: PortId,
    ) -> Option<(SocketAddr, impl Iterator<Item = Purpose> + use<>)> {
        let port = self.open.remove(&id)?;
        self.drawn = None;
        self.young.retain(|(_, young)| *young != id);
        let purposes = port.waiting.into_iter().map(|(_, purpose)| purpose);
        Some((port.server, purposes))
    }

    /// Lets old ports take no more questions, and closes what nobody waits on any more: after `patience` every
    /// asker has been told something.
    pub(super) fn sweep<R>(
        &mut self,
        now: Instant,
        timeout: Duration,
        outputs: &mut VecDeque<Output<R>>,
    ) {
        let Self { open, young, .. } = self;
        self.drawn = None;
        young.retain(|(_, id)| open.get(id).is_some_and(|port| port.young_until > now));
        open.retain(|id, port| {
            let is_over = if port.waiting.is_empty() {
                port.young_until <= now
            } else {
                port.young_until + timeout <= now
            };
            if is_over {
                outputs.push_back(Output::Close { port: *id });
            }
            !is_over
        });
    }

    /// Whether none is open.
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }
}
