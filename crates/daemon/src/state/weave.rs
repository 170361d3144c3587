//! State migration: imports Weave Net's database, and exports to it (docs/migrating-from-weave.md). No daemon runs
//! meanwhile.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::Context;
use host::EndpointId;
use ipam::address::Subnet;
use ipam::rows::RowWrite;
use ipam::{Init, Ipam, IpamConfig};
use names::{AddName, Hostname};
use platform::clock;
use platform::store::{Batch, FILE_NAME, Lock, Store};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use wait::directories::FOREIGN_DIRECTORIES;
use wire::PeerName;
use wire::ipam::stored::{Database, Owned};

use crate::base::restart::forget_user_stop;
use crate::cluster::driver::DIRECT_PEERS;
use crate::cluster::given_names;
pub use crate::cluster::given_names::EXTERN;
use crate::endpoint::unnamed;
use crate::host::{EXPOSED, ExposedRecord, IMPORTED};
use crate::state::peer_name::PEER_NAME;
use crate::state::reset::has_state;
use crate::state::stamp;

/// The size limit of the database, far above any real size.
pub const DATABASE_BYTES_MAX: usize = 256 << 20;

/// Which side has changed the ring or the addresses since the import.
#[derive(Debug, Clone, Copy, Default)]
pub struct Changed {
    /// Weave Net has run since, and changed its database.
    pub by_weave_net: bool,
    /// A Weft daemon has changed its state.
    pub by_us: bool,
}

/// What a running Weave Net has that is not in its database.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RouterState {
    /// The names from `dns-add` and `expose -h`.
    pub names: Vec<AddedName>,
    /// The containers and addresses that were attached with `--without-dns`.
    pub unnamed: Vec<(String, Ipv4Addr)>,
    /// The exposed addresses, with their prefix lengths, whose subnets are not masqueraded.
    pub unmasqueraded: Vec<String>,
}

/// A DNS name that no container has by itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AddedName {
    /// The name.
    pub hostname: String,
    /// The ID of its container, `weave:expose` or [`EXTERN`].
    pub owner: String,
    /// Its address.
    pub address: Ipv4Addr,
}

impl RouterState {
    /// Adds the records that a daemon would have written for the same commands.
    fn write(&self, batch: &mut Batch) {
        for added in &self.names {
            let Ok(hostname) = Hostname::parse(&added.hostname) else {
                continue;
            };
            let name = AddName {
                hostname,
                container: added.owner.clone(),
                address: added.address,
                is_manual: true,
            };
            given_names::keep(batch, &name, true);
        }
        batch.put(unnamed::RECORD, &self.unnamed);

        let exposed = self.unmasqueraded.iter().map(|address| ExposedRecord {
            address: address.clone(),
            masquerade: false,
            is_open: None,
        });
        batch.put(EXPOSED, &Vec::from_iter(exposed));
    }
}

/// Returns the range of the database's ring, if it has one. Fails if the allocator could not continue from it.
pub fn check(database: &Database) -> anyhow::Result<Option<Subnet>> {
    Ok(rows(database)?.map(|(universe, _)| universe))
}

/// Returns Weave Net's database and the range of its ring. Fails if Weft cannot continue from it.
pub fn read_database(path: &Path, allocates: bool) -> anyhow::Result<(Database, Option<Subnet>)> {
    let read = || {
        let file = std::fs::metadata(path)?;
        anyhow::ensure!(
            file.is_file() && file.len() <= DATABASE_BYTES_MAX as u64,
            "it is not a regular file, or is too large"
        );

        let mut database = Database::decode(&std::fs::read(path)?)?;
        if !allocates {
            // Without IPAM, only the list of peers is current.
            database = Database {
                direct_peers: database.direct_peers,
                ..Database::default()
            };
        }
        check(&database).map(|range| (database, range))
    };
    read().with_context(|| format!("cannot use {} as Weave Net's database", path.display()))
}

/// Creates this peer's state from the database, unless it was already imported. `directories` are where containers find
/// the wait program, each paired with the name of the Weft directory that it corresponds to.
///
/// The record [`IMPORTED`] gets the [digests](digest) of the database and of the state right after the import.
pub fn import(
    state_dir: &Path,
    name: PeerName,
    database: &Database,
    router_state: &RouterState,
    directories: &[(PathBuf, String)],
) -> anyhow::Result<()> {
    let _lock = Lock::take(state_dir)?;
    let store = Store::open(state_dir)?;
    let mut batch = store.batch();
    if let Some((_, ours)) = store.get::<(String, String)>(IMPORTED)? {
        // An undo may have rewritten the database.
        batch.put(IMPORTED, &(digest(database), ours));
        return Ok(store.commit(&batch)?);
    }

    let rows = rows(database)?.map_or_default(|(_, rows)| rows);
    let ours = database_from_rows(stored(&rows), Vec::new())?;
    batch.put(IMPORTED, &(digest(database), digest(&ours)));
    batch.put(PEER_NAME, &name.to_string());
    batch.put(DIRECT_PEERS, &database.direct_peers);
    batch.put(FOREIGN_DIRECTORIES, &directories);
    batch.apply(rows);
    router_state.write(&mut batch);
    // A marker left by an earlier `weave stop` would make the daemon discard the imported names.
    forget_user_stop(state_dir)?;
    stamp::remove(&mut batch, state_dir)?;
    Ok(store.commit(&batch)?)
}

/// Returns the current state as a Weave Net database; `None` if there is no state.
pub fn export(state_dir: &Path) -> anyhow::Result<Option<Database>> {
    read_state(state_dir, &database_of)
}

/// Returns which side has changed since the import. `database` is Weave Net's current database, if there is one.
pub fn changed(state_dir: &Path, database: Option<&Database>) -> anyhow::Result<Changed> {
    let compare = |store: &Store| {
        let now = database_of(store).ok().flatten().map(|ours| digest(&ours));
        let has_changed = |theirs: String, known| theirs != known && Some(&theirs) != now.as_ref();
        Ok(store
            .get::<(String, String)>(IMPORTED)?
            .map(|(theirs, ours)| Changed {
                by_weave_net: database
                    .is_some_and(|database| has_changed(digest(database), theirs)),
                by_us: now != Some(ours),
            }))
    };
    Ok(read_state(state_dir, &compare)?.unwrap_or_default())
}

/// Reads the state. The state of a running daemon is read from a copy, and may be outdated at once.
fn read_state<T>(
    state_dir: &Path,
    read: &dyn Fn(&Store) -> anyhow::Result<Option<T>>,
) -> anyhow::Result<Option<T>> {
    if !has_state(state_dir) {
        return Ok(None);
    }
    if Lock::holder(state_dir).is_none() {
        let _lock = Lock::take(state_dir)?;
        return read(&Store::open(state_dir)?);
    }

    let copy = state_dir.join(format!("{FILE_NAME}.look"));
    std::fs::copy(state_dir.join(FILE_NAME), &copy).context("copying the state")?;
    let found = Store::look_at(&copy).map(|store| read(&store));
    std::fs::remove_file(&copy).context("removing the copy of the state")?;
    found?
}

/// Returns the SHA-256 digest of a database's ring and addresses.
fn digest(database: &Database) -> String {
    let addresses = Database {
        direct_peers: Vec::new(),
        ..database.clone()
    };
    sha256(&addresses.encode())
}

/// Returns a SHA-256 digest in hexadecimal.
pub fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// Moves the state aside, so that no daemon continues from it.
pub fn retire(state_dir: &Path) -> anyhow::Result<()> {
    if has_state(state_dir) {
        let retired = state_dir.join(format!("{FILE_NAME}.given-back"));
        std::fs::rename(state_dir.join(FILE_NAME), retired).context("moving the state aside")?;
        std::fs::File::open(state_dir)?.sync_all()?;
    }
    Ok(())
}

/// Converts the ring and addresses of Weave Net's database to IPAM rows, and returns them with the
/// allocation range. `None` if there is no ring.
fn rows(database: &Database) -> anyhow::Result<Option<(Subnet, Vec<RowWrite>)>> {
    let Some((name, ring)) = database
        .ring
        .as_ref()
        .filter(|(_, ring)| !ring.entries.is_empty())
    else {
        return Ok(None);
    };

    let mut owned = database.owned.clone();
    for (ident, held) in &mut owned {
        // These ids are from an earlier run of Weft, which can detect when their owners exit.
        held.is_container |= matches!(
            EndpointId::parse(ident),
            EndpointId::Namespace(_) | EndpointId::Interface(..)
        );
    }

    let (universe, rows) = ipam::import(*name, ring, &owned)?;

    // Building an allocator checks that a daemon could continue from these rows.
    let config = IpamConfig {
        name: *name,
        nickname: String::new(),
        uid: 1,
        universe,
        default_subnet: universe,
        init: Init::Observer,
        reclaim_after: None,
    };
    Ipam::new(config, stored(&rows), [0; 32], clock::now())?;
    Ok(Some((universe, rows)))
}

fn stored(rows: &[RowWrite]) -> Vec<(String, Vec<u8>)> {
    rows.iter()
        .filter_map(|row| Some((row.name.clone(), row.value.clone()?)))
        .collect()
}

fn database_of(store: &Store) -> anyhow::Result<Option<Database>> {
    if store.get::<String>(PEER_NAME)?.is_none() {
        return Ok(None);
    }
    database_from_rows(
        store.rows(ipam::rows::PREFIX)?,
        store.get(DIRECT_PEERS)?.unwrap_or_default(),
    )
    .map(Some)
}

fn database_from_rows(
    rows: Vec<(String, Vec<u8>)>,
    direct_peers: Vec<String>,
) -> anyhow::Result<Database> {
    let (ring, holders) = ipam::export(rows)?;
    let mut owned = BTreeMap::new();
    for (ident, held) in holders {
        // Weave Net would free the addresses of a container that Docker Engine does not know.
        let lasting = |cidrs| Owned {
            is_container: false,
            cidrs,
        };
        match EndpointId::parse(&ident) {
            EndpointId::Bridge | EndpointId::Container(_) => owned.extend([(ident, held)]),
            EndpointId::Namespace(_) | EndpointId::Interface(..) | EndpointId::Managed(_) => {
                owned.extend([(ident, lasting(held.cidrs))])
            }
            // Weave Net's drivers release an address by using the address itself as the id.
            EndpointId::Libnetwork(_) | EndpointId::Anonymous | EndpointId::Named(_) => {
                let by_address = |cidr: &(u32, u8)| {
                    (
                        Ipv4Addr::from_bits(cidr.0).to_string(),
                        lasting(vec![*cidr]),
                    )
                };
                owned.extend(held.cidrs.iter().map(by_address));
            }
        }
    }
    Ok(Database {
        ring: ring.map(|ring| (ring.peer, ring)),
        owned,
        direct_peers,
    })
}
