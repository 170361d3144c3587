//! Flags of the daemon, taken by `daemon` and `launch` (docs/protocol/cli-api.md 3).

use clap::Args;
use daemon::config::DEFAULT_PORT;
use linux::bridge::DEFAULT_BRIDGE;

use super::absent::AbsentFlags;
use crate::variables;

/// What addresses are allocated from unless the user says otherwise.
pub(crate) const DEFAULT_RANGE: &str = "10.32.0.0/12";

/// Words of `launch`.
#[derive(Args)]
pub(crate) struct LaunchArgs {
    #[command(flatten)]
    pub(crate) launch: LaunchFlags,
    #[command(flatten)]
    pub(crate) daemon: DaemonArgs,
}

/// How a daemon is launched.
#[derive(Args)]
pub(crate) struct LaunchFlags {
    /// Do not start the daemon again when it dies.
    #[arg(long)]
    pub(crate) no_restart: bool,
    /// Stay in the foreground.
    #[arg(long)]
    pub(crate) foreground: bool,
}

/// Words of `daemon`.
#[derive(Args)]
pub(crate) struct DaemonArgs {
    /// Host names or addresses, with a port if it is not 6783.
    #[arg(value_name = "PEER")]
    pub(crate) peers: Vec<String>,
    /// Settings under the names of these flags, which win over them; empty for none [default: /etc/weft/weft.toml, or weft.toml in the state directory if WEFT_STATE_DIR or WEFT_RUN_DIR is changed].
    #[arg(long, value_name = "FILE", env = "WEFT_CONFIG")]
    pub(crate) config: Option<String>,
    #[command(flatten, next_help_heading = "Mesh")]
    pub(crate) mesh: MeshFlags,
    #[command(flatten, next_help_heading = "Encryption")]
    pub(crate) encryption: EncryptionFlags,
    #[command(flatten, next_help_heading = "Addresses")]
    pub(crate) addresses: AddressFlags,
    #[command(flatten, next_help_heading = "Names")]
    pub(crate) names: NameFlags,
    #[command(flatten, next_help_heading = "Host")]
    pub(crate) host: HostFlags,
    #[command(flatten, next_help_heading = "Docker proxy")]
    pub(crate) proxy: ProxyFlags,
    #[command(flatten, next_help_heading = "Docker networks")]
    pub(crate) plugin: PluginFlags,
    #[command(flatten, next_help_heading = "API")]
    pub(crate) api: ApiFlags,
    #[command(flatten, next_help_heading = "Instead of running")]
    pub(crate) instead: InsteadFlags,
    #[command(flatten)]
    pub(crate) absent: AbsentFlags,
}

/// Us among our peers.
#[derive(Args)]
pub(crate) struct MeshFlags {
    /// Listen on this address only.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) host: Option<String>,
    /// Mesh port, TCP and UDP.
    #[arg(long, env = "WEAVE_PORT", default_value_t = u32::from(DEFAULT_PORT))]
    pub(crate) port: u32,
    /// Refuse peers that speak only older versions: 1 does not protect names, 3 is for Wefts with a passphrase alone.
    #[arg(long, value_name = "VERSION", default_value_t = 2)]
    pub(crate) min_protocol_version: u32,
    /// Renew the keys of connections to other Wefts at least so often, 10s to 15m [default: 10m].
    #[arg(long, value_name = "DURATION")]
    pub(crate) rotate_keys_every: Option<String>,
    /// What carries encrypted frames to other Wefts while it works; auto takes what costs least.
    #[arg(long, value_name = "PATH", default_value = "auto", value_parser = ["auto", "wireguard", "sleeve"])]
    pub(crate) encrypted_path: String,
    /// Addresses inside WireGuard: a /20 that no host has a route to, the same on all [default: 169.254.208.0/20].
    #[arg(long, value_name = "CIDR")]
    pub(crate) tunnel_range: Option<String>,
    /// Name of this peer, written like a MAC address.
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Nickname of this peer instead of the host name.
    #[arg(long, value_name = "TEXT")]
    pub(crate) nickname: Option<String>,
    /// Connect only to the peers given.
    #[arg(long)]
    pub(crate) no_discovery: bool,
    /// Most connections, 0 for no limit.
    #[arg(long, value_name = "N", default_value_t = 200)]
    pub(crate) conn_limit: u32,
    /// Connect to the peers remembered from the last run.
    #[arg(long)]
    pub(crate) resume: bool,
}

/// What is encrypted, by which passphrase.
#[derive(Args)]
pub(crate) struct EncryptionFlags {
    /// Encrypt; all peers need the same passphrase. Better in a file or in the environment.
    #[arg(long, value_name = "PASSPHRASE", env = variables::PASSWORD)]
    pub(crate) password: Option<String>,
    /// Read the passphrase from a file, - for input.
    #[arg(long, value_name = "PATH")]
    pub(crate) password_file: Option<String>,
    /// Run without a passphrase, even if this host had one before.
    #[arg(long)]
    pub(crate) no_encryption: bool,
    /// Do not encrypt between addresses in these subnets.
    #[arg(
        long,
        value_name = "CIDR,...",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) trusted_subnets: String,
}

/// Allocation of addresses.
#[derive(Args)]
pub(crate) struct AddressFlags {
    #[arg(long, value_name = "CIDR", alias = "iprange", help = format!(
        "Addresses to allocate, the same on all hosts; empty for none [default: {DEFAULT_RANGE}]"
    ))]
    pub(crate) ipalloc_range: Option<String>,
    /// Where to allocate when no subnet is asked for, instead of the whole range.
    #[arg(long, value_name = "CIDR")]
    pub(crate) ipalloc_default_subnet: Option<String>,
    /// How the first addresses are divided: consensus[=PEERS], seed=NAME,... or observer.
    #[arg(long, value_name = "MODE")]
    pub(crate) ipalloc_init: Option<String>,
    /// Take the addresses of a peer gone for so long, by majority: 90s, 10m, 12h, 7d or never.
    #[arg(long, value_name = "DURATION", env = "WEFT_RECLAIM_AFTER")]
    pub(crate) reclaim_after: Option<String>,
}

/// Names of containers.
#[derive(Args)]
pub(crate) struct NameFlags {
    /// Without names.
    #[arg(long)]
    pub(crate) no_dns: bool,
    /// The domain of containers, the same on all hosts.
    #[arg(long, value_name = "DOMAIN", default_value = "weave.local.")]
    pub(crate) dns_domain: String,
    /// Where to answer, instead of where containers of this host are.
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub(crate) dns_listen_address: Option<String>,
    /// How long clients may remember an answer, at most 30.
    #[arg(long, value_name = "SECONDS", default_value_t = 1)]
    pub(crate) dns_ttl: u32,
    /// How long resolvers of this host may take with what is no name of ours.
    #[arg(long, value_name = "DURATION", default_value = "5s")]
    pub(crate) dns_fallback_timeout: String,
    /// The list of those resolvers instead of /etc/resolv.conf.
    #[arg(long, value_name = "PATH")]
    pub(crate) resolv_conf: Option<String>,
}

/// What we use of this host, and how.
#[derive(Args)]
pub(crate) struct HostFlags {
    /// Name of the bridge.
    #[arg(long, value_name = "NAME", default_value = DEFAULT_BRIDGE)]
    pub(crate) weave_bridge: String,
    /// Name of Docker's bridge.
    #[arg(
        long,
        value_name = "NAME",
        env = "DOCKER_BRIDGE",
        default_value = "docker0"
    )]
    pub(crate) docker_bridge: String,
    /// Docker engine; empty for none.
    #[arg(long, value_name = "ADDRESS", env = "DOCKER_HOST", default_value = daemon::docker::DEFAULT_ADDRESS)]
    pub(crate) docker_api: String,
    /// MTU of the network instead of 1376; 0 for that.
    #[arg(long, value_name = "BYTES", env = "WEAVE_MTU")]
    pub(crate) mtu: Option<String>,
    /// Without the fast datapath; MTU 65535 unless given.
    #[arg(long, env = "WEAVE_NO_FASTDP")]
    pub(crate) no_fastdp: bool,
    /// The fast datapath sends every ARP request and neighbour solicitation on.
    #[arg(long)]
    pub(crate) no_arp_answers: bool,
    /// Where the host's file system is mounted.
    #[arg(long, value_name = "PATH", default_value = "/")]
    pub(crate) host_root: String,
    /// What to log: debug, info, warning or error.
    #[arg(long, value_name = "LEVEL", env = "WEFT_LOG")]
    pub(crate) log_level: Option<String>,
    /// Use the routers of a cloud.
    #[arg(long, hide = true)]
    pub(crate) awsvpc: bool,
}

/// What joins containers that are started through us.
#[derive(Args)]
pub(crate) struct ProxyFlags {
    /// Have containers join by themselves; on unless --proxy=false.
    #[arg(long)]
    pub(crate) proxy: bool,
    /// Where Docker clients find us, unix://PATH or tcp://ADDRESS:PORT; may be given again.
    #[arg(short = 'H', value_name = "ADDRESS")]
    pub(crate) docker_hosts: Vec<String>,
    #[command(flatten)]
    pub(crate) tls: TlsFlags,
    /// Call a container as this label of it says, instead of by its name.
    #[arg(long, value_name = "LABEL")]
    pub(crate) hostname_from_label: Option<String>,
    /// What of that name is replaced.
    #[arg(long, value_name = "REGEXP", default_value = "(.*)")]
    pub(crate) hostname_match: String,
    /// What it is replaced with.
    #[arg(long, value_name = "TEXT", default_value = "$1")]
    pub(crate) hostname_replacement: String,
    /// Leave containers alone that ask for no address with WEAVE_CIDR.
    #[arg(long)]
    pub(crate) no_default_ipalloc: bool,
    /// Do not route multicast of containers into the network.
    #[arg(long)]
    pub(crate) no_multicast_route: bool,
    /// Leave /etc/hosts of containers as it is.
    #[arg(long)]
    pub(crate) no_rewrite_hosts: bool,
    /// Show addresses in the network where Docker shows its own.
    #[arg(long)]
    pub(crate) rewrite_inspect: bool,
    /// Give containers no names.
    #[arg(long)]
    pub(crate) without_dns: bool,
    /// How long a container waits for its interface, 0 for ever, instead of 20.
    #[arg(long, value_name = "SECONDS")]
    pub(crate) wait_timeout: Option<u32>,
}

/// Encryption towards Docker clients that come by TCP, with Docker's own flags. They are told of in
/// `docs/docker.md`: beside those of the mesh they would look like something it needs.
#[derive(Args)]
pub(crate) struct TlsFlags {
    /// Talk TLS with clients that come by TCP.
    #[arg(long, hide = true)]
    pub(crate) tls: bool,
    /// And only with those that have a certificate.
    #[arg(long, hide = true)]
    pub(crate) tlsverify: bool,
    /// Who signs those, instead of ca.pem in DOCKER_CERT_PATH.
    #[arg(long, hide = true, value_name = "PATH")]
    pub(crate) tlscacert: Option<String>,
    /// Our certificate, instead of cert.pem there.
    #[arg(long, hide = true, value_name = "PATH")]
    pub(crate) tlscert: Option<String>,
    /// Its key, instead of key.pem there.
    #[arg(long, hide = true, value_name = "PATH")]
    pub(crate) tlskey: Option<String>,
    /// Do not take these flags from a Docker engine that runs here.
    #[arg(long, hide = true)]
    pub(crate) no_detect_tls: bool,
}

/// Drivers for networks and addresses of Docker.
#[derive(Args)]
pub(crate) struct PluginFlags {
    /// Have Docker networks with the driver weavemesh; on unless --plugin=false.
    #[arg(long)]
    pub(crate) plugin: bool,
    /// Where Docker finds that driver, which is called like the file; empty for off.
    #[arg(long, value_name = "PATH")]
    pub(crate) plugin_mesh_socket: Option<String>,
    /// The same for the driver weave, for networks of a Docker cluster; empty for off.
    #[arg(long, value_name = "PATH")]
    pub(crate) plugin_socket: Option<String>,
    /// Be a plugin that Docker manages.
    #[arg(long, hide = true)]
    pub(crate) plugin_v2: bool,
    /// Then with multicast in all networks.
    #[arg(long, hide = true)]
    pub(crate) plugin_v2_multicast: bool,
}

/// Who can ask us, and where. An absolute path is a socket.
#[derive(Args)]
pub(crate) struct ApiFlags {
    /// Control API; empty for off.
    #[arg(long, value_name = "ADDRESS", env = variables::HTTP_ADDR, default_value = api::DEFAULT_HTTP_ADDR)]
    pub(crate) http_addr: String,
    /// Group of this host whose members may control the daemon as root may.
    #[arg(
        long,
        value_name = "GROUP",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) control_group: String,
    /// Status and metrics; empty for off.
    #[arg(long, value_name = "ADDRESS", env = variables::STATUS_ADDR, default_value = api::DEFAULT_STATUS_ADDR)]
    pub(crate) status_addr: String,
    /// Metrics only.
    #[arg(
        long,
        value_name = "ADDRESS",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) metrics_addr: String,
}

/// Words that want an answer instead of a daemon.
#[derive(Args)]
pub(crate) struct InsteadFlags {
    /// Print the version.
    #[arg(long)]
    pub(crate) version: bool,
    /// Print the name this peer would have.
    #[arg(long)]
    pub(crate) print_peer_name: bool,
}
