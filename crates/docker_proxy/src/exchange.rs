//! A proxied HTTP connection: forwards one client's requests in turn to Docker Engine, and relays the responses.
//!
//! ```text
//!   request ─► rewrite ─► Engine ─► response ─► client    most requests and responses pass unchanged;
//!                                                         upgrades and hijacked streams end HTTP, and
//!                                                         raw bytes are relayed until both sides have closed
//! ```

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use docker::call::{self, Asked, Call};
use docker::framing::{self, Body, FramingError, Request, Rest, with_length};
use tokio::io::AsyncWriteExt;

use crate::changes::Changes;
use crate::refusal::Refusal;
use crate::streams::{ExchangeState, Sink, Source, relay, relay_request};
use docker_engine::client::Halves;

/// The size limit of a request or response that is rewritten, in bytes.
const CHANGED_BYTES_MAX: usize = 16 << 20;
/// The timeout of a lingering close: how long a client may take to close its side.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// What becomes of a connection after an exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    /// Another request may follow.
    Request,
    /// The connection is closed.
    End,
}

/// A client's connection, with its upstream connection to the Engine.
pub(crate) struct Connection {
    changes: Arc<Changes>,
    client: Source,
    to_client: Sink,
    /// `None` until the first request is forwarded.
    engine: Option<(Source, Sink)>,
}

impl Connection {
    pub(crate) fn new(changes: Arc<Changes>, (reader, writer): Halves) -> Self {
        Self {
            changes,
            client: Source::new(reader),
            to_client: writer,
            engine: None,
        }
    }

    /// Serves the connection until it ends.
    pub(crate) async fn run(mut self) {
        loop {
            match self.serve().await {
                Ok(Next::Request) => {}
                Ok(Next::End) => break,
                Err(error) => {
                    tracing::debug!(%error, "connection of a Docker client ended early");
                    break;
                }
            }
        }

        // Lingering close: closing while the client still sends would reset the connection and discard its unread data.
        let drain = async {
            if self.to_client.shutdown().await.is_ok() {
                while let Ok(true) = self.client.fill().await {
                    self.client.consume(usize::MAX);
                }
            }
        };
        // After the timeout the connection is closed regardless.
        let _ = tokio::time::timeout(LINGER_TIMEOUT, drain).await;
    }

    /// Reads the next request head. Returns `None` when the client or the Engine has closed the connection.
    async fn next(&mut self) -> io::Result<Option<(Request, Vec<u8>)>> {
        let Some((engine, _)) = &mut self.engine else {
            return self.client.head(framing::request).await;
        };
        tokio::select! {
            biased;
            request = self.client.head(framing::request) => request,
            // The Engine sends nothing between requests, so this is EOF.
            _ = engine.fill() => Ok(None),
        }
    }

    /// Handles one request and its response.
    async fn serve(&mut self) -> io::Result<Next> {
        let (request, head) = match self.next().await {
            Ok(Some(read)) => read,
            Ok(None) => return Ok(Next::End),
            Err(error) if error.get_ref().is_some() => {
                let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
                let response = if cause == Some(&FramingError::Http2) {
                    tracing::warn!("refused a client: {error}");
                    framing::http2_refusal()
                } else {
                    let status = if is_busy(&error) { 503 } else { 400 };
                    let message = error.to_string();
                    Refusal { status, message }.response("", None)
                };
                send(&mut self.to_client, &response).await?;
                return Ok(Next::End);
            }
            Err(error) => return Err(error),
        };

        let asked = call::asked(&request.method, &request.target);
        let (message, rest) = if may_rewrite(&asked.call, &request) {
            match self.change(&asked.call, &request, &head).await? {
                Ok(message) => (message, Rest::new(Body::Length(0))),
                Err(refusal) => {
                    let is_body_read = !matches!(refusal.status, 413 | 503);
                    let next = if is_body_read {
                        Next::Request
                    } else {
                        Next::End
                    };
                    refuse(&mut self.to_client, &refusal, &request.method, &asked).await?;
                    return Ok(next);
                }
            }
        } else if request.has_odd_host {
            (with_length(&head, None), Rest::new(request.body))
        } else {
            (head, Rest::new(request.body))
        };
        self.exchange(&request.method, &asked, &message, rest).await
    }

    /// Reads a request's body, and returns the rewritten request.
    async fn change(
        &mut self,
        call: &Call,
        request: &Request,
        head: &[u8],
    ) -> io::Result<Result<Vec<u8>, Refusal>> {
        if request.expects_continue {
            let interim = b"HTTP/1.1 100 Continue\r\n\r\n";
            self.to_client.write_all(interim).await?;
            self.to_client.flush().await?;
        }

        let body = self.client.body(Rest::new(request.body), CHANGED_BYTES_MAX);
        let body = match body.await {
            Err(error) if is_busy(&error) => {
                let message = error.to_string();
                return Ok(Err(Refusal {
                    status: 503,
                    message,
                }));
            }
            read => read?,
        };
        let Some(body) = body else {
            return Ok(Err(Refusal {
                status: 413,
                message: format!("a request of more than {CHANGED_BYTES_MAX} bytes"),
            }));
        };

        let changed = self.changes.change(call, &body).await;
        Ok(changed.map(|changed| {
            let is_new_body = changed.is_some() && body.is_empty();
            let typed = is_new_body.then(|| framing::with_json_type(head));
            let body = changed.unwrap_or(body);
            let mut message = with_length(typed.as_deref().unwrap_or(head), Some(body.len()));
            message.extend_from_slice(&body);
            message
        }))
    }

    /// Forwards a request and relays its response.
    async fn exchange(
        &mut self,
        method: &str,
        asked: &Asked,
        message: &[u8],
        rest: Rest,
    ) -> io::Result<Next> {
        if self.engine.is_none() {
            match self.changes.docker().connect().await {
                Ok((reader, writer)) => self.engine = Some((Source::new(reader), writer)),
                Err(error) => {
                    let refusal = Refusal::failed(format!("Could not connect to target: {error}"));
                    refuse(&mut self.to_client, &refusal, method, asked).await?;
                    return Ok(Next::End);
                }
            }
        }

        let (engine, to_engine) = self.engine.as_mut().expect("it was just made");
        let state = ExchangeState::default();
        let mut response = ResponseRelay {
            changes: &self.changes,
            engine,
            client: &mut self.to_client,
            state: &state,
        };

        // A write error shows in the response, or in the lack of one.
        let sending = async {
            if to_engine.write_all(message).await.is_ok() && to_engine.flush().await.is_ok() {
                relay_request(&mut self.client, to_engine, rest, &state).await;
            }
        };
        let mut sending = pin!(sending);
        let mut responding = pin!(response.pass(method, asked));
        let mut is_sending_done = false;
        let (body, next) = loop {
            tokio::select! {
                biased;
                relayed = &mut responding => break relayed?,
                () = &mut sending, if !is_sending_done => is_sending_done = true,
            }
        };

        if body == Body::UntilEnd {
            // The Engine has closed its side, but the client may still be sending.
            if !is_sending_done {
                sending.await;
            }
            return Ok(Next::End);
        }
        // If the Engine responds before the request is complete, it does not want the rest.
        let is_sent = state.sent.load(Ordering::Acquire);
        Ok(if is_sent { next } else { Next::End })
    }
}

/// Returns whether a read failed because other connections have used up the budget for large messages.
fn is_busy(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::OutOfMemory
}

/// Returns whether a request may have to be rewritten.
fn may_rewrite(call: &Call, request: &Request) -> bool {
    match call {
        Call::Create(_) | Call::Commit(_) | Call::ConnectToWeave | Call::DisconnectFromWeave => {
            true
        }
        // Only old clients send a body here.
        Call::Start(_) | Call::Restart(_) => request.is_json && request.body != Body::Length(0),
        Call::Inspect(_) | Call::InspectExec(_) | Call::Other => false,
    }
}

/// The Engine's side of an exchange.
struct ResponseRelay<'a> {
    changes: &'a Changes,
    engine: &'a mut Source,
    client: &'a mut Sink,
    state: &'a ExchangeState,
}

impl ResponseRelay<'_> {
    /// Relays the whole response. Returns how its body was framed, and what becomes of the connection.
    async fn pass(&mut self, method: &str, asked: &Asked) -> io::Result<(Body, Next)> {
        let (response, head) = loop {
            let head = self
                .engine
                .head(|bytes| framing::response(bytes, method))
                .await;
            let Some((response, head)) = head? else {
                let message =
                    "Could not make request to target: Docker Engine closed the connection";
                refuse(self.client, &Refusal::failed(message), method, asked).await?;
                return Ok((Body::Length(0), Next::End));
            };
            if !response.is_interim() {
                break (response, head);
            }
            self.client.write_all(&head).await?;
            self.client.flush().await?;
        };

        if response.is_success() {
            if let Call::Start(container) | Call::Restart(container) = &asked.call
                && let Err(refusal) = self.changes.joins().joined(container).await
            {
                refuse(self.client, &refusal, method, asked).await?;
                return Ok((Body::Length(0), Next::End));
            }
            if self.changes.may_rewrite_response(&asked.call) && response.body != Body::UntilEnd {
                return self.describe(&head, response.body, asked).await;
            }
        }

        self.client.write_all(&head).await?;
        self.client.flush().await?;
        if response.body == Body::UntilEnd {
            self.state.became_raw.notify_one();
        }
        relay(self.engine, self.client, Rest::new(response.body)).await?;
        if response.body == Body::UntilEnd {
            self.client.shutdown().await?;
        }
        Ok((response.body, Next::Request))
    }

    /// Relays a response that describes a container, with Weft's changes.
    async fn describe(
        &mut self,
        head: &[u8],
        body: Body,
        asked: &Asked,
    ) -> io::Result<(Body, Next)> {
        let read = self.engine.body(Rest::new(body), CHANGED_BYTES_MAX).await?;
        let body = read.ok_or(io::ErrorKind::FileTooLarge)?;
        let changed = self.changes.describe(asked, &body).await;
        let body = changed.unwrap_or(body);
        let mut message = with_length(head, Some(body.len()));
        message.extend_from_slice(&body);
        self.client.write_all(&message).await?;
        self.client.flush().await?;
        Ok((Body::Length(0), Next::Request))
    }
}

async fn refuse(
    client: &mut Sink,
    refusal: &Refusal,
    method: &str,
    asked: &Asked,
) -> io::Result<()> {
    tracing::debug!(status = refusal.status, "{}", refusal.message);
    send(client, &refusal.response(method, asked.version)).await
}

async fn send(client: &mut Sink, bytes: &[u8]) -> io::Result<()> {
    client.write_all(bytes).await?;
    client.flush().await
}
