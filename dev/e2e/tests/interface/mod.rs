//! What the command line and the HTTP API accept and answer while a daemon runs.

pub(crate) mod http;
pub(crate) mod inputs;
pub(crate) mod messages;
pub(crate) mod mistakes;
pub(crate) mod newcomer;
pub(crate) mod two_names;
