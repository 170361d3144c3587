//! Who lives on this host, as the host's looks at its links and the engine's events tell it, passed on to
//! all who keep something for a container. It runs whether addresses are allocated or not.

use std::collections::BTreeSet;
use std::convert::Infallible;

use host::{Liveness, LivenessEvent};
use ipam::ContainerEvent;
use node::{Container, Running};
use tokio::sync::{mpsc, watch};

use super::addresses::{AddressError, Allocator};
use super::worker::Workers;
use crate::base::task::{Task, Tasks, wait_to_be_stopped};
use crate::cluster::driver::{Handle, Stopped};
use crate::runtime::docker::client::{Docker, DockerError, Follower, Heard};

/// News that wait to be taken in.
const NEWS_MAX: usize = 256;
/// How long a start waits for the engine, which at boot may have a socket and wait for us. It says later what runs.
const ENGINE_PATIENCE: std::time::Duration = std::time::Duration::from_secs(1);

/// What is heard of beside the looks at the host.
enum News {
    Attached(String),
    Engine(String, ContainerEvent),
    /// What the engine runs, after its events could not be heard for a while.
    Running(BTreeSet<String>),
}

/// Tells of lives; cheap to clone.
#[derive(Clone)]
pub(super) struct LifeHandle {
    news: mpsc::Sender<News>,
}

impl LifeHandle {
    /// Somebody was attached.
    pub(super) async fn tell_attached(&self, ident: &str) {
        // Who hears it ends with the daemon.
        let _ = self.news.send(News::Attached(ident.to_owned())).await;
    }
}

/// Where the news arrive.
pub(super) struct LifeNews(mpsc::Receiver<News>);

/// Both ends of the news.
pub(super) fn news() -> (LifeHandle, LifeNews) {
    let (news, receiver) = mpsc::channel(NEWS_MAX);
    (LifeHandle { news }, LifeNews(receiver))
}

/// What following lives needs.
pub(super) struct Follow {
    pub(super) driver: Handle,
    pub(super) allocator: Allocator,
    pub(super) workers: Workers,
    /// Who has an interface, as of the last look.
    pub(super) looks: watch::Receiver<BTreeSet<String>>,
    pub(super) docker: Option<Docker>,
    pub(super) tasks: Tasks,
}

impl Follow {
    /// Gives back what is kept for those who ended while no daemon ran and are not `there`, then follows all lives for as long
    /// as the tasks returned live.
    pub(super) async fn start(
        mut self,
        there: &BTreeSet<String>,
        handle: LifeHandle,
        news: LifeNews,
    ) -> Vec<Task> {
        let mut life = Liveness::default();
        life.handle_look(self.looks.borrow_and_update().clone());
        // Those who were labelled only now are not in that look.
        there.iter().for_each(|ident| life.handle_attached(ident));
        if let Err(error) = self.prune(&life).await {
            tracing::warn!(%error, "cannot release the addresses of stopped containers");
        }
        let (tasks, docker) = (self.tasks.clone(), self.docker.clone());
        let mut kept = Vec::new();
        if let Some(docker) = docker {
            let watch = follow_engine(docker, handle);
            kept.push(tasks.keep("docker watch", watch));
        }
        kept.push(tasks.keep("life of containers", self.follow(life, news)));
        kept
    }

    /// Of those whose engine cannot be asked nothing is given back.
    async fn prune(&self, life: &Liveness) -> Result<(), AddressError> {
        let running = match &self.docker {
            Some(docker) => {
                let asked = tokio::time::timeout(ENGINE_PATIENCE, docker.running()).await;
                asked.unwrap_or_else(|_| Err(DockerError::Refused("not up yet".to_owned())))
            }
            None => Err(DockerError::Refused("not used".to_owned())),
        };
        if let Err(error) = &running {
            tracing::debug!(%error, "running containers not known");
        }
        let living = life.living(self.holders().await?, running.as_ref().ok());
        Ok(self.driver.ask(Running(living)).await?)
    }

    /// Those whose addresses are given back when they end.
    async fn holders(&self) -> Result<BTreeSet<String>, AddressError> {
        let holdings = self.allocator.holdings().await?.unwrap_or_default();
        let holders = holdings.into_iter().filter(|holding| holding.is_container);
        Ok(holders.map(|holding| holding.ident).collect())
    }

    async fn follow(mut self, mut life: Liveness, mut news: LifeNews) -> Result<(), Infallible> {
        loop {
            tokio::select! {
                looked = self.looks.changed() => {
                    if looked.is_err() {
                        return wait_to_be_stopped().await;
                    }
                    let mut plugged = self.looks.borrow_and_update().clone();
                    // Who is being served holds its namespace open, whatever became of its interface.
                    plugged.extend(self.workers.idents());
                    life.handle_look(plugged);
                }
                news = news.0.recv() => match news {
                    Some(News::Attached(ident)) => life.handle_attached(&ident),
                    Some(News::Engine(ident, event)) => {
                        life.handle_engine(&ident, event_of_life(event));
                    }
                    Some(News::Running(running)) => match self.holders().await {
                        Ok(holders) => life.handle_running(&running, &holders),
                        Err(error) => tracing::debug!(%error, "holders of addresses not known"),
                    },
                    None => return wait_to_be_stopped().await,
                },
            }
            while let Some((ident, event)) = life.poll_event() {
                if self.pass_on(ident, event).await.is_err() {
                    return wait_to_be_stopped().await;
                }
            }
        }
    }

    async fn pass_on(&self, ident: String, event: LivenessEvent) -> Result<(), Stopped> {
        tracing::debug!(ident, ?event, "container");
        let event = match event {
            LivenessEvent::Started => ContainerEvent::Started,
            LivenessEvent::Died => ContainerEvent::Died,
            LivenessEvent::Destroyed => ContainerEvent::Destroyed,
        };
        if event != ContainerEvent::Started {
            self.workers.tell_death(&ident);
        }
        self.driver.ask(Container { ident, event }).await
    }
}

const fn event_of_life(event: ContainerEvent) -> LivenessEvent {
    match event {
        ContainerEvent::Started => LivenessEvent::Started,
        ContainerEvent::Died => LivenessEvent::Died,
        ContainerEvent::Destroyed => LivenessEvent::Destroyed,
    }
}

/// Passes on what is heard of the engine's containers. The engine itself may have been started again, and about to
/// start them: they get the usual time.
async fn follow_engine(docker: Docker, life: LifeHandle) -> Result<(), Infallible> {
    let mut engine = Follower::new(docker);
    loop {
        let news = match engine.next().await {
            Heard::Running(running) => News::Running(running),
            Heard::Event(ident, event) => News::Engine(ident, event),
        };
        // Who hears it ends with the daemon, and this task too.
        let _ = life.news.send(news).await;
    }
}
