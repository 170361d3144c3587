//! DNS over TCP (RFC 7766): queries from containers, and queries to upstream resolvers.
//!
//! A client uses bounded memory for a bounded time, and cannot take all connection slots.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use names::upstream::ExchangeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::feed::{Feed, News};
use crate::base::task::pass_panic_on;

/// The maximum number of concurrent exchanges with upstream resolvers.
pub(super) const EXCHANGES_MAX: usize = 256;
/// The maximum number of client connections. One address can have half of them.
const CONNECTIONS_MAX: usize = 2400;
/// The timeout for receiving a query, which is also the idle timeout of a connection.
const QUESTION_TIME: Duration = Duration::from_secs(10);
/// The maximum size of a query, in bytes. It is many times the longest name.
const QUESTION_BYTES_MAX: usize = 4096;
/// The timeout for writing a response to a client.
const ANSWER_TIME: Duration = Duration::from_secs(10);
/// The backoff after a failed accept, for example when file descriptors run out.
const PAUSE: Duration = Duration::from_millis(100);

/// The budget for all responses that wait for their client to read, in bytes.
static UNSENT: Semaphore = Semaphore::const_new(8 << 20);

/// A TCP query to an upstream resolver.
#[derive(Debug)]
pub(super) struct Exchange {
    /// The ID of the exchange.
    pub(super) id: ExchangeId,
    /// The upstream resolver.
    pub(super) server: SocketAddr,
    /// The DNS query.
    pub(super) message: Vec<u8>,
}

/// A change to the set of TCP listeners.
#[derive(Debug)]
pub(super) enum StreamPlace {
    /// Start accepting on this listener.
    Open(std::net::TcpListener),
    /// Stop listening on this address.
    Close(SocketAddr),
}

/// The state of the DNS-over-TCP task.
pub(super) struct Streams {
    feed: Arc<Feed>,
    patience: Duration,
    /// The number of connections per client address.
    held: BTreeMap<IpAddr, usize>,
    held_count: usize,
    /// The connection tasks, which return their client's address, and the exchange tasks.
    running: JoinSet<Option<IpAddr>>,
}

impl Streams {
    /// Creates the state. `patience` is the timeout for upstream resolvers.
    pub(super) fn new(feed: Arc<Feed>, patience: Duration) -> Self {
        Self {
            feed,
            patience,
            held: BTreeMap::new(),
            held_count: 0,
            running: JoinSet::new(),
        }
    }

    /// Serves the listeners received on `places`, and runs the requested upstream exchanges.
    pub(super) async fn run(
        mut self,
        mut places: mpsc::Receiver<StreamPlace>,
        mut exchanges: mpsc::Receiver<Exchange>,
    ) -> Result<(), Infallible> {
        let mut listeners: Vec<TcpListener> = Vec::new();
        loop {
            tokio::select! {
                Some(place) = places.recv() => match place {
                    StreamPlace::Open(place) => match TcpListener::from_std(place) {
                        Ok(place) => listeners.push(place),
                        Err(error) => tracing::error!(%error, "cannot serve DNS over TCP"),
                    },
                    StreamPlace::Close(address) => listeners
                        .retain(|place| place.local_addr().is_ok_and(|place| place != address)),
                },
                accepted = accept(&listeners) => match accepted {
                    Ok((stream, from)) => self.take(stream, from.ip().to_canonical()),
                    Err(error) => {
                        tracing::debug!(%error, "no connection taken");
                        tokio::time::sleep(PAUSE).await;
                    }
                },
                Some(exchange) = exchanges.recv() => {
                    let (feed, patience) = (Arc::clone(&self.feed), self.patience);
                    self.running.spawn(async move {
                        let Exchange { id, server, message } = exchange;
                        let answer = timeout(patience, ask(server, &message)).await;
                        feed.tell_news(News::Exchanged(id, answer.ok().and_then(Result::ok)));
                        None
                    });
                }
                Some(ended) = self.running.join_next(), if !self.running.is_empty() => match ended {
                    Ok(address) => self.let_go(address),
                    Err(error) => pass_panic_on(Err(error)),
                },
            }
        }
    }

    /// Admits a client if it has fewer connections than there are free slots.
    fn take(&mut self, stream: TcpStream, from: IpAddr) {
        let held = self.held.get(&from).copied().unwrap_or(0);
        if held >= CONNECTIONS_MAX - self.held_count {
            return;
        }
        self.held.insert(from, held + 1);
        self.held_count += 1;
        let feed = Arc::clone(&self.feed);
        self.running.spawn(async move {
            if let Err(error) = converse(stream, from, &feed).await {
                tracing::trace!(%error, %from, "connection of a resolver ended");
            }
            Some(from)
        });
    }

    fn let_go(&mut self, address: Option<IpAddr>) {
        let Some(address) = address else {
            return;
        };
        self.held_count -= 1;
        if let Some(held) = self.held.get_mut(&address) {
            *held -= 1;
            if *held == 0 {
                self.held.remove(&address);
            }
        }
    }
}

/// Accepts the next connection on any of the listeners.
async fn accept(listeners: &[TcpListener]) -> io::Result<(TcpStream, SocketAddr)> {
    poll_fn(|context| {
        let mut all = listeners.iter().map(|place| place.poll_accept(context));
        all.find(Poll::is_ready).unwrap_or(Poll::Pending)
    })
    .await
}

/// Answers the queries of one client, one at a time.
async fn converse(mut stream: TcpStream, from: IpAddr, feed: &Feed) -> io::Result<()> {
    // With Nagle's algorithm, the second segment of a response may wait for an ACK.
    stream.set_nodelay(true)?;
    loop {
        let message = timeout(QUESTION_TIME, read(&mut stream, QUESTION_BYTES_MAX)).await??;
        let (reply, answer) = oneshot::channel();
        feed.tell_news(News::Question {
            from,
            message,
            reply,
        });
        let Ok(answer) = answer.await else {
            return Ok(());
        };
        timeout(ANSWER_TIME, respond(&mut stream, answer, &UNSENT)).await??;
    }
}

/// Sends a query to an upstream resolver and returns the response.
async fn ask(server: SocketAddr, message: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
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
    let _share = budget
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
