//! What both hosts of a move share: its messages, its connection, and the checks of its storage
//! (docs/internals/compose.md#the-move).

use std::collections::BTreeMap;
use std::io;
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{anyhow, bail};
use api::v1::compose::DataCopy;
use docker::compose::Service;
use docker::compose::mounts::Mount;
use docker::container::ListEntry;
use platform::task;
use serde::{Deserialize, Serialize};
use socket2::{SockRef, TcpKeepalive};
use transfer::{Channel, Inventory};

use super::ledger::Place;
use super::{Guard, listed_mounts};

/// The port on which the new host listens, in a namespace of its own.
pub(super) const PORT: u16 = 6783;
/// What `weft ps` calls that namespace.
pub(super) const LABEL: &str = "weft-move";
/// How long the other host may be silent.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Files there, such as `/etc/localtime`, describe the host, although many projects mount them writable.
const HOSTS_OWN: [&str; 2] = ["/etc/", "/usr/"];

/// A volume or directory that the new host is ready to receive.
#[derive(Serialize, Deserialize)]
pub(super) struct Wish {
    pub(super) copy: DataCopy,
    /// The files that it has already, as from version control. None of them may be lost.
    pub(super) present: Inventory,
}

/// The connection between the two hosts.
pub(super) struct Link(Option<Channel<TcpStream>>);

impl Link {
    pub(super) fn new(stream: TcpStream, key: [u8; 32], is_dialler: bool) -> io::Result<Self> {
        let socket = SockRef::from(&stream);
        let probes = TcpKeepalive::new()
            .with_time(SILENCE_MAX / 6)
            .with_interval(SILENCE_MAX / 6);
        socket.set_tcp_keepalive(&probes)?;
        socket.set_tcp_user_timeout(Some(SILENCE_MAX))?;
        stream.set_nodelay(true)?;
        Ok(Self(Some(Channel::new(stream, key, is_dialler))))
    }

    /// Does blocking work with the channel.
    pub(super) async fn run<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Channel<TcpStream>) -> io::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let mut channel = self
            .0
            .take()
            .ok_or_else(|| anyhow!("the connection is closed"))?;
        let (result, channel) = task::run_blocking(move || (work(&mut channel), channel)).await;
        self.0 = Some(channel);
        result.map_err(|error| {
            use io::ErrorKind::{
                BrokenPipe, ConnectionReset, HostUnreachable, TimedOut, UnexpectedEof,
            };
            match [
                BrokenPipe,
                ConnectionReset,
                HostUnreachable,
                TimedOut,
                UnexpectedEof,
            ]
            .contains(&error.kind())
            {
                true => anyhow!("the connection between the hosts broke"),
                false => error.into(),
            }
        })
    }

    /// Tells the other host why this one gives up, and closes the connection.
    pub(super) async fn fail(&mut self, error: &anyhow::Error) {
        let error = io::Error::other(format!("{error:#}"));
        if let Some(channel) = self.0.take() {
            task::run_blocking(move || channel.fail(&error)).await;
        }
    }
}

impl Guard {
    /// Returns the storage that a service's containers can write to, each with its mount.
    pub(super) async fn storage_of(
        &self,
        service: &Service,
        containers: &[ListEntry],
    ) -> anyhow::Result<Vec<(Mount, Place)>> {
        let mut storage = Vec::<(Mount, Place)>::new();
        for container in containers {
            let labels = container.labels.clone().unwrap_or_default();
            let points = container.mounts.as_deref().unwrap_or_default();
            for mount in self.own_mounts(service, points, &labels).await {
                let Some(place) = self.place_of(&service.project, &mount).await else {
                    continue;
                };
                match storage
                    .iter()
                    .find(|(known, _)| known.storage == mount.storage)
                {
                    None => storage.push((mount, place)),
                    Some((_, known)) if known.path == place.path => {}
                    Some(_) => bail!(
                        "each replica of {} has its own {}: scale it to one first",
                        service.name,
                        place.name
                    ),
                }
            }
        }
        Ok(storage)
    }

    /// Returns the fingerprints of the single files that a service's containers can write to, by their names. A move copies none.
    pub(super) async fn single_files(
        &self,
        service: &Service,
        containers: &[ListEntry],
    ) -> BTreeMap<String, String> {
        let mut files = BTreeMap::new();
        for container in containers {
            let labels = container.labels.clone().unwrap_or_default();
            for Mount {
                storage, host_path, ..
            } in listed_mounts(service, container)
            {
                let is_hosts_own = HOSTS_OWN
                    .iter()
                    .any(|directory| storage.name.starts_with(directory));
                let is_data = storage.is_writable
                    && !is_hosts_own
                    && !self.listing.is_shared(&service.project, &labels, &storage);
                if let Some(path) = host_path.filter(|_| is_data) {
                    let path = self.on_host(path.as_ref());
                    let read = move || {
                        Inventory::of(&path.canonicalize().ok().filter(|path| path.is_file())?).ok()
                    };
                    let found = task::run_blocking(read).await;
                    files.extend(found.map(|found| (storage.name, found.fingerprint())));
                }
            }
        }
        files
    }

    /// Fails if a container runs that mounts one of these places, or a part of one. Those of the service `except` do not count.
    pub(super) async fn check_unused(
        &self,
        places: &[Place],
        except: Option<&Service>,
    ) -> anyhow::Result<()> {
        let anybody = Service {
            project: String::new(),
            name: String::new(),
            is_one_off: true,
        };
        for container in self.view.containers().await? {
            let service = container.labels.as_ref().and_then(Service::from_labels);
            if ["created", "exited"].contains(&container.state.as_str())
                || except.is_some() && service.as_ref() == except
            {
                continue;
            }
            for mount in listed_mounts(&anybody, &container) {
                let path = self.locate(&mount).await;
                if let Some(place) = places.iter().find(|place| {
                    path.as_ref()
                        .is_some_and(|path| path.starts_with(&place.path))
                }) {
                    let name = container.name().unwrap_or(&container.id);
                    bail!(
                        "the container {name} on {} uses {}: stop it first",
                        self.nickname,
                        place.name
                    );
                }
            }
        }
        Ok(())
    }

    /// Returns a place's directory, as this process sees it.
    pub(super) fn directory_of(&self, place: &Place) -> anyhow::Result<PathBuf> {
        let path = self.on_host(&place.path);
        path.canonicalize()
            .map_err(|error| anyhow!("{} on {}: {error}", place.path.display(), self.nickname))
    }
}
