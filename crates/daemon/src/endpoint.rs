//! Containers and this host in the network: who joins, who leaves, who is there.
//!
//! ```text
//!  request ─► resolve ─► lanes: one per holder ─┬─► addresses (the allocator, by the driver)
//!                          ▲                    └─► plug (the kernel, on threads of its own)
//!  links, engine ─► life ──┴─► the node
//! ```
//!
//! What is to be done for a holder, and in which order, [`host::Attachment`] decides. An address is obtained
//! by one trip to the driver, which writes it to disk once; whose an interface is, the kernel remembers.

mod addresses;
mod gc;
mod restore;
mod sandbox;
mod veth;
mod worker;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use api::v1::Target;
use host::{DEFAULT_INTERFACE, EndpointId, IfaliasTag, Job};
use ipam::{Ask, Refusal, WaitPolicy};
use linux::netns::Identity;
use wire::Cidr;

use crate::base::store::Store;
use crate::base::task::{self, Task, Tasks};
use crate::cluster::driver::Handle;
use crate::host::{HostError, HostHandle};
use crate::runtime::docker::client::{Docker, DockerError};
use addresses::{Allocator, Owner};
use gc::{Follow, LifeHandle, LifeNews};
use restore::Present;
use sandbox::OpenSandbox;
use veth::Ports;
use worker::{Place, Shell, Spec, Workers};

pub use addresses::{AddressError, Wanted};
pub use sandbox::ResolveError;
pub use veth::Found;
pub use worker::Done;

/// How often a namespace is entered anew that became another holder's.
const TRIES_MAX: usize = 3;

/// Everybody who has addresses on this host; cheap to clone.
#[derive(Clone)]
pub struct Attachments {
    allocator: Allocator,
    workers: Workers,
    ports: Ports,
    host: HostHandle,
    docker: Option<Docker>,
    /// Which interface of a namespace is meant.
    interface: Arc<str>,
}

/// What follows the lives of containers, once it is started.
pub struct Lives {
    follow: Follow,
    handle: LifeHandle,
    news: LifeNews,
}

impl Attachments {
    /// Of this node on this host, with the engine unless Docker is not used.
    pub fn new(
        driver: Handle,
        host: HostHandle,
        docker: Option<Docker>,
        tasks: Tasks,
    ) -> (Self, Lives) {
        let allocator = Allocator::new(driver.clone());
        let ports = Ports {
            bridge: host.bridge().to_owned(),
            containers: host.containers().clone(),
        };
        let (handle, news) = gc::news();
        let shell = Shell::new(
            allocator.clone(),
            host.clone(),
            ports.clone(),
            handle.clone(),
        );
        let workers = Workers::new(shell, tasks.clone());
        let follow = Follow {
            driver,
            allocator: allocator.clone(),
            workers: workers.clone(),
            looks: host.plugged(),
            docker: docker.clone(),
            tasks,
        };
        let attachments = Self {
            allocator,
            workers,
            ports,
            host,
            docker,
            interface: DEFAULT_INTERFACE.into(),
        };
        let lives = Lives {
            follow,
            handle,
            news,
        };
        (attachments, lives)
    }

    /// The same for another interface of each namespace than `ethwe`, with addresses of its own.
    #[must_use]
    pub fn on(&self, interface: &str) -> Self {
        Self {
            interface: interface.into(),
            ..self.clone()
        }
    }

    /// Before anything is given out: claims what is in use, gives back what ended containers had, and
    /// follows the lives of all for as long as the tasks returned live.
    pub async fn take_over(&self, lives: Lives, store: &Store, tasks: &Tasks) -> Vec<Task> {
        let present = Present {
            allocator: self.allocator.clone(),
            host: self.host.clone(),
            ports: self.ports.clone(),
            docker: self.docker.clone(),
        };
        let mut kept = Vec::new();
        let there = match present.adopt(store).await {
            Ok((claims, there)) => {
                kept.push(present.claim(claims, tasks).await);
                there
            }
            Err(error) => {
                tracing::warn!(%error, "cannot claim the addresses of existing containers");
                BTreeSet::new()
            }
        };
        let Lives {
            follow,
            handle,
            news,
        } = lives;
        kept.extend(follow.start(&there, handle, news).await);
        kept
    }

    /// Asks the allocator. Dropping the future takes the request back.
    pub async fn ask<Q: Ask>(&self, request: Q) -> Result<Q::Answer, AddressError> {
        let answer = self.allocator.ask(request).await;
        self.in_words(answer).await
    }

    /// Whether addresses are allocated here.
    pub async fn is_allocating(&self) -> Result<bool, AddressError> {
        Ok(self.allocator.holdings().await?.is_some())
    }

    /// Names who is in the way as the user does.
    async fn in_words<T>(&self, answer: Result<T, AddressError>) -> Result<T, AddressError> {
        match answer {
            Err(AddressError::Refused(Refusal::OwnedHere {
                cidr,
                holder: owner,
            })) => {
                let labels = task::aside(veth::labels).await.unwrap_or_default();
                let label = labels.iter().find(|label| label.ident() == owner);
                let owner = label.map_or_else(|| owner.clone(), called);
                Err(Refusal::OwnedHere {
                    cidr,
                    holder: owner,
                }
                .into())
            }
            other => other,
        }
    }

    async fn enter(&self, target: &Target) -> Result<Arc<OpenSandbox>, ResolveError> {
        let place = sandbox::place(self.docker.as_ref(), target).await?;
        let (ports, interface) = (self.ports.clone(), Arc::clone(&self.interface));
        let sandbox = task::aside(move || place.enter(&ports, &interface)).await?;
        Ok(Arc::new(sandbox))
    }

    /// Obtains addresses for a namespace, whose interface is there, and down, until [`attach`](Self::attach)
    /// puts them on it: what is to be ready before it is up can be done between the two. Taken back by
    /// [`detach`](Self::detach).
    pub async fn reserve(
        &self,
        target: &Target,
        wanted: Vec<Wanted>,
        wait: WaitPolicy,
    ) -> Result<Done, AttachError> {
        let sandbox = self.enter(target).await?;
        let work = Spec {
            owner: holder_of(&sandbox.label, true, wait),
            wanted,
            place: Place::Reserved(sandbox),
        };
        self.join(work).await
    }

    /// Obtains addresses and gives them to a namespace. Undone when it cannot be, and when nobody waits for
    /// the addresses any more.
    pub async fn attach(
        &self,
        target: &Target,
        wanted: Vec<Wanted>,
        multicast_route: bool,
        wait: WaitPolicy,
    ) -> Result<Done, AttachError> {
        let mut tries = 0..TRIES_MAX;
        loop {
            let sandbox = self.enter(target).await?;
            let work = Spec {
                owner: holder_of(&sandbox.label, true, wait),
                wanted: wanted.clone(),
                place: Place::Sandbox {
                    sandbox,
                    multicast_route,
                },
            };
            match self.join(work).await {
                // Somebody attached it by another of its names meanwhile.
                Err(AttachError::Address(AddressError::Host(error)))
                    if error.is_taken() && tries.next().is_some() => {}
                answer => return answer,
            }
        }
    }

    /// Takes addresses away from a namespace and gives them back. Never waits for other peers.
    pub async fn detach(&self, target: &Target, wanted: Vec<Wanted>) -> Result<Done, AttachError> {
        let sandbox = self.enter(target).await?;
        let work = Spec {
            owner: holder_of(&sandbox.label, true, WaitPolicy::Short),
            wanted,
            place: Place::Sandbox {
                sandbox,
                multicast_route: false,
            },
        };
        self.leave(work).await
    }

    /// Claims addresses for whoever is at a place, plugged in or not.
    pub async fn claim(
        &self,
        target: &Target,
        wanted: Vec<Wanted>,
        wait: WaitPolicy,
    ) -> Result<Done, AttachError> {
        let sandbox = self.enter(target).await?;
        // Of a namespace without an interface of ours nobody would notice the end.
        let is_seen = sandbox.is_attached || sandbox.label.is_container();
        let work = Spec {
            owner: holder_of(&sandbox.label, is_seen, wait),
            wanted,
            place: Place::Nowhere,
        };
        self.join(work).await
    }

    /// Obtains addresses and gives them to the bridge, as [`attach`](Self::attach) does.
    pub async fn expose(
        &self,
        wanted: Vec<Wanted>,
        masquerade: bool,
        wait: WaitPolicy,
    ) -> Result<Done, AttachError> {
        let work = Spec {
            owner: owner(EndpointId::Bridge.to_string(), false, wait),
            wanted,
            place: Place::Bridge { masquerade },
        };
        self.join(work).await
    }

    /// Takes addresses away from the bridge and gives them back. Never waits for other peers.
    pub async fn hide(&self, wanted: Vec<Wanted>) -> Result<Done, AttachError> {
        let work = Spec {
            owner: owner(EndpointId::Bridge.to_string(), false, WaitPolicy::Short),
            wanted,
            place: Place::Bridge { masquerade: false },
        };
        self.leave(work).await
    }

    /// Has the allocator forget one address of a holder, or all, whatever is plugged in.
    pub async fn forget(
        &self,
        ident: String,
        address: Option<Ipv4Addr>,
    ) -> Result<(), AddressError> {
        let work = Spec {
            owner: owner(ident, false, WaitPolicy::Short),
            wanted: Vec::new(),
            place: Place::List(address),
        };
        let done = self.workers.run(Job::Leave, work).await;
        self.in_words(done).await.map(drop)
    }

    async fn join(&self, work: Spec) -> Result<Done, AttachError> {
        let job = Job::Join {
            count: work.wanted.len(),
        };
        let done = self.workers.run(job, work).await;
        Ok(self.in_words(done).await?)
    }

    async fn leave(&self, work: Spec) -> Result<Done, AttachError> {
        Ok(self.workers.run(Job::Leave, work).await?)
    }

    /// Who is at a place, and what it has in the network.
    pub async fn resident(&self, target: &Target) -> Result<Resident, ResolveError> {
        let sandbox = self.enter(target).await?;
        let ports = self.ports.clone();
        let look = move || Resident {
            ident: sandbox.label.ident().to_owned(),
            pid: sandbox.pid,
            addresses: ports.addresses(&sandbox),
        };
        Ok(task::aside(look).await)
    }

    /// Everybody attached.
    pub async fn list(&self) -> Result<Vec<Found>, HostError> {
        let ports = self.ports.clone();
        task::aside(move || ports.found()).await
    }

    /// Which namespace a target is, if it still is one.
    pub async fn identity(&self, target: &Target) -> Option<Identity> {
        let place = sandbox::place(self.docker.as_ref(), target).await.ok()?;
        task::aside(move || place.identity().ok()).await
    }

    /// Which namespace a target is; `None` for a container that does not run, an error for what nobody knows.
    pub async fn known(&self, target: &Target) -> Result<Option<Identity>, ResolveError> {
        match sandbox::place(self.docker.as_ref(), target).await {
            Ok(place) => Ok(Some(task::aside(move || place.identity()).await?)),
            Err(ResolveError::NotRunning(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// What the engine calls a container, if it says.
    pub async fn name_of(&self, container: &str) -> Option<String> {
        let found = self.docker.as_ref()?.inspect(container).await;
        found.ok().map(|container| container.name)
    }

    /// Whether the engine says that a container does not run.
    pub async fn has_ended(&self, container: &str) -> bool {
        let Some(docker) = &self.docker else {
            return false;
        };
        match docker.inspect(container).await {
            Ok(container) => container.pid.is_none(),
            Err(DockerError::NoSuchContainer(_)) => true,
            Err(error) => {
                tracing::debug!(container, %error, "container not looked at");
                false
            }
        }
    }
}

/// Who is at a place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resident {
    /// How the allocator knows it.
    pub ident: String,
    /// The process it was found by.
    pub pid: Option<u32>,
    /// Its addresses in the network; none if it is not attached.
    pub addresses: Vec<Cidr>,
}

/// Why somebody was not attached or detached.
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    /// Where.
    #[error(transparent)]
    Target(#[from] ResolveError),
    /// The addresses, or what was done with them.
    #[error(transparent)]
    Address(#[from] AddressError),
}

fn holder_of(label: &IfaliasTag, is_container: bool, wait: WaitPolicy) -> Owner {
    owner(label.ident().to_owned(), is_container, wait)
}

const fn owner(ident: String, is_container: bool, wait: WaitPolicy) -> Owner {
    Owner {
        ident,
        is_container,
        wait,
    }
}

/// A holder in the words of messages: a container by its id, a namespace as it was given.
fn called(label: &IfaliasTag) -> String {
    if label.is_container() {
        return label.ident().to_owned();
    }
    let called = label.called();
    let directories = ["/run/netns/", "/var/run/netns/"];
    let name = directories.iter().find_map(|dir| called.strip_prefix(dir));
    if called.starts_with("pid:") {
        called.to_owned()
    } else {
        format!("netns:{}", name.unwrap_or(called))
    }
}
