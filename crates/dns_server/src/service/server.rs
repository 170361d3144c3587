//! The DNS server thread: an epoll loop that answers queries.
//!
//! Each iteration handles the messages from other threads, a batch of queries from each listening socket, and the
//! responses from upstream resolvers. Queries that the name table can answer are answered first, for the whole batch,
//! before the rest are forwarded.

mod inside;

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::SocketAddr;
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
use platform::clock;
use platform::task::Tasks;
use rustix::event::{Timespec, epoll};
use rustix::net::{AddressFamily, SocketFlags, SocketType, connect, socket_with};
use tokio::sync::{Notify, mpsc, oneshot};

use super::containers::{ContainerId, Containers};
use super::deferred::{Deferred, DeferredQuery};
use super::feed::{Feed, ServerCommand};
use super::scopes::Scopes;
use super::screen::Hooks;
use super::streams::{Client, Job};
use super::{Dns, QueryCounters, Shared, update_published};

/// The maximum number of queries received in one system call.
const QUERY_BATCH: usize = 64;
/// The maximum size of a UDP query, in bytes. It is several times the longest name.
const QUERY_BYTES_MAX: usize = 1280;
/// The maximum number of upstream responses received in one system call. Each buffer fits the largest datagram, but
/// uses memory only for the bytes received.
const RESPONSE_BATCH: usize = 32;
/// The maximum number of name changes applied per iteration. They take about a millisecond, so that a peer with 100,000
/// names does not delay queries.
const CHANGES_PER_TURN: usize = 1000;
/// The maximum number of epoll events per iteration.
const EVENTS_MAX: usize = 128;
/// How long a handover waits for upstream resolvers and network policy. New queries wait in their sockets meanwhile.
const DRAIN_UPSTREAM_TIMEOUT: Duration = Duration::from_millis(250);

/// The configuration of the server thread.
pub(super) struct Config {
    pub(super) zone: Zone,
    /// Is notified when the zone has a name that it did not know.
    pub(super) new_name: Arc<Notify>,
    /// Is notified when the containers' fallbacks may have to change.
    pub(super) fallback_outdated: Arc<Notify>,
    pub(super) responder: Responder,
    pub(super) scopes: Scopes,
    pub(super) upstream_timeout: Duration,
    pub(super) hooks: Hooks,
    /// The seed of the forwarder's random numbers.
    pub(super) seed: [u8; 32],
}

/// The destination of a response.
#[derive(Clone, Debug, PartialEq)]
enum ReplyTo {
    /// A UDP client, and the listening socket to reply from.
    Datagram { listener: u64, to: UdpPeer },
    /// A UDP client inside a container.
    Container(ContainerId, UdpPeer),
    /// The TCP client that waits under this ID.
    Stream(u64, Client),
}

impl ReplyTo {
    const fn client(&self) -> Client {
        match self {
            Self::Datagram { to, .. } => Client::Address(to.address.ip()),
            Self::Container(id, _) => Client::Container(*id),
            Self::Stream(_, client) => *client,
        }
    }

    const fn transport(&self) -> Transport {
        match self {
            Self::Datagram { .. } | Self::Container(..) => Transport::Datagram,
            Self::Stream(..) => Transport::Stream,
        }
    }
}

/// A listening UDP socket.
struct UdpListener {
    id: u64,
    socket: ServerSocket,
    /// The responses to send in the next batch.
    outbox: SendBatch,
}

/// A handover that waits for the responses to the queries that this process has read.
struct Drain {
    deadline: Instant,
    /// Dropping it lets the handover continue.
    _done: std::sync::mpsc::Sender<()>,
}

/// The source of an epoll event.
enum Source {
    Feed,
    UdpListener(u64),
    Upstream(UpstreamSocketId),
    ContainerQueries(ContainerId),
    ContainerConnections(ContainerId),
    /// The socket of a query to Docker's resolver.
    Relay(u64),
}

impl Source {
    /// The low bits of an epoll token hold the kind of source, and the other bits its ID.
    const KIND_BITS: u32 = 3;
    const KIND_MASK: u64 = (1 << Self::KIND_BITS) - 1;

    const fn token(&self) -> u64 {
        match self {
            Self::Feed => 0,
            Self::UdpListener(id) => *id << Self::KIND_BITS | 1,
            Self::Upstream(UpstreamSocketId(id)) => *id << Self::KIND_BITS | 2,
            Self::ContainerQueries(ContainerId(id)) => *id << Self::KIND_BITS | 3,
            Self::ContainerConnections(ContainerId(id)) => *id << Self::KIND_BITS | 4,
            Self::Relay(id) => *id << Self::KIND_BITS | 5,
        }
    }

    const fn from_token(token: u64) -> Self {
        let id = token >> Self::KIND_BITS;
        match token & Self::KIND_MASK {
            0 => Self::Feed,
            1 => Self::UdpListener(id),
            2 => Self::Upstream(UpstreamSocketId(id)),
            3 => Self::ContainerQueries(ContainerId(id)),
            4 => Self::ContainerConnections(ContainerId(id)),
            _ => Self::Relay(id),
        }
    }
}

struct Server {
    zone: Zone,
    new_name: Arc<Notify>,
    fallback_outdated: Arc<Notify>,
    responder: Responder,
    scopes: Scopes,
    deferred: Deferred<ReplyTo>,
    upstream: DnsForwarder<ReplyTo>,
    feed: Arc<Feed>,
    /// Name changes that were taken from the feed but are not applied yet.
    changes: VecDeque<ZoneChange>,
    commands: Vec<ServerCommand>,
    /// Requests to the TCP task.
    jobs: mpsc::Sender<Job>,
    published: Shared,
    counters: Arc<QueryCounters>,
    /// The epoll instance.
    poll: OwnedFd,
    listeners: Vec<UdpListener>,
    last_listener_id: u64,
    upstream_sockets: HashMap<UpstreamSocketId, OwnedFd>,
    /// The TCP clients that wait for an upstream response.
    streams: HashMap<u64, oneshot::Sender<Vec<u8>>>,
    last_stream_id: u64,
    hooks: Hooks,
    /// The responses that wait until network policy has allowed their addresses. Network policy
    /// limits how many can wait.
    held: HashMap<u64, (ReplyTo, Vec<u8>)>,
    last_held_id: u64,
    /// The receive buffers for UDP queries.
    inbox: RecvBatch,
    /// The queries of the current batch to forward: the index of each, and its client's response size limit.
    forwarded: Vec<(usize, usize)>,
    /// The receive buffers for upstream responses.
    upstream_inbox: RecvBatch,
    /// The upstream queries to send as one batch, from the port `upstream_outbox_port`.
    upstream_outbox: SendBatch,
    upstream_outbox_port: Option<UpstreamSocketId>,
    /// The dead upstream resolvers, as last published.
    dead: Vec<SocketAddr>,
    drain: Option<Drain>,
    /// Whether a drain has begun, so that further queries belong to the next daemon.
    is_drained: bool,
    containers: Containers,
    /// The responses for the container that is being served.
    container_outbox: SendBatch,
}

/// Starts the thread.
pub(super) fn start(
    config: Config,
    dns: &Dns,
    jobs: mpsc::Sender<Job>,
    tasks: &Tasks,
) -> io::Result<()> {
    let feed = Arc::clone(&dns.feed);
    let counters = Arc::clone(&dns.counters);
    let published = Arc::clone(&dns.published);

    let poll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    let feed_token = epoll::EventData::new_u64(Source::Feed.token());
    epoll::add(&poll, &*feed, feed_token, epoll::EventFlags::IN)?;

    tasks.thread("dns", move || {
        let Config {
            zone,
            new_name,
            fallback_outdated,
            responder,
            scopes,
            upstream_timeout,
            hooks,
            seed,
        } = config;
        let server = Server {
            zone,
            new_name,
            fallback_outdated,
            responder,
            scopes,
            deferred: Deferred::new(),
            upstream: DnsForwarder::new(upstream_timeout, seed),
            feed,
            changes: VecDeque::new(),
            commands: Vec::new(),
            jobs,
            published,
            counters,
            poll,
            listeners: Vec::new(),
            last_listener_id: 0,
            upstream_sockets: HashMap::new(),
            streams: HashMap::new(),
            last_stream_id: 0,
            hooks,
            held: HashMap::new(),
            last_held_id: 0,
            inbox: RecvBatch::new(QUERY_BATCH, QUERY_BYTES_MAX),
            forwarded: Vec::new(),
            upstream_inbox: RecvBatch::new(RESPONSE_BATCH, usize::from(u16::MAX)),
            upstream_outbox: SendBatch::default(),
            upstream_outbox_port: None,
            dead: Vec::new(),
            drain: None,
            is_drained: false,
            containers: Containers::default(),
            container_outbox: SendBatch::default(),
        };
        server.run();
    })
}

impl Server {
    fn run(mut self) {
        let mut events: Vec<epoll::Event> = Vec::with_capacity(EVENTS_MAX);
        loop {
            events.clear();
            let timeout = self.epoll_timeout();
            let spare = rustix::buffer::spare_capacity(&mut events);
            match epoll::wait(&self.poll, spare, timeout.as_ref()) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => panic!("waiting for questions: {error}"),
            }

            let now = clock::now();
            let is_feed = |event: &epoll::Event| event.data.u64() == Source::Feed.token();
            if events.iter().any(is_feed) {
                // Reset the eventfd before draining the feed, so that a later message signals it again.
                self.feed.reset_wakeup();
            }
            self.handle_commands(now);
            if self.zone.take_has_new_name() {
                self.new_name.notify_one();
            }

            for event in &events {
                match Source::from_token(event.data.u64()) {
                    Source::Feed => {}
                    Source::UdpListener(id) => self.serve(id, now),
                    Source::Upstream(port) => self.receive_responses(port, now),
                    Source::ContainerQueries(id) => self.serve_container(id, now),
                    Source::ContainerConnections(id) => self.accept_in_container(id),
                    Source::Relay(number) => self.receive_relayed(number),
                }
            }

            for query in self.deferred.take_due(now) {
                self.answer(query, now);
            }
            self.expire_relays(now);
            self.upstream.handle_timeout(now);
            self.upstream.probe_outages(now);
            self.drive_forwarder(now);
            self.continue_drain(now);

            self.publish_dead();
            let waiting = (self.upstream.waiting() + self.containers.waiting()) as u64;
            self.counters.waiting.store(waiting, Ordering::Relaxed);
        }
    }

    /// Returns the epoll timeout, or `None` to wait indefinitely.
    fn epoll_timeout(&self) -> Option<Timespec> {
        if !self.changes.is_empty() {
            return Some(Timespec::default());
        }

        let timers = [
            self.upstream.poll_timeout(),
            self.upstream.next_outage_probe(),
            self.deferred.poll_timeout(),
            self.containers.poll_timeout(),
            self.drain.as_ref().map(|drain| drain.deadline),
        ];
        let next = timers.into_iter().flatten().min()?;
        let wait = next.saturating_duration_since(clock::now());
        // The kernel rounds timeouts down to milliseconds, and the deadline must have passed on wakeup.
        let wait = wait + Duration::from_millis(1);
        wait.try_into().ok()
    }

    fn handle_commands(&mut self, now: Instant) {
        if self.changes.is_empty() {
            self.feed.take(&mut self.changes, &mut self.commands);
        }

        let count = self.changes.len().min(CHANGES_PER_TURN);
        for change in self.changes.drain(..count) {
            self.zone.apply(change);
        }
        if count > 0 {
            self.fallback_outdated.notify_one();
        }

        for command in std::mem::take(&mut self.commands) {
            match command {
                ServerCommand::Started => {
                    self.apply_all_changes();
                    self.zone.set_starting(false);
                    self.scopes.mark_complete();
                }
                ServerCommand::Scope(client, scope) => self.scopes.set(client, scope),
                ServerCommand::Parts(parts) => self.zone.set_parts(parts),
                ServerCommand::ReviewHistory(reply) => {
                    // The daemon may be stopping.
                    let _ = reply.send(self.zone.review_history(clock::unix_time()));
                }
                ServerCommand::Serving(names, reply) => {
                    self.apply_all_changes();
                    if self.zone.is_complete() {
                        let _ =
                            reply.send(names.iter().map(|name| self.zone.serving(name)).collect());
                    }
                }
                ServerCommand::Named(subnets, reply) => {
                    self.apply_all_changes();
                    let named = subnets
                        .into_iter()
                        .flat_map(|subnet| self.zone.named_in(subnet));
                    let _ = reply.send(named.collect());
                }
                ServerCommand::Listen(socket) => self.listen(socket),
                ServerCommand::Close(address) => {
                    self.listeners
                        .retain(|listener| listener.socket.local_address() != address);
                }
                ServerCommand::Container(command) => self.handle_container_command(command, now),
                ServerCommand::Servers(servers) => {
                    self.upstream.set_servers(&servers, now);
                    self.publish_upstream();
                }
                ServerCommand::Query {
                    from,
                    message,
                    reply,
                } => self.answer_stream(from, &message, reply, now),
                ServerCommand::Exchanged(exchange, response) => {
                    let response = response.as_deref();
                    self.upstream.handle_tcp_response(exchange, response, now);
                }
                ServerCommand::Released(id, may_pass) => {
                    if let Some((to, response)) = self.held.remove(&id) {
                        let response = if may_pass {
                            response
                        } else {
                            server_failure(&response)
                        };
                        self.reply(to, response);
                    }
                }
                ServerCommand::Drain(done) => self.start_drain(done, now),
            }
        }
    }

    /// Stops reading queries. The sockets stay open, because the responses are sent from them.
    fn start_drain(&mut self, done: std::sync::mpsc::Sender<()>, now: Instant) {
        for listener in &self.listeners {
            if let Err(error) = epoll::delete(&self.poll, &listener.socket) {
                tracing::debug!(%error, "cannot stop reading DNS queries");
            }
        }
        for (_, container) in self.containers.iter() {
            self.unwatch_container(&container.sockets);
        }
        self.is_drained = true;
        self.drain = Some(Drain {
            deadline: now + DRAIN_UPSTREAM_TIMEOUT,
            _done: done,
        });
    }

    /// Ends the drain once no query waits for an upstream resolver or for network policy. The names are frozen, so the
    /// queries that wait for one get SERVFAIL, after which a client asks again without waiting for its timeout.
    fn continue_drain(&mut self, now: Instant) {
        let Some(deadline) = self.drain.as_ref().map(|drain| drain.deadline) else {
            return;
        };

        for query in self.deferred.take_all() {
            let response = self.responder.give_up(&query.message).to_vec();
            self.reply(query.reply_to, response);
        }
        self.listeners.iter_mut().for_each(UdpListener::send);

        let is_idle =
            self.upstream.waiting() == 0 && self.containers.waiting() == 0 && self.held.is_empty();
        if is_idle || deadline <= now {
            self.drain = None;
        }
    }

    fn apply_all_changes(&mut self) {
        for change in self.changes.drain(..) {
            self.zone.apply(change);
        }
    }

    fn listen(&mut self, socket: ServerSocket) {
        // Apply the pending names first. A socket inherited in a handover may already hold queries,
        // which must get the same responses as from the previous daemon.
        self.apply_all_changes();

        self.last_listener_id += 1;
        let id = self.last_listener_id;
        let source = epoll::EventData::new_u64(Source::UdpListener(id).token());
        if let Err(error) = epoll::add(&self.poll, &socket, source, epoll::EventFlags::IN) {
            return tracing::error!(%error, "cannot serve DNS over UDP");
        }

        self.listeners.push(UdpListener {
            id,
            socket,
            outbox: SendBatch::default(),
        });
    }

    /// Answers a batch of queries from one listening socket.
    fn serve(&mut self, id: u64, now: Instant) {
        let Self {
            listeners,
            inbox,
            responder,
            scopes,
            deferred,
            zone,
            forwarded,
            upstream,
            counters,
            hooks,
            ..
        } = self;
        let Some(listener) = listeners.iter_mut().find(|listener| listener.id == id) else {
            return;
        };

        let count = inbox.receive(&listener.socket).unwrap_or_else(|error| {
            // An error caused by an earlier response is reported here. No queries are lost.
            tracing::debug!(%error, "questions not received");
            0
        });

        for index in 0..count {
            let Some((from, message)) = inbox.get(index) else {
                continue;
            };
            let scope = scopes.get(from.address.ip());
            match responder.answer_in(scope, zone, message, Transport::Datagram) {
                QueryAction::Reply(reply) => listener.outbox.push(from, reply),
                QueryAction::Forward { .. } if hooks.refuses(from.address.ip(), message) => {
                    listener.outbox.push(from, &no_such_name(message));
                }
                QueryAction::Forward { limit } => forwarded.push((index, limit)),
                QueryAction::Wait => {
                    let reply_to = ReplyTo::Datagram {
                        listener: id,
                        to: from,
                    };
                    let query = DeferredQuery::new(reply_to, message, now);
                    let rejected = deferred.push(query, now);
                    if rejected.is_some() {
                        listener.outbox.push(from, responder.give_up(message));
                    }
                }
                QueryAction::Ignore => {}
            }
        }
        listener.send();

        let forwarded_count = forwarded.len() as u64;
        let answered = count as u64 - forwarded_count;
        counters.answered.fetch_add(answered, Ordering::Relaxed);
        counters
            .forwarded
            .fetch_add(forwarded_count, Ordering::Relaxed);

        for (index, limit) in forwarded.drain(..) {
            let Some((to, message)) = inbox.get(index) else {
                continue;
            };
            let client = DnsClient {
                address: to.address.ip(),
                transport: Transport::Datagram,
                limit,
                reply_to: ReplyTo::Datagram { listener: id, to },
            };
            upstream.handle_query(client, message, now);
        }
    }

    fn answer_stream(
        &mut self,
        from: Client,
        message: &[u8],
        reply: oneshot::Sender<Vec<u8>>,
        now: Instant,
    ) {
        self.last_stream_id += 1;
        self.streams.insert(self.last_stream_id, reply);
        let reply_to = ReplyTo::Stream(self.last_stream_id, from);
        self.answer(DeferredQuery::new(reply_to, message, now), now);
    }

    /// Answers a query that is not part of a batch.
    fn answer(&mut self, query: DeferredQuery<ReplyTo>, now: Instant) {
        let reply_to = query.reply_to.clone();
        let message = &query.message;
        let scope = match reply_to.client() {
            Client::Address(address) => Some(self.scopes.get(address)),
            Client::Container(id) => self.containers.get(id).map(|known| &known.view.scope),
        };

        let action = scope.map_or(QueryAction::Ignore, |scope| {
            self.responder
                .answer_in(scope, &self.zone, message, reply_to.transport())
        });
        let response = match action {
            QueryAction::Reply(response) => response.to_vec(),
            QueryAction::Forward { limit } => return self.forward(reply_to, message, limit, now),
            QueryAction::Wait => match self.deferred.push(query, now) {
                Some(query) => self.responder.give_up(&query.message).to_vec(),
                None => return,
            },
            QueryAction::Ignore => {
                if let ReplyTo::Stream(id, _) = reply_to {
                    self.streams.remove(&id);
                }
                return;
            }
        };
        self.reply(reply_to, response);
    }

    /// Passes a query to the upstream resolvers, or to Docker's resolver in the client's container.
    fn forward(&mut self, reply_to: ReplyTo, message: &[u8], limit: usize, now: Instant) {
        let address = match reply_to {
            ReplyTo::Container(id, to) => return self.relay_datagram((id, to), message, now),
            ReplyTo::Stream(stream, Client::Container(id)) => {
                return self.relay_stream((id, stream), message);
            }
            ReplyTo::Datagram { to, .. } => to.address.ip(),
            ReplyTo::Stream(_, Client::Address(address)) => address,
        };
        if self.hooks.refuses(address, message) {
            return self.reply(reply_to, no_such_name(message));
        }

        let client = DnsClient {
            address,
            transport: reply_to.transport(),
            limit,
            reply_to,
        };
        self.upstream.handle_query(client, message, now);
    }

    /// Handles the responses from an upstream resolver, or the ICMP error that says it is unreachable.
    fn receive_responses(&mut self, port: UpstreamSocketId, now: Instant) {
        let Some(socket) = self.upstream_sockets.get(&port) else {
            return;
        };

        let first = self.upstream_inbox.receive(socket);
        let has_failed = first.is_err();
        // Responses that arrived before the error are returned after it.
        let count = first
            .or_else(|_| self.upstream_inbox.receive(socket))
            .unwrap_or(0);

        for (_, response) in (0..count).filter_map(|index| self.upstream_inbox.get(index)) {
            self.upstream.handle_response(port, response, now);
        }
        if has_failed {
            self.upstream.handle_port_failure(port, now);
        }
    }

    /// Performs the I/O that the forwarder requests, and sends the pending responses.
    fn drive_forwarder(&mut self, now: Instant) {
        loop {
            while let Some(output) = self.upstream.poll_output() {
                self.perform(output, now);
            }
            if self.upstream_outbox.is_empty() {
                break;
            }
            // A failed send can produce more output.
            self.flush_upstream(now);
        }

        for listener in &mut self.listeners {
            listener.send();
        }
    }

    /// Executes one output of the forwarder.
    fn perform(&mut self, output: ForwarderOutput<ReplyTo>, now: Instant) {
        match output {
            ForwarderOutput::Open { port, server } => match self.open(port, server) {
                Ok(socket) => {
                    self.upstream_sockets.insert(port, socket);
                }
                Err(error) => {
                    tracing::debug!(%error, %server, "resolver not reached");
                    self.upstream.handle_port_failure(port, now);
                }
            },
            ForwarderOutput::Send { port, message } => {
                if self.upstream_outbox_port != Some(port) {
                    self.flush_upstream(now);
                    self.upstream_outbox_port = Some(port);
                }
                if self.upstream_sockets.contains_key(&port) {
                    self.upstream_outbox.push_connected(&message);
                }
            }
            ForwarderOutput::Close { port } => {
                self.flush_upstream(now);
                self.upstream_sockets.remove(&port);
            }
            ForwarderOutput::TcpExchange {
                exchange: id,
                server,
                message,
            } => {
                let exchange = Job::Exchange {
                    id,
                    server,
                    message,
                };
                if self.jobs.try_send(exchange).is_err() {
                    self.upstream.handle_tcp_response(id, None, now);
                }
            }
            ForwarderOutput::Reply { to, message } => self.relay(to, message),
            ForwarderOutput::ConditionChanged { server, condition } => {
                log_health_change(server, condition);
                self.publish_upstream();
            }
        }
    }

    /// Sends the batch of queries for one upstream port.
    fn flush_upstream(&mut self, now: Instant) {
        let Some(port) = self.upstream_outbox_port.take() else {
            return;
        };
        if self.upstream_outbox.is_empty() {
            return;
        }
        let Some(socket) = self.upstream_sockets.get(&port) else {
            return;
        };

        match self.upstream_outbox.send(socket) {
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

        let source = epoll::EventData::new_u64(Source::Upstream(port).token());
        epoll::add(&self.poll, &socket, source, epoll::EventFlags::IN)?;
        Ok(socket)
    }

    /// Sends an upstream resolver's response, after network policy has allowed the addresses in it.
    fn relay(&mut self, to: ReplyTo, response: Vec<u8>) {
        let Client::Address(client) = to.client() else {
            return self.reply(to, response);
        };
        let Some((screen, resolved)) = self.hooks.inspect(client, &response) else {
            return self.reply(to, response);
        };

        self.last_held_id += 1;
        let feed = Arc::clone(&self.feed);
        let id = self.last_held_id;
        self.held.insert(id, (to, response));
        let release = move |may_pass| feed.send(ServerCommand::Released(id, may_pass));
        screen.learn(client, resolved, Box::new(release));
    }

    fn reply(&mut self, to: ReplyTo, message: Vec<u8>) {
        match to {
            ReplyTo::Datagram { listener: id, to } => {
                let mut listeners = self.listeners.iter_mut();
                if let Some(listener) = listeners.find(|listener| listener.id == id) {
                    listener.outbox.push(to, &message);
                }
            }
            ReplyTo::Container(id, to) => self.reply_in_container(id, to, &message),
            ReplyTo::Stream(id, _) => {
                if let Some(reply) = self.streams.remove(&id) {
                    // The client may have disconnected.
                    let _ = reply.send(message);
                }
            }
        }
    }

    fn publish_dead(&mut self) {
        if !self.upstream.dead_servers().eq(self.dead.iter().copied()) {
            self.dead = self.upstream.dead_servers().collect();
            update_published(&self.published, |published| {
                published.dead.clone_from(&self.dead)
            });
        }
    }

    fn publish_upstream(&self) {
        let servers = self.upstream.servers().collect();
        update_published(&self.published, |published| published.upstream = servers);
    }
}

impl UdpListener {
    fn send(&mut self) {
        if self.outbox.is_empty() {
            return;
        }
        if let Err(error) = self.outbox.send(&self.socket) {
            tracing::debug!(%error, "an answer was not sent");
        }
    }
}

fn log_health_change(server: SocketAddr, condition: ServerHealth) {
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
