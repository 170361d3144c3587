//! Our state out of the original's database, and that out of ours (docs/migrating-from-weave.md). No daemon runs meanwhile.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::Context;
use host::EndpointId;
use ipam::address::Subnet;
use ipam::rows::RowWrite;
use ipam::{Init, Ipam, IpamConfig};
use sha2::{Digest, Sha256};
use wire::PeerName;
use wire::ipam::stored::{Database, Owned};

use crate::base::clock;
use crate::base::store::{FILE_NAME, Lock, Store};
use crate::cluster::driver::DIRECT_PEERS;
use crate::lifecycle::peer_name::PEER_NAME;
use crate::lifecycle::reset::has_state;
use crate::runtime::docker::proxy::FOREIGN_DIRECTORIES;

/// Name of the record with the [digests](digest) of the database that the state was made of, and of the state then.
const IMPORTED: &str = "imported";

/// Who has changed ring or addresses since the import.
#[derive(Debug, Clone, Copy, Default)]
pub struct Changed {
    /// Something started it meanwhile.
    pub by_original: bool,
    /// A daemon.
    pub by_us: bool,
}

/// The range of its ring, if it has one. An error if no allocator could go on from it.
pub fn check(database: &Database) -> anyhow::Result<Option<Subnet>> {
    Ok(rows(database)?.map(|(universe, _)| universe))
}

/// Makes the state of this peer, unless it is there. Containers find the wait program in these directories, each standing for
/// the one of ours that it is paired with.
pub fn import(
    state_dir: &Path,
    name: PeerName,
    database: &Database,
    directories: &[(PathBuf, String)],
) -> anyhow::Result<()> {
    let _lock = Lock::take(state_dir)?;
    let store = Store::open(state_dir)?;
    let mut batch = store.batch();
    if let Some((_, ours)) = store.get::<(String, String)>(IMPORTED)? {
        // An undo may have written it.
        batch.put(IMPORTED, &(digest(database), ours));
        return Ok(store.commit(&batch)?);
    }
    let rows = rows(database)?.map(|(_, rows)| rows).unwrap_or_default();
    let ours = of_rows(stored(&rows), Vec::new())?;
    batch.put(IMPORTED, &(digest(database), digest(&ours)));
    batch.put(PEER_NAME, &name.to_string());
    batch.put(DIRECT_PEERS, &database.direct_peers);
    batch.put(FOREIGN_DIRECTORIES, &directories);
    batch.apply(rows);
    Ok(store.commit(&batch)?)
}

/// What the original has to know of the state as it is now; `None` if there is none.
pub fn export(state_dir: &Path) -> anyhow::Result<Option<Database>> {
    look(state_dir, &database_of)
}

/// By its database as that is now, if there is one.
pub fn changed(state_dir: &Path, database: Option<&Database>) -> anyhow::Result<Changed> {
    let compare = |store: &Store| {
        let now = database_of(store).ok().flatten().map(|ours| digest(&ours));
        let is_news = |theirs: String, known| theirs != known && Some(&theirs) != now.as_ref();
        Ok(store
            .get::<(String, String)>(IMPORTED)?
            .map(|(theirs, ours)| Changed {
                by_original: database.is_some_and(|database| is_news(digest(database), theirs)),
                by_us: now != Some(ours),
            }))
    };
    Ok(look(state_dir, &compare)?.unwrap_or_default())
}

/// The state of a daemon that runs is read from a copy, and may be outdated the next moment.
fn look<T>(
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

/// Of ring and addresses.
fn digest(database: &Database) -> String {
    let addresses = Database {
        direct_peers: Vec::new(),
        ..database.clone()
    };
    Sha256::digest(addresses.encode())
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// Lays the state beside, so that no daemon goes on from it.
pub fn retire(state_dir: &Path) -> anyhow::Result<()> {
    if has_state(state_dir) {
        let retired = state_dir.join(format!("{FILE_NAME}.given-back"));
        std::fs::rename(state_dir.join(FILE_NAME), retired).context("moving the state aside")?;
        std::fs::File::open(state_dir)?.sync_all()?;
    }
    Ok(())
}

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
        // Of an earlier time as Weft: we can tell when they end.
        held.is_container |= matches!(
            EndpointId::parse(ident),
            EndpointId::Namespace(_) | EndpointId::Interface(..)
        );
    }
    let (universe, rows) = ipam::import(*name, ring, &owned)?;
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
    of_rows(
        store.rows(ipam::rows::PREFIX)?,
        store.get(DIRECT_PEERS)?.unwrap_or_default(),
    )
    .map(Some)
}

fn of_rows(rows: Vec<(String, Vec<u8>)>, direct_peers: Vec<String>) -> anyhow::Result<Database> {
    let (ring, holders) = ipam::export(rows)?;
    let mut owned = BTreeMap::new();
    for (ident, held) in holders {
        // It would free what is held for a container that its engine does not know.
        let lasting = |cidrs| Owned {
            is_container: false,
            cidrs,
        };
        match EndpointId::parse(&ident) {
            EndpointId::Bridge | EndpointId::Container(_) => owned.extend([(ident, held)]),
            EndpointId::Namespace(_) | EndpointId::Interface(..) | EndpointId::Managed(_) => {
                owned.extend([(ident, lasting(held.cidrs))])
            }
            // Its drivers give an address back by its own text.
            EndpointId::Libnetwork(_) | EndpointId::Anonymous | EndpointId::Named(_) => {
                let alone = |cidr: &(u32, u8)| {
                    (
                        Ipv4Addr::from_bits(cidr.0).to_string(),
                        lasting(vec![*cidr]),
                    )
                };
                owned.extend(held.cidrs.iter().map(alone));
            }
        }
    }
    Ok(Database {
        ring: ring.map(|ring| (ring.peer, ring)),
        owned,
        direct_peers,
    })
}
