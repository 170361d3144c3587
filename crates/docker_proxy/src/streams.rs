//! Buffered byte streams between a client and Docker Engine: bytes are kept until consumed, and relayed unchanged.

use std::io;

use docker::framing::{FramingError, HEAD_BYTES_MAX, Rest};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

/// The initial size of the read buffer, in bytes.
const PIECE_BYTES: usize = 64 << 10;

/// The budget of all connections for the growth of their read buffers, and for bodies that are being read, in bytes.
static BUDGET: Semaphore = Semaphore::const_new(128 << 20);

/// The part of a memory budget that one buffer has reserved. The first [`PIECE_BYTES`] are not counted, so ordinary
/// messages always pass.
struct BudgetLease {
    budget: &'static Semaphore,
    held: Option<SemaphorePermit<'static>>,
}

impl BudgetLease {
    const fn new(budget: &'static Semaphore) -> Self {
        Self { budget, held: None }
    }

    /// Grows to cover a buffer of this size, or fails with `OutOfMemory`.
    fn cover(&mut self, bytes: usize) -> io::Result<()> {
        let covered = PIECE_BYTES + self.held.as_ref().map_or(0, SemaphorePermit::num_permits);
        let missing = u32::try_from(bytes.saturating_sub(covered)).unwrap_or(u32::MAX);
        let mut more = self.budget.try_acquire_many(missing).map_err(|_| {
            let message = "too many large messages are in progress: try again later";
            io::Error::new(io::ErrorKind::OutOfMemory, message)
        })?;
        if let Some(held) = self.held.take() {
            more.merge(held);
        }
        self.held = Some(more);
        Ok(())
    }
}

/// A buffered reader.
pub(crate) struct Source {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    buffer: Vec<u8>,
    lease: BudgetLease,
    /// The bounds of the bytes that were read but not consumed yet.
    start: usize,
    end: usize,
}

/// The write half of a connection.
pub(crate) type Sink = Box<dyn AsyncWrite + Send + Unpin>;

impl Source {
    pub(crate) fn new(reader: Box<dyn AsyncRead + Send + Unpin>) -> Self {
        Self {
            reader,
            buffer: vec![0; PIECE_BYTES],
            lease: BudgetLease::new(&BUDGET),
            start: 0,
            end: 0,
        }
    }

    /// Returns the bytes that were read but not consumed.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Marks `length` bytes as consumed.
    pub(crate) fn consume(&mut self, length: usize) {
        self.start = (self.start + length).min(self.end);
        if self.start == self.end {
            self.start = 0;
            self.end = 0;
        }
    }

    /// Returns whether bytes must be consumed before more are read.
    fn is_full(&self) -> bool {
        self.bytes().len() >= HEAD_BYTES_MAX
    }

    /// Reads more bytes; returns false at EOF. It is cancel-safe.
    pub(crate) async fn fill(&mut self) -> io::Result<bool> {
        if self.end == self.buffer.len() {
            // Move the unconsumed bytes to the front, and double the buffer if they fill more than half of it.
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
            if self.end * 2 > self.buffer.len() {
                self.lease.cover(self.buffer.len() * 2)?;
                self.buffer.resize(self.buffer.len() * 2, 0);
            }
        }

        let read = self.reader.read(&mut self.buffer[self.end..]).await?;
        self.end += read;
        Ok(read > 0)
    }

    /// Reads an HTTP head, whose end `parse` finds. Returns `None` at EOF before its first byte.
    pub(crate) async fn head<T>(
        &mut self,
        parse: impl Fn(&[u8]) -> Result<Option<(T, usize)>, FramingError>,
    ) -> io::Result<Option<(T, Vec<u8>)>> {
        loop {
            if let Some((head, length)) = parse(self.bytes()).map_err(io::Error::other)? {
                let bytes = self.bytes()[..length].to_vec();
                self.consume(length);
                return Ok(Some((head, bytes)));
            }
            if !self.fill().await? {
                return if self.bytes().is_empty() {
                    Ok(None)
                } else {
                    Err(io::ErrorKind::UnexpectedEof.into())
                };
            }
        }
    }

    /// Reads a whole body. Returns `None` if it is larger than `bytes_max`.
    pub(crate) async fn body(
        &mut self,
        mut rest: Rest,
        bytes_max: usize,
    ) -> io::Result<Option<Vec<u8>>> {
        let mut body = Vec::new();
        let mut lease = BudgetLease::new(self.lease.budget);
        loop {
            let read = rest.read(self.bytes(), |content| body.extend_from_slice(content));
            self.consume(read.map_err(io::Error::other)?);
            if body.len() > bytes_max {
                return Ok(None);
            }
            lease.cover(body.len())?;
            if rest.is_over() {
                return Ok(Some(body));
            }
            if !self.fill().await? {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

/// Relays a body as it arrives. EOF is an error, unless the body lasts until the end of the connection.
pub(crate) async fn relay(from: &mut Source, to: &mut Sink, mut rest: Rest) -> io::Result<()> {
    let is_endless = rest == Rest::new(docker::framing::Body::UntilEnd);
    loop {
        let length = rest.read(from.bytes(), |_| {}).map_err(io::Error::other)?;
        if length > 0 {
            to.write_all(&from.bytes()[..length]).await?;
            to.flush().await?;
            from.consume(length);
        }
        if rest.is_over() {
            return Ok(());
        }
        if !from.fill().await? {
            return if is_endless {
                Ok(())
            } else {
                Err(io::ErrorKind::UnexpectedEof.into())
            };
        }
    }
}

/// The state that the two directions of an exchange share.
#[derive(Default)]
pub(crate) struct ExchangeState {
    /// Notified when the connection becomes a raw stream, on which the client may send anything.
    pub(crate) became_raw: Notify,
    /// Set when the whole request has been sent.
    pub(crate) sent: std::sync::atomic::AtomicBool,
}

/// Relays the client's side of an exchange: the rest of its request and, once the Engine has switched to a raw stream,
/// all that follows. The client's EOF is forwarded at any time, so that the Engine cancels the request.
pub(crate) async fn relay_request(
    from: &mut Source,
    to: &mut Sink,
    rest: Rest,
    state: &ExchangeState,
) {
    if relay(from, to, rest).await.is_err() {
        return;
    }
    state.sent.store(true, std::sync::atomic::Ordering::Release);

    let mut is_client_closed = false;
    loop {
        let is_reading_paused = is_client_closed || from.is_full();
        tokio::select! {
            () = state.became_raw.notified() => break,
            more = from.fill(), if !is_reading_paused => if !matches!(more, Ok(true)) {
                is_client_closed = true;
                // The Engine may have disconnected too.
                let _ = to.shutdown().await;
            },
        }
    }

    let endless = Rest::new(docker::framing::Body::UntilEnd);
    if !is_client_closed && relay(from, to, endless).await.is_ok() {
        let _ = to.shutdown().await;
    }
}

#[cfg(test)]
mod tests {
    use docker::framing::Body;

    use super::*;

    #[tokio::test]
    async fn large_messages_share_a_budget_and_small_ones_need_none() {
        static SMALL_BUDGET: Semaphore = Semaphore::const_new(3 * PIECE_BYTES);
        let source = || Source {
            lease: BudgetLease::new(&SMALL_BUDGET),
            ..Source::new(Box::new(tokio::io::repeat(b'x')))
        };
        let body = async |length: usize| {
            let rest = Rest::new(Body::Length(length as u64));
            let read = source().body(rest, usize::MAX).await;
            read.map(drop).map_err(|error| error.kind())
        };
        let mut endless = source();
        let error = endless.head(|_| Ok(None::<((), usize)>)).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::OutOfMemory);
        assert_eq!(body(PIECE_BYTES).await, Ok(()));
        assert_eq!(body(2 * PIECE_BYTES).await, Err(io::ErrorKind::OutOfMemory));
        drop(endless);
        assert_eq!(body(4 * PIECE_BYTES).await, Ok(()));
    }
}
