//! Weave Net's database (docs/protocol/ipam.md 8): a [bucket](crate::bolt) whose values are each a gob stream of their
//! own (docs/protocol/gob.md 6.6). It is read when a host is taken over, and written when it is given back.

use std::collections::BTreeMap;

use super::{Ring, bounded, name_of, put_ring, take_ring};
use crate::PeerName;
use crate::bolt::{self, BoltError, Bucket};
use crate::gob::{self, Encoder, GobError, Stream, definitions};

const BUCKET: &[u8] = b"top";
const VERSION: &str = "version";
const PEER_NAME: &str = "peername";
const RING: &str = "ring";
const OWNED: &str = "ownedAddresses";
const DIRECT_PEERS: &str = "directPeers";
/// Major and minor; another major is another format.
const FORMAT: [u8; 2] = [1, 0];

/// The contents of the database that matter outside Kubernetes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Database {
    /// The peer's name and the ring, once there has been a ring.
    pub ring: Option<(PeerName, Ring)>,
    /// By identifier.
    pub owned: BTreeMap<String, Owned>,
    /// Targets as they were typed.
    pub direct_peers: Vec<String>,
}

/// Why a file is not accepted as Weave Net's database.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DatabaseError {
    /// The bbolt file is invalid.
    #[error(transparent)]
    File(#[from] BoltError),
    /// Its bucket is not that of Weave Net 2.
    #[error("it is the database of another program, or of a version that is not known")]
    Version,
    /// The value of this key is invalid.
    #[error("it is damaged: {0}: {1}")]
    Value(&'static str, GobError),
}

impl Database {
    /// Reads a whole file.
    pub fn decode(file: &[u8]) -> Result<Self, DatabaseError> {
        fn value<T>(
            bucket: &Bucket<'_>,
            key: &'static str,
            decode: fn(&[u8]) -> Result<T, GobError>,
        ) -> Result<Option<T>, DatabaseError> {
            let decoded = bucket.get(key.as_bytes()).map(|value| decode(value));
            decoded
                .transpose()
                .map_err(|error| DatabaseError::Value(key, error))
        }

        let bucket = bolt::read(file, BUCKET)?;
        if bucket
            .get(VERSION.as_bytes())
            .and_then(|format| format.first())
            != FORMAT.first()
        {
            return Err(DatabaseError::Version);
        }

        // The name is written first.
        let name = value(&bucket, PEER_NAME, decode_peer_name)?;
        let nameless = DatabaseError::Value(PEER_NAME, GobError::Truncated);
        let ring = value(&bucket, RING, decode_ring)?
            .map(|ring| name.map(|name| (name, ring)).ok_or(nameless));
        Ok(Self {
            ring: ring.transpose()?,
            owned: value(&bucket, OWNED, decode_owned)?.unwrap_or_default(),
            direct_peers: value(&bucket, DIRECT_PEERS, decode_direct_peers)?.unwrap_or_default(),
        })
    }

    /// A whole file.
    pub fn encode(&self) -> Vec<u8> {
        let mut values = vec![
            (VERSION, FORMAT.to_vec()),
            (OWNED, encode_owned(&self.owned)),
            (DIRECT_PEERS, encode_direct_peers(&self.direct_peers)),
        ];
        if let Some((name, ring)) = &self.ring {
            let mut name_stream = Vec::new();
            let mut ring_encoder = Encoder::new();
            gob::put_uint_message(&mut name_stream, name.to_u64());
            ring_encoder.definitions(&definitions::STORED_RING);
            ring_encoder.record(definitions::stored::RING, |record| put_ring(record, ring));
            values.extend([(PEER_NAME, name_stream), (RING, ring_encoder.finish())]);
        }

        bolt::write(
            BUCKET,
            &values
                .iter()
                .map(|(key, value)| (key.as_bytes(), &value[..]))
                .collect(),
        )
    }
}

/// Most identifiers, and most addresses of one, that are read.
const OWNED_MAX: usize = 256 * 1024;

/// What one identifier holds.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Owned {
    /// Whether the addresses are released when the owner exits.
    pub is_container: bool,
    /// Addresses with the prefix length of their subnets, at most 32.
    pub cidrs: Vec<(u32, u8)>,
}

/// The value of key `peername`.
pub fn decode_peer_name(value: &[u8]) -> Result<PeerName, GobError> {
    name_of(Stream::new(value).require_uint("peername")?, "peername")
}

/// The value of key `ring`.
pub fn decode_ring(value: &[u8]) -> Result<Ring, GobError> {
    let value = Stream::new(value).require_value("ring")?;
    take_ring(value.as_record("ring")?)
}

/// The value of key `ownedAddresses`, by identifier.
pub fn decode_owned(value: &[u8]) -> Result<BTreeMap<String, Owned>, GobError> {
    let value = Stream::new(value).require_value("ownedAddresses")?;
    let mut owned = BTreeMap::new();
    for (ident, held) in bounded(value.as_map("ownedAddresses")?, OWNED_MAX)? {
        let held = held.as_record("ownedAddresses")?;
        let cidrs = bounded(held.list("Cidrs")?, OWNED_MAX)?.iter().map(|cidr| {
            let cidr = cidr.as_record("Cidrs")?;
            let prefix_len = u8::try_from(cidr.int("PrefixLen")?).ok();
            let prefix_len = prefix_len.filter(|&len| u32::from(len) <= u32::BITS);
            let prefix_len = prefix_len.ok_or(GobError::OutOfRange("PrefixLen"))?;
            Ok((cidr.uint32("Addr")?, prefix_len))
        });
        let held = Owned {
            is_container: held.bool("IsContainer")?,
            cidrs: cidrs.collect::<Result<_, GobError>>()?,
        };
        owned.insert(ident.as_str("ownedAddresses")?.to_owned(), held);
    }
    Ok(owned)
}

/// The value of key `directPeers`: targets as they were typed.
pub fn decode_direct_peers(value: &[u8]) -> Result<Vec<String>, GobError> {
    let value = Stream::new(value).require_value("directPeers")?;
    let targets = value.as_list("directPeers")?.iter();
    targets
        .map(|target| target.as_str("directPeers").map(str::to_owned))
        .collect()
}

fn encode_owned(owned: &BTreeMap<String, Owned>) -> Vec<u8> {
    let mut encoder = Encoder::new();
    encoder.definitions(&definitions::STORED_OWNED);
    encoder.value(definitions::stored::OWNED, |out| {
        gob::put_uint(out, owned.len() as u64);
        for (ident, held) in owned {
            gob::put_string(out, ident);
            gob::put_record(out, |record| {
                record.bool(0, held.is_container);
                record.list(1, held.cidrs.len(), |out| {
                    for (address, prefix_len) in &held.cidrs {
                        gob::put_record(out, |cidr| {
                            cidr.uint(0, u64::from(*address));
                            cidr.int(1, i64::from(*prefix_len));
                        });
                    }
                });
            });
        }
    });
    encoder.finish()
}

fn encode_direct_peers(peers: &[String]) -> Vec<u8> {
    let mut encoder = Encoder::new();
    encoder.definitions(&definitions::STORED_STRINGS);
    encoder.value(definitions::stored::STRINGS, |out| {
        gob::put_uint(out, peers.len() as u64);
        peers.iter().for_each(|peer| gob::put_string(out, peer));
    });
    encoder.finish()
}
