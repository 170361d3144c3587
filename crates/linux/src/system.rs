//! What Weft needs from the system besides networking: files, processes, sysctls and systemd.

pub mod acl;
pub mod file;
pub mod peer_name;
pub mod proc;
pub(crate) mod program;
pub mod resolved;
pub mod scheduling;
pub mod sysctl;
pub mod systemd;
pub mod uts;
