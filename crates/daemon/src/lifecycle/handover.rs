//! Making way for another process, of a new program or with new settings, so that nothing ends but this one (docs/internals/upgrade.md).
//! This is the half of the daemon that runs; the successor's is `start::resume`.
//!
//! ```text
//!  this daemon                                                 the successor, whose standard output is the channel
//!  works           ── 1: terms, listeners, TAP, UDP sockets ─► prepares
//!  stands still,   ◄─────────────────────────────────────────
//!  but forwards    ── 2: the node, its links ────────────────► opens the state, resumes
//!  ends its threads ◄────────────────────────────────────────  up to here a failure leaves all as it was
//!  exits           ── 3: numbers and sessions, log, client ──► forwards
//! ```

mod reloadable;
mod settings;
mod successor;

use std::convert::Infallible;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use linux::inherited;
use linux::parcel::Parcel;
use mesh::Password;
use overlay::offer::Offer;
use plane::Plane;
use tokio::sync::RwLockWriteGuard;
use wire::PeerName;

use crate::base::notify;
use crate::base::store::{Lock, Store};
use crate::base::task;
use crate::cluster::driver::{Frozen, Handle};
use crate::http::Commands;
use crate::http::listen::{self, Listener};
use crate::lifecycle::supervise;
use successor::Successor;

pub(crate) use settings::{Opening, RestartOnlySettings, UNREADABLE};
pub(crate) use successor::is_successor;

/// Name of the socket in the run directory at which a handover is asked for: one line with the path of the program, or an
/// empty one for the same. The answer is [`DONE`], or why not. It is root's alone, as what it names runs as root.
const SOCKET_NAME: &str = "weft.handover.sock";
const DONE: &str = "done";
/// Longest request, bytes.
const REQUEST_BYTES_MAX: u64 = 4096;
/// How long a request may take to be said.
const REQUEST_MAX: Duration = Duration::from_secs(2);
/// How long a successor may prepare, and how long we stand still for it. Neighbours miss us after 2.5 s.
const PREPARING_MAX: Duration = Duration::from_secs(60);
const RESUMING_MAX: Duration = Duration::from_secs(10);
/// How often and how far apart a moment is looked for at which no keys are being renewed.
const TRIES: u32 = 40;
const PAUSE: Duration = Duration::from_millis(25);

/// All that a successor gets.
pub(crate) struct HandoverState<'d> {
    pub(crate) settings: RestartOnlySettings,
    pub(crate) name: PeerName,
    pub(crate) offer: Option<Offer>,
    pub(crate) password: Option<Password>,
    pub(crate) lock: &'d Lock,
    pub(crate) store: &'d Store,
    pub(crate) plane: &'d Plane,
    pub(crate) driver: Handle,
    pub(crate) commands: &'d Commands,
}

/// Where it is asked for.
pub(crate) struct HandoverListener(Listener);

/// Who has asked.
pub(crate) struct Client(UnixStream);

/// Asks the daemon of this run directory to make way for a program, or for itself with its settings read anew, and waits until
/// that is ready. The inner error is why it goes on as it was.
pub fn request(run_dir: &Path, program: Option<&Path>) -> io::Result<Result<(), String>> {
    let mut daemon = UnixStream::connect(run_dir.join(SOCKET_NAME))?;
    let program = program.unwrap_or_else(|| Path::new(""));
    daemon.write_all(format!("{}\n", program.display()).as_bytes())?;
    let mut answer = String::new();
    daemon.read_to_string(&mut answer)?;
    match answer.as_str() {
        "" => Err(io::ErrorKind::UnexpectedEof.into()),
        DONE => Ok(Ok(())),
        _ => Ok(Err(answer)),
    }
}

impl HandoverListener {
    pub(crate) async fn open(run_dir: &Path) -> anyhow::Result<Self> {
        let path = run_dir.join(SOCKET_NAME).to_string_lossy().into_owned();
        let bound = listen::bind(&path, None).await;
        bound
            .map(Self)
            .with_context(|| format!("listening at {path}"))
    }

    /// Serves one after the other, until this process ends by one that succeeds. Returns only if we cannot go on either.
    pub(crate) async fn serve(&self, state: &HandoverState<'_>) -> anyhow::Error {
        let Listener::Unix(listener, _) = &self.0 else {
            return anyhow!("the run directory is not an absolute path");
        };
        loop {
            let Ok(client) = listener
                .accept()
                .await
                .and_then(|(stream, _)| stream.into_std())
            else {
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            let (client, mut frozen) = (Client(client), None);
            let mut paused = None;
            let Err(error) = state.make_way(&client, &mut frozen, &mut paused).await;
            // The successor is gone by now.
            if let Some(Err(error)) = frozen.as_ref().map(|_| state.store.reopen()) {
                return error.into();
            }
            drop((frozen, paused));
            tracing::warn!("handover failed, so this daemon keeps running: {error:#}");
            client.answer(Err(error));
        }
    }
}

impl<'d> HandoverState<'d> {
    /// Leaves `frozen` and `paused` to the caller if it fails after the state was closed.
    async fn make_way(
        &self,
        client: &Client,
        frozen: &mut Option<Frozen>,
        paused: &mut Option<RwLockWriteGuard<'d, ()>>,
    ) -> anyhow::Result<Infallible> {
        let program = client.program().await?;
        ensure!(
            notify::is_heard() && std::env::args().nth(1).is_some_and(|verb| verb == "daemon"),
            "the daemon runs in the foreground, where it cannot be replaced without exiting: restart it instead"
        );
        tracing::info!(program = %program.display(), "handing over");
        let input = self
            .password
            .as_ref()
            .map(supervise::hand_over)
            .transpose()?;
        let mut successor = Successor::start(&program, input)?;
        let served = inherited::served().context("listing the daemon's sockets")?;
        let mut first = Parcel::default();
        self.settings
            .propose(self.name, self.offer, self.lock, &served, &mut first);
        self.plane.hand_over(&mut first);
        successor.exchange(&first, PREPARING_MAX).await?;

        *paused = Some(self.commands.pause().await);
        let frozen = frozen.insert(self.freeze().await?);
        self.store.close();
        let mut second = Parcel::default();
        second
            .record
            .part(Some(&frozen.record))
            .put(&frozen.links.len());
        for (link, stream, unsent) in &frozen.links {
            second.record.put(link).bytes(unsent);
            second.enclose(stream);
        }
        self.store.unsaved().hand_over(&mut second.record);
        successor.exchange(&second, RESUMING_MAX).await?;

        let notice = supervise::successor_notice(successor.id(), &program);
        notify::try_notify(&notice).context("reporting the new daemon to the supervisor")?;
        crate::base::log::write_counts();
        let (mut last, log) = (Parcel::default(), io::stderr());
        last.enclose(&log);
        last.enclose(&client.0);
        last.record.part(Some(&self.plane.give_way()));
        // Whatever would be dropped here is the successor's by now.
        std::process::exit(successor.send(&last).is_err().into())
    }

    async fn freeze(&self) -> anyhow::Result<Frozen> {
        for tries in 1..=TRIES {
            if let Some(frozen) = self.driver.freeze(tries == TRIES).await {
                return Ok(frozen);
            }
            tokio::time::sleep(PAUSE).await;
        }
        bail!("the daemon is stopping")
    }
}

impl Client {
    async fn program(&self) -> anyhow::Result<PathBuf> {
        let stream = self.0.try_clone()?;
        let line = task::aside(move || {
            stream.set_nonblocking(false)?;
            stream.set_read_timeout(Some(REQUEST_MAX))?;
            let mut line = String::new();
            BufReader::new(stream.take(REQUEST_BYTES_MAX))
                .read_line(&mut line)
                .map(|_| line)
        });
        match line.await?.strip_suffix('\n').context("empty request")? {
            "" => std::env::current_exe().ok().filter(|own| own.exists()).context(
                "the daemon's binary was replaced or removed: run 'weft upgrade', which starts the new binary and reloads the settings",
            ),
            path => Ok(path.into()),
        }
    }

    pub(crate) fn answer(mut self, outcome: anyhow::Result<()>) {
        let words = outcome.map_or_else(|error| format!("{error:#}"), |()| DONE.to_owned());
        // It may have gone away.
        let _ = self.0.write_all(words.as_bytes());
    }
}

impl From<OwnedFd> for Client {
    fn from(stream: OwnedFd) -> Self {
        Self(stream.into())
    }
}
