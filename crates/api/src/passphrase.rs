//! The state of a change of the passphrase, in `/v1/status` and in the report.

use serde::{Deserialize, Serialize};

/// How far the change has got.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The round that is under way or comes next: 1 adds the new passphrase, 2 swaps the two, and 3 removes the old one.
    pub round: u8,
    /// Whether that round may begin: every host has had the one before, and none has had this one.
    pub safe: bool,
    /// The state and the next step, in words.
    pub next: String,
    /// The reachable hosts; none while they are still comparing their passphrases.
    pub hosts: Vec<Host>,
}

/// One host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// Its peer name.
    pub name: String,
    /// Its nickname.
    pub nickname: String,
    /// `old`, `added`, `swapped` or `new`; `different` if it has another passphrase; `unsupported` if it can have only one.
    pub stage: String,
}
