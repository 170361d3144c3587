//! The arguments of `doctor`, `explain` and `acknowledge`.

use std::path::PathBuf;

use clap::Args;

pub(super) const DOCTOR: &str = "\
The daemon need not be running, and nothing is changed. The exit status is 0 if the host is
healthy, 1 if there are warnings, and 2 if it is broken or cannot be checked.

Examples:
  weft doctor
  weft doctor --peer host2         also try each port of that host
  weft doctor --all                also ask every other host";
pub(super) const ACKNOWLEDGE: &str = "\
An acknowledged condition no longer counts in 'status', 'doctor' and the metrics of this host. That
lasts, also across restarts, until the condition has ended. A new one of the same kind is reported.

Examples:
  weft acknowledge peer-lost host2
  weft acknowledge passphrase-wrong 192.0.2.7
  weft acknowledge --undo peer-lost";
pub(super) const EXPLAIN: &str = "\
Sends ICMP echoes from the first container, and with --port opens a TCP connection or sends an
empty UDP datagram. The exit status is 0 only if the probes get there and back.

Examples:
  weft explain web db
  weft explain 10.32.0.1 db --port 5432
  weft explain shop/web shop/dns --port 53/udp
  weft explain internet 443       through a port of 'weft publish'; or give a client's address
  weft explain anna db.shop       from a WireGuard client, or from this host by its nickname";

/// The arguments of `doctor`.
#[derive(Args)]
pub(crate) struct DoctorArgs {
    /// Also try each port of this peer: a nickname, or a host name or address with an optional port.
    #[arg(long, value_name = "HOST")]
    pub(crate) peer: Option<String>,
    /// Also show the conditions, version and differing settings of every other host.
    #[arg(long)]
    pub(crate) all: bool,
    /// The settings file to check [default: the daemon's, or /etc/weft/weft.toml].
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<String>,
    /// Directory in which the runtime looks for CNI plugins.
    #[arg(
        long,
        value_name = "DIR",
        env = "WEAVE_CNI_PLUGIN_DIR",
        default_value = "/opt/cni/bin"
    )]
    pub(crate) cni_bin_dir: PathBuf,
    /// Directory in which the runtime looks for CNI network configurations.
    #[arg(long, value_name = "DIR", default_value = "/etc/cni/net.d")]
    pub(crate) cni_conf_dir: PathBuf,
}

/// The arguments of `acknowledge`.
#[derive(Args)]
pub(crate) struct AcknowledgeArgs {
    /// The id of the condition, which 'status' shows in brackets.
    pub(crate) id: String,
    /// Only the conditions that mention this word, such as a nickname or an address.
    pub(crate) word: Option<String>,
    /// Report the conditions again.
    #[arg(long)]
    pub(crate) undo: bool,
}

/// The arguments of `explain`.
#[derive(Args)]
pub(crate) struct ExplainArgs {
    /// The source: a DNS name, an address, NAMESPACE/POD, or a container or namespace of this host.
    pub(crate) from: String,
    /// The destination, in the same forms, or a port that this host publishes.
    pub(crate) to: String,
    /// The port to try, such as 80, 80/tcp or 53/udp.
    #[arg(long, value_name = "PORT")]
    pub(crate) port: Option<String>,
    /// Send the probes over IPv6 [default: if either end is an IPv6 address].
    #[arg(long)]
    pub(crate) ipv6: bool,
}
