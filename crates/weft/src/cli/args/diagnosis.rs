//! The arguments of `doctor` and `explain`.

use std::path::PathBuf;

use clap::Args;

pub(super) const DOCTOR: &str = "\
The daemon need not be running, and nothing is changed. The exit status is 0 if the host is
healthy, 1 if there are warnings, and 2 if it is broken or cannot be checked.

Examples:
  weft doctor
  weft doctor --peer host2         also try each port of that host";
pub(super) const EXPLAIN: &str = "\
Sends ICMP echoes from the first container, and with --port opens a TCP connection or sends an
empty UDP datagram. The exit status is 0 only if the probes get there and back.

Examples:
  weft explain web db
  weft explain 10.32.0.1 db --port 5432
  weft explain shop/web shop/dns --port 53/udp";

/// The arguments of `doctor`.
#[derive(Args)]
pub(crate) struct DoctorArgs {
    /// Also try each port of this peer: a nickname, or a host name or address with an optional port.
    #[arg(long, value_name = "HOST")]
    pub(crate) peer: Option<String>,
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

/// The arguments of `explain`.
#[derive(Args)]
pub(crate) struct ExplainArgs {
    /// The source: a DNS name, an IPv4 address, NAMESPACE/POD, or a container or namespace of this host.
    pub(crate) from: String,
    /// The destination, in the same forms.
    pub(crate) to: String,
    /// The port to try, such as 80, 80/tcp or 53/udp.
    #[arg(long, value_name = "PORT")]
    pub(crate) port: Option<String>,
}
