//! The new host's part of a move. It takes only the data of a service that it has been told to run, and overwrites none.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use api::v1::compose::{DataCopy, Offer, ServiceName};
use daemon::runtime::TemporaryEndpoint;
use docker::compose::mounts::Mount;
use docker::compose::{Placement, Service};
use docker::container::ListEntry;
use linux::netns::run_in;
use platform::task;
use transfer::Inventory;
use wire::PeerName;

use super::ledger::{Place, Standing};
use super::moving::{LABEL, Link, PORT, SILENCE_MAX, Wish};
use super::{Guard, now};

/// How long Docker may take to fill a new volume from an image.
const FILLING_SECS: i64 = 60;

impl Guard {
    /// Returns a service's containers, if this host's placement gives it that service.
    pub(super) async fn awaited(&self, name: &ServiceName) -> Option<(Service, Vec<ListEntry>)> {
        let (service, containers) = self.containers_of(name).await.ok()?;
        let labels = containers.first()?.labels.as_ref()?;
        // An old container still has the label of an earlier placement.
        let placement = self.known_placement(&service, labels).await;
        let is_placed = placement.get(&service.name)?.contains(&self.nickname);
        (is_placed && self.placement(&service, labels) == Placement::Here)
            .then_some((service, containers))
    }

    /// Begins to wait for the old host's connection, and returns the address for that.
    pub(super) async fn accept_move(
        self: &Arc<Self>,
        from: PeerName,
        offer: Offer,
    ) -> anyhow::Result<Ipv4Addr> {
        let key: [u8; 32] = hex::FromHex::from_hex(&offer.key)?;
        let (service, containers) = self
            .awaited(&offer.name)
            .await
            .context("it does not run that service")?;
        let peers = self.peers.reachable().await?;
        let (_, from) = peers
            .into_iter()
            .find(|(peer, _)| *peer == from)
            .context("it has no route back")?;
        let turn = Arc::clone(&self.move_in_turn).try_lock_owned();
        let turn = turn.context("it is busy with another move, or has not yet noticed the end of the last: try again in half a minute")?;

        let endpoint = self.endpoints.add_temporary(LABEL).await?;
        let address = endpoint.address;
        let listener = run_in(&endpoint.netns, || TcpListener::bind((address, PORT)))??;
        let this = Arc::clone(self);
        self.tasks.detach("move of a Compose service", async move {
            let received = this
                .serve_move((listener, key), (&service, &containers), &from)
                .await;
            drop(turn);
            this.finish_move(endpoint, &service, &received).await;
        });
        Ok(address)
    }

    pub(super) async fn finish_move(
        &self,
        endpoint: TemporaryEndpoint,
        service: &Service,
        result: &anyhow::Result<()>,
    ) {
        self.endpoints.remove_temporary(endpoint).await;
        let Service { project, name, .. } = service;
        match result {
            Ok(()) => tracing::info!(project, service = name, "the move of a service is complete"),
            Err(error) => tracing::warn!(
                project,
                service = name,
                "the move of a service has failed: {error:#}"
            ),
        }
    }

    async fn serve_move(
        &self,
        (listener, key): (TcpListener, [u8; 32]),
        (service, containers): (&Service, &[ListEntry]),
        from: &str,
    ) -> anyhow::Result<()> {
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let accepted = tokio::time::timeout(SILENCE_MAX, listener.accept()).await;
        let stream: TcpStream = accepted
            .context("the old host has not connected")??
            .0
            .into_std()?;
        stream.set_nonblocking(false)?;

        // Whoever has connected must show that it has the key.
        let timer = stream.try_clone()?;
        timer.set_read_timeout(Some(SILENCE_MAX))?;
        let mut link = Link::new(stream, key, false)?;
        link.run(|channel| channel.receive::<()>()).await?;
        timer.set_read_timeout(None)?;
        drop(timer);

        let received = self.receive(&mut link, service, containers, from).await;
        if let Err(error) = &received {
            link.fail(error).await;
        }
        received
    }

    async fn receive(
        &self,
        link: &mut Link,
        service: &Service,
        containers: &[ListEntry],
        from: &str,
    ) -> anyhow::Result<()> {
        let theirs: BTreeMap<String, String> = link.run(|channel| channel.receive()).await?;
        let ours = self.single_files(service, containers).await;
        if let Some(name) = theirs
            .keys()
            .find(|name| ours.get(*name) != theirs.get(*name))
        {
            bail!(
                "the file {name} differs on {}, and a move copies no single file: stop {}, and copy it there yourself; if it holds no \
                 data, mount it read-only",
                self.nickname,
                service.name
            );
        }

        let (mut places, mut wishes) = (Vec::new(), Vec::new());
        for (mount, place) in self.storage_of(service, containers).await? {
            if self.ledger.lock().standing(&place) != Standing::Valid {
                let present = self
                    .prepare_place(&mount, &place, &containers[0].image)
                    .await?;
                let copy = DataCopy {
                    name: place.name.clone(),
                    owner: place.owner.clone(),
                    ..DataCopy::default()
                };
                wishes.push(Wish { copy, present });
                places.push(
                    self.place_of(&service.project, &mount)
                        .await
                        .unwrap_or(place),
                );
            }
        }
        self.check_unused(&places, None).await?;

        // The old host says which of them it has, each with the generation that this host's copy is to get.
        let exchange = move |channel: &mut transfer::Channel<_>| {
            channel.send(&wishes).and_then(|()| channel.receive())
        };
        let generations: Vec<Option<u64>> = link.run(exchange).await?;
        let coming = places.into_iter().zip(generations);
        let coming =
            Vec::from_iter(coming.filter_map(|(place, generation)| Some((place, generation?))));

        self.change_durably(|ledger| {
            coming
                .iter()
                .for_each(|(place, _)| ledger.begin_copy(place.clone(), from, now()))
        })?;
        for (place, _) in &coming {
            let directory = self.directory_of(place)?;
            link.run(move |channel| transfer::receive(channel, &directory))
                .await?;
        }

        // The old host has given its copy up.
        link.run(|channel| channel.receive::<()>()).await?;
        self.change_durably(|ledger| {
            coming
                .into_iter()
                .for_each(|(place, generation)| ledger.enter(place, generation, now()))
        })?;
        for container in containers {
            let started = self.view.engine().start(&container.id).await;
            started.with_context(|| {
                format!(
                    "{} has the data, but cannot start {}",
                    self.nickname, service.name
                )
            })?;
        }
        link.run(|channel| channel.send(&())).await
    }

    /// Fails unless a place may be overwritten. Returns the files there that must equal those of the old host.
    async fn prepare_place(
        &self,
        mount: &Mount,
        place: &Place,
        image: &str,
    ) -> anyhow::Result<Inventory> {
        let directory = self.on_host(&place.path);
        std::fs::create_dir_all(&directory)
            .with_context(|| format!("creating {} on {}", place.path.display(), self.nickname))?;
        let contents = self.examine(&place.path).await;
        // Files that were put there later may be as old as those of the image.
        let born = place.born.unwrap_or_default().as_second();
        let is_from_creation =
            |changed| mount.host_path.is_none() && changed <= born + FILLING_SECS;
        let is_empty = contents.newest_change.is_none_or(is_from_creation)
            && self.is_fresh(mount, contents, image).await;
        if is_empty || self.ledger.lock().is_partial(place) {
            return Ok(Inventory::default());
        }

        let (name, host) = (&place.name, &self.nickname);
        if mount.host_path.is_none() {
            bail!(
                "{name} already has files on {host}: if they are out of date, remove that volume with its container there, and create the service again"
            );
        }
        ensure!(
            name.starts_with("./"),
            "{name} already has files on {host}, and a move overwrites none: if it need not move, name it in the service's label weft.compose.separate"
        );
        let directory = self.directory_of(place)?;
        Ok(task::run_blocking(move || Inventory::of(&directory)).await?)
    }
}
