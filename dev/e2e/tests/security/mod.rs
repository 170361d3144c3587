//! Encryption, passphrases, access to the daemon, and attacks.

pub(crate) mod attack;
pub(crate) mod control;
pub(crate) mod encryption;
pub(crate) mod passphrase;
pub(crate) mod passphrase_change;
pub(crate) mod passphrase_ssh;
pub(crate) mod ports;
pub(crate) mod verify_encryption;
