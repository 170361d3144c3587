//! Passes the connection of a new host to a waiting `weft invite`. The daemon never learns the invitation's secret.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;

use invitation::channel::MARKER;
use linux::socket::fd_message::FdMessage;
use socket2::{Domain, SockAddr, SockRef, Socket, Type};
use tokio::net::TcpStream;

/// The socket in the run directory on which `weft invite` listens.
pub const INVITE_SOCKET: &str = "weft.invite.sock";

/// A connection to `weft invite`.
pub(super) struct Inviter(UnixStream);

impl Inviter {
    /// Connects if `weft invite` is waiting. It does not block, even if that command is suspended.
    pub(super) fn find(socket_path: &Path) -> Option<Self> {
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None).ok()?;
        socket.set_nonblocking(true).ok()?;
        socket.connect(&SockAddr::unix(socket_path).ok()?).ok()?;
        Some(Self(socket.into()))
    }

    /// Returns whether a connection that begins with these bytes is meant for `weft invite`.
    pub(super) fn expects(start: &[u8]) -> bool {
        start.starts_with(MARKER)
    }

    /// Passes a connection from which nothing has been read to `weft invite`.
    pub(super) fn pass(self, stream: TcpStream) -> io::Result<()> {
        let stream = stream.into_std()?;
        // A link is reset when it is dropped, which would discard the inviter's last message.
        SockRef::from(&stream).set_linger(None)?;

        let mut message = FdMessage::default();
        message.push_fd(&stream);
        message.send(&self.0)
    }
}
