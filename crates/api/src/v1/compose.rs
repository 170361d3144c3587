//! `/v1/compose`, and what hosts tell each other of their Compose projects (docs/internals/compose.md#the-ledger).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The route that returns the [`HostParts`] of all hosts, with their containers.
pub const ROUTE: &str = "/v1/compose";
/// The route that takes a [`ServiceName`], and makes this host's data of that service the valid copy.
pub const CLAIM_ROUTE: &str = "/v1/compose/claim";
/// The route that takes a [`ServiceName`] and begins to move that service from this host. It returns the [`MoveProgress`].
pub const MOVE_ROUTE: &str = "/v1/compose/move";

/// What a peer is asked about its Compose projects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// Its own [`HostParts`].
    Parts {
        /// Whether the asker's own are new to it, so that it should ask in turn.
        has_changed: bool,
    },
    /// A list of [`HostParts`] with only this project: its own, with the fingerprints, and then those that it remembers.
    Project(String),
    /// Its own [`HostParts`], with their containers.
    Status,
    /// Whether its placement gives it this service, and it has a container for that.
    Awaits(ServiceName),
    /// Receive a service's data. The reply is `Ok` with the address to connect to, or `Err` with a reason.
    Receive(Offer),
}

/// The beginning of a move.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The service.
    pub name: ServiceName,
    /// The key of the connection, in hexadecimal.
    pub key: String,
}

impl std::fmt::Debug for Offer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.name.fmt(f)
    }
}

/// How far a move has come.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveProgress {
    /// The service's project.
    pub project: String,
    /// The service.
    pub service: String,
    /// The nickname of its new host.
    pub host: String,
    /// What happens now.
    pub stage: MoveStage,
    /// The volumes and directories that are copied.
    pub storage: Vec<String>,
    /// Their size on the disk; 0 until that is known.
    pub total_bytes: u64,
    /// How much of that the new host has been sent, or had already.
    pub sent_bytes: u64,
    /// Whether the service has been started on the old host again, after a failure.
    pub runs_here_again: bool,
}

/// A step of a move.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveStage {
    /// The hosts check whether the move is possible. The service still runs.
    #[default]
    Checking,
    /// The old host stops the service.
    Stopping,
    /// The data is copied and verified.
    Copying,
    /// The new host starts the service.
    Starting,
    /// The service runs on its new host.
    Done,
    /// The move has ended for this reason.
    Failed(String),
}

impl MoveStage {
    /// Returns whether the move has ended.
    pub const fn is_final(&self) -> bool {
        matches!(self, Self::Done | Self::Failed(_))
    }
}

/// One host's parts of projects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostParts {
    /// Its peer name.
    pub name: String,
    /// Its nickname.
    pub nickname: String,
    /// Whether the parts are only remembered, because it has not answered.
    pub is_absent: bool,
    /// The parts, by the names of their projects.
    pub parts: BTreeMap<String, Part>,
}

/// What a host has of one project.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Part {
    /// The hosts of each service, as far as this host's files and settings say.
    pub placement: BTreeMap<String, BTreeSet<String>>,
    /// The volumes and directories in which its services have written.
    pub copies: Vec<DataCopy>,
    /// Its containers, running or not.
    pub containers: Vec<ServiceContainer>,
}

/// One host's copy of a volume or a directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataCopy {
    /// What the project's file calls it: a volume, a path, or the target of an anonymous volume.
    pub name: String,
    /// The service of an anonymous volume; empty for other storage.
    pub owner: String,
    /// Of several copies, the one with the highest is valid. A copy with 0 never is.
    pub generation: u64,
    /// The Unix time since which a container uses it, if one does.
    pub running_since: Option<i64>,
    /// The hash of its files' names and contents. It is empty if there are none, and absent if they are too large.
    pub fingerprint: Option<String>,
}

/// A container of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceContainer {
    /// Its name.
    pub name: String,
    /// The name of its service.
    pub service: String,
    /// Docker's word, such as `running`, `restarting` or `exited`.
    pub state: String,
    /// `starting`, `healthy` or `unhealthy`, if it runs and has a health check.
    pub health: Option<String>,
    /// Whether another host has the valid copy of its data.
    pub is_outranked: bool,
    /// Its image, as the project names it.
    pub image: String,
    /// For how long it has been running, if it is.
    pub uptime_secs: Option<u64>,
    /// How often Docker has restarted it since a user started it.
    pub restarts: u32,
}

/// A service that has a container on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServiceName {
    /// Its project. It may be left out if only one has such a service.
    pub project: Option<String>,
    /// Its name.
    pub service: String,
}

/// The response of [`CLAIM_ROUTE`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claimed {
    /// The service's project.
    pub project: String,
    /// Its volumes and directories.
    pub storage: BTreeSet<String>,
    /// The hosts whose copies are no longer valid.
    pub outranked_hosts: BTreeSet<String>,
}
