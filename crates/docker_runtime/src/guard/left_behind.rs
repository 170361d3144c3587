//! Finds data that a service has left behind on another host, where no running container shows it.
//!
//! The host on which a service starts looks for its storage that is new or empty, and asks the other hosts when the
//! newest file of their copy was written. Docker fills a new volume from the image and keeps the files' times, so a
//! volume is new if all its files were written before the image was built, and have arrived here since.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use api::v1::containers::{StorageName, StorageQuestion, StorageReply};
use api::v1::query::Query;
use docker::compose::mounts::Mount;
use docker::compose::{Service, WORKING_DIR_LABEL};
use platform::task;

use super::copies::refusal;
use super::ledger::Place;
use super::{Guard, Starting, listed_mounts};
use docker::container::ListEntry;
use docker_engine::client::DockerError;

/// The most volumes and directories in one question.
const STORAGE_MAX: usize = 32;
/// The most directory entries that are read of one volume or directory.
const ENTRIES_MAX: usize = 2000;
/// The size up to which the contents of two directories are compared.
const COMPARED_BYTES_MAX: u64 = 16 << 20;

/// What a volume or directory holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Contents {
    /// The Unix time at which the newest of the files that were seen was written.
    newest_file: Option<i64>,
    /// The Unix time since which a file has been in its place, unchanged, for the longest (`ctime`).
    oldest_change: Option<i64>,
    /// The Unix time of the last such change of anything but a directory.
    pub(super) newest_change: Option<i64>,
    /// The size of the files that were seen.
    bytes: u64,
    /// Whether all files were seen.
    is_complete: bool,
}

/// Storage of a starting container that is new or empty.
pub(super) struct Fresh<'a> {
    pub(super) mount: &'a Mount,
    newest_file: Option<i64>,
}

impl Guard {
    /// Fails if a service would start with this storage, although another host has data there.
    pub(super) async fn check_left_behind(
        &self,
        service: &Service,
        fresh: &[Fresh<'_>],
    ) -> Result<(), String> {
        if fresh.is_empty() {
            return Ok(());
        }
        let question = StorageQuestion {
            project: service.project.clone(),
            service: service.name.clone(),
            storage: fresh.iter().map(|fresh| name_of(fresh.mount)).collect(),
        };

        for (_, host, reply) in self.ask_all::<StorageReply>(Query::Storage(question)).await {
            let mut compared = fresh.iter().zip(reply);
            if let Some((fresh, _)) = compared.find(|(fresh, theirs)| *theirs > fresh.newest_file) {
                let storage = &fresh.mount.storage.name;
                let why = format!("{storage} is new or empty here, but has files on {host}");
                return Err(refusal(service, &why, &host));
            }
        }
        Ok(())
    }

    /// Returns the storage of a starting container that is new or empty.
    pub(super) async fn fresh_storage<'a>(&self, starting: &'a Starting<'_>) -> Vec<Fresh<'a>> {
        let mut fresh = Vec::new();
        for mount in starting.mounts.iter().take(STORAGE_MAX) {
            if let Some(path) = self.locate(mount).await {
                let contents = self.examine(&path).await;
                if self.is_fresh(mount, contents, starting.image).await {
                    let newest_file = contents.newest_file;
                    fresh.push(Fresh { mount, newest_file });
                }
            }
        }
        fresh
    }

    /// Returns whether a mount with these contents has nothing but what Docker has copied from the image with this id.
    pub(super) async fn is_fresh(&self, mount: &Mount, contents: Contents, image: &str) -> bool {
        match contents.newest_file {
            _ if !contents.is_complete => false,
            None => true,
            Some(_) if mount.host_path.is_some() => false,
            Some(_) => {
                let built = self.view.engine().image_time(image).await.ok().flatten();
                contents.newest_file <= built && built <= contents.oldest_change
            }
        }
    }

    /// Returns the path of a mount on the host, unless a volume plugin or a file server keeps it.
    pub(super) async fn locate(&self, mount: &Mount) -> Option<PathBuf> {
        let path = match &mount.host_path {
            Some(path) => path.clone(),
            None => self
                .view
                .engine()
                .volume(mount.local_volume.as_ref()?)
                .await
                .ok()?
                .directory()?,
        };
        Some(path.into())
    }

    /// Answers another host's question.
    pub(super) async fn newest_files(
        &self,
        question: &StorageQuestion,
    ) -> Result<StorageReply, DockerError> {
        let engine_root = self.view.engine().root_directory().await?;
        let containers = self.view.containers().await?;
        let places = self.ledger.lock().own_places();

        let mut reply = Vec::new();
        for wanted in question.storage.iter().take(STORAGE_MAX) {
            let mut newest_file = None;
            let is_wanted = |place: &&Place| {
                (&place.project, &place.name, &place.owner)
                    == (&question.project, &wanted.name, &wanted.owner)
            };
            let entered = places
                .iter()
                .find(is_wanted)
                .map(|place| place.path.clone());
            if let Some(path) =
                entered.or_else(|| find(wanted, &question.project, &containers, &engine_root))
            {
                newest_file = self.examine(&path).await.newest_file;
            }
            reply.push(newest_file);
        }
        Ok(reply)
    }

    /// Returns a directory's [fingerprint](api::v1::compose::DataCopy::fingerprint).
    pub(super) async fn fingerprint(&self, path: &Path) -> Option<String> {
        let contents = self.examine(path).await;
        if !contents.is_complete || contents.bytes > COMPARED_BYTES_MAX {
            return None;
        }
        if contents.bytes == 0 {
            return Some(String::new());
        }
        let path = self.on_host(path);
        task::run_blocking(move || Some(transfer::Inventory::of(&path).ok()?.fingerprint())).await
    }

    pub(super) async fn examine(&self, path: &Path) -> Contents {
        let path = self.on_host(path);
        task::run_blocking(move || read_contents(path)).await
    }
}

fn name_of(mount: &Mount) -> StorageName {
    StorageName {
        name: mount.storage.name.clone(),
        owner: mount.storage.owner.clone(),
        volume: mount.local_volume.clone(),
    }
}

/// Returns where this host keeps a project's storage: where one of its containers mounts it, or else in the volume of
/// that name, or in the project's directory.
fn find(
    wanted: &StorageName,
    project: &str,
    containers: &[ListEntry],
    engine_root: &str,
) -> Option<PathBuf> {
    let mut directory = None;
    for container in containers {
        let Some(labels) = &container.labels else {
            continue;
        };
        let Some(service) =
            Service::from_labels(labels).filter(|service| service.project == project)
        else {
            continue;
        };

        let is_wanted = |mount: &&Mount| {
            mount.storage.name == wanted.name && mount.storage.owner == wanted.owner
        };
        if let Some(mount) = listed_mounts(&service, container).iter().find(is_wanted) {
            return location(mount, engine_root);
        }
        directory = directory.or_else(|| labels.get(WORKING_DIR_LABEL));
    }

    match &wanted.volume {
        Some(volume) => volume_directory(volume, engine_root),
        None => inside(Path::new(directory?), wanted.name.strip_prefix("./")?),
    }
}

/// Returns the path of a mount on the host, unless a volume plugin keeps it.
fn location(mount: &Mount, engine_root: &str) -> Option<PathBuf> {
    match &mount.host_path {
        Some(path) => Some(path.into()),
        None => volume_directory(mount.local_volume.as_ref()?, engine_root),
    }
}

/// Returns the directory of a volume of the driver `local`. Docker's own lookup of a volume that it lacks asks every
/// plugin, and waits 15 seconds for one that is down.
fn volume_directory(volume: &str, engine_root: &str) -> Option<PathBuf> {
    Some(inside(&Path::new(engine_root).join("volumes"), volume)?.join("_data"))
}

/// Joins two paths, unless the second would lead out of the first.
fn inside(directory: &Path, relative: &str) -> Option<PathBuf> {
    let mut parts = Path::new(relative).components();
    let is_inside = parts.all(|part| matches!(part, Component::Normal(_)));
    is_inside.then(|| directory.join(relative))
}

/// Reads a directory tree, and follows no symbolic link in it. A missing directory is empty. Blocks.
fn read_contents(root: PathBuf) -> Contents {
    let mut newest_file = None;
    let mut oldest_change = None;
    let mut newest_change = None;
    let mut pending = vec![root];
    let mut count = 0;
    let mut bytes = 0_u64;

    let mut walk = || {
        while let Some(directory) = pending.pop() {
            let entries = match std::fs::read_dir(directory) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                entries => entries?,
            };
            for entry in entries {
                count += 1;
                if count > ENTRIES_MAX {
                    return Ok(false);
                }
                let entry = entry?;
                let metadata = entry.metadata()?;
                if metadata.is_dir() {
                    pending.push(entry.path());
                    continue;
                }
                newest_change = newest_change.max(Some(metadata.ctime()));
                if metadata.is_file() {
                    bytes = bytes.saturating_add(metadata.len());
                    newest_file = newest_file.max(Some(metadata.mtime()));
                    oldest_change = oldest_change.into_iter().chain([metadata.ctime()]).min();
                }
            }
        }
        std::io::Result::Ok(true)
    };

    let is_complete = walk().unwrap_or(false);
    Contents {
        newest_file,
        oldest_change,
        newest_change,
        bytes,
        is_complete,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn find_in_shop(name: &str, owner: &str, volume: Option<&str>) -> Option<PathBuf> {
        let anonymous = "a".repeat(64);
        let containers: Vec<ListEntry> = serde_json::from_value(json!([{
            "Id": "1",
            "Labels": {
                "com.docker.compose.project": "shop",
                "com.docker.compose.service": "db",
                "com.docker.compose.oneoff": "False",
                WORKING_DIR_LABEL: "/srv/shop",
            },
            "Mounts": [
                { "Type": "volume", "Name": anonymous, "Driver": "local", "Destination": "/data" },
                { "Type": "bind", "Source": "/mnt/backup", "Destination": "/backup" },
            ],
        }]))
        .unwrap();
        let wanted = StorageName {
            name: name.to_owned(),
            owner: owner.to_owned(),
            volume: volume.map(str::to_owned),
        };
        find(&wanted, "shop", &containers, "/docker")
    }

    #[test]
    fn storage_is_found_with_and_without_its_container() {
        let anonymous = format!("/docker/volumes/{}/_data", "a".repeat(64));
        for (found, expected) in [
            (find_in_shop("/data", "db", Some("other")), &*anonymous),
            (find_in_shop("/mnt/backup", "", None), "/mnt/backup"),
            (
                find_in_shop("media", "", Some("shop_media")),
                "/docker/volumes/shop_media/_data",
            ),
            (find_in_shop("./uploads", "", None), "/srv/shop/uploads"),
        ] {
            assert_eq!(found, Some(expected.into()));
        }
    }

    #[test]
    fn a_peer_learns_nothing_of_paths_outside_the_project() {
        for name in ["/etc", "./../other", ".//etc"] {
            assert_eq!(find_in_shop(name, "", None), None, "{name}");
        }
        for volume in ["..", "/etc", "a/../.."] {
            assert_eq!(find_in_shop("media", "", Some(volume)), None, "{volume}");
        }
    }
}
