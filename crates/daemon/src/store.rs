//! Durable state: one redb file in the state directory (design D7).
//!
//! Each record is JSON under a name. The file carries a schema version and the release that opened it last. A release reads
//! a new schema before the next one writes it, so one step back always works (docs/handover.md); newer state is refused by
//! name. Before another release or schema touches the file a copy is put aside, and never put back by us: an old ring gives
//! addresses out twice. A lock file keeps a second daemon away.

mod lock;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock};

use ipam::rows::RowWrite;
use redb::{Database, ReadableDatabase, TableDefinition, WriteTransaction};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use wire::PeerName;

pub use lock::Lock;
use lock::{ENDING_TRIES, LOCK_PAUSE};

/// All records, by name.
const RECORDS: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("records");
/// Name of the record that holds the schema version.
const SCHEMA_KEY: &str = "schema";
/// Name of the record with the release that opened it last.
const RELEASE_KEY: &str = "release";
const RELEASE: &str = env!("CARGO_PKG_VERSION");
/// Records that describe the last start, and that release 0.1.0 does not update. They are outdated once it has run.
const UNKNOWN_TO_0_1_0: [&str; 2] = [CONFIGURED_PEERS, ENCRYPTED];
/// Name of the record with the peers that the last daemon was configured with.
pub(crate) const CONFIGURED_PEERS: &str = "configured_peers";
/// Name of the record that says whether the last daemon had a passphrase.
pub(crate) const ENCRYPTED: &str = "encrypted";
/// Name of the state file.
pub const FILE_NAME: &str = "weft.redb";
/// Turns state of one schema version into the next, within the transaction that does it all.
type Upgrade = fn(&WriteTransaction) -> Result<(), redb::Error>;

/// Step n upgrades from schema version n + 1. The schema version this program writes is one more
/// than their number.
const UPGRADES: &[Upgrade] = &[];
/// The newest schema that this program reads and keeps as it is: its own, or the one that the next release is to write.
const SCHEMA_READ: u32 = 1;
const _: () = assert!(matches!(SCHEMA_READ as usize - UPGRADES.len(), 1 | 2));

/// Open state of one daemon.
#[derive(Debug)]
pub struct Store {
    path: PathBuf,
    /// `None` while it is [closed](Self::close).
    database: RwLock<Option<Database>>,
    schema: AtomicU32,
    commits: AtomicU64,
}

/// Records that become durable together or not at all. A later one of a name replaces an earlier
/// one.
#[derive(Debug)]
pub struct Batch {
    schema: u32,
    records: BTreeMap<String, Option<Vec<u8>>>,
}

/// Why state cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process holds the lock.
    #[error("{path} is in use by another daemon (process {pid})", path = path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The other process, as it wrote it.
        pid: String,
    },
    /// Written by a later program.
    #[error(
        "state {path} has schema version {found}, written by weft {release}; this is {RELEASE} and knows up to \
         {known}: use that release or the one before it, or move the file away to start afresh",
        path = path.display()
    )]
    Newer {
        /// The file.
        path: PathBuf,
        /// Its version.
        found: u32,
        /// Ours.
        known: u32,
        /// The release that wrote it.
        release: String,
    },
    /// A record does not parse.
    #[error(
        "record {name} in state {path} is damaged: {cause}; 'weft reset --force' removes the state, \
         and the next launch starts afresh",
        path = path.display()
    )]
    Record {
        /// The file.
        path: PathBuf,
        /// Its name.
        name: String,
        /// Why.
        cause: serde_json::Error,
    },
    /// The file cannot be opened or written.
    #[error("state {path}: {cause}", path = path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Why.
        cause: io::Error,
    },
    /// The file is not what we wrote.
    #[error(
        "state {path} cannot be opened: {cause}; if it is damaged, 'weft reset --force' removes it, \
         and the next launch starts afresh",
        path = path.display()
    )]
    Open {
        /// The file.
        path: PathBuf,
        /// Why.
        cause: redb::Error,
    },
    /// The database cannot be read.
    #[error(
        "state {path} cannot be read: {cause}; if it is damaged, 'weft reset --force' removes it, \
         and the next launch starts afresh",
        path = path.display()
    )]
    Read {
        /// The file.
        path: PathBuf,
        /// Why.
        cause: redb::Error,
    },
    /// The database cannot be written: the disk is full or read-only, say.
    #[error(
        "state {path} cannot be written: {cause}; make room for it and make it writable, then \
         launch again",
        path = path.display()
    )]
    Write {
        /// The file.
        path: PathBuf,
        /// Why.
        cause: redb::Error,
    },
}

/// How a record is kept.
#[derive(Serialize, Deserialize)]
struct Envelope<T> {
    schema: u32,
    value: T,
}

/// Creates a directory that only its owner may enter.
pub fn create_directory(directory: &Path) -> Result<(), StoreError> {
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
        .map_err(|cause| StoreError::File {
            path: directory.to_owned(),
            cause,
        })
}

impl Store {
    /// Opens or creates the state in a directory whose lock the caller holds.
    pub fn open(directory: &Path) -> Result<Self, StoreError> {
        Self::open_with(directory, UPGRADES, SCHEMA_READ, RELEASE)
    }

    /// Opens a copy of a state file as it is.
    pub fn look_at(copy: &Path) -> Result<Self, StoreError> {
        Self::of(copy, SCHEMA_READ)
    }

    /// A store on another kind of disk, which is empty.
    #[cfg(test)]
    pub(crate) fn on(disk: impl redb::StorageBackend) -> Result<Self, redb::DatabaseError> {
        Ok(Self {
            path: PathBuf::from("memory"),
            database: Some(Database::builder().create_with_backend(disk)?).into(),
            schema: 1.into(),
            commits: AtomicU64::new(0),
        })
    }

    fn open_with(
        directory: &Path,
        upgrades: &[Upgrade],
        known: u32,
        ours: &str,
    ) -> Result<Self, StoreError> {
        let store = Self::of(&directory.join(FILE_NAME), known)?;
        store.make_ours(upgrades, known, ours).map(|()| store)
    }

    /// Of a state that any release may have written: refused, or copied and brought up to date.
    fn make_ours(&self, upgrades: &[Upgrade], known: u32, ours: &str) -> Result<(), StoreError> {
        let written = 1 + u32::try_from(upgrades.len()).expect("few upgrades");
        let path = self.path.clone();
        let found: u32 = self.get(SCHEMA_KEY)?.unwrap_or(0);
        let release = self
            .get(RELEASE_KEY)?
            .unwrap_or_else(|| "unknown".to_owned());
        if found > known {
            return Err(StoreError::Newer {
                path,
                found,
                known,
                release,
            });
        }
        let schema = found.max(written);
        self.schema.store(schema, Ordering::Relaxed);
        if found == schema && release == ours {
            return Ok(());
        }
        if found > 0 {
            self.close();
            let named = release.replace(|letter: char| !letter.is_ascii_alphanumeric(), ".");
            let backup = path.with_file_name(format!("{FILE_NAME}.{named}-schema-{found}"));
            let copied =
                std::fs::copy(&path, &backup).and_then(|_| File::open(&backup)?.sync_all());
            tracing::info!(backup = %backup.display(), "state of another release");
            self.open_file()?;
            copied.map_err(|cause| StoreError::File {
                path: backup,
                cause,
            })?;
        }
        let mut batch = self.batch();
        batch.put(SCHEMA_KEY, &schema);
        batch.put(RELEASE_KEY, &ours);
        if release == "0.1.0" {
            UNKNOWN_TO_0_1_0.iter().for_each(|name| batch.remove(name));
        }
        self.transact(|transaction| {
            for upgrade in upgrades.iter().skip(found.saturating_sub(1) as usize) {
                if found > 0 {
                    upgrade(transaction)?;
                }
            }
            write(transaction, &batch)
        })
    }

    fn of(path: &Path, schema: u32) -> Result<Self, StoreError> {
        Ok(Self {
            path: path.to_owned(),
            database: Some(create(path)?).into(),
            schema: schema.into(),
            commits: AtomicU64::new(0),
        })
    }

    /// Lets another process open the file. Until it is [opened again](Self::reopen) nothing can be read or written.
    pub fn close(&self) {
        *self
            .database
            .write()
            .unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// After that, also if the other one was of another release.
    pub fn reopen(&self) -> Result<(), StoreError> {
        self.open_file()?;
        match self.make_ours(UPGRADES, SCHEMA_READ, RELEASE) {
            // The other one has just made a copy; no room for a second is no reason to end.
            Err(StoreError::File { path, .. }) if path != self.path => Ok(()),
            outcome => outcome,
        }
    }

    fn open_file(&self) -> Result<(), StoreError> {
        *self
            .database
            .write()
            .unwrap_or_else(PoisonError::into_inner) = Some(create(&self.path)?);
        Ok(())
    }

    fn with<T>(
        &self,
        work: impl FnOnce(&Database) -> Result<T, redb::Error>,
    ) -> Result<T, redb::Error> {
        let database = self.database.read().unwrap_or_else(PoisonError::into_inner);
        work(database.as_ref().ok_or(redb::Error::DatabaseClosed)?)
    }

    /// Lays this state beside as that of peer `was`, and opens what was laid beside for peer `now`, or
    /// else new state. Returns where the old one is; nothing is ever overwritten.
    ///
    /// State without a name has never been used, and gives way.
    pub fn exchange(
        self,
        was: Option<PeerName>,
        now: PeerName,
    ) -> Result<(Self, Option<PathBuf>), StoreError> {
        let path = self.path.clone();
        drop(self);
        let directory = path.parent().expect("a file in a directory");
        let rename = |from: &Path, to: &Path| {
            let renamed = std::fs::rename(from, to);
            let synced = renamed.and_then(|()| File::open(directory)?.sync_all());
            let path = from.to_owned();
            synced.map_err(|cause| StoreError::File { path, cause })
        };
        let aside = was.map(|was| free(Self::beside(directory, was)));
        if let Some(aside) = &aside {
            rename(&path, aside)?;
        }
        let kept = Self::beside(directory, now);
        if kept.exists() {
            rename(&kept, &path)?;
        }
        Ok((Self::open(directory)?, aside))
    }

    /// Where the state of a peer lies while this machine is another one.
    pub fn beside(directory: &Path, peer: PeerName) -> PathBuf {
        let peer = peer.to_string().replace(':', "-");
        directory.join(format!("{FILE_NAME}.peer-{peer}"))
    }

    /// Reads a record.
    pub fn get<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, StoreError> {
        let read = |database: &Database| -> Result<Option<Vec<u8>>, redb::Error> {
            let transaction = database.begin_read()?;
            let table = match transaction.open_table(RECORDS) {
                Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
                other => other?,
            };
            Ok(table.get(name)?.map(|value| value.value().to_vec()))
        };
        let Some(bytes) = self.with(read).map_err(|cause| self.unreadable(cause))? else {
            return Ok(None);
        };
        self.value(name, &bytes).map(Some)
    }

    /// The records whose names begin with `prefix`, as JSON, ascending by name.
    pub fn rows(&self, prefix: &str) -> Result<Vec<(String, Vec<u8>)>, StoreError> {
        let read = |database: &Database| -> Result<Vec<(String, Vec<u8>)>, redb::Error> {
            let transaction = database.begin_read()?;
            let table = match transaction.open_table(RECORDS) {
                Err(redb::TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
                other => other?,
            };
            let mut found = Vec::new();
            for record in table.range(prefix..)? {
                let (name, value) = record?;
                if !name.value().starts_with(prefix) {
                    break;
                }
                found.push((name.value().to_owned(), value.value().to_vec()));
            }
            Ok(found)
        };
        let found = self.with(read).map_err(|cause| self.unreadable(cause))?;
        let parsed = found.into_iter().map(|(name, bytes)| {
            let value: serde_json::Value = self.value(&name, &bytes)?;
            Ok((name, value.to_string().into_bytes()))
        });
        parsed.collect()
    }

    /// Writes a record; durable when this returns.
    pub fn put<T: Serialize>(&self, name: &str, value: &T) -> Result<(), StoreError> {
        let mut batch = self.batch();
        batch.put(name, value);
        self.commit(&batch)
    }

    /// Nothing to be written yet.
    pub fn batch(&self) -> Batch {
        Batch {
            schema: self.schema.load(Ordering::Relaxed),
            records: BTreeMap::new(),
        }
    }

    /// Writes all records of a batch, in one transaction; they are durable when this returns. On an error none is,
    /// and the file takes no more. A batch that changes nothing is not written.
    pub fn commit(&self, batch: &Batch) -> Result<(), StoreError> {
        // If the file cannot be read, the write reports why.
        if batch.records.is_empty()
            || self
                .with(|database| is_stored(database, batch))
                .unwrap_or(false)
        {
            return Ok(());
        }
        self.transact(|transaction| write(transaction, batch))
    }

    /// Transactions that became durable since the file was opened.
    pub fn commits(&self) -> u64 {
        self.commits.load(Ordering::Relaxed)
    }

    fn transact(
        &self,
        work: impl Fn(&WriteTransaction) -> Result<(), redb::Error>,
    ) -> Result<(), StoreError> {
        let run = |database: &Database| -> Result<(), redb::Error> {
            let mut transaction = database.begin_write()?;
            // After a one-phase commit, redb takes a damaged page for an interrupted commit and silently opens the
            // previous state. That would forget addresses that are in use.
            transaction.set_two_phase_commit(true);
            work(&transaction)?;
            transaction.commit()?;
            Ok(())
        };
        self.with(run).map_err(|cause| StoreError::Write {
            path: self.path.clone(),
            cause,
        })?;
        self.commits.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn value<T: DeserializeOwned>(&self, name: &str, bytes: &[u8]) -> Result<T, StoreError> {
        serde_json::from_slice::<Envelope<T>>(bytes)
            .map(|envelope| envelope.value)
            .map_err(|cause| StoreError::Record {
                path: self.path.clone(),
                name: name.to_owned(),
                cause,
            })
    }

    fn unreadable(&self, cause: redb::Error) -> StoreError {
        StoreError::Read {
            path: self.path.clone(),
            cause,
        }
    }
}

impl Batch {
    /// Adds a record.
    pub fn put<T: Serialize>(&mut self, name: &str, value: &T) {
        let schema = self.schema;
        let bytes =
            serde_json::to_vec(&Envelope { schema, value }).expect("records always serialize");
        self.records.insert(name.to_owned(), Some(bytes));
    }

    /// Removes a record.
    pub fn remove(&mut self, name: &str) {
        self.records.insert(name.to_owned(), None);
    }

    /// Adds rows of a core, whose values are JSON already.
    pub fn apply(&mut self, changes: Vec<RowWrite>) {
        for RowWrite { name, value } in changes {
            let value = value.map(|value| {
                let head = format!("{{\"schema\":{},\"value\":", self.schema);
                [head.as_bytes(), &value, b"}"].concat()
            });
            self.records.insert(name, value);
        }
    }
}

/// The path, or the first with a number behind it that nothing has.
fn free(path: PathBuf) -> PathBuf {
    let numbered = (2..).map(|number| PathBuf::from(format!("{}.{number}", path.display())));
    let mut paths = std::iter::once(path.clone()).chain(numbered);
    paths.find(|path| !path.exists()).unwrap_or(path)
}

/// Whether the database already has everything that a batch would write.
fn is_stored(database: &Database, batch: &Batch) -> Result<bool, redb::Error> {
    let table = database.begin_read()?.open_table(RECORDS)?;
    for (name, value) in &batch.records {
        let stored = table.get(name.as_str())?;
        if stored.as_ref().map(redb::AccessGuard::value) != value.as_deref() {
            return Ok(false);
        }
    }
    Ok(true)
}

fn write(transaction: &WriteTransaction, batch: &Batch) -> Result<(), redb::Error> {
    let mut table = transaction.open_table(RECORDS)?;
    for (name, value) in &batch.records {
        match value {
            Some(bytes) => table.insert(name.as_str(), bytes.as_slice())?,
            None => table.remove(name.as_str())?,
        };
    }
    Ok(())
}

/// Opens or creates the file, and reads all of it: later reads find nothing damaged.
fn create(path: &Path) -> Result<Database, StoreError> {
    let size = std::fs::metadata(path).map(|found| found.len()).ok();
    let is_old = size.is_some();
    let open = || -> Result<Database, redb::DatabaseError> {
        // A new file gets its name only when it is complete, so this one has lost its contents.
        if size == Some(0) {
            return Err(redb::StorageError::Corrupted("the file is empty".to_owned()).into());
        }
        if !is_old {
            // One that is killed in the making could never be opened.
            let fresh = path.with_added_extension("new");
            File::create(&fresh)?;
            drop(Database::create(&fresh)?);
            std::fs::rename(fresh, path)?;
            File::open(path.with_file_name("."))?.sync_all()?;
        }
        let mut database = Database::create(path);
        // A daemon that ends gives the directory back a moment before the file.
        for _ in 0..ENDING_TRIES {
            if !matches!(database, Err(redb::DatabaseError::DatabaseAlreadyOpen)) {
                break;
            }
            std::thread::sleep(LOCK_PAUSE);
            database = Database::create(path);
        }
        let mut database = database?;
        if is_old {
            database.check_integrity()?;
        }
        Ok(database)
    };
    let opened = without_panic(open).unwrap_or_else(|| {
        let text = "a page is damaged".to_owned();
        Err(redb::StorageError::Corrupted(text).into())
    });
    opened.map_err(|error| StoreError::Open {
        path: path.to_owned(),
        cause: error.into(),
    })
}

/// Does work whose library panics about damaged files; `None` if it did. Runs while the process
/// starts, when nobody else has a panic to report.
fn without_panic<T>(work: impl FnOnce() -> T) -> Option<T> {
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| ()));
    let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
    std::panic::set_hook(hook);
    done.ok()
}

#[cfg(test)]
mod tests;
