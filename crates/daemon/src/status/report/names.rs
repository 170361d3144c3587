//! Names in the words of the report.

use api::report::{Dns, DnsEntry};
use names::{Entry, NamesSnapshot};

/// What a report needs beyond the table itself.
#[derive(Debug, Clone, Default)]
pub struct NameService {
    /// Where names are answered; empty while they cannot be.
    pub address: String,
    /// How long answers may be remembered, seconds.
    pub ttl_secs: u32,
    /// Other resolvers that are asked.
    pub upstream: Vec<String>,
}

pub(super) fn report(names: &NamesSnapshot, service: &NameService) -> Dns {
    let entry = |entry: Entry| DnsEntry {
        hostname: entry.hostname.to_string(),
        origin: entry.origin.to_string(),
        container_id: entry.container.to_string(),
        address: entry.address.to_string(),
        version: entry.version,
        tombstone: entry.tombstone,
    };
    Dns {
        domain: names.domain().to_string(),
        upstream: service.upstream.clone(),
        address: service.address.clone(),
        ttl: service.ttl_secs,
        entries: names.entries().into_iter().map(entry).collect(),
    }
}
