//! Access control for the proxy's TCP ports.
//!
//! Unless flags configure TLS, the ports copy Docker Engine's TLS settings. They are closed while those settings are
//! unknown or verify no client, because any client that reaches the Engine through them is root on this host.

mod engine_tls;
mod tls;

use std::os::fd::OwnedFd;
use std::time::Duration;

use anyhow::Context;
use docker::options::{ProxyTls, TlsOptions};
use platform::task;
use report::health::{Condition, Kind};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use docker_engine::activation::EngineSocket;
pub use engine_tls::local_engine_tls;

/// The interval between attempts to inspect Docker Engine.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The interval between checks whether Docker Engine has exited. It is far shorter than a restart of the Engine.
const EXIT_CHECK_PERIOD: Duration = Duration::from_millis(100);

/// The access policy of a TCP port.
#[derive(Clone)]
pub(crate) enum Access {
    /// Nothing is served, for this reason.
    Closed(String),
    /// Any client is served, without TLS.
    Plain,
    Tls {
        acceptor: TlsAcceptor,
        verifies_clients: bool,
    },
}

/// Keeps the access policy equal to that of Docker Engine.
pub(crate) struct AccessTracker {
    current: watch::Sender<Access>,
    /// The Engine's Unix socket; `None` if it is reached by TCP.
    socket: Option<EngineSocket>,
    /// Where the policy comes from.
    mode: ProxyTls,
    /// A pidfd of the Engine process that the policy was copied from.
    engine: Option<OwnedFd>,
}

/// The proxy's TCP ports and who may use them, for `status`.
#[derive(Clone)]
pub struct TcpPorts {
    pub(crate) addresses: Vec<String>,
    pub(crate) access: watch::Receiver<Access>,
}

impl Access {
    fn of(options: Option<&TlsOptions>) -> anyhow::Result<Self> {
        let Some(options) = options else {
            return Ok(Self::Plain);
        };
        Ok(Self::Tls {
            acceptor: tls::acceptor(options)?,
            verifies_clients: options.authority.is_some(),
        })
    }

    pub(crate) const fn is_open(&self) -> bool {
        !matches!(self, Self::Closed(_))
    }
}

impl AccessTracker {
    /// Determines the initial policy. Fails only if files that the user named cannot be used.
    pub(crate) async fn new(tls: &ProxyTls, socket: Option<EngineSocket>) -> anyhow::Result<Self> {
        let (access, engine) = match tls {
            ProxyTls::Off => (Access::Plain, None),
            ProxyTls::On(options) => (Access::of(Some(options))?, None),
            ProxyTls::LikeVerifyingEngine | ProxyTls::LikeEngine => {
                inspect(socket.clone(), tls).await
            }
        };
        let current = watch::Sender::new(access);
        Ok(Self {
            mode: tls.clone(),
            current,
            socket,
            engine,
        })
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Access> {
        self.current.subscribe()
    }

    /// Updates the policy for as long as the proxy runs. Docker Engine changes its use of TLS only when it restarts.
    pub(crate) async fn run(mut self) -> Result<(), !> {
        if matches!(self.mode, ProxyTls::Off | ProxyTls::On(_)) {
            return std::future::pending().await;
        }
        loop {
            if let Some(process) = self.engine.take() {
                while !has_ended(&process) {
                    tokio::time::sleep(EXIT_CHECK_PERIOD).await;
                }
                self.current
                    .send_replace(Access::Closed("Docker Engine has exited".to_owned()));
            }

            tokio::time::sleep(RETRY_PAUSE).await;
            let (access, engine) = inspect(self.socket.clone(), &self.mode).await;
            self.engine = engine;
            // Each update closes the connections of clients, so an unchanged `Plain` is not sent again.
            if !matches!(
                (&*self.current.borrow(), &access),
                (Access::Plain, Access::Plain)
            ) {
                self.current.send_replace(access);
            }
        }
    }
}

fn has_ended(process: &OwnedFd) -> bool {
    poll(
        &mut [PollFd::new(process, PollFlags::IN)],
        Some(&Timespec::default()),
    ) == Ok(1)
}

/// Returns the access policy that matches Docker Engine's TLS settings, and a pidfd of the Engine's process.
async fn inspect(socket: Option<EngineSocket>, mode: &ProxyTls) -> (Access, Option<OwnedFd>) {
    let inspected = async {
        let engine = engine_tls::inspect(socket).await?;
        let verifies_clients = engine
            .tls
            .as_ref()
            .is_some_and(|tls| tls.authority.is_some());
        if !verifies_clients && *mode == ProxyTls::LikeVerifyingEngine {
            let reason = "Docker Engine asks for no client certificates".to_owned();
            return Ok((Access::Closed(reason), engine.process));
        }

        let access = task::run_blocking(move || Access::of(engine.tls.as_ref())).await;
        anyhow::Ok((
            access.context("using Docker Engine's certificates")?,
            engine.process,
        ))
    };
    inspected
        .await
        .unwrap_or_else(|error| (Access::Closed(format!("{error:#}")), None))
}

impl TcpPorts {
    /// Returns a health condition for `status`, unless clients are verified.
    pub fn condition(&self) -> Option<Condition> {
        let ports = self.addresses.join(", ");
        let exposed = |lack| {
            let what = format!(
                "the Docker proxy at {ports} {lack}: anyone who can connect to it has root access to this host"
            );
            Some(Condition::new(Kind::ProxyUnauthenticated, what))
        };
        match &*self.access.borrow() {
            Access::Closed(reason) => {
                let what = format!(
                    "the Docker proxy refuses requests at {ports}, because it cannot verify clients: {reason}"
                );
                Some(Condition::new(Kind::ProxyPortClosed, what))
            }
            Access::Plain => exposed("has no TLS"),
            Access::Tls {
                verifies_clients: false,
                ..
            } => exposed("does not verify client certificates"),
            Access::Tls {
                verifies_clients: true,
                ..
            } => None,
        }
    }
}
