//! Makes the connections of TCP tunnels, which share the router port with links. The dialler sends a marker and a token
//! in place of the protocol header, and the socket then belongs to the data plane.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use overlay::tunnel::{StreamRequest, Token};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use wire::LinkId;

use super::{LinkEvent, Links, dial};
use crate::base::clock;
use crate::base::task::Task;

const MARKER: &[u8; 8] = b"weft-tcp";
/// How long a token is valid, and how long a dial may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// While a token is valid, how long a new connection may be silent before it counts as a link.
const SORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The connections that are awaited.
#[derive(Debug, Default)]
pub(super) struct Awaited {
    /// Each link's token, and when it expires.
    tokens: BTreeMap<LinkId, (Token, Instant)>,
    dials: BTreeMap<LinkId, Task>,
}

impl Awaited {
    pub(super) fn forget(&mut self, link: LinkId) {
        self.tokens.remove(&link);
        self.dials.remove(&link);
    }
}

impl Links {
    /// Replaces whatever is awaited for a link's TCP tunnel.
    pub fn request_stream(&mut self, link: LinkId, request: StreamRequest) {
        self.streams.forget(link);
        match request {
            StreamRequest::Expect(token) => {
                self.streams
                    .tokens
                    .insert(link, (token, clock::now() + TIMEOUT));
            }
            StreamRequest::Dial(remote, token) => {
                let (events, from) = (self.events.clone(), (self.bind, 0));
                let task = self.tasks.spawn("TCP tunnel dial", async move {
                    let opened = async {
                        let mut stream = dial(remote, from, TIMEOUT)
                            .await
                            .map_err(io::Error::other)?;
                        stream.write_all(&[&MARKER[..], &token].concat()).await?;
                        Ok::<_, io::Error>(stream)
                    };
                    match opened.await {
                        Ok(stream) => {
                            drop(events.send(LinkEvent::StreamDialled(link, stream)).await)
                        }
                        Err(error) => tracing::info!(%error, "cannot open a TCP tunnel"),
                    }
                });
                self.streams.dials.insert(link, task);
            }
            StreamRequest::Close => {}
        }
    }

    /// Returns an accepted connection if it can only be a link. Otherwise its first bytes decide, and an event follows.
    pub fn sort(&mut self, mut stream: TcpStream, remote: SocketAddr) -> Option<TcpStream> {
        let now = clock::now();
        self.streams.tokens.retain(|_, (_, until)| now < *until);
        if self.streams.tokens.is_empty() {
            return Some(stream);
        }
        let events = self.events.clone();
        self.tasks.detach("sort connection", async move {
            let token = tokio::time::timeout(SORT_TIMEOUT, take_token(&mut stream)).await;
            let event = match token {
                Ok(Some(token)) => LinkEvent::StreamAccepted(token, stream),
                Ok(None) | Err(_) => LinkEvent::Inbound(stream, remote),
            };
            let _ = events.send(event).await;
        });
        None
    }

    /// Returns the link whose token this is, once.
    pub fn redeem(&mut self, token: &Token) -> Option<LinkId> {
        let mut tokens = self.streams.tokens.iter();
        let link = *tokens.find(|(_, (known, _))| known == token)?.0;
        self.streams.forget(link);
        Some(link)
    }
}

/// Reads the marker and the token if the connection begins with them, and otherwise leaves its bytes unread.
async fn take_token(stream: &mut TcpStream) -> Option<Token> {
    let mut start = [0; MARKER.len() + size_of::<Token>()];
    let length = stream.peek(&mut start).await.ok()?;
    if !start[..length].starts_with(MARKER) {
        return None;
    }
    stream.read_exact(&mut start).await.ok()?;
    start.last_chunk().copied()
}
