//! Blocking requests, each on a connection of its own, to the daemon and to other local servers.
//!
//! They start a runtime of their own, so a task must not call them.

mod descriptor;

use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::BorrowedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use crate::http::header::{ACCEPT, CONNECTION, CONTENT_TYPE, HOST};
use crate::http::{self, Bytes, Connection, Request};

/// How long to wait for a TCP connection (Weave Net's limit).
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Largest answer accepted, bytes: a report of thousands of peers fits many times.
const BODY_BYTES_MAX: usize = 256 << 20;

/// Where a daemon listens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Endpoint {
    /// A Unix socket.
    Unix(PathBuf),
    /// `host:port`.
    Tcp(String),
}

/// An answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    /// Status code.
    pub status: u16,
    /// The daemon's word for why it did not do what was asked (`REFUSAL_HEADER`).
    pub refusal: Option<String>,
    /// The control socket, on which the daemon may accept a request that it has refused over TCP (`SOCKET_HEADER`).
    pub socket: Option<PathBuf>,
    /// Body.
    pub body: String,
}

/// Why there was no answer.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// Nobody listens there, or it cannot be reached.
    #[error("cannot connect to {endpoint}: {source}")]
    Connect {
        /// Where.
        endpoint: String,
        /// Why.
        source: io::Error,
    },
    /// The connection broke.
    #[error("request to the daemon failed: {0}")]
    Io(#[from] io::Error),
    /// The answer is not HTTP, or too large.
    #[error("invalid response from the daemon: {0}")]
    Malformed(String),
}

impl From<http::Error> for RequestError {
    fn from(error: http::Error) -> Self {
        match error {
            http::Error::Io(error) => Self::Io(error),
            http::Error::Silent => Self::Io(io::Error::new(io::ErrorKind::TimedOut, error)),
            http::Error::Malformed(why) => Self::Malformed(why),
        }
    }
}

impl Endpoint {
    /// Sends a request and reads the whole answer.
    ///
    /// `body` is a content type and the bytes; `accept` becomes the `Accept` header.
    pub fn request(
        &self,
        method: &str,
        path: &str,
        accept: Option<&str>,
        body: Option<(&str, &str)>,
    ) -> Result<Response, RequestError> {
        self.exchange(method, path, accept, body, None, None)
    }

    /// `POST`s JSON. On a Unix socket, `descriptor` is passed with the first byte of the request.
    pub fn post_with_descriptor(
        &self,
        path: &str,
        json: &str,
        descriptor: Option<BorrowedFd<'_>>,
    ) -> Result<Response, RequestError> {
        let body = Some(("application/json", json));
        self.exchange("POST", path, None, body, None, descriptor)
    }

    /// `GET`s a path from the server at that address. Gives up if nothing arrives for `patience`.
    pub fn probe(&self, path: &str, patience: Duration) -> Result<Response, RequestError> {
        self.exchange("GET", path, None, None, Some(patience), None)
    }

    /// Like [`Self::probe`], for a route that gives JSON only when asked for it.
    pub fn probe_json(&self, path: &str, patience: Duration) -> Result<Response, RequestError> {
        self.exchange(
            "GET",
            path,
            Some("application/json"),
            None,
            Some(patience),
            None,
        )
    }

    fn exchange(
        &self,
        method: &str,
        path: &str,
        accept: Option<&str>,
        body: Option<(&str, &str)>,
        patience: Option<Duration>,
        descriptor: Option<BorrowedFd<'_>>,
    ) -> Result<Response, RequestError> {
        let host = match self {
            Self::Unix(_) => "localhost",
            Self::Tcp(address) => address.as_str(),
        };
        let mut request = Request::builder().method(method).uri(path);
        request = request.header(HOST, host).header(CONNECTION, "close");
        if let Some(accept) = accept {
            request = request.header(ACCEPT, accept);
        }
        if let Some((kind, _)) = body {
            request = request.header(CONTENT_TYPE, kind);
        }
        let bytes = body.map_or_default(|(_, text)| Bytes::from(text.to_owned()));
        let request = request.body(bytes).map_err(io::Error::other)?;

        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().build()?.block_on(async {
            let mut reply = self
                .connect(descriptor)
                .await?
                .send(request, patience)
                .await?;
            let body = String::from_utf8(reply.body(BODY_BYTES_MAX).await?);
            Ok(Response {
                status: reply.head.status.as_u16(),
                refusal: reply.header(crate::REFUSAL_HEADER).map(str::to_owned),
                socket: reply.header(crate::SOCKET_HEADER).map(PathBuf::from),
                body: body.map_err(|_| RequestError::Malformed("body is not text".to_owned()))?,
            })
        })
    }

    /// Connects with blocking calls. Those wait while the queue of a Unix socket is full, where Tokio's would fail.
    async fn connect(
        &self,
        descriptor: Option<BorrowedFd<'_>>,
    ) -> Result<Connection, RequestError> {
        let failed = |source| RequestError::Connect {
            endpoint: self.to_string(),
            source,
        };
        let connection = match self {
            Self::Unix(path) => {
                let stream = UnixStream::connect(path).map_err(failed)?;
                stream.set_nonblocking(true)?;
                let descriptor = descriptor.map(|fd| fd.try_clone_to_owned()).transpose()?;
                Connection::new(descriptor::pass(stream.try_into()?, descriptor)).await
            }
            Self::Tcp(address) => {
                let stream = connect_tcp(address).map_err(failed)?;
                stream.set_nonblocking(true)?;
                Connection::new(tokio::net::TcpStream::from_std(stream)?).await
            }
        };
        Ok(connection?)
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "{}", path.display()),
            Self::Tcp(address) => f.write_str(address),
        }
    }
}

fn connect_tcp(address: &str) -> io::Result<TcpStream> {
    let mut last = io::Error::other("no address found");
    for candidate in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&candidate, CONNECT_TIMEOUT) {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    /// Asks a server that sends `text` and then closes the connection, or with `None` stays silent.
    fn ask(text: Option<&'static str>) -> Result<Response, RequestError> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = Endpoint::Tcp(listener.local_addr().unwrap().to_string());
        let Some(text) = text else {
            return endpoint.probe("/", Duration::from_millis(10));
        };

        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
            stream.write_all(text.as_bytes()).unwrap();
        });
        endpoint.request("GET", "/", None, None)
    }

    #[test]
    fn a_refusal_arrives_with_its_code_and_text() {
        let text =
            "HTTP/1.1 404 Not Found\r\nWeft-Refusal: disabled\r\nContent-Length: 3\r\n\r\nabc";
        let expected = Response {
            status: 404,
            refusal: Some("disabled".into()),
            socket: None,
            body: "abc".into(),
        };
        assert_eq!(ask(Some(text)).unwrap(), expected);
    }

    /// The command line repeats a request after the first, as at a handover, but not after the others.
    #[test]
    fn no_response_is_told_from_a_late_or_damaged_one() {
        let kind = |text| match ask(text).unwrap_err() {
            RequestError::Io(error) => Some(error.kind()),
            RequestError::Malformed(_) => None,
            error @ RequestError::Connect { .. } => panic!("{error}"),
        };
        assert_eq!(kind(Some("")), Some(io::ErrorKind::UnexpectedEof));
        assert_eq!(kind(None), Some(io::ErrorKind::TimedOut));
        assert_eq!(kind(Some("SSH-2.0\r\n")), None);
        assert_eq!(
            kind(Some("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc")),
            None
        );
    }
}
