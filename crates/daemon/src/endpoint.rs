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
mod claims;
mod lanes;
mod life;
mod plug;
mod resolve;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use api::v1::Target;
use host::{DEFAULT_INTERFACE, Ident, Job, Label};
use ipam::{Ask, Patience, Refusal};
use linux::netns::Identity;
use wire::Cidr;

use crate::base::store::Store;
use crate::base::task::{self, Task, Tasks};
use crate::cluster::driver::Handle;
use crate::host::{HostError, HostHandle};
use crate::runtime::docker::client::{Docker, DockerError};
use addresses::{Allocator, Holder};
use claims::Present;
use lanes::{Lanes, Place, Shell, Work};
use life::{Follow, LifeHandle, LifeNews};
use plug::Ports;
use resolve::Occupant;

pub use addresses::{AddressError, Wanted};
pub use lanes::Done;
pub use plug::Found;
pub use resolve::ResolveError;

/// How often a namespace is entered anew that became another holder's.
const TRIES_MAX: usize = 3;

/// Everybody who has addresses on this host; cheap to clone.
#[derive(Clone)]
pub struct Attachments {
    allocator: Allocator,
    lanes: Lanes,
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
        let (handle, news) = life::news();
        let shell = Shell::new(
            allocator.clone(),
            host.clone(),
            ports.clone(),
            handle.clone(),
        );
        let lanes = Lanes::new(shell, tasks.clone());
        let follow = Follow {
            driver,
            allocator: allocator.clone(),
            lanes: lanes.clone(),
            looks: host.plugged(),
            docker: docker.clone(),
            tasks,
        };
        let attachments = Self {
            allocator,
            lanes,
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
            Err(AddressError::Refused(Refusal::OwnedHere { cidr, holder })) => {
                let labels = task::aside(plug::labels).await.unwrap_or_default();
                let label = labels.iter().find(|label| label.ident() == holder);
                let holder = label.map_or_else(|| holder.clone(), called);
                Err(Refusal::OwnedHere { cidr, holder }.into())
            }
            other => other,
        }
    }

    async fn enter(&self, target: &Target) -> Result<Arc<Occupant>, ResolveError> {
        let place = resolve::place(self.docker.as_ref(), target).await?;
        let (ports, interface) = (self.ports.clone(), Arc::clone(&self.interface));
        let occupant = task::aside(move || place.enter(&ports, &interface)).await?;
        Ok(Arc::new(occupant))
    }

    /// Obtains addresses for a namespace, whose interface is there, and down, until [`attach`](Self::attach)
    /// puts them on it: what is to be ready before it is up can be done between the two. Taken back by
    /// [`detach`](Self::detach).
    pub async fn reserve(
        &self,
        target: &Target,
        wanted: Vec<Wanted>,
        patience: Patience,
    ) -> Result<Done, AttachError> {
        let occupant = self.enter(target).await?;
        let work = Work {
            holder: holder_of(&occupant.label, true, patience),
            wanted,
            place: Place::Reserved(occupant),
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
        patience: Patience,
    ) -> Result<Done, AttachError> {
        let mut tries = 0..TRIES_MAX;
        loop {
            let occupant = self.enter(target).await?;
            let work = Work {
                holder: holder_of(&occupant.label, true, patience),
                wanted: wanted.clone(),
                place: Place::Sandbox {
                    occupant,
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
        let occupant = self.enter(target).await?;
        let work = Work {
            holder: holder_of(&occupant.label, true, Patience::Short),
            wanted,
            place: Place::Sandbox {
                occupant,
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
        patience: Patience,
    ) -> Result<Done, AttachError> {
        let occupant = self.enter(target).await?;
        // Of a namespace without an interface of ours nobody would notice the end.
        let is_seen = occupant.is_attached || occupant.label.is_container();
        let work = Work {
            holder: holder_of(&occupant.label, is_seen, patience),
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
        patience: Patience,
    ) -> Result<Done, AttachError> {
        let work = Work {
            holder: holder(Ident::Bridge.to_string(), false, patience),
            wanted,
            place: Place::Bridge { masquerade },
        };
        self.join(work).await
    }

    /// Takes addresses away from the bridge and gives them back. Never waits for other peers.
    pub async fn hide(&self, wanted: Vec<Wanted>) -> Result<Done, AttachError> {
        let work = Work {
            holder: holder(Ident::Bridge.to_string(), false, Patience::Short),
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
        let work = Work {
            holder: holder(ident, false, Patience::Short),
            wanted: Vec::new(),
            place: Place::List(address),
        };
        let done = self.lanes.run(Job::Leave, work).await;
        self.in_words(done).await.map(drop)
    }

    async fn join(&self, work: Work) -> Result<Done, AttachError> {
        let job = Job::Join {
            count: work.wanted.len(),
        };
        let done = self.lanes.run(job, work).await;
        Ok(self.in_words(done).await?)
    }

    async fn leave(&self, work: Work) -> Result<Done, AttachError> {
        Ok(self.lanes.run(Job::Leave, work).await?)
    }

    /// Who is at a place, and what it has in the network.
    pub async fn resident(&self, target: &Target) -> Result<Resident, ResolveError> {
        let occupant = self.enter(target).await?;
        let ports = self.ports.clone();
        let look = move || Resident {
            ident: occupant.label.ident().to_owned(),
            pid: occupant.pid,
            addresses: ports.addresses(&occupant),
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
        let place = resolve::place(self.docker.as_ref(), target).await.ok()?;
        task::aside(move || place.identity().ok()).await
    }

    /// Which namespace a target is; `None` for a container that does not run, an error for what nobody knows.
    pub async fn known(&self, target: &Target) -> Result<Option<Identity>, ResolveError> {
        match resolve::place(self.docker.as_ref(), target).await {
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

fn holder_of(label: &Label, is_container: bool, patience: Patience) -> Holder {
    holder(label.ident().to_owned(), is_container, patience)
}

const fn holder(ident: String, is_container: bool, patience: Patience) -> Holder {
    Holder {
        ident,
        is_container,
        patience,
    }
}

/// A holder in the words of messages: a container by its id, a namespace as it was given.
fn called(label: &Label) -> String {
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
