//! The settings that an update of the DaemonSet must not lose.
//!
//! They are in a file of their own, because a new pod reads them while the old one has the state open.

use std::path::PathBuf;

use anyhow::ensure;
use serde::{Deserialize, Serialize};

use crate::base::config::Config;

/// The name of the file in the state directory.
pub const SETTINGS_FILE: &str = "weft.kubernetes.json";
const FILE_BYTES_MAX: usize = 4096;

#[derive(Serialize, Deserialize)]
pub(crate) struct Settings {
    #[serde(skip)]
    path: PathBuf,
    /// Empty after the ring was discarded.
    range: String,
    is_encrypted: bool,
    /// The Node's name. Release 0.2.0 does not record it.
    #[serde(default)]
    node: String,
}

impl Settings {
    pub(crate) fn of(config: &Config) -> Self {
        Self {
            path: config.host.state_dir.join(SETTINGS_FILE),
            range: config
                .ipam
                .as_ref()
                .map(|it| it.universe.to_string())
                .unwrap_or_default(),
            is_encrypted: config.mesh.password.is_some(),
            node: config
                .kubernetes
                .as_ref()
                .map(|it| it.node.clone())
                .unwrap_or_default(),
        }
    }

    /// Records the settings of a daemon that has started. A full disk is no reason to keep the node from working.
    pub(super) fn save(&self) {
        let (fresh, text) = (
            self.path.with_added_extension("new"),
            api::json::compact(self),
        );
        if let Err(error) =
            std::fs::write(&fresh, text).and_then(|()| std::fs::rename(&fresh, &self.path))
        {
            tracing::warn!(%error, "cannot record the address range for the next pod");
        }
    }

    /// Lets the next pod have any range, because this node has discarded its ring.
    pub(crate) fn forget_range(&self) {
        if let Some(stored) = self.stored().filter(|it| !it.range.is_empty()) {
            let (path, range) = (self.path.clone(), String::new());
            Self {
                path,
                range,
                ..stored
            }
            .save();
        }
    }

    /// Says why a daemon with these settings must not take the place of a running one, if that is so.
    pub(crate) fn refuse_takeover(&self, has_peers: bool) -> Option<String> {
        let stored = self.stored()?;
        if !stored.node.is_empty() && stored.node != self.node {
            return Some(format!(
                "this node's daemon runs as the Node {:?}, but HOSTNAME is {:?}: undo the update",
                stored.node, self.node
            ));
        }
        // The previous pod could not get the node back, because encryption is never turned off unasked.
        (has_peers && stored.is_encrypted != self.is_encrypted).then(|| {
            "this pod turns encryption on or off, which would cut its node off from the others: replace all pods at once with \
             'kubectl delete pods -A -l name=weave-net'".to_owned()
        })
    }

    fn stored(&self) -> Option<Self> {
        serde_json::from_slice(&linux::file::read(&self.path, FILE_BYTES_MAX).ok()?).ok()
    }

    /// Fails if these settings would split the network, or turn encryption off without being asked to.
    pub(crate) fn refuse_change(&self, may_end_encryption: bool) -> anyhow::Result<()> {
        let Some(Self {
            range,
            is_encrypted,
            ..
        }) = self.stored()
        else {
            return Ok(());
        };
        ensure!(
            range == self.range || range.is_empty(),
            "this node's pods use {range}, but IPALLOC_RANGE is {}: restore the variable, or follow 'Change the range' in the Kubernetes guide",
            self.range
        );
        ensure!(
            !is_encrypted || self.is_encrypted || may_end_encryption,
            "this node encrypts its traffic, but the new pod has no passphrase: give --secret to 'weft kube manifest', or \
             add --no-encryption to EXTRA_ARGS"
        );
        Ok(())
    }
}
