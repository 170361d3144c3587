//! The state that HTTP handlers share.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use dns_server::Dns;
use mesh::Password;
use plane::Plane;
use platform::http::commands::Commands;
use platform::store::Store;

use crate::access::Access;
use crate::cluster::driver::Handle;
use crate::diagnostics::overview::Summaries;
use crate::diagnostics::responder::Responder;
use crate::directory::copy::Directory;
use crate::endpoint::Endpoints;
use crate::status::collector::Collector;

/// The services behind the HTTP API.
pub(crate) struct Api {
    pub(crate) driver: Handle,
    pub(crate) plane: Arc<Plane>,
    pub(crate) endpoints: Endpoints,
    pub(crate) access: Arc<Access>,
    pub(crate) status: Arc<Collector>,
    pub(crate) peers: Arc<Responder>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) summaries: Arc<Summaries>,
    pub(crate) store: Arc<Store>,
    /// Absent with `--no-dns`.
    pub(crate) dns: Option<Dns>,
    /// The name of the bridge.
    pub(crate) bridge: String,
    /// The running requests that change something.
    pub(crate) commands: Arc<Commands>,
    /// The passphrase, to compare with that of a second `launch`.
    pub(crate) password: Option<Password>,
    /// The passphrase files that this daemon has read.
    pub(crate) passphrase_files: Option<api::passphrase::Files>,
    /// The flags and peers of this daemon, without secrets.
    pub(crate) settings: BTreeMap<String, String>,
}

pub(super) type Shared = State<Arc<Api>>;
