//! `GET /v1/containers`, and the pages in which hosts tell each other their containers (docs/internals/compose.md).

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The route.
pub const ROUTE: &str = "/v1/containers";

/// A running container, as its own host describes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Container {
    /// Its runtime's id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its addresses on Weft, IPv4 first.
    pub addresses: Vec<IpAddr>,
    /// Its addresses in each Docker network of Weft, by the network's name.
    pub networks: BTreeMap<String, Vec<IpAddr>>,
    /// The ports that it declares, such as `80/tcp`.
    pub ports: Vec<String>,
    /// `starting`, `healthy` or `unhealthy`, if it has a health check.
    pub health: Option<String>,
    /// Whether it has been sent its stop signal.
    pub is_stopping: bool,
    /// Whether it keeps exiting, and waits for its next start.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_restarting: bool,
    /// The labels that its host shares, and those with Compose's project and service.
    pub labels: BTreeMap<String, String>,
    /// The DNS names that its health check keeps out of DNS.
    pub withheld_names: Vec<String>,
    /// The storage that must stay on one host, if it is of a listed Compose project.
    pub storage: Vec<StorageUse>,
}

/// A container's use of a volume or a directory.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StorageUse {
    /// The same on two hosts if they mean the same storage.
    pub hash: String,
    /// Whether it can write there.
    pub is_writable: bool,
}

impl StorageUse {
    /// Returns whether the data would differ if the two containers ran on different hosts.
    pub fn conflicts_with(&self, other: &Self) -> bool {
        self.hash == other.hash && (self.is_writable || other.is_writable)
    }
}

/// An item of the response of [`ROUTE`]. This host comes first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// Its peer name.
    pub name: String,
    /// Its nickname.
    pub nickname: String,
    /// Whether it has answered. If not, its containers are those of the DNS name table.
    pub has_answered: bool,
    /// Its containers.
    pub containers: Vec<Container>,
    /// How many more it has, whose descriptions are too large.
    pub left_out: usize,
}

impl Host {
    /// Returns its nickname, or else its peer name.
    pub fn label(&self) -> &str {
        if self.nickname.is_empty() {
            &self.name
        } else {
            &self.nickname
        }
    }
}

/// Asks a host for a [`Page`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageRequest {
    /// The version that the asker has. If that is current, the page is empty.
    pub known_version: Option<u64>,
    /// The [`Page::next`] of the previous page, or 0.
    pub from: usize,
    /// Whether the asker wants to be told of the next changes.
    pub subscribes: bool,
}

/// A part of one host's containers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// A hash of the whole list.
    pub version: u64,
    /// The containers.
    pub containers: Vec<Container>,
    /// Where the next page begins, unless this is the last.
    pub next: Option<usize>,
    /// As in [`Host`].
    pub left_out: usize,
}

/// Asks a host whether it has data in storage that is new or empty on the asker's host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageQuestion {
    /// The Compose project.
    pub project: String,
    /// The service that is about to start.
    pub service: String,
    /// Its new or empty storage.
    pub storage: Vec<StorageName>,
}

/// A volume or a directory of a Compose project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageName {
    /// What the project's file calls it: a volume, a path, or the target of an anonymous volume.
    pub name: String,
    /// The service of an anonymous volume; empty for other storage.
    pub owner: String,
    /// Docker's name for it, if it is a volume.
    pub volume: Option<String>,
}

/// For each storage of a [`StorageQuestion`], the Unix time at which its newest file was written. An item is null or
/// missing if the host has no file there.
pub type StorageReply = Vec<Option<i64>>;

/// Which containers a [`Query::Inactive`](super::query::Query::Inactive) asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum InactiveQuestion {
    /// Those with this name or id, and those of the Compose service `SERVICE` or `SERVICE.PROJECT`.
    Named(String),
    /// The paused one that has this address.
    At(std::net::Ipv4Addr),
}

/// A container that exists, but whose processes do not run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InactiveContainer {
    /// Its runtime's id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// Its Compose service, as `SERVICE.PROJECT`.
    pub service: Option<String>,
    /// Docker's word: `created`, `restarting`, `paused`, `exited`, `removing` or `dead`.
    pub state: String,
}
