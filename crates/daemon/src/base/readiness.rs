//! Waits for input on a netlink socket that other code reads.

use std::io;
use std::os::fd::OwnedFd;

use tokio::io::Interest;
use tokio::net::UnixDatagram;

/// A copy of a non-blocking socket's descriptor. Tokio's general wrapper needs `unsafe`, so a `UnixDatagram` does the polling.
pub(crate) struct Readiness(UnixDatagram);

impl Readiness {
    pub(crate) fn of(socket: OwnedFd) -> io::Result<Self> {
        UnixDatagram::from_std(socket.into()).map(Self)
    }

    /// Waits until input arrives. Read all of it before the next call, which waits for more.
    pub(crate) async fn wait(&self) -> io::Result<()> {
        self.0.readable().await?;
        // Reporting that the socket would block clears its readiness.
        let _ = self.0.try_io(Interest::READABLE, || {
            Err::<(), _>(io::ErrorKind::WouldBlock.into())
        });
        Ok(())
    }
}
