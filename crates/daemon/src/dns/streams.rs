//! Questions and answers on TCP (RFC 7766): of containers, and of us to other resolvers.
//!
//! Whoever connects costs a bounded amount of memory for a bounded time, and leaves places to others.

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
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::feed::{Feed, News};
use crate::base::task::pass_panic_on;

/// Most exchanges with other resolvers at once.
pub(super) const EXCHANGES_MAX: usize = 256;
/// Most connections of those who ask; one address can have half of them.
const CONNECTIONS_MAX: usize = 2400;
/// How long a question may take to arrive, and a connection stay without one.
const QUESTION_TIME: Duration = Duration::from_secs(10);
/// Largest question, bytes: room for the longest name many times over.
const QUESTION_BYTES_MAX: usize = 4096;
/// How long a client may leave an answer unread.
const ANSWER_TIME: Duration = Duration::from_secs(10);
/// How long to wait before accepting again when there are no descriptors.
const PAUSE: Duration = Duration::from_millis(100);

/// A question to another resolver.
#[derive(Debug)]
pub(super) struct Exchange {
    /// What it is called.
    pub(super) id: ExchangeId,
    /// Whom to ask.
    pub(super) server: SocketAddr,
    /// What.
    pub(super) message: Vec<u8>,
}

/// What changes of the places to listen at.
#[derive(Debug)]
pub(super) enum StreamPlace {
    /// Here too.
    Open(std::net::TcpListener),
    /// Here no more.
    Close(SocketAddr),
}

/// Serves streams.
pub(super) struct Streams {
    feed: Arc<Feed>,
    patience: Duration,
    /// Connections by address.
    held: BTreeMap<IpAddr, usize>,
    held_count: usize,
    /// Connections, which end with their address, and exchanges.
    running: JoinSet<Option<IpAddr>>,
}

impl Streams {
    /// `patience`: how long another resolver may take.
    pub(super) fn new(feed: Arc<Feed>, patience: Duration) -> Self {
        Self {
            feed,
            patience,
            held: BTreeMap::new(),
            held_count: 0,
            running: JoinSet::new(),
        }
    }

    /// Serves the places it is told.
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

    /// Lets a client in if it has fewer connections than are free.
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

/// The next who connects to any of them.
async fn accept(listeners: &[TcpListener]) -> io::Result<(TcpStream, SocketAddr)> {
    poll_fn(|context| {
        let mut all = listeners.iter().map(|place| place.poll_accept(context));
        all.find(Poll::is_ready).unwrap_or(Poll::Pending)
    })
    .await
}

/// Answers the questions of one client, one after the other.
async fn converse(mut stream: TcpStream, from: IpAddr, feed: &Feed) -> io::Result<()> {
    // Without it an answer in two pieces may wait for an acknowledgement.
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
        timeout(ANSWER_TIME, write(&mut stream, &answer)).await??;
    }
}

/// Asks another resolver.
async fn ask(server: SocketAddr, message: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    write(&mut stream, message).await?;
    read(&mut stream, usize::from(u16::MAX)).await
}

/// Reads a message behind its length.
async fn read(stream: &mut TcpStream, bytes_max: usize) -> io::Result<Vec<u8>> {
    let length = usize::from(stream.read_u16().await?);
    if length > bytes_max {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// Writes a message behind its length, in one piece.
async fn write(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    stream
        .write_all(&[&length.to_be_bytes(), message].concat())
        .await
}
