//! Bytes between a client and the engine: read once, kept until they are used, passed on as they came.

use std::io;

use docker::framing::{FramingError, HEAD_BYTES_MAX, Rest};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;

/// Read at once, bytes.
const PIECE_BYTES: usize = 64 << 10;

/// Where bytes come from.
pub(super) struct Source {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    buffer: Vec<u8>,
    /// The part of the buffer that was read and not used yet.
    start: usize,
    end: usize,
}

/// Where bytes go.
pub(super) type Sink = Box<dyn AsyncWrite + Send + Unpin>;

impl Source {
    pub(super) fn new(reader: Box<dyn AsyncRead + Send + Unpin>) -> Self {
        Self {
            reader,
            buffer: vec![0; PIECE_BYTES],
            start: 0,
            end: 0,
        }
    }

    /// What was read and not used.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Marks bytes as used.
    pub(super) fn use_up(&mut self, length: usize) {
        self.start = (self.start + length).min(self.end);
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
        }
    }

    /// Whether nothing more can be read before something is used.
    fn is_full(&self) -> bool {
        self.bytes().len() >= HEAD_BYTES_MAX
    }

    /// Waits for more; false at the end. Nothing is lost if nobody waits to the end of it.
    pub(super) async fn fill(&mut self) -> io::Result<bool> {
        if self.end == self.buffer.len() {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
            if self.end * 2 > self.buffer.len() {
                self.buffer.resize(self.buffer.len() * 2, 0);
            }
        }
        let read = self.reader.read(&mut self.buffer[self.end..]).await?;
        self.end += read;
        Ok(read > 0)
    }

    /// Reads a head, by a function that finds its end. `None` if there is nothing any more.
    pub(super) async fn head<T>(
        &mut self,
        parse: impl Fn(&[u8]) -> Result<Option<(T, usize)>, FramingError>,
    ) -> io::Result<Option<(T, Vec<u8>)>> {
        loop {
            if let Some((head, length)) = parse(self.bytes()).map_err(io::Error::other)? {
                let bytes = self.bytes()[..length].to_vec();
                self.use_up(length);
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

    /// Reads a whole body, of so many bytes at most; `None` if it is larger.
    pub(super) async fn body(
        &mut self,
        mut rest: Rest,
        bytes_max: usize,
    ) -> io::Result<Option<Vec<u8>>> {
        let mut body = Vec::new();
        loop {
            let read = rest.read(self.bytes(), |content| body.extend_from_slice(content));
            self.use_up(read.map_err(io::Error::other)?);
            if body.len() > bytes_max {
                return Ok(None);
            }
            if rest.is_over() {
                return Ok(Some(body));
            }
            if !self.fill().await? {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

/// Passes a body on, piece by piece as it comes. One that lasts until the end of the connection ends well there.
pub(super) async fn relay(from: &mut Source, to: &mut Sink, mut rest: Rest) -> io::Result<()> {
    let is_endless = rest == Rest::new(docker::framing::Body::UntilEnd);
    loop {
        let length = rest.read(from.bytes(), |_| {}).map_err(io::Error::other)?;
        if length > 0 {
            to.write_all(&from.bytes()[..length]).await?;
            to.flush().await?;
            from.use_up(length);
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

/// What both directions of an exchange have to know of each other.
#[derive(Default)]
pub(super) struct Talk {
    /// Told when the client may say what it likes.
    pub(super) freed: Notify,
    /// Told when all of the request is on its way.
    pub(super) sent: std::sync::atomic::AtomicBool,
}

/// The client's side of an exchange: the rest of its request; then, once the engine has agreed to talk freely,
/// whatever it says. Its end is passed on at any time: engines then stop what is done for it.
pub(super) async fn speak(from: &mut Source, to: &mut Sink, rest: Rest, talk: &Talk) {
    if relay(from, to, rest).await.is_err() {
        return;
    }
    talk.sent.store(true, std::sync::atomic::Ordering::Release);
    let mut is_over = false;
    loop {
        let is_deaf = is_over || from.is_full();
        tokio::select! {
            () = talk.freed.notified() => break,
            more = from.fill(), if !is_deaf => if !matches!(more, Ok(true)) {
                is_over = true;
                // The engine may be gone, too.
                let _ = to.shutdown().await;
            },
        }
    }
    let endless = Rest::new(docker::framing::Body::UntilEnd);
    if !is_over && relay(from, to, endless).await.is_ok() {
        let _ = to.shutdown().await;
    }
}
