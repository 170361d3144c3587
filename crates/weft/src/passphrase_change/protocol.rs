//! The messages between the command that changes the passphrase and its agent on each host.
//!
//! The agent prints [`GREETING`], and then answers each line of JSON with one line of JSON. A
//! *fingerprint* is a salted hash of a passphrase. The only secret that is sent is the new
//! passphrase, and only to agents.

use std::net::IpAddr;

use api::ping::Peer;
use serde::{Deserialize, Serialize};
use wire::quote::printable;

/// The hidden command that runs an agent.
pub(super) const AGENT_VERB: &str = "passphrase-agent";
/// The end of the agent's first line, with the version of this protocol. A login shell may print other text before it.
pub(super) const GREETING: &str = "weft passphrase agent 1";

/// What an agent is asked. The response is a `Result` with the type named here, or with the text of an error.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    /// Returns a [`Survey`]. All fingerprints of the session use this salt.
    Survey { salt: String },
    /// Locks the host against other changes. The peers with these names will be locked out.
    Begin { leaving: Vec<String> },
    /// Makes this the secondary passphrase, and reloads.
    Add { passphrase: String },
    /// Makes the passphrase with this fingerprint the primary, and reloads.
    Promote { fingerprint: String },
    /// Removes the secondary passphrase if the primary has this fingerprint, and reloads.
    Finish { fingerprint: String },
    /// Returns the other peers that the host reaches.
    Reachable,
    /// Stops dialling these addresses.
    Forget { addresses: Vec<IpAddr> },
    /// Takes over the ranges of a peer, and returns the number of their addresses.
    Reclaim { name: String },
}

/// What a host says about itself. A hostile host can lie in every field, so none of them decides who gets the passphrase.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Survey {
    pub(super) peer: Peer,
    /// The path of the primary passphrase.
    pub(super) file: String,
    /// The fingerprints of the passphrases in its files.
    pub(super) fingerprints: Pair<String>,
    /// The other peers that it reaches.
    pub(super) reachable: Vec<Peer>,
    /// The peers that it knows of but does not reach.
    pub(super) absent: Vec<Peer>,
    /// The names of its present and lost neighbours, with the addresses at which it saw them.
    pub(super) neighbours: Vec<(String, IpAddr)>,
    /// Its own addresses inside the Weft network.
    pub(super) exposed: Vec<IpAddr>,
    pub(super) trusted_subnets: Vec<String>,
}

impl Survey {
    /// Makes the texts safe to print.
    pub(super) fn printable(mut self) -> Self {
        let peers = [&mut self.peer]
            .into_iter()
            .chain(&mut self.reachable)
            .chain(&mut self.absent);
        for text in peers
            .flat_map(|peer| [&mut peer.name, &mut peer.nickname])
            .chain([&mut self.file])
        {
            *text = printable(text);
        }
        self
    }
}

/// A host's passphrases, or their fingerprints. It accepts connections with the primary, and dials with both.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pair<T> {
    pub(super) primary: T,
    pub(super) secondary: Option<T>,
}

impl<T: Clone + PartialEq> Pair<T> {
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        std::iter::once(&self.primary).chain(&self.secondary)
    }

    pub(super) fn has(&self, wanted: &T) -> bool {
        self.iter().any(|passphrase| passphrase == wanted)
    }

    /// Round 1. It overwrites a secondary passphrase that an interrupted change has left.
    pub(super) fn added(&self, new: &T) -> Self {
        if self.primary == *new {
            return self.clone();
        }
        Self {
            primary: self.primary.clone(),
            secondary: Some(new.clone()),
        }
    }

    /// Round 2. Returns `None` if the host does not have that passphrase.
    pub(super) fn promoted(&self, new: &T) -> Option<Self> {
        if self.primary == *new {
            return Some(self.clone());
        }
        self.has(new).then(|| Self {
            primary: new.clone(),
            secondary: Some(self.primary.clone()),
        })
    }

    /// Round 3. Returns `None` unless that passphrase is the primary.
    pub(super) fn finished(&self, new: &T) -> Option<Self> {
        (self.primary == *new).then(|| Self {
            primary: new.clone(),
            secondary: None,
        })
    }
}
