//! Names of containers in the report.

use serde::{Deserialize, Serialize};

use super::{empty_if_null, null_if_empty};

/// The name service.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Dns {
    /// The domain of containers, with its dot.
    pub domain: String,
    /// Resolvers that are asked for what is in no table.
    #[serde(serialize_with = "null_if_empty", deserialize_with = "empty_if_null")]
    pub upstream: Vec<String>,
    /// Where it answers; empty while it cannot.
    pub address: String,
    /// How long answers may be remembered, seconds.
    #[serde(rename = "TTL")]
    pub ttl: u32,
    /// The table all peers share, deleted entries included.
    #[serde(serialize_with = "null_if_empty", deserialize_with = "empty_if_null")]
    pub entries: Vec<DnsEntry>,
}

/// One address of one container under one name.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct DnsEntry {
    /// The name, with its dot.
    pub hostname: String,
    /// The peer that registered it.
    pub origin: String,
    /// Its container.
    #[serde(rename = "ContainerID")]
    pub container_id: String,
    /// Its address.
    pub address: String,
    /// Its IPv6 address, if it has one.
    #[serde(
        rename = "IPv6Address",
        default,
        skip_serializing_if = "Option::is_none"
    )]
    pub ipv6_address: Option<String>,
    /// How often it changed.
    pub version: u64,
    /// When it was deleted, Unix seconds; 0 if it lives.
    pub tombstone: i64,
}
