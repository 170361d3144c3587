//! What a host keeps between daemons: its peer name and directories, their removal, and their import from Weave Net.

pub(crate) mod directories;
pub mod peer_name;
pub mod reset;
pub(crate) mod stamp;
pub mod weave;
