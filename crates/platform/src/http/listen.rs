//! The listeners of the HTTP API, and their limits on connections, time and bytes.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::serve::ListenerExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use linux::socket::inherited;
use linux::socket::socket_owner::Connection;
use rustix::fs::{Mode, fchmod};
use rustix::net::sockopt::set_tcp_user_timeout;
use socket2::{Domain, SockAddr, SockRef, Socket, Type};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::caller::Caller;
use super::commands::Commands;
use super::descriptor::{self, Passed};
use super::write_timeout::{Timeouts, WriteTimeout};
use crate::admin_group::AdminGroup;
use crate::task::{self, Task, Tasks, pass_panic_on};

/// How many connections may wait to be accepted.
const TCP_BACKLOG: u32 = 1024;
/// The most connections per listener. It is high because address requests may wait for long, and the request that
/// unblocks them must still be accepted.
const CONNECTIONS_MAX: usize = 1024;
/// The timeout for reading the head of the next request, including idle time.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a request head, in bytes. A template in the URL fits.
const HEADER_BYTES_MAX: usize = 64 << 10;
/// The maximum size of a head without a permit of [`LARGE_HEADS`], in bytes. It is the smallest buffer that hyper allows.
const SMALL_HEADER_BYTES_MAX: usize = 8 << 10;
/// For how long, and up to how many bytes, the input is discarded before a connection is closed.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
const LINGER_BYTES_MAX: u64 = 2 << 20;
/// How long a client may read nothing of a response.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client may take to read a whole response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The listen backlog of a Unix socket.
const BACKLOG: i32 = 1024;

/// The TCP connections, on all listeners together, that may send heads of the full size.
static LARGE_HEADS: Semaphore = Semaphore::const_new(64);
/// The lookups of a client's user that run at once. Each occupies a thread.
static LOOKUPS: Semaphore = Semaphore::const_new(2);

/// A bound socket that does not serve yet.
#[derive(Debug)]
pub enum Listener {
    /// A TCP socket, on loopback or another address.
    Tcp(TcpListener),
    /// A Unix socket, whose file is removed when the listener is dropped.
    Unix(UnixListener, SocketFile),
}

/// The file of a Unix socket that this daemon listens on.
#[derive(Debug)]
pub struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        if inherited::is_ours_to_remove(&self.0) {
            // It may have been removed already.
            let _ = std::fs::remove_file(&self.0);
        }
    }
}

/// Binds `host:port`, or an absolute path for a Unix socket that only root and `group` may use.
pub async fn bind(address: &str, group: Option<&AdminGroup>) -> io::Result<Listener> {
    if address.starts_with('/') {
        return bind_unix(Path::new(address), group);
    }

    let address = address.trim_prefix("tcp://");
    let candidates: Vec<_> = address.to_socket_addrs()?.collect();
    if let Some(socket) = candidates
        .iter()
        .find_map(|candidate| inherited::take_tcp(*candidate))
    {
        socket.set_nonblocking(true)?;
        return Ok(Listener::Tcp(TcpListener::from_std(socket.into())?));
    }

    let bound = match candidates[..] {
        [SocketAddr::V6(address)] if address.ip().is_unspecified() => {
            bind_both_families(address.port()).await
        }
        _ => TcpListener::bind(candidates.as_slice()).await,
    };
    match bound {
        Err(error)
            if error.kind() == io::ErrorKind::AddrInUse && inherited::is_handover_pending() =>
        {
            Err(io::Error::other(
                "the port is in use; if this daemon uses it, a restart is required to change the address",
            ))
        }
        bound => bound.map(Listener::Tcp),
    }
}

/// Listens on all addresses of IPv4 and, if the kernel has it, of IPv6.
async fn bind_both_families(port: u16) -> io::Result<TcpListener> {
    let Ok(socket) = TcpSocket::new_v6() else {
        return TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await;
    };

    SockRef::from(&socket).set_only_v6(false)?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv6Addr::UNSPECIFIED, port).into())?;
    socket.listen(TCP_BACKLOG)
}

fn bind_unix(path: &Path, group: Option<&AdminGroup>) -> io::Result<Listener> {
    if let Some(socket) = inherited::take_unix(path) {
        socket.set_nonblocking(true)?;
        let listener = UnixListener::from_std(OwnedFd::from(socket).into())?;
        return Ok(Listener::Unix(listener, SocketFile(path.to_owned())));
    }

    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        return Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            "another daemon is listening there",
        ));
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    let listener = listen_in_private(path)?;
    let file = SocketFile(path.to_owned());
    if let Some(group) = group {
        chown(path, None, Some(group.id()))?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660))?;
    }
    Ok(Listener::Unix(listener, file))
}

/// Binds a Unix socket whose file has mode 0600 from the start: the kernel gives the file the mode of the socket.
fn listen_in_private(path: &Path) -> io::Result<UnixListener> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    fchmod(&socket, Mode::RUSR | Mode::WUSR)?;
    socket.bind(&SockAddr::unix(path)?)?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    UnixListener::from_std(OwnedFd::from(socket).into())
}

/// Serves until the task is dropped, which ends all connections. With `commands`, a handover waits for each connection to end.
pub fn serve(
    tasks: &Tasks,
    name: &'static str,
    listener: Listener,
    router: Router,
    commands: Option<Arc<Commands>>,
) -> Task {
    let router = router.layer(middleware::from_fn(check_head));
    tasks.keep(name, async move {
        match listener {
            Listener::Tcp(listener) => {
                let loopback = listener
                    .local_addr()
                    .is_ok_and(|address| address.ip().is_loopback());
                let stall_max_ms = u32::try_from(STALL_TIMEOUT.as_millis()).expect("some seconds");
                let listener = listener.tap_io(move |stream| {
                    // This also expires data that the kernel still queues after the socket is closed. If it fails, that
                    // data is only kept longer.
                    let _ = set_tcp_user_timeout(stream, stall_max_ms);
                });

                let identify = |stream: TcpStream| {
                    let connection = Connection::of(&stream);
                    let caller = task::run_blocking(move || match connection {
                        Ok(connection) => Caller::of(&connection),
                        // The connection is already closed.
                        Err(_) => Caller::Visitor,
                    });
                    async {
                        let _permit = LOOKUPS.acquire().await;
                        Some((stream, caller.await, Passed::default()))
                    }
                };
                run(
                    listener,
                    super::origin::guarded(router, loopback),
                    identify,
                    commands,
                )
                .await
            }
            Listener::Unix(listener, _file) => {
                let identify = async |stream: UnixStream| {
                    let received =
                        tokio::time::timeout(HEADER_TIMEOUT, descriptor::receive(stream));
                    let (stream, passed) = received.await.ok()?.ok()?;
                    Some((stream, Caller::Controller, passed))
                };
                run(listener, router, identify, commands).await
            }
        }
    })
}

/// Refuses a request head that is too large. hyper lets the last read exceed its limit.
async fn check_head(request: Request, next: Next) -> Response {
    let uri = request.uri().to_string().len();
    let first_line = request.method().as_str().len() + uri + "  HTTP/1.1\r\n".len();
    let headers = request.headers().iter();
    let lengths = headers.map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len());
    if first_line + lengths.sum::<usize>() + "\r\n".len() > HEADER_BYTES_MAX {
        return StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE.into_response();
    }
    next.run(request).await
}

/// Accepts connections up to the limit. Further ones wait in the listen backlog.
async fn run<L, F, S>(
    mut listener: L,
    router: Router,
    identify: impl Fn(L::Io) -> F,
    commands: Option<Arc<Commands>>,
) -> Result<(), !>
where
    L: axum::serve::Listener,
    F: Future<Output = Option<(S, Caller, Passed)>> + Send + 'static,
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut connections = JoinSet::new();
    loop {
        let accept = async {
            let Some(commands) = &commands else {
                return (listener.accept().await.0, None);
            };
            let (stream, running) = commands.accept(&mut listener).await;
            (stream, Some(running))
        };
        tokio::select! {
            (stream, running) = accept, if connections.len() < CONNECTIONS_MAX => {
                let client = identify(stream);
                let router = router.clone();
                connections.spawn(async move {
                    let _running = running;
                    if let Some((stream, caller, passed)) = client.await {
                        let timeouts = Timeouts { stall: STALL_TIMEOUT, whole: RESPONSE_TIMEOUT };
                        answer(WriteTimeout::new(stream, timeouts), caller, passed, router).await;
                    }
                });
            }
            Some(ended) = connections.join_next(), if !connections.is_empty() => {
                pass_panic_on(ended);
            }
        }
    }
}

/// Answers the requests of one connection.
async fn answer(
    mut stream: WriteTimeout<impl AsyncRead + AsyncWrite + Unpin + Send + 'static>,
    caller: Caller,
    passed: Passed,
    router: Router,
) {
    let is_limited = !matches!(caller, Caller::Controller);
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(caller.clone());
        request.extensions_mut().insert(passed.clone());
        router.call(request)
    });

    let large_head_permit = is_limited.then(|| LARGE_HEADS.try_acquire());
    let buffer_bytes = match large_head_permit {
        None | Some(Ok(_)) => HEADER_BYTES_MAX,
        Some(Err(_)) => SMALL_HEADER_BYTES_MAX,
    };

    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(buffer_bytes)
        .serve_connection(TokioIo::new(&mut stream), service)
        .await;
    drop(large_head_permit);

    match served {
        Ok(()) => linger(stream).await,
        Err(error) => tracing::debug!(%error, "HTTP connection ended early"),
    }
}

/// Discards what the client still sends. Closing at once would reset the connection of a client whose body was not read,
/// and it might never see the response.
async fn linger(stream: impl AsyncRead + Unpin) {
    let mut rest = stream.take(LINGER_BYTES_MAX);
    let mut sink = tokio::io::sink();
    // The connection is closed whatever the outcome.
    let _ = tokio::time::timeout(LINGER_TIMEOUT, tokio::io::copy(&mut rest, &mut sink)).await;
}

#[cfg(test)]
mod tests {
    use std::mem::MaybeUninit;

    use axum::routing::get;
    use lab::scratch::Scratch;
    use rustix::fs::inotify;
    use rustix::io::Errno;
    use rustix::process::umask;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpStream;

    use super::super::response_budget::budgeted;
    use super::*;

    /// The file is private even with a umask of 0. Its mode never changes, so no other user can connect in between.
    #[tokio::test]
    async fn the_socket_file_is_private_from_its_creation() {
        let directory = Scratch::new("private-socket");
        let path = directory.path().join("socket");
        let watch = inotify::init(inotify::CreateFlags::NONBLOCK).expect("a watch");
        let changes = inotify::WatchFlags::CREATE | inotify::WatchFlags::ATTRIB;
        inotify::add_watch(&watch, directory.path(), changes).expect("the directory is there");
        let before = umask(Mode::empty());
        let listener = bind(path.to_str().expect("text"), None).await;
        umask(before);
        let listener = listener.expect("bind");
        let mode = std::fs::metadata(&path)
            .expect("bound")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
        let mut room = [MaybeUninit::uninit(); 1024];
        let mut events = inotify::Reader::new(&watch, &mut room);
        let created = events.next().expect("an event").events();
        assert_eq!(created, inotify::ReadFlags::CREATE);
        assert_eq!(events.next().err(), Some(Errno::AGAIN), "it was changed");
        let client = UnixStream::connect(&path).await;
        client.expect("it listens");
        drop(listener);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn a_response_that_is_never_read_times_out() {
        let timeouts = Timeouts {
            stall: Duration::from_millis(50),
            whole: RESPONSE_TIMEOUT,
        };
        assert_gives_up_its_room(timeouts, RESPONSE_TIMEOUT).await;
    }

    #[tokio::test]
    async fn a_response_that_is_read_too_slowly_times_out() {
        let timeouts = Timeouts {
            stall: STALL_TIMEOUT,
            whole: Duration::from_millis(50),
        };
        assert_gives_up_its_room(timeouts, Duration::from_millis(1)).await;
    }

    /// The first client reads one byte of its response after each pause. The budget allows one response at a time.
    async fn assert_gives_up_its_room(timeouts: Timeouts, pause: Duration) {
        let rooms = Arc::new(Semaphore::new(1));
        let text = async move || {
            let room = Arc::clone(&rooms).acquire_owned().await;
            budgeted(vec![b'x'; 1 << 20], room)
        };
        let router = Router::new().route("/", get(text));
        let ask = async |timeouts| {
            let (mut client, server) = tokio::io::duplex(1024);
            let request =
                client.write_all(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
            request.await.expect("there is room for it");
            let server = WriteTimeout::new(server, timeouts);
            (
                client,
                answer(
                    server,
                    Caller::Controller,
                    Passed::default(),
                    router.clone(),
                ),
            )
        };
        let (mut first, first_served) = ask(timeouts).await;
        let usual = Timeouts {
            stall: STALL_TIMEOUT,
            whole: RESPONSE_TIMEOUT,
        };
        let (mut second, second_served) = ask(usual).await;
        let slowly = async {
            while first.read_u8().await.is_ok() {
                tokio::time::sleep(pause).await;
            }
            std::future::pending::<()>().await;
        };
        let mut text = Vec::new();
        let reads = second.read_to_end(&mut text);
        let all = async { tokio::join!(first_served, second_served, reads).2 };
        tokio::select! {
            read = tokio::time::timeout(STALL_TIMEOUT, all) => {
                let read = read.expect("there is room for the second");
                read.expect("an answer");
            }
            () = slowly => {}
        }
        assert!(text.len() > 1 << 20);
    }

    async fn broken() {
        panic!("no such list");
    }

    #[tokio::test]
    async fn a_panic_in_a_handler_is_fatal_and_names_the_server() {
        let tasks = Tasks::default();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let address = listener.local_addr().expect("bound");
        let router = Router::new().route("/", get(broken));
        let _server = serve(&tasks, "HTTP status", Listener::Tcp(listener), router, None);
        let mut client = TcpStream::connect(address).await.expect("connect");
        let request = format!("GET / HTTP/1.1\r\nHost: {address}\r\n\r\n");
        client.write_all(request.as_bytes()).await.expect("write");
        let end = tasks.first_end().await;
        assert_eq!(end.to_string(), "HTTP status panicked: no such list");
    }
}
