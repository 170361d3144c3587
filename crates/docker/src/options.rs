//! The options of the proxy and of the network drivers.

use std::path::{Path, PathBuf};

use crate::naming::Naming;

/// Options of the Docker API proxy.
#[derive(Debug, Clone, Default)]
pub struct ProxyOptions {
    /// Where to listen: absolute paths and `host:port`.
    pub listen: Vec<String>,
    /// Whether its TCP ports use TLS.
    pub tls: ProxyTls,
    /// How containers get their DNS names; `None` if they get none.
    pub names: Option<Naming>,
    /// Whether a container that asks for no address gets one.
    pub gives_unasked: bool,
    /// Whether containers get a multicast route through the Weft network.
    pub multicast_route: bool,
    /// Whether the proxy rewrites `/etc/hosts` in containers.
    pub rewrite_hosts: bool,
    /// Whether `docker inspect` shows a container's address in the Weft network.
    pub rewrite_inspect: bool,
    /// Whether `docker commit` leaves the wait program out of the image's entry point.
    pub rewrite_commit: bool,
    /// How long a container waits for its interface, in seconds, if not the default; 0 means forever.
    pub wait_secs: Option<u32>,
}

impl ProxyOptions {
    /// Returns whether the proxy listens on TCP.
    pub fn has_tcp_port(&self) -> bool {
        self.listen.iter().any(|address| !address.starts_with('/'))
    }
}

/// Whether the proxy's TCP ports use TLS.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ProxyTls {
    /// Use the TLS settings of the Docker Engine if it verifies clients, and otherwise serve nothing.
    #[default]
    LikeVerifyingEngine,
    /// Use the TLS settings of the Docker Engine, whatever they are.
    LikeEngine,
    /// Do not use TLS.
    Off,
    /// Use TLS with these files.
    On(TlsOptions),
}

/// The certificate and key files for TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsOptions {
    /// The server certificate.
    pub certificate: PathBuf,
    /// The server's private key.
    pub key: PathBuf,
    /// The CA that must have signed client certificates. If it is absent, any client may connect.
    pub authority: Option<PathBuf>,
}

/// Options of the libnetwork network and IPAM drivers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PluginOptions {
    /// The socket of the drivers for networks that are local to one Docker Engine.
    pub mesh_socket: Option<PathBuf>,
    /// The socket of the driver for networks that span a Docker cluster.
    pub socket: Option<PathBuf>,
    /// Whether the daemon runs as a managed (v2) plugin, which must not call the Docker Engine.
    pub is_managed: bool,
    /// Whether a managed plugin enables multicast on all networks.
    pub multicast: bool,
}

impl PluginOptions {
    /// Returns the socket of the drivers for networks that span hosts by their names. It lies beside the mesh socket, and is
    /// `weft.sock` if that has its usual name.
    pub fn named_socket(&self) -> Option<PathBuf> {
        let mesh = self.mesh_socket.as_ref().filter(|_| !self.is_managed)?;
        let socket = mesh.with_file_name(match mesh.file_stem()?.to_str()? {
            "weavemesh" => "weft.sock".to_owned(),
            stem => format!("weft-{stem}.sock"),
        });
        (Some(&socket) != self.socket.as_ref()).then_some(socket)
    }

    /// Returns the name of the local-scope driver.
    pub fn mesh_driver(&self) -> Option<String> {
        self.mesh_socket.as_deref().map(driver_of)
    }

    /// Returns the name of the global-scope driver.
    pub fn global_driver(&self) -> Option<String> {
        self.socket.as_deref().map(driver_of)
    }

    /// Returns the name of the driver whose networks span hosts by their names.
    pub fn named_driver(&self) -> Option<String> {
        self.named_socket().as_deref().map(driver_of)
    }

    /// Returns the names of all drivers.
    pub fn drivers(&self) -> Vec<String> {
        let all = [
            self.mesh_driver(),
            self.global_driver(),
            self.named_driver(),
        ];
        all.into_iter().flatten().collect()
    }
}

/// Returns the driver name that Docker Engine derives from a socket's path.
fn driver_of(socket: &Path) -> String {
    let name = socket.file_stem().unwrap_or_default();
    name.to_string_lossy().into_owned()
}
