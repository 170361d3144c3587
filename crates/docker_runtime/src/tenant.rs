//! How a Docker container is recognised when it returns, so that it gets the address that it had.

use std::collections::BTreeMap;

use docker::compose::CONFIG_HASH_LABEL;
use host::DOCKER;
use ipam::Tenant;

/// The length of Compose's hash of a service.
const HASH_CHARS: usize = 64;

/// Describes a container. While it starts, the Engine tells neither its aliases nor its
/// rules. Compose's hash of the service covers both, so it serves as the fingerprint.
pub(crate) fn tenant(name: &str, id: &str, labels: Option<&BTreeMap<String, String>>) -> Tenant {
    let hash = labels.and_then(|labels| labels.get(CONFIG_HASH_LABEL));
    Tenant {
        fingerprint: hash.filter(|hash| hash.len() == HASH_CHARS).cloned(),
        ..Tenant::new(DOCKER, name, Some(id))
    }
}
