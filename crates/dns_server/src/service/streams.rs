//! DNS over TCP (RFC 7766): queries from containers, and queries to upstream resolvers.
//!
//! A client uses bounded memory for a bounded time, and cannot take all connection slots.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use linux::container::resolver::DOCKER_RESOLVER;
use names::screen::server_failure;
use names::upstream::ExchangeId;
use platform::task::pass_panic_on;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::containers::{ContainerId, RELAY_TIMEOUT};
use super::feed::{ContainerCommand, Feed, ServerCommand};

/// The maximum number of jobs that wait for the task.
pub(super) const JOBS_MAX: usize = 256;
/// The maximum number of client connections. One address can have half of them.
const CONNECTIONS_MAX: usize = 2400;
/// The timeout for receiving a query, which is also the idle timeout of a connection.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a query, in bytes. It is many times the longest name.
const QUERY_BYTES_MAX: usize = 4096;
/// The timeout for writing a response to a client.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The backoff after a failed accept, for example when file descriptors run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The budget for all responses that wait for their client to read, in bytes.
static UNSENT: Semaphore = Semaphore::const_new(8 << 20);

/// Who has sent a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Client {
    /// A client of one of the host's listen addresses.
    Address(IpAddr),
    /// A program in a container in which the server listens.
    Container(ContainerId),
}

/// What the server thread asks of the TCP task.
#[derive(Debug)]
pub(super) enum Job {
    /// Send a query to an upstream resolver.
    Exchange {
        id: ExchangeId,
        server: SocketAddr,
        message: Vec<u8>,
    },
    /// Send a query to Docker's resolver in a container, for the client that waits under the number `stream`.
    AskDocker {
        /// A socket in that container, which is not connected yet.
        socket: std::net::TcpStream,
        container: ContainerId,
        stream: u64,
        message: Vec<u8>,
    },
    /// Answer the queries on this connection.
    Serve(std::net::TcpStream, Client),
}

/// A change to the set of TCP listeners.
#[derive(Debug)]
pub(super) enum ListenerChange {
    /// Start accepting on this listener.
    Open(std::net::TcpListener),
    /// Stop listening on this address.
    Close(SocketAddr),
}

/// The state of the DNS-over-TCP task.
pub(super) struct Streams {
    feed: Arc<Feed>,
    upstream_timeout: Duration,
    /// The number of connections per client.
    connections: BTreeMap<Client, usize>,
    connection_count: usize,
    /// The connection tasks, which return their client, and the exchange tasks.
    running: JoinSet<Option<Client>>,
}

impl Streams {
    /// Creates the state. `upstream_timeout` is the timeout for upstream resolvers.
    pub(super) fn new(feed: Arc<Feed>, upstream_timeout: Duration) -> Self {
        Self {
            feed,
            upstream_timeout,
            connections: BTreeMap::new(),
            connection_count: 0,
            running: JoinSet::new(),
        }
    }

    /// Serves the listeners received on `listener_changes`, and runs the jobs.
    pub(super) async fn run(
        mut self,
        mut listener_changes: mpsc::Receiver<ListenerChange>,
        mut jobs: mpsc::Receiver<Job>,
    ) -> Result<(), !> {
        let mut listeners: Vec<TcpListener> = Vec::new();
        loop {
            tokio::select! {
                Some(change) = listener_changes.recv() => match change {
                    ListenerChange::Open(listener) => match TcpListener::from_std(listener) {
                        Ok(listener) => listeners.push(listener),
                        Err(error) => tracing::error!(%error, "cannot serve DNS over TCP"),
                    },
                    ListenerChange::Close(address) => listeners
                            .retain(|listener| listener.local_addr().is_ok_and(|bound| bound != address)),
                },
                accepted = accept(&listeners) => match accepted {
                    Ok((stream, from)) => self.admit(stream, Client::Address(from.ip().to_canonical())),
                    Err(error) => {
                        tracing::debug!(%error, "no connection taken");
                        tokio::time::sleep(ACCEPT_BACKOFF).await;
                    }
                },
                Some(job) = jobs.recv() => self.start(job),
                Some(ended) = self.running.join_next(), if !self.running.is_empty() => match ended {
                    Ok(address) => self.release_slot(address),
                    Err(error) => pass_panic_on(Err(error)),
                },
            }
        }
    }

    fn start(&mut self, job: Job) {
        let feed = Arc::clone(&self.feed);
        match job {
            Job::Exchange {
                id,
                server,
                message,
            } => {
                let upstream_timeout = self.upstream_timeout;
                self.running.spawn(async move {
                    let query =
                        async { exchange(TcpStream::connect(server).await?, &message).await };
                    let response = timeout(upstream_timeout, query).await;
                    feed.send(ServerCommand::Exchanged(
                        id,
                        response.ok().and_then(Result::ok),
                    ));
                    None
                });
            }
            Job::AskDocker {
                socket,
                container,
                stream,
                message,
            } => {
                self.running.spawn(async move {
                    let connect =
                        TcpSocket::from_std_stream(socket).connect(DOCKER_RESOLVER.into());
                    let query = async { exchange(connect.await?, &message).await };
                    let response = timeout(RELAY_TIMEOUT, query)
                        .await
                        .ok()
                        .and_then(Result::ok);
                    let response = response.unwrap_or_else(|| server_failure(&message));
                    feed.send_about_container(ContainerCommand::Relayed(
                        container, stream, response,
                    ));
                    None
                });
            }
            Job::Serve(stream, from) => {
                match stream
                    .set_nonblocking(true)
                    .and_then(|()| TcpStream::from_std(stream))
                {
                    Ok(stream) => self.admit(stream, from),
                    Err(error) => tracing::debug!(%error, "no connection taken"),
                }
            }
        }
    }

    /// Admits a client if it has fewer connections than there are free slots. One client therefore
    /// gets at most half of the slots.
    fn admit(&mut self, stream: TcpStream, from: Client) {
        let count = self.connections.get(&from).copied().unwrap_or(0);
        if count >= CONNECTIONS_MAX - self.connection_count {
            return;
        }

        self.connections.insert(from, count + 1);
        self.connection_count += 1;
        let feed = Arc::clone(&self.feed);
        self.running.spawn(async move {
            if let Err(error) = serve_client(stream, from, &feed).await {
                tracing::trace!(%error, ?from, "connection of a resolver ended");
            }
            Some(from)
        });
    }

    fn release_slot(&mut self, address: Option<Client>) {
        let Some(address) = address else {
            return;
        };

        self.connection_count -= 1;
        if let Some(count) = self.connections.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                self.connections.remove(&address);
            }
        }
    }
}

/// Accepts the next connection on any of the listeners.
async fn accept(listeners: &[TcpListener]) -> io::Result<(TcpStream, SocketAddr)> {
    poll_fn(|context| {
        let mut polls = listeners
            .iter()
            .map(|listener| listener.poll_accept(context));
        polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
    })
    .await
}

/// Answers the queries of one client, one at a time.
async fn serve_client(mut stream: TcpStream, from: Client, feed: &Feed) -> io::Result<()> {
    // With Nagle's algorithm, the second segment of a response may wait for an ACK.
    stream.set_nodelay(true)?;
    loop {
        let message = timeout(QUERY_TIMEOUT, read(&mut stream, QUERY_BYTES_MAX)).await??;
        let (reply, response) = oneshot::channel();
        feed.send(ServerCommand::Query {
            from,
            message,
            reply,
        });
        let Ok(response) = response.await else {
            return Ok(());
        };
        timeout(RESPONSE_TIMEOUT, respond(&mut stream, response, &UNSENT)).await??;
    }
}

/// Sends a query to another resolver and returns the response.
async fn exchange(mut stream: TcpStream, message: &[u8]) -> io::Result<Vec<u8>> {
    stream.write_all(&framed(message)?).await?;
    read(&mut stream, usize::from(u16::MAX)).await
}

/// Reads a length-prefixed message.
async fn read(stream: &mut TcpStream, bytes_max: usize) -> io::Result<Vec<u8>> {
    let length = usize::from(stream.read_u16().await?);
    if length > bytes_max {
        return Err(io::ErrorKind::InvalidData.into());
    }

    let mut message = vec![0; length];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// Writes a response. Fails if the client is not reading, and the response does not fit into `budget`.
async fn respond(stream: &mut TcpStream, response: Vec<u8>, budget: &Semaphore) -> io::Result<()> {
    let bytes = framed(&response)?;
    drop(response);
    // An error other than a full socket buffer recurs below.
    let sent = stream.try_write(&bytes).unwrap_or(0);
    if sent == bytes.len() {
        return Ok(());
    }

    let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    let _permit = budget
        .try_acquire_many(size)
        .map_err(|_| io::ErrorKind::OutOfMemory)?;
    stream.write_all(&bytes[sent..]).await
}

/// Returns a message with its length prefix, in a single buffer.
fn framed(message: &[u8]) -> io::Result<Vec<u8>> {
    let length = u16::try_from(message.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    Ok([&length.to_be_bytes(), message].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn without_a_budget_only_a_client_that_does_not_read_is_refused() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let client = TcpStream::connect(listener.local_addr().expect("bound")).await;
        let mut client = client.expect("connect");
        let (mut server, _) = listener.accept().await.expect("accept");
        server.writable().await.expect("it is open");
        let exhausted = Semaphore::new(0);
        respond(&mut server, vec![7; 1000], &exhausted)
            .await
            .expect("the kernel takes it");
        assert_eq!(
            read(&mut client, 1000).await.expect("a response"),
            [7; 1000]
        );
        let error = loop {
            if let Err(error) = respond(&mut server, vec![0; 60_000], &exhausted).await {
                break error;
            }
        };
        assert_eq!(error.kind(), io::ErrorKind::OutOfMemory);
    }
}
