//! Service notifications (sd_notify) to the service manager or to Weft's own supervisor.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::sync::OnceLock;

/// The socket for all notifications.
static SOCKET: OnceLock<UnixDatagram> = OnceLock::new();

/// Returns the socket. Call it at the start too: a daemon that has used up its descriptors must still say that it is ready.
pub(crate) fn socket() -> io::Result<&'static UnixDatagram> {
    if let Some(socket) = SOCKET.get() {
        return Ok(socket);
    }
    let socket = UnixDatagram::unbound()?;
    Ok(SOCKET.get_or_init(|| socket))
}

/// Returns whether a notification socket is configured.
pub(crate) fn is_heard() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Sends a state notification (sd_notify(3)) and logs a failure.
pub(crate) fn notify(state: &str) {
    if let Err(error) = try_notify(state) {
        tracing::warn!(%error, "cannot notify the service manager");
    }
}

/// Sends a state notification and returns a failure to the caller.
pub(crate) fn try_notify(state: &str) -> io::Result<()> {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else {
        return Ok(());
    };

    let bytes = std::os::unix::ffi::OsStrExt::as_bytes(path.as_os_str());
    let address = match bytes.strip_prefix(b"@") {
        Some(name) => UnixAddress::from_abstract_name(name)?,
        None => UnixAddress::from_pathname(&path)?,
    };
    socket()?.send_to_addr(state.as_bytes(), &address).map(drop)
}
