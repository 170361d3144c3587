//! Detects a state file that was restored from a backup, and so may lack donations of addresses.
//!
//! The state names a *stamp*: an empty file beside it, with the time at which the file system created it. No program can set
//! that time, so a restored stamp has another. The stamp is replaced whenever this host's ranges change, so an older state
//! names one that is gone. A snapshot of the whole disk is not detected.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use platform::store::{Batch, Store};
use platform::{random, task};
use serde::{Deserialize, Serialize};

use crate::cluster::driver::Handle;

/// The name of the record.
const RECORD: &str = "stamp";
/// What precedes the number in the name of a stamp.
const FILE_PREFIX: &str = "weft.stamp-";
/// The shortest time between two looks at the ranges.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Stamp {
    number: u64,
    created: Duration,
}

impl Stamp {
    fn read(directory: &Path, number: u64) -> io::Result<Self> {
        let file = std::fs::metadata(path(directory, number))?;
        // Without a time of birth, that of the last change serves, which `chmod` also sets.
        let changed = Duration::new(file.ctime().unsigned_abs(), file.ctime_nsec() as u32);
        let born = file.created().ok();
        let born = born.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Ok(Self {
            number,
            created: born.unwrap_or(changed),
        })
    }
}

fn path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{FILE_PREFIX}{number:016x}"))
}

fn all_stamps(directory: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(FILE_PREFIX))
        .map(|entry| entry.path())
}

/// Returns whether the state is not the one that the last daemon left in this directory.
pub(crate) fn is_restored(store: &Store, directory: &Path) -> bool {
    match store.get::<Stamp>(RECORD).ok().flatten() {
        Some(stamp) => Stamp::read(directory, stamp.number).ok() != Some(stamp),
        // The state is older than the first stamp, if there is one.
        None => all_stamps(directory).next().is_some(),
    }
}

/// Removes the stamps of earlier states, which would make a newly imported one look restored.
pub(super) fn remove(batch: &mut Batch, directory: &Path) -> io::Result<()> {
    batch.remove(RECORD);
    all_stamps(directory).try_for_each(std::fs::remove_file)
}

/// Replaces the stamp. After a crash at any point, the state names one that exists.
fn renew(store: &Store, directory: &Path) -> anyhow::Result<()> {
    let number = u64::from_ne_bytes(random::bytes()?);
    let new = path(directory, number);
    File::create_new(&new)?;

    let record = || {
        File::open(directory)?.sync_all()?;
        anyhow::Ok(store.put(RECORD, &Stamp::read(directory, number)?)?)
    };
    record().inspect_err(|_| drop(std::fs::remove_file(&new)))?;

    for old in all_stamps(directory).filter(|stamp| *stamp != new) {
        std::fs::remove_file(old)?;
    }
    Ok(())
}

/// Keeps the stamp current, until the daemon stops, unless allocation is off. What fails is repeated after the allocator's next write.
pub(crate) async fn keep_current(
    driver: Handle,
    store: Arc<Store>,
    directory: PathBuf,
) -> Option<()> {
    let us = driver.snapshot().await.ok()?.name();
    let mut writes = driver.allocator_writes();
    let mut stamped = None;
    loop {
        let ranges = driver
            .counts()
            .await
            .ok()?
            .ipam
            .as_ref()?
            .shares
            .ranges_of(us);
        if stamped.as_ref() != Some(&ranges) {
            // The reply waits for the allocator's rows, which say that a restored state's ranges are held.
            driver.ask(node::Addresses(ipam::List)).await.ok()?.ok()?;
            let store = Arc::clone(&store);
            let directory = directory.clone();
            match task::run_blocking(move || renew(&store, &directory)).await {
                Ok(()) => stamped = Some(ranges),
                Err(error) => tracing::debug!(%error, "cannot renew the stamp of the state"),
            }
        }
        tokio::time::sleep(PAUSE).await;
        writes.changed().await.ok()?;
    }
}

#[cfg(test)]
mod tests {
    use lab::scratch::Scratch;
    use platform::store::FILE_NAME;

    use super::*;

    #[test]
    fn a_state_is_restored_if_it_or_its_stamp_is_a_copy() {
        let directory = Scratch::new("stamp");
        let directory = directory.path();
        let state = directory.join(FILE_NAME);
        let is_copy = || is_restored(&Store::open(directory).expect("it opens"), directory);
        let stamp =
            || renew(&Store::open(directory).expect("it opens"), directory).expect("a stamp");

        // The state is overwritten in place, with one from before any stamp and with one of an earlier stamp.
        for _ in 0..2 {
            assert!(!is_copy());
            let backup = std::fs::read(&state).expect("the state");
            stamp();
            assert!(!is_copy());
            std::fs::write(&state, backup).expect("it is restored");
            assert!(is_copy());
            stamp();
        }

        let [current] = &Vec::from_iter(all_stamps(directory))[..] else {
            panic!("one stamp is left");
        };
        // The file system's clock advances in ticks.
        std::thread::sleep(Duration::from_millis(30));
        std::fs::remove_file(current).expect("it is removed");
        File::create(current).expect("it is restored");
        assert!(is_copy());
    }
}
