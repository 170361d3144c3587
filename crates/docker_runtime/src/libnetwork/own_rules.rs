//! Remembers which containers have rules of their own, in order to notice when they are lost.
//!
//! Docker Engine keeps the rules as options of an endpoint, and discards them when the container is disconnected.
//! Compose does that when a network has changed, and then connects the container again without options.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use platform::store::{Store, StoreError};
use policy::containers::Options;
use serde::{Deserialize, Serialize};
use wire::quote::printable;

use docker_engine::client::DockerError;

use crate::view::EngineView;

/// The name of the record that stores the memberships.
const RECORD: &str = "docker_own_rules";

/// A container on a network. A network that is created again keeps its name, but not its id.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Membership {
    container_id: String,
    network_name: String,
}

/// The memberships that have had enforced rules, for as long as their containers exist.
pub(super) struct OwnRules {
    memberships: Mutex<BTreeSet<Membership>>,
    store: Arc<Store>,
}

impl OwnRules {
    pub(super) fn load(store: Arc<Store>) -> Result<Self, StoreError> {
        Ok(Self {
            memberships: Mutex::new(store.get(RECORD)?.unwrap_or_default()),
            store,
        })
    }

    /// Records whether a container has enforced rules on a network. If it had some and now has no rules at all, the
    /// error describes that loss.
    pub(super) fn check(
        &self,
        container_id: &str,
        network_name: &str,
        options: &Options,
    ) -> Result<(), String> {
        let membership = Membership {
            container_id: container_id.to_owned(),
            network_name: network_name.to_owned(),
        };
        let mut memberships = self.memberships.lock();

        if !options.has_own_rules() && memberships.contains(&membership) {
            return Err(format!(
                "had rules on the network {}, but was connected again without them",
                printable(network_name)
            ));
        }

        let has_changed = if options.without_audited_rules().has_own_rules() {
            memberships.insert(membership)
        } else {
            memberships.remove(&membership)
        };
        if has_changed {
            self.store.put_eventually(RECORD, &*memberships);
        }
        Ok(())
    }

    /// Forgets the containers that Docker Engine no longer has.
    pub(super) async fn forget_removed(&self, view: &EngineView) -> Result<(), DockerError> {
        // A container that is recorded during the request may be missing from the list, so it is no candidate.
        let mut removed = self.memberships.lock().clone();
        if removed.is_empty() {
            return Ok(());
        }

        let listed = view.containers().await?;
        let existing = BTreeSet::from_iter(listed.into_iter().map(|container| container.id));
        removed.retain(|membership| !existing.contains(&membership.container_id));

        if !removed.is_empty() {
            let mut memberships = self.memberships.lock();
            memberships.retain(|membership| !removed.contains(membership));
            self.store.put_eventually(RECORD, &*memberships);
        }
        Ok(())
    }
}
