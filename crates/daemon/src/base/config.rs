//! What a daemon is told at start: validated, complete, and never changed.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use docker::naming::Naming;
use ipam::Init;
use ipam::address::Subnet;
use mesh::Password;
use names::Hostname;
use wire::{Cidr, PeerName};

pub use crate::base::admin_group::{AdminGroup, GroupError};

pub use overlay::offer::{EncryptedPath, TunnelRange};
pub use overlay::renewal::{INTERVAL_MAX as RENEWAL_INTERVAL_MAX, OVERLAP as RENEWAL_OVERLAP};

/// Directory of durable state unless `WEFT_STATE_DIR` says otherwise.
pub const DEFAULT_STATE_DIR: &str = "/var/lib/weft";
/// Directory of sockets and run files unless `WEFT_RUN_DIR` says otherwise.
pub const DEFAULT_RUN_DIR: &str = "/run/weft";
/// Address of the Docker Engine unless `DOCKER_HOST` says otherwise.
pub const DEFAULT_DOCKER_ADDRESS: &str = "unix:///var/run/docker.sock";
/// Mesh port of the original.
pub const DEFAULT_PORT: u16 = 6783;
/// Container MTU when the user switches the fast datapath off, as in the original; path discovery
/// does the rest.
pub const MTU_WITHOUT_FASTDP_BYTES: u32 = 65_535;

/// Everything a daemon is told. Holds the passphrase, hence no `Debug`.
pub struct Config {
    /// The mesh.
    pub mesh: MeshOptions,
    /// This host.
    pub host: HostOptions,
    /// Listeners for people and programs.
    pub http: HttpOptions,
    /// Address allocation, unless it is off.
    pub ipam: Option<IpamOptions>,
    /// Names, unless they are off.
    pub dns: Option<DnsOptions>,
    /// The Docker API proxy, unless it is off.
    pub proxy: Option<ProxyOptions>,
    /// Docker's network and address drivers, unless they are off.
    pub plugin: Option<PluginOptions>,
    /// The flags that were given or read from the settings file, without secrets.
    pub flags: BTreeMap<String, String>,
    /// The same, formatted for the log.
    pub shown_options: String,
}

impl Config {
    /// Returns the flags and the peers, for `GET /v1/settings`.
    pub(crate) fn settings(&self) -> BTreeMap<String, String> {
        let mut settings = self.flags.clone();
        if !self.mesh.peers.is_empty() {
            settings.insert("peers".to_owned(), self.mesh.peers.join(","));
        }
        settings
    }
}

/// Options of the mesh.
pub struct MeshOptions {
    /// Address to listen on and dial from; all when absent.
    pub listen: Option<IpAddr>,
    /// TCP and UDP port.
    pub port: u16,
    /// Lowest protocol version accepted: 1, 2, or with a password 3.
    pub min_protocol_version: u8,
    /// Highest protocol version spoken: 3, or less to rehearse an old one.
    pub max_protocol_version: u8,
    /// Name given by the user.
    pub name: Option<PeerName>,
    /// Nickname; the host name by default.
    pub nickname: String,
    /// Passphrase.
    pub password: Option<Password>,
    /// Whether the operator asked to run without one, even if this host had one before.
    pub no_encryption: bool,
    /// What may seal datagrams between Wefts.
    pub sleeve_cipher: SleeveCipher,
    /// The path that is asked for between Wefts; else it goes by cost.
    pub encrypted_path: Option<EncryptedPath>,
    /// The addresses inside WireGuard.
    pub tunnel_range: TunnelRange,
    /// How often keys are renewed between Wefts, if not as usual.
    pub renewal_interval: Option<Duration>,
    /// Subnets in which connections are not encrypted.
    pub trusted_subnets: Vec<Cidr>,
    /// Whether to dial peers learned from others.
    pub discovery: bool,
    /// Most connections; 0 means no limit.
    pub conn_limit: usize,
    /// Use the remembered peers only.
    pub resume: bool,
    /// Peers to connect to.
    pub peers: Vec<String>,
}

/// What may seal datagrams between Wefts (docs/protocol/extensions.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SleeveCipher {
    /// AES-256-GCM where both processors have instructions for it, else secretbox.
    #[default]
    Auto,
    /// The original's secretbox, as towards originals.
    Secretbox,
}

impl SleeveCipher {
    /// Whether we offer AES-256-GCM. Without its instructions it would be slow.
    pub fn offers_aes_gcm(self) -> bool {
        self == Self::Auto && has_aes_instructions()
    }
}

#[cfg(target_arch = "x86_64")]
fn has_aes_instructions() -> bool {
    is_x86_feature_detected!("aes") && is_x86_feature_detected!("pclmulqdq")
}

#[cfg(target_arch = "aarch64")]
fn has_aes_instructions() -> bool {
    use std::arch::is_aarch64_feature_detected;
    is_aarch64_feature_detected!("aes") && is_aarch64_feature_detected!("pmull")
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
const fn has_aes_instructions() -> bool {
    false
}

/// Options of address allocation.
#[derive(Debug, Clone)]
pub struct IpamOptions {
    /// Everything that is managed.
    pub universe: Subnet,
    /// Where addresses are allocated when no subnet is asked for.
    pub default_subnet: Subnet,
    /// How the ring comes into being.
    pub init: Init,
    /// After which absence the ranges of a peer may be taken over by vote.
    pub reclaim_after: Option<Duration>,
}

/// Options of the name service.
#[derive(Debug, Clone)]
pub struct DnsOptions {
    /// The domain of containers.
    pub domain: Hostname,
    /// Where to listen; chosen by what there is when absent.
    pub listen: Option<SocketAddr>,
    /// How long answers may be remembered, seconds.
    pub ttl_secs: u32,
    /// How long other resolvers may take.
    pub fallback_timeout: Duration,
    /// The list of other resolvers.
    pub resolv_conf: PathBuf,
}

/// Options of the Docker API proxy.
#[derive(Debug, Clone)]
pub struct ProxyOptions {
    /// Where to listen: absolute paths and `host:port`.
    pub listen: Vec<String>,
    /// Whether its TCP ports use TLS.
    pub tls: ProxyTls,
    /// How containers are called; `None` if they are to do without names.
    pub names: Option<Naming>,
    /// Whether a container that asks for no address gets one.
    pub gives_unasked: bool,
    /// Whether multicast leaves containers by the network.
    pub multicast_route: bool,
    /// Whether `/etc/hosts` of containers is written.
    pub rewrite_hosts: bool,
    /// Whether descriptions of containers show their address in the network.
    pub rewrite_inspect: bool,
    /// Seconds that a container waits without an interface, unless it is the usual time; 0 is for ever.
    pub wait_secs: Option<u32>,
}

/// Options of Docker's network and address drivers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PluginOptions {
    /// Where an engine finds those of its own networks.
    pub mesh_socket: Option<PathBuf>,
    /// Where it finds the one of networks that a cluster shares.
    pub socket: Option<PathBuf>,
    /// Whether the engine started us as a plugin of its own, which may not ask it anything.
    pub is_managed: bool,
    /// Whether all networks have multicast then.
    pub multicast: bool,
}

impl ProxyOptions {
    /// Whether it listens on TCP.
    pub fn has_tcp_port(&self) -> bool {
        self.listen.iter().any(|address| !address.starts_with('/'))
    }
}

/// Whether the proxy's TCP ports use TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProxyTls {
    /// As the Docker Engine does.
    LikeEngine,
    /// Never.
    Off,
    /// With these files.
    On(TlsOptions),
}

/// Files with what TLS needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsOptions {
    /// Our certificate.
    pub certificate: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// Who has to have signed the certificates of clients; anybody may come if absent.
    pub authority: Option<PathBuf>,
}

/// Options of this host.
#[derive(Debug, Clone)]
pub struct HostOptions {
    /// Name of the bridge.
    pub bridge: String,
    /// Name of Docker's bridge.
    pub docker_bridge: String,
    /// MTU of bridge and containers, bytes.
    pub mtu_bytes: u32,
    /// Whether the kernel is to forward what it can.
    pub fastdp: bool,
    /// Whether it then answers questions for known addresses on this host.
    pub arp_answers: bool,
    /// Whether its WireGuard is used where it has one.
    pub kernel_wireguard: bool,
    /// Queues of the data plane's port, each with threads of its own.
    pub queues: usize,
    /// Where the Docker engine is; `None` when Docker is not used.
    pub docker_address: Option<String>,
    /// Where the host's file system is seen.
    pub host_root: PathBuf,
    /// Durable state.
    pub state_dir: PathBuf,
    /// Sockets and run files.
    pub run_dir: PathBuf,
}

/// Listeners; absent means off. An absolute path is a Unix socket.
#[derive(Debug, Clone)]
pub struct HttpOptions {
    /// Everything.
    pub control: Option<String>,
    /// Status, report and metrics.
    pub status: Option<String>,
    /// Metrics only.
    pub metrics: Option<String>,
    /// Who may use the control listeners beside root.
    pub control_group: Option<AdminGroup>,
}

/// Whether others than this host can come to what listens at an address.
pub fn is_beyond_loopback(address: &str) -> bool {
    let address = address.strip_prefix("tcp://").unwrap_or(address);
    let Some((host, _)) = address
        .rsplit_once(':')
        .filter(|_| !address.starts_with('/'))
    else {
        return false;
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    match host.parse::<IpAddr>() {
        Ok(ip) => !ip.is_loopback(),
        Err(_) => !host.eq_ignore_ascii_case("localhost"),
    }
}
