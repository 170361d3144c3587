//! The arguments of `publish`, `unpublish` and `client`.

use clap::{Args, ValueEnum};

pub(super) const PUBLISH: &str = "\
The port stays open until 'weft unpublish', also after a reboot. Like a port of Docker, it passes
the host's firewall. Publishing it again leads its new connections to the other service.

Examples:
  weft publish 443 web.shop:8443
  weft publish 53/udp dns.home:53
  weft publish 127.0.0.1:5432 db.shop:5432    for this host alone
  weft status ports";

/// The arguments of `publish`.
#[derive(Args)]
pub(crate) struct PublishArgs {
    /// The port of this host, on all its addresses or on one.
    #[arg(value_name = "[ADDRESS:]PORT[/udp]")]
    pub(crate) port: String,
    /// A container or alias with its named network, or a Compose service with its project, and its port.
    #[arg(value_name = "NAME.NETWORK:PORT")]
    pub(crate) service: String,
}

/// The arguments of `unpublish`.
#[derive(Args)]
pub(crate) struct UnpublishArgs {
    /// The port, as it was published.
    #[arg(value_name = "[ADDRESS:]PORT[/udp]")]
    pub(crate) port: String,
}

pub(super) const CLIENT: &str = "\
A client reaches the containers of its networks on all hosts, and nothing else. It needs only a
WireGuard app. Its private key is printed once, and not stored.

Examples:
  weft client add anna --network shop >shop.conf    for wg-quick
  weft client add phone --network shop --qr
  weft client list
  weft client remove anna";

/// The arguments of `client`.
#[derive(Args)]
pub(crate) struct ClientArgs {
    /// What to do.
    #[arg(value_enum)]
    pub(crate) action: ClientAction,
    /// The client's name. Rules and flows call it client/NAME.
    pub(crate) name: Option<String>,
    /// A named network that it reaches; can be repeated.
    #[arg(long, value_name = "NETWORK")]
    pub(crate) network: Vec<String>,
    /// Where devices reach this host [default: its address, and UDP port 51820].
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(crate) endpoint: Option<String>,
    /// Print the configuration as a QR code.
    #[arg(long, conflicts_with = "public_key")]
    pub(crate) qr: bool,
    /// The device's own public key [default: create a key pair].
    #[arg(long, value_name = "KEY")]
    pub(crate) public_key: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ClientAction {
    /// Admit a device, and print its configuration.
    Add,
    /// Show the clients, with their addresses and last handshakes.
    List,
    /// Lock a device out at once.
    Remove,
}
