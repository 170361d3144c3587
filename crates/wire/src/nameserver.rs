//! Payload of the `nameserver` gossip channel (docs/protocol/gob.md 6.5): names of containers as Weave Net peers tell
//! them.
//!
//! Only the format is checked here. The caller validates the names.

use std::net::Ipv4Addr;

use crate::PeerName;
use crate::gob::{self, Encoder, GobError, Stream, Value, definitions};

/// One address of one name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Who has the address: a container's id, or `weave:expose`, `weave:extern`.
    pub container: String,
    /// The peer that registered it.
    pub origin: PeerName,
    /// The address.
    pub address: Ipv4Addr,
    /// Complete name as it was spelled, with the dot at its end.
    pub hostname: String,
    /// Grows with each change.
    pub version: i64,
    /// When it was deleted, Unix seconds by the clock of its origin; 0 if it lives.
    pub tombstone: i64,
}

impl Entry {
    /// Returns what two entries of one payload must never have in common: it ends the process of a Weave Net peer.
    fn identity(&self) -> (&str, PeerName, &str, Ipv4Addr) {
        (&self.hostname, self.origin, &self.container, self.address)
    }
}

/// A payload.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Gossip {
    /// Unix seconds at the sender. Weave Net peers end the link when theirs are more than 900 s away.
    pub timestamp: i64,
    /// Entries in the order of the wire: by spelled name, origin, container and address.
    pub entries: Vec<Entry>,
}

/// Encodes a payload, byte for byte as a freshly started Weave Net does. Entries are sorted, and of those with the same
/// identity only the first is kept.
pub fn encode(timestamp: i64, mut entries: Vec<Entry>) -> Vec<u8> {
    entries.sort_by(|left, right| left.identity().cmp(&right.identity()));
    entries.dedup_by(|entry, previous| previous.identity() == entry.identity());

    let mut encoder = Encoder::new();
    encoder.definitions(&definitions::NAMESERVER_GOSSIP);
    encoder.record(definitions::nameserver::GOSSIP, |record| {
        record.int(0, timestamp);
        record.list(1, entries.len(), |out| {
            for entry in &entries {
                gob::put_record(out, |record| {
                    record.string(0, &entry.container);
                    record.uint(1, entry.origin.to_u64());
                    record.uint(2, u64::from(entry.address.to_bits()));
                    record.string(3, &entry.hostname);
                    record.int(4, entry.version);
                    record.int(5, entry.tombstone);
                });
            }
        });
    });
    encoder.finish()
}

/// Decodes a payload. Fields we do not know are skipped, absent ones are zero.
pub fn decode(payload: &[u8]) -> Result<Gossip, GobError> {
    let value = Stream::new(payload).require_value("nameserver gossip")?;
    let record = value.as_record("nameserver gossip")?;
    let entries = record.list("Entries")?.iter().map(take_entry);
    Ok(Gossip {
        timestamp: record.int("Timestamp")?,
        entries: entries.collect::<Result<_, _>>()?,
    })
}

fn take_entry(value: &Value<'_>) -> Result<Entry, GobError> {
    let record = value.as_record("Entries")?;
    let origin = record.uint("Origin")?;
    // Truncating it would give another peer's name.
    let name = PeerName::from_u64(origin);
    if name.to_u64() != origin {
        return Err(GobError::OutOfRange("Origin"));
    }

    Ok(Entry {
        container: record.str("ContainerID")?.to_owned(),
        origin: name,
        address: Ipv4Addr::from_bits(record.uint32("Addr")?),
        hostname: record.str("Hostname")?.to_owned(),
        version: record.int("Version")?,
        tombstone: record.int("Tombstone")?,
    })
}
