//! The DNS server thread: an epoll loop that answers queries.
//!
//! Each iteration handles the messages from other threads, a batch of queries from each listening socket, and the
//! responses from upstream resolvers. Queries that the name table can answer are answered first, for the whole batch,
//! before the rest are forwarded.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use linux::socket::cmsg::UdpPeer;
use linux::socket::datagrams::{RecvBatch, SendBatch, ServerSocket};
use names::answer::{QueryAction, Responder};
use names::screen::{no_such_name, server_failure};
use names::upstream::{DnsClient, DnsForwarder, ForwarderOutput, ServerHealth, UpstreamSocketId};
use names::zone::Zone;
use names::{Transport, ZoneChange};
use rustix::event::{Timespec, epoll};
use rustix::net::{AddressFamily, SocketFlags, SocketType, connect, socket_with};
use tokio::sync::{mpsc, oneshot};

use super::deferred::{Deferred, DeferredQuery};
use super::feed::{Feed, News};
use super::scopes::Scopes;
use super::screen::Hooks;
use super::streams::Exchange;
use super::{Dns, Shared, Tally, change_shown};
use crate::base::clock;
use crate::base::task::Tasks;

/// The maximum number of queries received in one system call.
const BATCH: usize = 64;
/// The maximum size of a UDP query, in bytes. It is several times the longest name.
const QUESTION_BYTES_MAX: usize = 1280;
/// The maximum number of upstream responses received in one system call. Each buffer fits the largest datagram, but
/// uses memory only for the bytes received.
const ANSWERS: usize = 32;
/// The maximum number of name changes applied per iteration. They take about a millisecond, so that a peer with 100,000
/// names does not delay queries.
const CHANGES_PER_TURN: usize = 1000;
/// The maximum number of epoll events per iteration.
const EVENTS: usize = 128;

/// The configuration of the server thread.
pub(super) struct Config {
    pub(super) zone: Zone,
    pub(super) responder: Responder,
    pub(super) scopes: Scopes,
    pub(super) patience: Duration,
    pub(super) hooks: Hooks,
    pub(super) seed: [u8; 32],
}

/// The destination of a response.
#[derive(Clone, Debug, PartialEq)]
enum ReplyTo {
    /// A UDP client, and the listening socket to reply from.
    Datagram { place: u64, to: UdpPeer },
    /// The TCP client that waits under this ID, and its address.
    Stream(u64, IpAddr),
}

/// A listening UDP socket.
struct Place {
    number: u64,
    socket: ServerSocket,
    outbox: SendBatch,
}

/// The source of an epoll event.
enum Source {
    Bell,
    Place(u64),
    Port(UpstreamSocketId),
}

impl Source {
    const fn number(&self) -> u64 {
        match self {
            Self::Bell => 0,
            Self::Place(number) => *number << 2 | 1,
            Self::Port(UpstreamSocketId(number)) => *number << 2 | 2,
        }
    }

    const fn of(number: u64) -> Self {
        match number & 3 {
            0 => Self::Bell,
            1 => Self::Place(number >> 2),
            _ => Self::Port(UpstreamSocketId(number >> 2)),
        }
    }
}

struct Server {
    zone: Zone,
    answerer: Responder,
    scopes: Scopes,
    deferred: Deferred<ReplyTo>,
    upstream: DnsForwarder<ReplyTo>,
    feed: Arc<Feed>,
    changes: VecDeque<ZoneChange>,
    news: Vec<News>,
    exchanges: mpsc::Sender<Exchange>,
    shown: Shared,
    tally: Arc<Tally>,
    poll: OwnedFd,
    places: Vec<Place>,
    places_made: u64,
    ports: HashMap<UpstreamSocketId, OwnedFd>,
    /// The TCP clients that wait for an upstream response.
    streams: HashMap<u64, oneshot::Sender<Vec<u8>>>,
    streams_seen: u64,
    hooks: Hooks,
    /// The responses that wait for network policy, which limits their number.
    held: HashMap<u64, (ReplyTo, Vec<u8>)>,
    held_seen: u64,
    inbox: RecvBatch,
    /// The queries of the current batch to forward: the index of each, and its client's response size limit.
    forwarded: Vec<(usize, usize)>,
    /// The receive buffers for upstream responses.
    heard: RecvBatch,
    /// The upstream queries to send as one batch, from the port `asked_from`.
    questions: SendBatch,
    asked_from: Option<UpstreamSocketId>,
    /// The dead upstream resolvers, as last published.
    dead: Vec<SocketAddr>,
}

/// Starts the thread.
pub(super) fn start(
    config: Config,
    dns: &Dns,
    exchanges: mpsc::Sender<Exchange>,
    tasks: &Tasks,
) -> io::Result<()> {
    let (feed, tally) = (Arc::clone(&dns.feed), Arc::clone(&dns.tally));
    let shown = Arc::clone(&dns.shown);
    let poll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    let bell = epoll::EventData::new_u64(Source::Bell.number());
    epoll::add(&poll, &*feed, bell, epoll::EventFlags::IN)?;
    tasks.thread("dns", move || {
        let Config {
            zone,
            responder,
            scopes,
            patience,
            hooks,
            seed,
        } = config;
        let server = Server {
            zone,
            answerer: responder,
            scopes,
            deferred: Deferred::new(),
            upstream: DnsForwarder::new(patience, seed),
            feed,
            changes: VecDeque::new(),
            news: Vec::new(),
            exchanges,
            shown,
            tally,
            poll,
            places: Vec::new(),
            places_made: 0,
            ports: HashMap::new(),
            streams: HashMap::new(),
            streams_seen: 0,
            hooks,
            held: HashMap::new(),
            held_seen: 0,
            inbox: RecvBatch::new(BATCH, QUESTION_BYTES_MAX),
            forwarded: Vec::new(),
            heard: RecvBatch::new(ANSWERS, usize::from(u16::MAX)),
            questions: SendBatch::default(),
            asked_from: None,
            dead: Vec::new(),
        };
        server.run();
    })
}

impl Server {
    fn run(mut self) {
        let mut events: Vec<epoll::Event> = Vec::with_capacity(EVENTS);
        loop {
            events.clear();
            let wait = self.wait();
            let spare = rustix::buffer::spare_capacity(&mut events);
            match epoll::wait(&self.poll, spare, wait.as_ref()) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => panic!("waiting for questions: {error}"),
            }
            let now = clock::now();
            let is_bell = |event: &epoll::Event| event.data.u64() == Source::Bell.number();
            if events.iter().any(is_bell) {
                // Reset the eventfd before draining the feed, so that a later message signals it again.
                self.feed.hush();
            }
            self.take_news(now);
            for event in &events {
                match Source::of(event.data.u64()) {
                    Source::Bell => {}
                    Source::Place(number) => self.serve(number, now),
                    Source::Port(port) => self.hear(port, now),
                }
            }
            for query in self.deferred.take_due(now) {
                self.answer(query, now);
            }
            self.upstream.handle_timeout(now);
            self.upstream.probe_outages(now);
            self.carry_out(now);
            self.show_dead();
            let waiting = self.upstream.waiting() as u64;
            self.tally.waiting.store(waiting, Ordering::Relaxed);
        }
    }

    /// Returns the epoll timeout, or `None` to wait indefinitely.
    fn wait(&self) -> Option<Timespec> {
        if !self.changes.is_empty() {
            return Some(Timespec::default());
        }
        let timers = [
            self.upstream.poll_timeout(),
            self.upstream.next_outage_probe(),
            self.deferred.poll_timeout(),
        ];
        let next = timers.into_iter().flatten().min()?;
        let wait = next.saturating_duration_since(clock::now());
        // The kernel rounds timeouts down to milliseconds, and the deadline must have passed on wakeup.
        let wait = wait + Duration::from_millis(1);
        wait.try_into().ok()
    }

    fn take_news(&mut self, now: Instant) {
        if self.changes.is_empty() {
            self.feed.take(&mut self.changes, &mut self.news);
        }
        let count = self.changes.len().min(CHANGES_PER_TURN);
        for change in self.changes.drain(..count) {
            self.zone.apply(change);
        }
        for news in std::mem::take(&mut self.news) {
            match news {
                News::Started => {
                    self.apply_all_changes();
                    self.zone.set_starting(false);
                    self.scopes.mark_complete();
                }
                News::Scope(client, scope) => self.scopes.set(client, scope),
                News::Listen(socket) => self.listen(socket),
                News::Close(address) => {
                    let is_there = |place: &Place| place.socket.local_address() == address;
                    self.places.retain(|place| !is_there(place));
                }
                News::Servers(servers) => {
                    self.upstream.set_servers(&servers, now);
                    self.show_upstream();
                }
                News::Question {
                    from,
                    message,
                    reply,
                } => self.answer_stream(from, &message, reply, now),
                News::Exchanged(exchange, answer) => {
                    let answer = answer.as_deref();
                    self.upstream.handle_tcp_response(exchange, answer, now);
                }
                News::Released(number, may_pass) => {
                    if let Some((to, response)) = self.held.remove(&number) {
                        self.reply(
                            to,
                            if may_pass {
                                response
                            } else {
                                server_failure(&response)
                            },
                        );
                    }
                }
            }
        }
    }

    fn apply_all_changes(&mut self) {
        for change in self.changes.drain(..) {
            self.zone.apply(change);
        }
    }

    fn listen(&mut self, socket: ServerSocket) {
        // The socket may hold queries that the previous daemon would have answered.
        self.apply_all_changes();
        self.places_made += 1;
        let number = self.places_made;
        let source = epoll::EventData::new_u64(Source::Place(number).number());
        if let Err(error) = epoll::add(&self.poll, &socket, source, epoll::EventFlags::IN) {
            return tracing::error!(%error, "cannot serve DNS over UDP");
        }
        self.places.push(Place {
            number,
            socket,
            outbox: SendBatch::default(),
        });
    }

    /// Answers a batch of queries from one listening socket.
    fn serve(&mut self, number: u64, now: Instant) {
        let Self {
            places,
            inbox,
            answerer,
            scopes,
            deferred,
            zone,
            forwarded,
            upstream,
            tally,
            hooks,
            ..
        } = self;
        let Some(place) = places.iter_mut().find(|place| place.number == number) else {
            return;
        };
        let count = inbox.receive(&place.socket).unwrap_or_else(|error| {
            // An error caused by an earlier response is reported here. No queries are lost.
            tracing::debug!(%error, "questions not received");
            0
        });
        for at in 0..count {
            let Some((from, message)) = inbox.get(at) else {
                continue;
            };
            let scope = scopes.get(from.address.ip());
            match answerer.answer_in(scope, zone, message, Transport::Datagram) {
                QueryAction::Reply(reply) => place.outbox.push(from, reply),
                QueryAction::Forward { .. } if hooks.refuses(from.address.ip(), message) => {
                    place.outbox.push(from, &no_such_name(message));
                }
                QueryAction::Forward { limit } => forwarded.push((at, limit)),
                QueryAction::Wait => {
                    let reply_to = ReplyTo::Datagram {
                        place: number,
                        to: from,
                    };
                    if deferred
                        .push(DeferredQuery::new(reply_to, message, now), now)
                        .is_some()
                    {
                        place.outbox.push(from, answerer.give_up(message));
                    }
                }
                QueryAction::Ignore => {}
            }
        }
        place.send();
        let passed_on = forwarded.len() as u64;
        let answered = count as u64 - passed_on;
        tally.answered.fetch_add(answered, Ordering::Relaxed);
        tally.forwarded.fetch_add(passed_on, Ordering::Relaxed);
        for (at, limit) in forwarded.drain(..) {
            let Some((to, message)) = inbox.get(at) else {
                continue;
            };
            let asker = DnsClient {
                address: to.address.ip(),
                transport: Transport::Datagram,
                limit,
                reply_to: ReplyTo::Datagram { place: number, to },
            };
            upstream.handle_query(asker, message, now);
        }
    }

    fn answer_stream(
        &mut self,
        from: IpAddr,
        message: &[u8],
        reply: oneshot::Sender<Vec<u8>>,
        now: Instant,
    ) {
        self.streams_seen += 1;
        self.streams.insert(self.streams_seen, reply);
        let reply_to = ReplyTo::Stream(self.streams_seen, from);
        self.answer(DeferredQuery::new(reply_to, message, now), now);
    }

    /// Answers a query that is not part of a batch.
    fn answer(&mut self, query: DeferredQuery<ReplyTo>, now: Instant) {
        let (address, transport) = match &query.reply_to {
            ReplyTo::Datagram { to, .. } => (to.address.ip(), Transport::Datagram),
            ReplyTo::Stream(_, address) => (*address, Transport::Stream),
        };
        let (reply_to, message) = (query.reply_to.clone(), &query.message);

        let scope = self.scopes.get(address);
        let response = match self
            .answerer
            .answer_in(scope, &self.zone, message, transport)
        {
            QueryAction::Reply(response) => response.to_vec(),
            QueryAction::Forward { .. } if self.hooks.refuses(address, message) => {
                no_such_name(message)
            }
            QueryAction::Forward { limit } => {
                let client = DnsClient {
                    address,
                    transport,
                    limit,
                    reply_to,
                };
                return self.upstream.handle_query(client, message, now);
            }
            QueryAction::Wait => match self.deferred.push(query, now) {
                Some(query) => self.answerer.give_up(&query.message).to_vec(),
                None => return,
            },
            QueryAction::Ignore => {
                if let ReplyTo::Stream(number, _) = reply_to {
                    self.streams.remove(&number);
                }
                return;
            }
        };
        self.reply(reply_to, response);
    }

    /// Handles the responses from an upstream resolver, or the ICMP error that says it is unreachable.
    fn hear(&mut self, port: UpstreamSocketId, now: Instant) {
        let Some(socket) = self.ports.get(&port) else {
            return;
        };
        let first = self.heard.receive(socket);
        let is_gone = first.is_err();
        // Responses that arrived before the error are returned after it.
        let count = first.or_else(|_| self.heard.receive(socket)).unwrap_or(0);
        for (_, answer) in (0..count).filter_map(|at| self.heard.get(at)) {
            self.upstream.handle_response(port, answer, now);
        }
        if is_gone {
            self.upstream.handle_port_failure(port, now);
        }
    }

    /// Performs the I/O that the forwarder requests, and sends the pending responses.
    fn carry_out(&mut self, now: Instant) {
        loop {
            while let Some(output) = self.upstream.poll_output() {
                self.perform(output, now);
            }
            if self.questions.is_empty() {
                break;
            }
            // A failed send can produce more output.
            self.send_questions(now);
        }
        for place in &mut self.places {
            place.send();
        }
    }

    fn perform(&mut self, output: ForwarderOutput<ReplyTo>, now: Instant) {
        match output {
            ForwarderOutput::Open { port, server } => match self.open(port, server) {
                Ok(socket) => {
                    self.ports.insert(port, socket);
                }
                Err(error) => {
                    tracing::debug!(%error, %server, "resolver not reached");
                    self.upstream.handle_port_failure(port, now);
                }
            },
            ForwarderOutput::Send { port, message } => {
                if self.asked_from != Some(port) {
                    self.send_questions(now);
                    self.asked_from = Some(port);
                }
                if self.ports.contains_key(&port) {
                    self.questions.push_connected(&message);
                }
            }
            ForwarderOutput::Close { port } => {
                self.send_questions(now);
                self.ports.remove(&port);
            }
            ForwarderOutput::TcpExchange {
                exchange: id,
                server,
                message,
            } => {
                let exchange = Exchange {
                    id,
                    server,
                    message,
                };
                if self.exchanges.try_send(exchange).is_err() {
                    self.upstream.handle_tcp_response(id, None, now);
                }
            }
            ForwarderOutput::Reply { to, message } => self.relay(to, message),
            ForwarderOutput::ConditionChanged { server, condition } => {
                notice(server, condition);
                self.show_upstream();
            }
        }
    }

    /// Sends the batch of queries for one upstream port.
    fn send_questions(&mut self, now: Instant) {
        let asked_from = self
            .asked_from
            .take()
            .filter(|_| !self.questions.is_empty());
        let Some((port, socket)) = asked_from.and_then(|id| Some((id, self.ports.get(&id)?)))
        else {
            return;
        };
        match self.questions.send(socket) {
            Ok(()) => {}
            // If the send buffer is full, the queries are dropped like any datagram, and retried later.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => self.upstream.handle_port_failure(port, now),
        }
    }

    /// Opens a UDP socket on an ephemeral port, connected so that it receives only from `server`.
    fn open(&self, port: UpstreamSocketId, server: SocketAddr) -> io::Result<OwnedFd> {
        let family = match server {
            SocketAddr::V4(_) => AddressFamily::INET,
            SocketAddr::V6(_) => AddressFamily::INET6,
        };
        let socket = socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
        connect(&socket, &server)?;
        let source = epoll::EventData::new_u64(Source::Port(port).number());
        epoll::add(&self.poll, &socket, source, epoll::EventFlags::IN)?;
        Ok(socket)
    }

    /// Sends an upstream resolver's response, after network policy has allowed the addresses in it.
    fn relay(&mut self, to: ReplyTo, response: Vec<u8>) {
        let client = match &to {
            ReplyTo::Datagram { to, .. } => to.address.ip(),
            ReplyTo::Stream(_, client) => *client,
        };
        let Some((screen, resolved)) = self.hooks.inspect(client, &response) else {
            return self.reply(to, response);
        };
        self.held_seen += 1;
        let (feed, number) = (Arc::clone(&self.feed), self.held_seen);
        self.held.insert(number, (to, response));
        let release = move |may_pass| feed.tell_news(News::Released(number, may_pass));
        screen.learn(client, resolved, Box::new(release));
    }

    fn reply(&mut self, to: ReplyTo, message: Vec<u8>) {
        match to {
            ReplyTo::Datagram { place: number, to } => {
                let mut places = self.places.iter_mut();
                if let Some(place) = places.find(|place| place.number == number) {
                    place.outbox.push(to, &message);
                }
            }
            ReplyTo::Stream(number, _) => {
                if let Some(reply) = self.streams.remove(&number) {
                    // The client may have disconnected.
                    let _ = reply.send(message);
                }
            }
        }
    }

    fn show_dead(&mut self) {
        if !self.upstream.dead_servers().eq(self.dead.iter().copied()) {
            self.dead = self.upstream.dead_servers().collect();
            change_shown(&self.shown, |shown| shown.dead.clone_from(&self.dead));
        }
    }

    fn show_upstream(&self) {
        let servers = self.upstream.servers().collect();
        change_shown(&self.shown, |shown| shown.upstream = servers);
    }
}

impl Place {
    fn send(&mut self) {
        if self.outbox.is_empty() {
            return;
        }
        if let Err(error) = self.outbox.send(&self.socket) {
            tracing::debug!(%error, "an answer was not sent");
        }
    }
}

fn notice(server: SocketAddr, condition: ServerHealth) {
    match condition {
        ServerHealth::Responsive => {
            tracing::info!(%server, "upstream resolver is responding again")
        }
        ServerHealth::Unresponsive => {
            tracing::info!(%server, "upstream resolver is not responding")
        }
        ServerHealth::ForwardingLoop => tracing::warn!(
            %server,
            "upstream resolver forwards queries back to Weft and answers none"
        ),
    }
}
