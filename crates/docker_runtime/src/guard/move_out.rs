//! The old host's part of a move. Its copy stays the valid one until the new host has a whole copy on its disk.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context as _, anyhow, bail, ensure};
use api::v1::compose::{MoveProgress, MoveStage, Offer, Question, ServiceName};
use api::v1::query::Query;
use daemon::runtime::{RuntimeError, TemporaryEndpoint};
use docker::compose::Service;
use docker::container::ListEntry;
use linux::netns::run_in;
use platform::{random, task};
use wire::PeerName;
use wire::quote::printable;

use super::ledger::{Place, Standing, generation_above, rivals};
use super::moving::{LABEL, Link, PORT, SILENCE_MAX, Wish};
use super::{Guard, now};

/// What is moved, and where.
struct Route {
    service: Service,
    containers: Vec<ListEntry>,
    peer: PeerName,
    host: String,
}

impl Guard {
    /// Returns the progress of the last move from this host.
    pub(crate) fn move_progress(&self) -> Option<MoveProgress> {
        let departure = self.departure.lock();
        departure
            .as_ref()
            .map(|(progress, sent_bytes)| MoveProgress {
                sent_bytes: sent_bytes.load(Ordering::Relaxed),
                ..progress.clone()
            })
    }

    /// Begins to move a service to the host that waits for it, unless that is under way.
    pub(crate) async fn begin_move(
        self: &Arc<Self>,
        name: &ServiceName,
    ) -> Result<MoveProgress, RuntimeError> {
        let refused =
            |error: anyhow::Error| RuntimeError::NotFound(printable(&format!("{error:#}")));
        let route = self.find_route(name).await.map_err(refused)?;
        let progress = MoveProgress {
            project: route.service.project.clone(),
            service: route.service.name.clone(),
            host: route.host.clone(),
            ..MoveProgress::default()
        };

        let mut departure = self.departure.lock();
        match departure.as_ref().map(|(progress, _)| progress) {
            Some(current) if current.stage.is_final() => {}
            Some(current)
                if (&current.project, &current.service)
                    == (&progress.project, &progress.service) =>
            {
                return Ok(current.clone());
            }
            Some(current) => {
                return Err(refused(anyhow!(
                    "{} is being moved: wait for that",
                    current.service
                )));
            }
            None => {}
        }
        *departure = Some((progress.clone(), Arc::default()));

        let this = Arc::clone(self);
        self.tasks.detach("move of a Compose service", async move {
            let stage = match this.depart(&route).await {
                Ok(()) => MoveStage::Done,
                Err(error) => MoveStage::Failed(printable(&format!("{error:#}"))),
            };
            this.report(|progress| progress.stage = stage);
        });
        Ok(progress)
    }

    fn report(&self, change: impl FnOnce(&mut MoveProgress)) {
        if let Some((progress, _)) = &mut *self.departure.lock() {
            change(progress);
        }
    }

    async fn find_route(&self, name: &ServiceName) -> anyhow::Result<Route> {
        // After `down`, only the ledger leads to the data.
        let (service, containers) = match (self.containers_of(name).await, &name.project) {
            (Err(RuntimeError::NotFound(_)), Some(project)) => {
                let (project, name) = (project.clone(), name.service.clone());
                (
                    Service {
                        project,
                        name,
                        is_one_off: false,
                    },
                    Vec::new(),
                )
            }
            (Err(RuntimeError::NotFound(_)), None) => {
                bail!(
                    "no container here tells the project of {}: name that with -p, and run this on the old host",
                    name.service
                )
            }
            (found, _) => found?,
        };
        let name = ServiceName {
            project: Some(service.project.clone()),
            service: service.name.clone(),
        };

        let mut hosts = self
            .ask_all::<bool>(Query::Compose(Question::Awaits(name)))
            .await;
        hosts.retain(|(.., is_waiting)| *is_waiting);
        let name = &service.name;
        match &hosts[..] {
            [(peer, host, _)] => Ok(Route {
                peer: *peer,
                host: host.clone(),
                service,
                containers,
            }),
            [] => bail!(
                "no other host waits for {name}: give it to the new host with 'weft compose {name}=HOST', deploy those files there, and run 'docker compose create {name}' there"
            ),
            several => {
                let hosts = Vec::from_iter(several.iter().map(|(_, host, _)| host.as_str()));
                bail!(
                    "several hosts have a container for {name}: {}; remove it from all but the new one",
                    hosts.join(", ")
                )
            }
        }
    }

    async fn depart(&self, route: &Route) -> anyhow::Result<()> {
        let endpoint = self.endpoints.add_temporary(LABEL).await?;
        let mut stopped = Vec::new();
        let mut link = self.connect(route, &endpoint).await;
        let result = match &mut link {
            Ok(link) => self.send(link, route, &mut stopped).await,
            Err(error) => Err(anyhow!("{error:#}")),
        };

        if let Err(error) = &result {
            for id in stopped {
                let is_started = self.view.engine().start(&id).await.is_ok();
                self.report(|progress| progress.runs_here_again = is_started);
            }
            if let Ok(link) = &mut link {
                link.fail(error).await;
            }
        }
        drop(link);
        self.finish_move(endpoint, &route.service, &result).await;
        result
    }

    async fn connect(&self, route: &Route, endpoint: &TemporaryEndpoint) -> anyhow::Result<Link> {
        let key: [u8; 32] = random::bytes()?;
        let offer = Offer {
            name: ServiceName {
                project: Some(route.service.project.clone()),
                service: route.service.name.clone(),
            },
            key: hex::encode(key),
        };
        let host = &route.host;
        let reply = self.peers.ask::<Result<Ipv4Addr, String>>(
            route.peer,
            Query::Compose(Question::Receive(offer)),
            SILENCE_MAX / 3,
        );
        let address = reply
            .await
            .with_context(|| format!("{host} does not answer"))?;
        let address = address.map_err(|why| anyhow!("{host} refuses: {why}"))?;

        let netns = Arc::clone(&endpoint.netns);
        let dial = move || {
            run_in(&netns, || {
                TcpStream::connect_timeout(&SocketAddr::from((address, PORT)), SILENCE_MAX)
            })
        };
        let stream = task::run_blocking(dial).await?;
        let mut link = Link::new(
            stream.with_context(|| format!("connecting to {host} over the network"))?,
            key,
            true,
        )?;
        link.run(|channel| channel.send(&())).await?;
        Ok(link)
    }

    /// `stopped` gets the ids of the containers that must run again if the move fails.
    async fn send(
        &self,
        link: &mut Link,
        route: &Route,
        stopped: &mut Vec<String>,
    ) -> anyhow::Result<()> {
        let files = self.single_files(&route.service, &route.containers).await;
        let told = files.clone();
        let wishes: Vec<Wish> = link
            .run(move |channel| channel.send(&told).and_then(|()| channel.receive()))
            .await?;
        let hosts = self.gather(&route.service.project).await;
        let chosen = self.choose(route, wishes).await?;
        let places = Vec::from_iter(chosen.iter().flatten().cloned());
        self.check_unused(&places, Some(&route.service)).await?;

        let generation = |place: &Place| {
            generation_above(&rivals(&hosts, place))
                .max(self.ledger.lock().generation_of(place).saturating_add(1))
        };
        let generations = Vec::from_iter(chosen.iter().map(|place| place.as_ref().map(generation)));
        link.run(move |channel| channel.send(&generations)).await?;

        self.report(|progress| progress.stage = MoveStage::Stopping);
        for container in route
            .containers
            .iter()
            .filter(|container| !["created", "exited"].contains(&container.state.as_str()))
        {
            stopped.push(container.id.clone());
            self.view.engine().stop(&container.id).await?;
        }

        ensure!(
            files == self.single_files(&route.service, &route.containers).await,
            "it has changed a single file that it mounts: stop it, and copy that file to {} yourself",
            route.host
        );
        self.copy(link, &places).await?;

        self.check_unused(&places, None).await?;
        self.change_durably(|ledger| {
            places
                .into_iter()
                .for_each(|place| ledger.give_up(place, &route.host, now()))
        })?;
        stopped.clear();
        self.report(|progress| progress.stage = MoveStage::Starting);
        let started = link
            .run(|channel| channel.send(&()).and_then(|()| channel.receive::<()>()))
            .await;
        started.context("the data is copied, and this host has given its own up")
    }

    /// Sends the trees of these places, and reports the progress.
    async fn copy(&self, link: &mut Link, places: &[Place]) -> anyhow::Result<()> {
        let directories = places.iter().map(|place| self.directory_of(place));
        let directories = directories.collect::<anyhow::Result<Vec<PathBuf>>>()?;
        let measured = directories.clone();
        let total = task::run_blocking(move || {
            measured
                .iter()
                .map(|path| transfer::size_of(path))
                .sum::<std::io::Result<u64>>()
        });
        let sent_bytes = self
            .departure
            .lock()
            .as_ref()
            .map_or_default(|(_, sent_bytes)| Arc::clone(sent_bytes));
        self.report(|progress| {
            progress.stage = MoveStage::Copying;
            progress.storage = places.iter().map(|place| place.name.clone()).collect();
        });
        let measuring = async {
            let total_bytes = total.await.unwrap_or_default();
            self.report(|progress| progress.total_bytes = total_bytes);
        };
        let copying = link.run(move |channel| {
            directories
                .iter()
                .try_for_each(|path| transfer::send(channel, path, &sent_bytes))
        });
        tokio::join!(copying, measuring).0
    }

    /// Returns this host's place for each wish. Fails unless all the service's data here would arrive, and none there would be lost.
    async fn choose(&self, route: &Route, wishes: Vec<Wish>) -> anyhow::Result<Vec<Option<Place>>> {
        let Route { service, host, .. } = route;
        let mounted = self.storage_of(service, &route.containers).await?;
        let mounted = Vec::from_iter(mounted.into_iter().map(|(_, place)| place));
        let mut known = mounted.clone();
        known.extend(
            self.ledger
                .lock()
                .own_places()
                .into_iter()
                .filter(|place| place.project == service.project),
        );

        for place in mounted
            .iter()
            .filter(|place| wishes.iter().all(|wish| !place.is(&wish.copy)))
        {
            let standing = self.ledger.lock().standing(place);
            ensure!(
                matches!(standing, Standing::Void(other) if other == *host),
                "{host} does not ask for {}: its {} does not mount that, or has used a copy of its own already",
                place.name,
                service.name
            );
        }

        let mut chosen = Vec::new();
        for wish in wishes {
            let place = known.iter().find(|place| place.is(&wish.copy)).cloned();
            if let Some(place) = &place {
                let name = &place.name;
                if let Some(holder) = self.ledger.lock().holder_besides(place, host) {
                    bail!("this host's {name} is out of date: the valid copy is on {holder}");
                }
                let has_run = route
                    .containers
                    .iter()
                    .any(|container| container.state != "created");
                ensure!(
                    has_run || self.ledger.lock().standing(place) != Standing::Unknown,
                    "{} has never run on this host: run this on its old host",
                    service.name
                );
                let directory = self.directory_of(place)?;
                if let Some(file) =
                    task::run_blocking(move || wish.present.find_lost(&directory)).await
                {
                    bail!(
                        "{name} on {host} has a file {} that would be lost: deploy the same version on both hosts, or remove it there",
                        file.display()
                    );
                }
            }
            chosen.push(place);
        }
        ensure!(
            !route.containers.is_empty() || chosen.iter().any(Option::is_some),
            "this host has no data of {}: run this on its old host",
            service.name
        );
        Ok(chosen)
    }
}
