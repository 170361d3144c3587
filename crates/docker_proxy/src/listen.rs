//! The proxy's listeners: Unix sockets with the permissions of Docker Engine's socket, and TCP ports if configured.

use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use docker::options::ProxyOptions;
use platform::http::listen::{self, Listener};
use platform::task::pass_panic_on;
use rustix::net::sockopt::set_socket_keepalive;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::Error as TlsError;

use crate::access::{Access, AccessTracker, RETRY_PAUSE, TcpPorts};
use crate::changes::Changes;
use crate::exchange::Connection;
use docker_engine::activation::EngineSocket;
use docker_engine::client::Halves;

/// The connection limit of one listener. Streams of logs and events may last for days.
const CONNECTIONS_MAX: usize = 4096;
/// The timeout of a TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// How long a TLS handshake may take while other clients wait to begin theirs.
const CROWDED_HANDSHAKE_MAX: Duration = Duration::from_secs(1);
/// The backoff after a failed accept, as when there are no file descriptors left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The mode of a socket that only root may use.
const OWN_MODE: u32 = 0o600;

/// The TLS handshakes that run at once. Each buffers up to 64 KiB for a client that is not authenticated yet.
static HANDSHAKES: Semaphore = Semaphore::const_new(256);

/// The proxy's listening sockets, bound but not serving yet.
pub(crate) struct Sockets {
    /// The listeners; each TCP listener with its access policy.
    pub(crate) listeners: Vec<(Listener, Option<watch::Receiver<Access>>)>,
    addresses: Vec<String>,
    /// The paths of the Unix sockets.
    pub(crate) files: Vec<PathBuf>,
    /// Keeps the access policy of the TCP listeners up to date; `None` if there are none.
    pub(crate) access: Option<AccessTracker>,
}

impl Sockets {
    /// Binds the configured addresses. `engine` is Docker Engine's socket, unless Weft reaches it by TCP.
    pub(crate) async fn bind(
        options: &ProxyOptions,
        engine: Option<&EngineSocket>,
    ) -> anyhow::Result<Self> {
        let mut sockets = Self {
            listeners: Vec::new(),
            addresses: Vec::new(),
            files: Vec::new(),
            access: None,
        };
        if options.has_tcp_port() {
            let access = AccessTracker::new(&options.tls, engine.cloned()).await;
            sockets.access = Some(access.context("Could not start proxy")?);
        }

        for address in &options.listen {
            let listener = bind(address)
                .await
                .with_context(|| format!("Could not start proxy: unable to listen on {address}"))?;
            let (shown, access) = match &listener {
                Listener::Unix(..) => {
                    sockets.files.push(address.into());
                    (format!("unix://{address}"), None)
                }
                Listener::Tcp(listener) => {
                    let address = listener.local_addr().context("a bound socket")?;
                    let access = sockets
                        .access
                        .as_ref()
                        .context("a TCP port without access rules")?;
                    (format!("tcp://{address}"), Some(access.subscribe()))
                }
            };
            tracing::info!("proxy listening on {shown}");
            sockets.addresses.push(shown);
            sockets.listeners.push((listener, access));
        }

        // Clients use the first address, and sorting puts TCP first.
        sockets.addresses.sort();
        Ok(sockets)
    }

    pub(crate) fn tcp_ports(&self) -> Option<TcpPorts> {
        let addresses = self
            .addresses
            .iter()
            .filter(|address| address.starts_with("tcp://"));
        Some(TcpPorts {
            addresses: addresses.cloned().collect(),
            access: self.access.as_ref()?.subscribe(),
        })
    }

    /// Returns the listen addresses as URLs, TCP first.
    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses
    }
}

async fn bind(address: &str) -> io::Result<Listener> {
    if let Some(directory) = Path::new(address)
        .parent()
        .filter(|directory| address.starts_with('/') && !directory.exists())
    {
        let mut builder = std::fs::DirBuilder::new();
        builder.recursive(true).mode(0o755).create(directory)?;
        // The umask must not keep Docker's other users from the socket.
        std::fs::set_permissions(directory, std::fs::Permissions::from_mode(0o755))?;
    }
    listen::bind(address, None).await
}

/// Gives a socket the owner and mode of Docker Engine's socket, so that exactly the same users can connect.
pub(crate) fn copy_permissions(socket: &Path, engine: Option<&Path>) -> io::Result<()> {
    let engine = engine.and_then(|engine| std::fs::metadata(engine).ok());
    let (uid, gid, mode) = match engine {
        Some(engine) => (engine.uid(), engine.gid(), engine.mode() & 0o777),
        None => (0, 0, OWN_MODE),
    };

    let current = std::fs::metadata(socket)?;
    if (current.uid(), current.gid()) != (uid, gid) {
        // Restrict the mode first, so that the new group never has the old group's permissions.
        std::fs::set_permissions(socket, std::fs::Permissions::from_mode(OWN_MODE))?;
        chown(socket, Some(uid), Some(gid))?;
    }
    std::fs::set_permissions(socket, std::fs::Permissions::from_mode(mode))
}

/// Serves a listener. At the connection limit, new clients wait in the kernel's accept queue.
pub(crate) async fn serve(
    changes: Arc<Changes>,
    listener: Listener,
    access: Option<watch::Receiver<Access>>,
) -> Result<(), !> {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = accept(&listener), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok(halves) => {
                    connections.spawn(serve_client(Arc::clone(&changes), halves, access.clone()));
                }
                Err(error) => {
                    tracing::debug!(%error, "connection of a Docker client not accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(ended) = connections.join_next(), if !connections.is_empty() => {
                pass_panic_on(ended);
            }
        }
    }
}

/// Serves one connection. `access` is the access policy of a TCP listener, and `None` for a Unix socket.
async fn serve_client(
    changes: Arc<Changes>,
    halves: Halves,
    access: Option<watch::Receiver<Access>>,
) {
    let Some(mut access) = access else {
        return serve_admitted(changes, halves).await;
    };

    // The Engine may have started since it was last inspected.
    let opened = tokio::time::timeout(2 * RETRY_PAUSE, access.wait_for(Access::is_open)).await;
    let tls = match opened.ok().and_then(Result::ok).as_deref() {
        None | Some(Access::Closed(_)) => return,
        Some(Access::Plain) => None,
        Some(Access::Tls { acceptor, .. }) => Some(acceptor.clone()),
    };

    let serving = async {
        if let Some(halves) = wrap_in_tls(halves, tls).await {
            serve_admitted(changes, halves).await;
        }
    };
    // A restarted Engine may have stricter TLS settings, so a connection ends when the policy changes.
    tokio::select! {
        () = serving => {}
        _ = access.changed() => {}
    }
}

/// Serves an admitted client. The state is boxed, so that clients which are not admitted yet cost little.
async fn serve_admitted(changes: Arc<Changes>, halves: Halves) {
    Box::pin(Connection::new(changes, halves).run()).await;
}

async fn accept(listener: &Listener) -> io::Result<Halves> {
    match listener {
        Listener::Unix(listener, _) => {
            let (reader, writer) = listener.accept().await?.0.into_split();
            Ok((Box::new(reader), Box::new(writer)))
        }
        Listener::Tcp(listener) => {
            let (stream, _) = listener.accept().await?;
            // Without these options a dead client is merely kept longer, and a response is slightly delayed.
            let _ = set_socket_keepalive(&stream, true);
            let _ = stream.set_nodelay(true);
            let (reader, writer) = stream.into_split();
            Ok((Box::new(reader), Box::new(writer)))
        }
    }
}

/// Wraps a connection in TLS, if `tls` is given. Returns `None` if the handshake fails or times out.
async fn wrap_in_tls(halves: Halves, tls: Option<TlsAcceptor>) -> Option<Halves> {
    let Some(tls) = tls else {
        return Some(halves);
    };
    let (reader, writer) = halves;
    let plain = tokio::io::join(reader, writer);
    let handshake = with_slot(&HANDSHAKES, || Box::pin(tls.accept(plain)));
    match handshake.await? {
        Ok(stream) => {
            let (reader, writer) = tokio::io::split(stream);
            Some((Box::new(reader), Box::new(writer)))
        }
        Err(error) => {
            let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
            match cause {
                Some(TlsError::InvalidCertificate(_)) => tracing::warn!(
                    %error,
                    "refused the certificate of a Docker client: it must be a valid X.509 version 3 certificate from the proxy's CA"
                ),
                Some(_) => tracing::info!(%error, "TLS handshake with a Docker client failed"),
                None => tracing::debug!(%error, "a Docker client left during the TLS handshake"),
            }
            None
        }
    }
}

/// Runs a handshake when it has one of the `slots`. Returns `None` at its timeout, which is shorter while no slot is
/// free, so that silent clients cannot keep the others out.
async fn with_slot<F: Future>(slots: &Semaphore, begin: impl FnOnce() -> F) -> Option<F::Output> {
    let _slot = slots.acquire().await.ok()?;
    let crowded = async {
        tokio::time::sleep(CROWDED_HANDSHAKE_MAX).await;
        while slots.available_permits() > 0 {
            tokio::time::sleep(CROWDED_HANDSHAKE_MAX).await;
        }
    };
    tokio::select! {
        biased;
        finished = tokio::time::timeout(HANDSHAKE_MAX, begin()) => finished.ok(),
        () = crowded => None,
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use platform::clock;

    use super::*;

    #[tokio::test]
    async fn an_idle_client_loses_its_slot_to_a_waiting_one() {
        let slots = Semaphore::new(1);
        let start = clock::now();
        let (silent, waited) = tokio::join!(
            with_slot(&slots, pending::<()>),
            with_slot(&slots, || ready(clock::now() - start))
        );
        assert_eq!(silent, None);
        let waited = waited.expect("it had its turn");
        assert!(
            (CROWDED_HANDSHAKE_MAX..HANDSHAKE_MAX).contains(&waited),
            "{waited:?}"
        );
    }
}
