//! Keeps a host that ran with a passphrase from starting without one by accident.

use anyhow::ensure;

use crate::config::MeshOptions;
use crate::encrypted_paths;
use crate::store::{Store, StoreError};

/// Name of the record that says whether the last daemon had a passphrase.
const ENCRYPTED: &str = "encrypted";

/// Fails if this start would turn encryption off and the operator has not asked for that.
pub(super) fn refuse_downgrade(mesh: &MeshOptions, store: &Store) -> anyhow::Result<()> {
    if mesh.password.is_some() || mesh.no_encryption {
        return Ok(());
    }
    let was_encrypted = match store.get(ENCRYPTED)? {
        Some(was_encrypted) => was_encrypted,
        // Release 0.1.0 has no such record.
        None => encrypted_paths::were_measured(store)?,
    };
    ensure!(
        !was_encrypted,
        "this host ran with a passphrase before, and none was given now: give it with --password-file or \
         WEFT_PASSWORD, or launch with --no-encryption to turn encryption off"
    );
    Ok(())
}

/// Records whether this daemon has a passphrase. Call it before the first connection.
pub(super) fn remember(mesh: &MeshOptions, store: &Store) -> Result<(), StoreError> {
    store.put(ENCRYPTED, &mesh.password.is_some())
}
