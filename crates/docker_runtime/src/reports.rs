//! Describes Docker's containers for the directory, in which other hosts can read them.

use api::v1::containers::{self, StorageUse};
use daemon::runtime::{ContainerReport, OwnNames};
use docker::compose::{PROJECT_LABEL, SERVICE_LABEL, Service, Storage};
use docker::container::Container;
use sha2::{Digest, Sha256};

/// How much of a storage's SHA-256 hash is sent.
const HASH_BYTES: usize = 16;

/// Describes a running container. Of its labels, only Compose's and those with one of `label_prefixes` leave this host.
pub(crate) fn describe(
    described: &Container,
    names: &OwnNames,
    storage: Vec<StorageUse>,
    label_prefixes: &[String],
) -> ContainerReport {
    let service = described.service.as_ref();
    let mut labels = described.labels.clone();
    labels.retain(|name, _| match name.as_str() {
        PROJECT_LABEL | SERVICE_LABEL => service.is_some(),
        // A reverse proxy then has no route to it.
        _ if described.is_outranked => false,
        name => label_prefixes.iter().any(|prefix| name.starts_with(prefix)),
    });

    ContainerReport {
        container: containers::Container {
            id: described.id.clone(),
            name: described.name.clone(),
            networks: described.addresses_by_network(),
            ports: described.exposed_ports.clone(),
            health: described.health.clone(),
            is_stopping: names.is_stopping,
            labels,
            storage,
            ..containers::Container::default()
        },
        project: service.map(|service| service.project.clone()),
        service: service.map(|service| service.name.clone()),
        network_owner: described.network_owner().map(str::to_owned),
        is_suspended: names.is_suspended,
        is_crashing: false,
        how_to_attach: how_to_attach(&described.name, service),
    }
}

/// Returns the hash by which other hosts recognise a project's storage, and whether it is writable.
pub(crate) fn storage_use(project: &str, storage: &Storage) -> StorageUse {
    let digest = Sha256::digest(storage.identity(project));
    StorageUse {
        hash: hex::encode(&digest[..HASH_BYTES]),
        is_writable: storage.is_writable,
    }
}

/// Returns advice on how to attach a running Docker container to the network.
fn how_to_attach(container: &str, service: Option<&Service>) -> String {
    let Some(Service { name, .. }) = service else {
        return format!(
            "run 'weft attach {container}', or create it through Weft's proxy or with '--net weave'"
        );
    };
    format!(
        "in the directory of its Compose project, run 'weft compose {name}' with this host's other services, and then the \
         commands that this prints"
    )
}
