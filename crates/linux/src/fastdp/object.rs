//! The tables and programs of the loaded object, by their names, and what can go wrong with them.

use std::collections::BTreeMap;

use aya::maps::{HashMap, Map, MapData, MapError};
use aya::programs::{ProgramError, SchedClassifier};
use aya::{Ebpf, EbpfError, Pod};

use crate::ipsec::IpsecError;
use crate::netlink::LinkError;

/// Why there is no fast datapath here.
#[derive(Debug, thiserror::Error)]
pub enum FastdpError {
    /// Another program has the UDP port.
    #[error(
        "UDP port {0} is in use; stop the process that uses it, then stop and launch Weft again"
    )]
    PortTaken(u16),
    /// A daemon runs whose programs ours cannot take the place of.
    #[error("the loaded eBPF programs are from a different build")]
    Incompatible,
    /// The kernel has no VXLAN.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The kernel does not seal.
    #[error(transparent)]
    Ipsec(#[from] IpsecError),
    /// The kernel does not take the programs.
    #[error("eBPF: {0}")]
    Load(#[from] Box<EbpfError>),
    /// It does not run them.
    #[error("eBPF program {name}: {source}")]
    Program {
        /// Which.
        name: &'static str,
        /// Why not.
        source: Box<ProgramError>,
    },
    /// The system has no more threads or descriptors for us.
    #[error("updating the bridge bypass: {0}")]
    Shortcuts(#[from] std::io::Error),
    /// A table is full or gone.
    #[error("BPF map {name}: {source}")]
    Table {
        /// Which.
        name: &'static str,
        /// Why not.
        source: Box<MapError>,
    },
}

/// A table by keys, and what was written to it last.
pub(super) struct Table<K, V> {
    name: &'static str,
    map: HashMap<MapData, K, V>,
    written: BTreeMap<K, V>,
}

impl<K: Pod + Ord, V: Pod + PartialEq> Table<K, V> {
    pub(super) fn of(ebpf: &mut Ebpf, name: &'static str) -> Result<Self, FastdpError> {
        let map = HashMap::try_from(take(ebpf, name)).map_err(|error| failed(name, error))?;
        Ok(Self {
            name,
            map,
            written: BTreeMap::new(),
        })
    }

    /// Writes what is another than last time; where room is short, all that fits.
    pub(super) fn write(&mut self, next: BTreeMap<K, V>) -> Result<(), FastdpError> {
        // First what is gone: it makes room.
        let gone = self.written.keys().filter(|key| !next.contains_key(key));
        for key in gone.copied().collect::<Vec<K>>() {
            match self.map.remove(&key) {
                Ok(()) | Err(MapError::KeyNotFound) => self.written.remove(&key),
                Err(error) => return Err(failed(self.name, error)),
            };
        }
        let mut done = Ok(());
        for (key, value) in next {
            if self.written.get(&key) != Some(&value) {
                match self.map.insert(key, value, 0) {
                    Ok(()) => drop(self.written.insert(key, value)),
                    Err(error) => done = Err(failed(self.name, error)),
                }
            }
        }
        done
    }
}

pub(super) fn failed(name: &'static str, error: MapError) -> FastdpError {
    FastdpError::Table {
        name,
        source: Box::new(error),
    }
}

pub(super) fn take(ebpf: &mut Ebpf, name: &str) -> Map {
    ebpf.take_map(name).expect("the programs have this table")
}

/// Does something with the program of this name.
pub(super) fn with_program<'e, T>(
    ebpf: &'e mut Ebpf,
    name: &'static str,
    work: impl FnOnce(&'e mut SchedClassifier) -> Result<T, ProgramError>,
) -> Result<T, FastdpError> {
    let program = ebpf.program_mut(name).expect("there is this program");
    let done = program.try_into().and_then(work);
    done.map_err(|error| FastdpError::Program {
        name,
        source: Box::new(error),
    })
}
