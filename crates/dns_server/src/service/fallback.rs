//! Keeps each container ready for the daemon's end, after which Docker's resolver answers in it
//! (docs/internals/dns.md#without-a-daemon).
//!
//! One task does it for all containers, after a change and never during a container's start.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use linux::container::resolver::ResolverSockets;
use linux::container::resolver::fallback::{self, Withheld};
use linux::netns::run_in;
use names::Network;
use names::answer::Scope;
use platform::clock;
use platform::task::{self, Task, Tasks};
use tokio::sync::{Notify, mpsc, oneshot};

use super::containers::{ContainerId, ContainerView};
use super::feed::{ContainerCommand, Feed, Plan};

/// The shortest pause after a pass. The changes in that time are written together.
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// How much longer than a pass the pause after it is, so that steady changes keep no core busy.
const PAUSE_FACTOR: u32 = 4;
/// How long a stopping daemon spends on starting the fallbacks. A container's first query starts the rest.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Ends the task, after it has started all fallbacks.
#[derive(Debug, Clone)]
pub(super) struct Stopper(mpsc::Sender<()>);

impl Stopper {
    pub(super) async fn start_all(&self) {
        // It fails only if this has been called before.
        let _ = self.0.try_send(());
        if tokio::time::timeout(STOP_TIMEOUT, self.0.closed())
            .await
            .is_err()
        {
            tracing::debug!("not all containers have been handed to Docker's resolver");
        }
    }
}

/// What has been written into a container.
struct Written {
    /// A container that the server enters again has new sockets, and a new table.
    sockets: Weak<ResolverSockets>,
    /// `None` if there is no fallback.
    withheld: Option<Arc<Withheld>>,
}

struct Fallbacks {
    feed: Arc<Feed>,
    written: HashMap<ContainerId, Written>,
}

/// Starts the task, which makes a pass whenever `outdated` is notified.
pub(super) fn start(feed: &Arc<Feed>, outdated: &Arc<Notify>, tasks: &Tasks) -> (Stopper, Task) {
    let (stopper, stop) = mpsc::channel(1);
    let fallbacks = Fallbacks {
        feed: Arc::clone(feed),
        written: HashMap::new(),
    };
    let work = fallbacks.run(Arc::clone(outdated), stop);
    (Stopper(stopper), tasks.spawn("dns fallbacks", work))
}

impl Fallbacks {
    async fn run(mut self, outdated: Arc<Notify>, mut stop: mpsc::Receiver<()>) {
        let mut pause = PAUSE_MIN;
        loop {
            let next_change = async {
                tokio::time::sleep(pause).await;
                outdated.notified().await;
            };
            tokio::select! {
                () = next_change => {}
                _ = stop.recv() => break,
            }

            let began = clock::now();
            if self.pass().await.is_none() {
                outdated.notify_one();
            }
            pause = PAUSE_MIN.max((clock::now() - began) * PAUSE_FACTOR);
        }

        self.pass().await;
        let (plans, _) = self.ask(ContainerCommand::Plans).await.unwrap_or_default();
        for plan in plans {
            if let Err(error) = inside(&plan.sockets, fallback::start).await {
                tracing::debug!(%error, "cannot hand a container to Docker's resolver");
            }
        }
    }

    /// Writes what has changed. Returns `None` if names are missing: the previous daemon's lists are better then.
    async fn pass(&mut self) -> Option<()> {
        let (plans, is_complete) = self.ask(ContainerCommand::Plans).await?;
        if !is_complete && !plans.is_empty() {
            return None;
        }
        let mut before = std::mem::take(&mut self.written);
        let mut lists =
            HashMap::<(Vec<Network>, Option<Vec<String>>), Option<Arc<Withheld>>>::new();

        for Plan { id, sockets, view } in plans {
            let previous = before
                .remove(&id)
                .filter(|written| written.sockets.ptr_eq(&sockets));
            let ContainerView {
                scope: Scope::Networks { networks, .. },
                search_domains,
                ..
            } = view
            else {
                self.written.extend(previous.map(|written| (id, written)));
                continue;
            };

            let client = (networks, search_domains);
            if !lists.contains_key(&client) {
                let (networks, domains) = client.clone();
                let names = self
                    .ask(|reply| ContainerCommand::Withheld(networks, domains, reply))
                    .await?;
                lists.insert(
                    client.clone(),
                    names.map(|names| Arc::new(Withheld::new(names))),
                );
            }

            let withheld = lists[&client].clone();
            match write(&sockets, withheld.clone(), previous).await {
                Ok(()) => drop(self.written.insert(id, Written { sockets, withheld })),
                // The container has stopped.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    tracing::warn!(%error, "a container will resolve no names while the daemon is stopped")
                }
            }
        }
        Some(())
    }

    async fn ask<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<T>) -> ContainerCommand,
    ) -> Option<T> {
        let (reply, response) = oneshot::channel();
        self.feed.send_about_container(command(reply));
        response.await.ok()
    }
}

async fn write(
    sockets: &Weak<ResolverSockets>,
    withheld: Option<Arc<Withheld>>,
    previous: Option<Written>,
) -> io::Result<()> {
    if previous
        .as_ref()
        .is_some_and(|written| written.withheld == withheld)
    {
        return Ok(());
    }
    let Some(withheld) = withheld else {
        tracing::warn!(
            "a container's networks have too many names on other hosts, so it will resolve no names while the daemon is stopped"
        );
        return inside(sockets, fallback::cancel).await;
    };

    let previous = previous.and_then(|written| written.withheld);
    let prepare = move || {
        // An outdated list could let a query reach a stranger.
        fallback::prepare(&withheld, previous.as_deref()).inspect_err(|_| drop(fallback::cancel()))
    };
    inside(sockets, prepare).await
}

/// Does blocking work in the namespace of a container, unless the server has left it.
async fn inside(
    sockets: &Weak<ResolverSockets>,
    work: impl FnOnce() -> io::Result<()> + Send + 'static,
) -> io::Result<()> {
    let netns = sockets.upgrade().ok_or(io::ErrorKind::NotFound)?.netns()?;
    task::run_blocking(move || run_in(&netns, work).map_err(io::Error::other)?).await
}
