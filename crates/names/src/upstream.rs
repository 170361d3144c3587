//! Questions that others have to answer, as a state machine: who is asked, when another is, which answer
//! counts, and who gets it. Performs no I/O.
//!
//! Call a `handle_*` method or [`set_servers`](Upstream::set_servers), then drain
//! [`poll_output`](Upstream::poll_output) and do each output in order, then wait until
//! [`poll_timeout`](Upstream::poll_timeout) or the next input. Time must not go backwards.
//!
//! ```text
//!   question ─► first server that answers ── answer ────────────────► all who asked
//!                 │ silent for a while       cut off ─► by stream ──►
//!                 ▼                          refused ─► next server
//!               next server too ─ … ─ nobody in time ─► "failed", with the reason
//! ```
//!
//! What an asker sends is passed on byte for byte but for its number. Who asks what somebody else has asked in
//! the same bytes waits for the same answer: so a question that comes back to us through another resolver
//! goes round once, not for ever, and nobody can make us ask the same again and again to guess an answer.

mod ports;
mod servers;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::message::{
    self, MESSAGE_BYTES_MAX, ResponseCode, ResponseKind, Transport, write_failure,
};
pub use ports::PortId;
use ports::{Ports, Purpose};
use servers::Servers;
pub use servers::{Condition, SERVERS_MAX};

/// Most who wait for answers at once. One asker can have half of them: that is 10,000 and some.
pub const WAITING_MAX: usize = 20_480;
/// Most exchanges on streams at once.
const EXCHANGES_MAX: usize = 256;
/// How long a server may take before the next is asked too. Answers from afar take a third of it.
const HEDGE_AFTER: Duration = Duration::from_secs(1);
/// Most that careful servers send in a datagram, bytes: to who takes no more, the whole answer is of no use.
const USUAL_BYTES_MAX: usize = 1232;
/// How exact times are: all that wait are looked at so often.
const SWEEP_EVERY: Duration = Duration::from_millis(50);

/// Who waits for an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsClient<R> {
    /// Where the question came from; nobody gets all places from one address.
    pub address: IpAddr,
    /// How it came.
    pub transport: Transport,
    /// The most it can take, bytes.
    pub limit: usize,
    /// Where the answer goes: the caller's business.
    pub reply_to: R,
}

/// An exchange on a stream of its own; never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ExchangeId(u64);

/// What the caller has to do.
#[derive(Debug, PartialEq, Eq)]
pub enum Output<R> {
    /// Open a socket on a random port of its own, connected to this server.
    Open {
        /// What it is called from now on.
        port: PortId,
        /// The server.
        server: SocketAddr,
    },
    /// Send a datagram there.
    Send {
        /// The socket.
        port: PortId,
        /// What.
        message: Vec<u8>,
    },
    /// Close the socket.
    Close {
        /// Which.
        port: PortId,
    },
    /// Ask on a stream, which ends with the answer.
    TcpExchange {
        /// What it is called.
        exchange: ExchangeId,
        /// The server.
        server: SocketAddr,
        /// What.
        message: Vec<u8>,
    },
    /// This is the answer.
    Reply {
        /// To whom.
        to: R,
        /// Not larger than it can take.
        message: Vec<u8>,
    },
    /// An operator would want to know.
    ConditionChanged {
        /// The server.
        server: SocketAddr,
        /// How it is from now on.
        condition: Condition,
    },
}

/// One asker and the number it gave its question.
#[derive(Debug)]
struct Waiting<R> {
    client: DnsClient<R>,
    id: [u8; 2],
}

/// A question under way.
#[derive(Debug)]
struct PendingQuery<R> {
    /// As it was asked, with zero for its number.
    message: Arc<[u8]>,
    transport: Transport,
    waiting: Vec<Waiting<R>>,
    /// Who was asked, in order; one that was silent may be there twice.
    asked: Vec<SocketAddr>,
    /// How many of those may still answer.
    open: usize,
    /// An answer that was cut off, while the whole is asked for.
    part: Option<Vec<u8>>,
    /// The first refusal.
    refusal: Option<Vec<u8>>,
    asked_at: Instant,
    hedge_at: Instant,
}

/// A place among the questions, and which of those that had it one after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct QuerySlot {
    index: usize,
    generation: u64,
}

/// Asks other resolvers.
#[derive(Debug)]
pub struct Upstream<R> {
    timeout: Duration,
    rng: StdRng,
    servers: Servers,
    ports: Ports,
    exchanges: BTreeMap<ExchangeId, (QuerySlot, SocketAddr)>,
    next_exchange: u64,
    questions: Vec<(u64, Option<PendingQuery<R>>)>,
    free: Vec<usize>,
    /// Questions that came in datagrams.
    same: HashMap<Arc<[u8]>, QuerySlot>,
    /// How many wait at each address, and in all.
    held: BTreeMap<IpAddr, usize>,
    held_count: usize,
    sweep_at: Option<Instant>,
    outputs: VecDeque<Output<R>>,
}

impl<R: Clone + PartialEq> Upstream<R> {
    /// Without servers. `patience`: after which time an asker is told that nobody answered; its resolver
    /// usually waits as long, so it hears a little earlier.
    pub fn new(timeout: Duration, seed: [u8; 32]) -> Self {
        Self {
            timeout: timeout * 9 / 10,
            rng: StdRng::from_seed(seed),
            servers: Servers::default(),
            ports: Ports::default(),
            exchanges: BTreeMap::new(),
            next_exchange: 0,
            questions: Vec::new(),
            free: Vec::new(),
            same: HashMap::new(),
            held: BTreeMap::new(),
            held_count: 0,
            sweep_at: None,
            outputs: VecDeque::new(),
        }
    }

    /// From now on these are asked, the first as long as it answers. What is under way goes on.
    pub fn set_servers(&mut self, addresses: &[SocketAddr], now: Instant) {
        self.servers.replace(addresses);
        self.look_for_loops(now);
    }

    /// The servers and how each is.
    pub fn servers(&self) -> impl Iterator<Item = (SocketAddr, Condition)> + '_ {
        self.servers.conditions()
    }

    /// How many wait for an answer.
    pub const fn waiting(&self) -> usize {
        self.held_count
    }

    /// Somebody wants to know what is not in the zone. The message is one that the zone's answerer
    /// forwards.
    pub fn handle_query(&mut self, client: DnsClient<R>, message: &[u8], now: Instant) {
        let Some((id, _)) = message.split_first_chunk::<2>() else {
            return;
        };
        if let Some(server) = self.servers.take_probe(message) {
            self.notice(server, Condition::ForwardingLoop);
            return self.fail(Waiting { client, id: *id }, message, "");
        }
        self.look_for_loops(now);
        let waiting = Waiting { client, id: *id };
        if let Some(reason) = self.servers.obstacle() {
            return self.fail(waiting, message, reason);
        }
        let mut message: Arc<[u8]> = message.into();
        if let Some(bytes) = Arc::get_mut(&mut message) {
            bytes[..2].fill(0);
        }
        let is_shared = waiting.client.transport == Transport::Datagram;
        let same = self.same.get(&message).filter(|_| is_shared).copied();
        if let Some(question) = same.and_then(|slot| self.question(slot)) {
            // An asker who lost patience gets one answer.
            let is_again = |known: &Waiting<R>| {
                known.id == waiting.id && known.client.reply_to == waiting.client.reply_to
            };
            if question.waiting.iter().any(is_again) {
                return;
            }
        }
        if !self.hold(waiting.client.address) {
            let reason = "too many questions wait for other resolvers";
            return self.fail(waiting, &message, reason);
        }
        if let Some(question) = same.and_then(|slot| self.question(slot)) {
            question.waiting.push(waiting);
            return;
        }
        let slot = self.put(PendingQuery {
            message: Arc::clone(&message),
            transport: waiting.client.transport,
            waiting: vec![waiting],
            asked: Vec::new(),
            open: 0,
            part: None,
            refusal: None,
            asked_at: now,
            hedge_at: now + self.hedge_after(),
        });
        if is_shared {
            self.same.insert(message, slot);
        }
        self.sweep_at.get_or_insert(now + SWEEP_EVERY);
        self.ask_next(slot, now);
        let asked = self.questions[slot.index].1.as_ref();
        let asked = asked.map_or(&[][..], |question| &question.asked);
        if let Some(silent) = self.servers.take_trial(asked, now) {
            self.ask(slot, silent, now);
        }
    }

    /// A datagram came from the server of this port.
    pub fn handle_response(&mut self, port: PortId, message: &[u8], now: Instant) {
        let Some(id) = message.first_chunk().copied().map(u16::from_be_bytes) else {
            return;
        };
        let Some((server, purpose)) = self.ports.find(port, id) else {
            return;
        };
        if let Purpose::Query(slot) = purpose {
            let question = self.question(slot);
            if !question.is_none_or(|question| message::is_response_to(message, &question.message))
            {
                return;
            }
        }
        self.ports.release(port, id);
        self.hear_from(server);
        match purpose {
            Purpose::Query(slot) => {
                self.servers.note_use(server);
                self.take_answer(slot, server, message, now);
            }
            Purpose::Probe => {
                if self.servers.note_probe_answer(server) {
                    self.notice(server, Condition::Responsive);
                }
            }
        }
    }

    /// The socket of this port could not be opened, or the server's host says that nobody is there.
    pub fn handle_port_failure(&mut self, port: PortId, now: Instant) {
        let Some((server, purposes)) = self.ports.remove(port) else {
            return;
        };
        self.outputs.push_back(Output::Close { port });
        self.miss(server, now);
        for purpose in purposes {
            if let Purpose::Query(slot) = purpose {
                self.close_attempt(slot);
                self.go_on(slot, now);
            }
        }
    }

    /// An exchange ended, with an answer or without.
    pub fn handle_exchange(&mut self, exchange: ExchangeId, answer: Option<&[u8]>, now: Instant) {
        let Some((slot, server)) = self.exchanges.remove(&exchange) else {
            return;
        };
        let Some(question) = self.question(slot) else {
            return;
        };
        match answer.filter(|answer| message::is_response_to(answer, &question.message)) {
            Some(answer) => {
                self.hear_from(server);
                self.servers.note_use(server);
                self.take_answer(slot, server, answer, now);
            }
            None => {
                self.close_attempt(slot);
                self.go_on(slot, now);
            }
        }
    }

    /// It is time to look at what waits.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.sweep_at.is_none_or(|at| at > now) {
            return;
        }
        for index in 0..self.questions.len() {
            let generation = self.questions[index].0;
            let slot = QuerySlot { index, generation };
            let (timeout, help_after) = (self.timeout, self.hedge_after());
            let Some(question) = self.question(slot) else {
                continue;
            };
            if now >= question.asked_at + timeout {
                self.give_up(slot);
            } else if now >= question.hedge_at
                && let Some(part) = question.part.take()
            {
                // Streams to that server may be blocked. Who wants the rest can ask on one.
                self.reply(slot, &part);
            } else if now >= question.hedge_at {
                // Three times as long as before: 1 s, 3 s.
                question.hedge_at = now + 2 * help_after;
                let silent = question.asked.last().copied();
                if let Some(server) = silent {
                    self.doubt(server, now);
                }
                self.ask_next(slot, now);
            }
        }
        let doubted_before = now.checked_sub(self.hedge_after());
        while let Some(server) = doubted_before.and_then(|at| self.servers.doubted_before(at)) {
            self.miss(server, now);
        }
        self.ports.sweep(now, self.timeout, &mut self.outputs);
        self.look_for_loops(now);
        let is_idle = self.held_count == 0 && self.ports.is_empty();
        self.sweep_at = (!is_idle).then_some(now + SWEEP_EVERY);
    }

    /// When to call [`handle_timeout`](Self::handle_timeout).
    pub const fn poll_timeout(&self) -> Option<Instant> {
        self.sweep_at
    }

    /// What is to be done next.
    pub fn poll_output(&mut self) -> Option<Output<R>> {
        self.outputs.pop_front()
    }

    fn hedge_after(&self) -> Duration {
        HEDGE_AFTER.min(self.timeout / 4)
    }

    fn question(&mut self, slot: QuerySlot) -> Option<&mut PendingQuery<R>> {
        let (generation, question) = self.questions.get_mut(slot.index)?;
        question.as_mut().filter(|_| *generation == slot.generation)
    }

    fn put(&mut self, question: PendingQuery<R>) -> QuerySlot {
        let index = self.free.pop().unwrap_or_else(|| {
            self.questions.push((0, None));
            self.questions.len() - 1
        });
        let (generation, slot) = &mut self.questions[index];
        *generation += 1;
        *slot = Some(question);
        let generation = *generation;
        QuerySlot { index, generation }
    }

    fn take(&mut self, slot: QuerySlot) -> Option<PendingQuery<R>> {
        self.question(slot)?;
        let question = self.questions[slot.index].1.take()?;
        self.free.push(slot.index);
        if question.transport == Transport::Datagram {
            self.same.remove(&question.message);
        }
        for waiting in &question.waiting {
            self.let_go(waiting.client.address);
        }
        Some(question)
    }

    /// Gives an asker a place if it has fewer than are free: so however many one asks for, there are some for
    /// others.
    fn hold(&mut self, address: IpAddr) -> bool {
        let free = WAITING_MAX - self.held_count;
        let held = self.held.get(&address).copied().unwrap_or(0);
        if held >= free {
            return false;
        }
        self.held.insert(address, held + 1);
        self.held_count += 1;
        true
    }

    fn let_go(&mut self, address: IpAddr) {
        self.held_count -= 1;
        if let Some(held) = self.held.get_mut(&address) {
            *held -= 1;
            if *held == 0 {
                self.held.remove(&address);
            }
        }
    }

    /// Asks the next server, or the first again when all were asked.
    fn ask_next(&mut self, slot: QuerySlot, now: Instant) {
        let question = self.questions[slot.index].1.as_ref();
        let asked = question.map_or(&[][..], |question| &question.asked);
        if let Some(server) = self.servers.choose(asked) {
            self.ask(slot, server, now);
        }
    }

    fn ask(&mut self, slot: QuerySlot, server: SocketAddr, now: Instant) {
        let Some(question) = self.question(slot) else {
            return;
        };
        question.asked.push(server);
        question.open += 1;
        let (transport, message) = (question.transport, question.message.to_vec());
        match transport {
            Transport::Datagram => self.send(server, message, Purpose::Query(slot), now),
            Transport::Stream => self.exchange(slot, server, message),
        }
    }

    fn send(&mut self, server: SocketAddr, mut message: Vec<u8>, purpose: Purpose, now: Instant) {
        let (port, id) = self
            .ports
            .take(server, purpose, now, &mut self.rng, &mut self.outputs);
        message[..2].copy_from_slice(&id.to_be_bytes());
        self.outputs.push_back(Output::Send { port, message });
        self.sweep_at.get_or_insert(now + SWEEP_EVERY);
    }

    /// A stream is nobody else's, so its number has nothing to hide.
    fn exchange(&mut self, slot: QuerySlot, server: SocketAddr, message: Vec<u8>) {
        let exchange = ExchangeId(self.next_exchange);
        self.next_exchange += 1;
        self.exchanges.insert(exchange, (slot, server));
        self.outputs.push_back(Output::TcpExchange {
            exchange,
            server,
            message,
        });
    }

    fn take_answer(&mut self, slot: QuerySlot, server: SocketAddr, answer: &[u8], now: Instant) {
        let is_full = self.exchanges.len() >= EXCHANGES_MAX;
        let Some(question) = self.question(slot) else {
            return;
        };
        question.open = question.open.saturating_sub(1);
        let is_stream = question.transport == Transport::Stream;
        let can_take_more = question
            .waiting
            .iter()
            .any(|waiting| waiting.client.limit > USUAL_BYTES_MAX);
        match message::classify(answer) {
            ResponseKind::Truncated if can_take_more && !is_stream && !is_full => {
                question.part = Some(answer.to_vec());
                question.open += 1;
                let message = question.message.to_vec();
                self.exchange(slot, server, message);
            }
            ResponseKind::Refusal => {
                question.refusal.get_or_insert_with(|| answer.to_vec());
                self.go_on(slot, now);
            }
            ResponseKind::Answer | ResponseKind::Truncated => self.reply(slot, answer),
        }
    }

    fn close_attempt(&mut self, slot: QuerySlot) {
        if let Some(question) = self.question(slot) {
            question.open = question.open.saturating_sub(1);
        }
    }

    /// After a server said no: the next one, if others were not asked yet, else the end if nobody can
    /// answer any more.
    fn go_on(&mut self, slot: QuerySlot, now: Instant) {
        let Some(question) = self.question(slot) else {
            return;
        };
        let (open, asked) = (question.open, question.asked.clone());
        match self.servers.choose(&asked) {
            Some(server) if !asked.contains(&server) => self.ask(slot, server, now),
            Some(_) | None if open == 0 => self.give_up(slot),
            Some(_) | None => {}
        }
    }

    fn give_up(&mut self, slot: QuerySlot) {
        let Some(question) = self.question(slot) else {
            return;
        };
        if let Some(answer) = question.part.take().or_else(|| question.refusal.take()) {
            return self.reply(slot, &answer);
        }
        let Some(question) = self.take(slot) else {
            return;
        };
        for waiting in question.waiting {
            self.fail(waiting, &question.message, "no upstream resolver answered");
        }
    }

    fn reply(&mut self, slot: QuerySlot, answer: &[u8]) {
        let Some(question) = self.take(slot) else {
            return;
        };
        for Waiting { client, id } in question.waiting {
            let message = message::relay(answer, id, client.limit.min(MESSAGE_BYTES_MAX));
            let to = client.reply_to;
            self.outputs.push_back(Output::Reply { to, message });
        }
    }

    fn fail(&mut self, waiting: Waiting<R>, question: &[u8], reason: &str) {
        let mut message = Vec::new();
        write_failure(question, ResponseCode::ServFail, reason, &mut message);
        if let Some(id) = message.first_chunk_mut() {
            *id = waiting.id;
            let to = waiting.client.reply_to;
            self.outputs.push_back(Output::Reply { to, message });
        }
    }

    fn hear_from(&mut self, server: SocketAddr) {
        if self.servers.note_answer(server) {
            self.notice(server, Condition::Responsive);
        }
    }

    /// A server owes an answer. It may be that another one keeps it waiting, so it is asked for something
    /// easy: only who does not answer that either is silent.
    fn doubt(&mut self, server: SocketAddr, now: Instant) {
        if self.servers.note_miss(server) {
            return self.miss(server, now);
        }
        if let Some(message) = self.servers.doubt(server, now, &mut self.rng) {
            self.send(server, message, Purpose::Probe, now);
        }
    }

    fn miss(&mut self, server: SocketAddr, now: Instant) {
        if self.servers.note_silence(server, now) {
            self.notice(server, Condition::Unresponsive);
        }
    }

    fn notice(&mut self, server: SocketAddr, condition: Condition) {
        let notice = Output::ConditionChanged { server, condition };
        self.outputs.push_back(notice);
    }

    /// Asks servers for names nobody else knows, where that is due: one that comes back to us was passed on by a
    /// server that asks us.
    fn look_for_loops(&mut self, now: Instant) {
        while let Some((server, message, is_well)) = self.servers.take_due_probe(now, &mut self.rng)
        {
            if is_well {
                self.notice(server, Condition::Responsive);
            }
            self.send(server, message, Purpose::Probe, now);
        }
    }
}

#[cfg(test)]
mod tests;
