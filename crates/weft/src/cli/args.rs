//! The command line, declared once: verbs, flags, environment variables, examples.
//!
//! `parse` converts the arguments to these types without looking at the system, and the modules that take them
//! give them their meaning. Help, usage, "did you mean", completions and man pages come from the same
//! declaration. Weave Net's verbs and flags: docs/protocol/cli-api.md 2, 3.

pub(crate) mod absent;
pub(crate) mod access;
pub(crate) mod compose;
pub(crate) mod daemon;
mod diagnosis;
pub(crate) mod flows;
mod ignored;
pub(crate) mod kube;
pub(crate) mod parse;
pub(crate) mod policy;
pub(crate) mod setting;
mod setup;

use std::path::PathBuf;

use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, Args, Command, CommandFactory, Parser, Subcommand, ValueEnum};

pub(crate) use daemon::{DaemonArgs, LaunchArgs};
pub(crate) use diagnosis::{AcknowledgeArgs, DoctorArgs, ExplainArgs};
pub(crate) use setup::{
    ChangeArgs, ExpelArgs, InitArgs, InviteArgs, JoinArgs, PassphraseAction, PassphraseArgs,
    ReloadArgs, RestartArgs,
};

use crate::base::argv0::CalledAs;
use crate::cli::help_footer::{List, lists};

/// What follows the help of a verb that takes addresses.
const ADDRESSES: &str = "\
Addresses:
  net:default, or none             any free address in the default subnet
  net:10.32.1.0/24                 any free address in this subnet
  10.32.1.5/24, ip:10.32.1.5/24    exactly this address";
const LAUNCH_EXAMPLES: &str = "\
Examples:
  weft launch                              with the settings of 'weft init' or 'weft join'
  weft launch --password-file=key          on the first host
  weft launch --password-file=key host1    on each other host; name any running peer
  weft launch --no-encryption host1        in a network without a passphrase

Weave Net's other flags are accepted and ignored; its discovery flags cause a warning.";
const UPGRADE: &str = "\
Connections, keys and sockets are handed to the new daemon. If that fails, the old daemon keeps
running. You can upgrade or downgrade by one release at a time.";
const RELOAD: &str = "\
The daemon restarts in place, with the same binary, and reads its passphrase files again. If a
changed setting needs a full restart, reload names it and applies nothing. If the reload would
disconnect this host from all its peers, it warns first, and asks if it runs in a terminal.";
const RESTART: &str = "\
Applies the settings that a reload cannot. Containers stay attached, and the peers and names that
were added by command are kept. Traffic that the kernel forwards goes on, and other traffic pauses
for about a second. If the new daemon does not start, the settings that were running come back.";
const RESET: &str = "\
Hands this host's address ranges to another peer, then removes the bridge, the containers'
interfaces, Weft's tunnels and firewall rules, and its state and log. Containers keep running
without the network. 'weft reset' also disables the service. The files in /etc/weft and sysctl
values stay as they are.";
const CONNECT_EXAMPLES: &str = "\
Examples:
  weft connect third.example.com             add a peer
  weft connect --replace a.example.com:6783  replace all peers given before";
const ATTACH_EXAMPLES: &str = "\
Examples:
  weft attach web                  a Docker container, with any free address
  weft attach 10.32.1.5/24 net:10.33.0.0/24 web
  weft attach --netns blue         a namespace created by 'ip netns'
  weft attach --pid 4711           the network namespace of this process";
const DETACH_EXAMPLES: &str = "\
Examples:
  weft detach web                  detach completely
  weft detach 10.32.1.5/24 web     remove one address
  weft detach --netns blue";
const CLAIM_EXAMPLES: &str = "\
Examples:
  weft claim 10.32.1.5/12 web
  weft claim --netns blue 10.32.1.5/12";
const EXPOSE_EXAMPLES: &str = "\
Examples:
  weft expose shop                 the named network shop, for this host's programs alone
  weft expose                      any free address
  weft expose net:10.32.1.0/24";
const STATUS_EXAMPLES: &str = "\
Examples:
  weft status connections          each connection and its state
  weft status peers --json";
/// What must be known before a peer is removed.
const RMPEER: &str = "\
Run this on one host only, and do not start the removed peer again with its old state. Containers
that still run on that peer keep their addresses, which may then be allocated twice. A reachable
peer is therefore refused: run 'weft reset' on it instead, or 'weft stop' first. A peer that
crashed counts as reachable until its connections time out, which can take a minute.

This does not lock the host out, even with --force: 'weft expel' does.";
const FORGET: &str = "\
Existing connections stay, and the host can still connect or be discovered. This does not lock it
out: 'weft expel' does.";
const DNS_ADD_EXAMPLES: &str = "\
Examples:
  weft dns-add web -h www.weave.local           all addresses of a container
  weft dns-add 10.32.1.5 web -h db.weave.local  one of its addresses
  weft dns-add --netns blue -h blue.weave.local
  weft dns-add 192.168.1.7 -h nas.weave.local   an external address, until the daemon is stopped";
const DNS_REMOVE_EXAMPLES: &str = "\
Examples:
  weft dns-remove web                           all names of a container
  weft dns-remove 192.168.1.7 -h nas.weave.local";
const DNS_ARGS_EXAMPLES: &str = "\
Examples:
  docker run $(weft dns-args) ...";
const ENV_EXAMPLES: &str = "\
Examples:
  eval $(weft env)                   attach containers started from this shell
  eval $(weft env --restore)         talk to Docker directly again";
const CONFIG_EXAMPLES: &str = "\
Examples:
  docker $(weft config) run ...
  weft config set flows true         change /etc/weft/weft.toml, and reload
  weft config set peers host1 host2
  weft config set nickname db1 --restart
  weft config unset flows            return to the default
  weft config get mtu
  weft config show                   the settings that are given, and what is not applied yet
  weft config check                  /etc/weft/weft.toml
  weft config check new.toml";
const SETUP_CNI: &str = "\
The plugins are a copy of this program, which 'weft upgrade' keeps current. An existing
10-weave.conflist is kept. The daemon need not be running.";
const KUBE_EXAMPLES: &str = "\
Examples:
  weft kube manifest --image IMAGE --secret weft | kubectl apply -f -
  kubectl -n kube-system get daemonset weave-net -o json |
    weft kube manifest --replace --image IMAGE | kubectl replace -f -";
const POLICY_EXAMPLES: &str = "\
Examples:
  weft policy explain web db 5432
  weft policy explain job api.github.com 443
  weft policy explain shop/web shop/db 5432    pods in Kubernetes
  weft policy explain shop/web 192.0.2.7 53/udp
  weft policy explain shop/web shop/db         the ports that are allowed between them";
const TAKEOVER_EXAMPLES: &str = "\
Examples:
  weft takeover                      print the plan, with the undo of each step
  weft takeover --yes                apply the plan, or resume it after an interruption
  weft takeover --undo --yes         return to Weave Net, keeping the current addresses";
const REPORT_EXAMPLES: &str = "\
Examples:
  weft report -f '{{.Router.Name}}'
  weft report -f '{{range .Router.Peers}}{{.NickName}}{{\"\\n\"}}{{end}}'";
const LOG_EXAMPLES: &str = "\
Examples:
  weft log --follow
  weft log --peer second.example.com   find out why its connection closed";
const PING_EXAMPLES: &str = "\
Examples:
  weft ping host2                  connection and tunnel to a peer, or to its relay
  weft ping 10.32.0.5              the same, and the whole path to a container";
const VERIFY_ENCRYPTION: &str = "\
The exit status is 0 only if frames were seen leaving for every directly connected peer, and none
in plaintext. Only traffic sent by this host is checked, so run the command on each host.";
const WG_EXAMPLES: &str = "\
Examples:
  weft wg wg0                      then: wg set wg0 ..., ip address add ... dev wg0
  WG_QUICK_USERSPACE_IMPLEMENTATION=weft-wg wg-quick up wg0
                                   where weft-wg is a symlink to this program
  rm /var/run/wireguard/wg0.sock   removes the interface";
const COMPLETION_EXAMPLES: &str = "\
Examples:
  weft completion bash > /etc/bash_completion.d/weft
  weft completion fish > ~/.config/fish/completions/weft.fish
  weft completion zsh > \"${fpath[1]}/_weft\"";
const MAN_EXAMPLES: &str = "\
Examples:
  weft man | man -l -
  weft man attach > weft-attach.1";

/// One Ethernet network for containers on many hosts.
#[derive(Parser)]
#[command(disable_help_subcommand = true)]
pub(crate) struct CommandLine {
    /// Ignored: Weft always runs on the host, never in a helper container.
    #[arg(long, hide = true)]
    local: bool,
    /// What is to be done.
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

/// What can be done.
#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Set this host up to run Weft now and at every boot, and connect it to peers.
    #[command(after_help = setup::INIT)]
    Init(Box<InitArgs>),
    /// Print a line that adds another host to this network.
    #[command(after_help = setup::INVITE)]
    Invite(InviteArgs),
    /// Set this host up as a member of the network that invited it.
    #[command(after_help = setup::JOIN)]
    Join(Box<JoinArgs>),
    /// Start the daemon on this host and connect to peers.
    #[command(after_help = LAUNCH_EXAMPLES)]
    Launch(Box<LaunchArgs>),
    /// Run the daemon in the foreground.
    Daemon(Box<DaemonArgs>),
    /// Supervise a daemon; used internally by launch.
    #[command(hide = true)]
    Supervise(Box<LaunchArgs>),
    /// Stop the daemon; containers stay attached.
    Stop,
    /// Replace Weave Net on this host; containers keep running.
    #[command(after_help = TAKEOVER_EXAMPLES)]
    Takeover(TakeoverArgs),
    /// Replace the running daemon with this binary, without interrupting traffic.
    #[command(after_help = UPGRADE)]
    Upgrade,
    /// Apply the current settings to the running daemon, without interrupting traffic.
    #[command(after_help = RELOAD)]
    Reload(ReloadArgs),
    /// Restart the daemon with the current settings, or start it.
    #[command(after_help = RESTART)]
    Restart(RestartArgs),
    /// Leave the network, stop the daemon, and remove its interfaces, firewall rules and state.
    #[command(after_help = RESET)]
    Reset(ResetArgs),
    /// Add peers to connect to, or replace the list.
    #[command(after_help = CONNECT_EXAMPLES)]
    Connect(ConnectArgs),
    /// Stop trying to connect to peers.
    #[command(after_help = FORGET)]
    Forget(PeersArgs),
    /// Rotate the keys of encrypted connections to Weft peers now.
    RotateKeys,
    /// Check that traffic leaves this host encrypted, by sending and capturing marked frames.
    #[command(after_help = VERIFY_ENCRYPTION)]
    VerifyEncryption,
    /// Attach a container or network namespace to the network.
    #[command(after_help = format!("{ADDRESSES}\n\n{ATTACH_EXAMPLES}"))]
    Attach(AttachArgs),
    /// Detach a container from the network, or remove some of its addresses.
    #[command(after_help = format!("{ADDRESSES}\n\n{DETACH_EXAMPLES}"))]
    Detach(DetachArgs),
    /// Reserve addresses that a container already uses.
    #[command(after_help = CLAIM_EXAMPLES)]
    Claim(ClaimArgs),
    /// Give this host an address in the network.
    #[command(after_help = format!("{ADDRESSES}\n\n{EXPOSE_EXAMPLES}"))]
    Expose(ExposeArgs),
    /// Remove addresses that expose gave this host.
    #[command(after_help = ADDRESSES)]
    Hide(HideArgs),
    /// Lead a port of this host to a service on any host, which sees its clients' addresses.
    #[command(after_help = access::PUBLISH)]
    Publish(access::PublishArgs),
    /// Close a port that publish has opened.
    Unpublish(access::UnpublishArgs),
    /// Let a laptop or a phone reach named networks through this host, by WireGuard.
    #[command(after_help = access::CLIENT)]
    Client(access::ClientArgs),
    /// Make another bridge, with everything on it, part of the network.
    AttachBridge(AttachBridgeArgs),
    /// Print bridged_fastdp if the bridge has the fast datapath, and otherwise bridge.
    BridgeType,
    /// Print the address of Docker's bridge, on which the DNS server listens.
    DockerBridgeIp,
    /// List attached containers with their MAC and IP addresses.
    Ps(PsArgs),
    /// Wait until addresses can be allocated.
    Prime,
    /// Reclaim the address ranges of peers that are permanently gone.
    #[command(after_help = RMPEER)]
    Rmpeer(RmpeerArgs),
    /// Lock a host out of the network by changing the passphrase on all others.
    #[command(after_help = setup::EXPEL)]
    Expel(ExpelArgs),
    /// Add a DNS name for a container or an address.
    #[command(after_help = DNS_ADD_EXAMPLES)]
    DnsAdd(NamesArgs),
    /// Remove DNS names.
    #[command(after_help = DNS_REMOVE_EXAMPLES)]
    DnsRemove(NamesArgs),
    /// Look up a name in Weft's DNS and print its addresses.
    DnsLookup(LookupArgs),
    /// Place the services of a Compose project on hosts, show them, or move one.
    #[command(after_help = compose::EXAMPLES)]
    Compose(compose::ComposeArgs),
    /// Print the `docker run` flags that make a container use Weft's DNS.
    #[command(after_help = DNS_ARGS_EXAMPLES)]
    DnsArgs,
    /// Print shell commands that point DOCKER_HOST at Weft's Docker proxy.
    #[command(after_help = ENV_EXAMPLES)]
    Env(EnvArgs),
    /// Print the `docker` flag that selects Weft's Docker proxy, or show, change or check the settings.
    #[command(after_help = CONFIG_EXAMPLES)]
    Config(ConfigArgs),
    /// Install the CNI plugins and their network configuration, for containerd and other runtimes.
    #[command(visible_alias = "setup", after_help = SETUP_CNI)]
    SetupCni(SetupCniArgs),
    /// Print the manifest for Kubernetes, or run as the pod of its DaemonSet.
    #[command(after_help = KUBE_EXAMPLES)]
    Kube(Box<kube::KubeArgs>),
    /// Say which rules allow or block a connection between two containers or pods.
    #[command(after_help = POLICY_EXAMPLES)]
    Policy(policy::PolicyArgs),
    /// Show which containers connect to which on all hosts, and what policy blocked.
    #[command(after_help = flows::EXAMPLES)]
    Flows(flows::FlowsArgs),
    /// Run a userspace WireGuard interface, to be configured with `wg`, `ip` or `wg-quick`.
    #[command(after_help = WG_EXAMPLES)]
    Wg(WgArgs),
    /// Show the status of the daemon and the network.
    #[command(after_help = STATUS_EXAMPLES)]
    Status(StatusArgs),
    /// Print the daemon's full state as JSON, or through a Go template.
    #[command(after_help = REPORT_EXAMPLES)]
    Report(ReportArgs),
    /// Check this host, and say what is wrong and how to fix it.
    #[command(after_help = diagnosis::DOCTOR)]
    Doctor(DoctorArgs),
    /// Show the path between two containers, and where packets stop.
    #[command(after_help = diagnosis::EXPLAIN)]
    Explain(ExplainArgs),
    /// Accept a health condition, so that it raises no alarm.
    #[command(after_help = diagnosis::ACKNOWLEDGE)]
    Acknowledge(AcknowledgeArgs),
    /// Measure latency and path MTU to a peer or a container.
    #[command(after_help = PING_EXAMPLES)]
    Ping(PingArgs),
    /// Print the daemon's log.
    #[command(after_help = LOG_EXAMPLES)]
    Log(LogArgs),
    /// Print a random private IPv6 prefix for --ipv6-prefix.
    Ipv6Prefix,
    /// Generate a strong passphrase, or change the passphrase on all hosts.
    #[command(after_help = setup::PASSPHRASE)]
    Passphrase(PassphraseArgs),
    /// Carry out one host's part of a passphrase change; used internally over ssh.
    #[command(hide = true)]
    PassphraseAgent,
    /// Show the version.
    #[command(long_flag = "version", short_flag = 'v')]
    Version,
    /// Print a shell completion script.
    #[command(after_help = COMPLETION_EXAMPLES)]
    Completion(CompletionArgs),
    /// Print the manual page of the program or of one command.
    #[command(after_help = MAN_EXAMPLES)]
    Man(PageArgs),
    /// Show this overview, or the help of one command.
    Help(PageArgs),
}

/// Words of `wg`.
#[derive(Args)]
pub(crate) struct WgArgs {
    /// Stay in the foreground and log to standard error.
    #[arg(short, long)]
    pub(crate) foreground: bool,
    /// Report readiness, then detach from the terminal.
    #[arg(long, hide = true)]
    pub(crate) announce: bool,
    /// Name of the interface to create.
    #[arg(value_name = "IFNAME")]
    pub(crate) interface: String,
}

/// Where runtimes usually look for CNI plugins.
pub(crate) const CNI_BIN_DIR: &str = "/opt/cni/bin";
/// The variable that names another directory, as in Weave Net.
pub(crate) const CNI_BIN_DIR_VARIABLE: &str = "WEAVE_CNI_PLUGIN_DIR";

/// Arguments of `setup-cni`.
#[derive(Args)]
pub(crate) struct SetupCniArgs {
    /// Directory in which the runtime looks for plugins.
    #[arg(
        long,
        value_name = "DIR",
        env = CNI_BIN_DIR_VARIABLE,
        default_value = CNI_BIN_DIR
    )]
    pub(crate) bin_dir: PathBuf,
    /// Directory in which the runtime looks for network configurations.
    #[arg(long, value_name = "DIR", default_value = "/etc/cni/net.d")]
    pub(crate) conf_dir: PathBuf,
    /// Whether a container can reach itself through a published port or a Service [default: true].
    #[arg(long, value_name = "BOOL", env = "HAIRPIN_MODE", value_parser = BoolishValueParser::new())]
    pub(crate) hairpin_mode: Option<bool>,
    /// Remove the plugins and their configuration, even if it was edited.
    #[arg(long)]
    pub(crate) remove: bool,
}

/// Words of `config`.
#[derive(Args)]
pub(crate) struct ConfigArgs {
    /// Action on settings [default: print the `docker` flag].
    #[arg(value_enum)]
    pub(crate) action: Option<ConfigAction>,
    /// Settings file to check [default: the daemon's], or the name of a setting.
    #[arg(value_name = "FILE|KEY")]
    pub(crate) subject: Option<String>,
    /// New value of the setting; a list can have several.
    #[arg(value_name = "VALUE")]
    pub(crate) values: Vec<String>,
    /// With set and unset, restart the daemon without asking if a reload cannot apply the change, and start one that is down.
    #[arg(long)]
    pub(crate) restart: bool,
}

/// What `config` does about settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ConfigAction {
    /// Report errors in a settings file, by line and key.
    Check,
    /// Print the JSON Schema of the settings file.
    Schema,
    /// Change one setting in the file, and reload the daemon.
    Set,
    /// Remove one setting from the file, and reload the daemon.
    Unset,
    /// Print the value of one setting.
    Get,
    /// Print all settings that are given.
    Show,
}

/// Words of `takeover`.
#[derive(Args)]
pub(crate) struct TakeoverArgs {
    /// Apply the plan instead of only printing it.
    #[arg(long)]
    pub(crate) yes: bool,
    /// Return this host to Weave Net.
    #[arg(long)]
    pub(crate) undo: bool,
    /// Name of Weave Net's router container.
    #[arg(
        long,
        value_name = "NAME",
        env = "WEAVE_CONTAINER_NAME",
        default_value = "weave"
    )]
    pub(crate) container: String,
    /// Path of Weave Net's database without the final `data.db` [default: taken from the router].
    #[arg(long, value_name = "PATH")]
    pub(crate) db_prefix: Option<String>,
    /// File that holds the network's passphrase [default: taken from the router].
    #[arg(long, value_name = "PATH")]
    pub(crate) password_file: Option<String>,
    /// State that the network has no passphrase, if the router cannot be asked.
    #[arg(long)]
    pub(crate) no_password: bool,
}

/// Words of `reset`.
#[derive(Args)]
pub(crate) struct ResetArgs {
    /// Reset even if the daemon is not running and so cannot hand its addresses to another peer.
    #[arg(long)]
    pub(crate) force: bool,
}

/// Words of `connect`.
#[derive(Args)]
pub(crate) struct ConnectArgs {
    /// Peers to connect to, as HOST or HOST:PORT; the default port is 6783.
    #[arg(value_name = "PEER")]
    pub(crate) peers: Vec<String>,
    /// Replace the list of peers instead of adding to it; with no PEER, clear the list.
    #[arg(long)]
    pub(crate) replace: bool,
}

/// Words of `forget`.
#[derive(Args)]
pub(crate) struct PeersArgs {
    /// Peers to forget, written as they were given to launch or connect.
    #[arg(value_name = "PEER", required = true)]
    pub(crate) peers: Vec<String>,
}

/// Words of `rmpeer`.
#[derive(Args)]
pub(crate) struct RmpeerArgs {
    /// Peer names or nicknames, as shown by `status ipam`.
    #[arg(value_name = "PEER", required = true)]
    pub(crate) peers: Vec<String>,
    /// Remove a peer even if it is reachable; addresses in use there may be allocated twice.
    #[arg(long)]
    pub(crate) force: bool,
}

/// What is attached, when it is no container.
#[derive(Args)]
pub(crate) struct TargetFlags {
    /// Act on this network namespace instead of a Docker container.
    #[arg(long, value_name = "NAME|PATH")]
    pub(crate) netns: Option<String>,
    /// Act on the network namespace of this process instead of a Docker container.
    #[arg(long, value_name = "N", conflicts_with = "netns")]
    pub(crate) pid: Option<u32>,
}

/// Waiting for addresses.
#[derive(Args)]
pub(crate) struct WaitFlag {
    /// Wait indefinitely for an address, instead of failing after 5 seconds.
    #[arg(long)]
    pub(crate) wait: bool,
}

/// Words of `attach`.
#[derive(Args)]
pub(crate) struct AttachArgs {
    /// Addresses, followed by the ID or name of a Docker container.
    #[arg(value_name = "ADDRESS|CONTAINER")]
    pub(crate) words: Vec<String>,
    #[command(flatten)]
    pub(crate) target: TargetFlags,
    #[command(flatten)]
    pub(crate) wait: WaitFlag,
    /// Do not add a multicast route through the network to the container.
    #[arg(long)]
    pub(crate) no_multicast_route: bool,
    #[command(flatten)]
    pub(crate) names: AttachNameFlags,
    #[command(flatten, next_help_heading = "Network policy")]
    pub(crate) policy: policy::AttachPolicyFlags,
}

/// What `attach` is to do about names.
#[derive(Args)]
pub(crate) struct AttachNameFlags {
    /// Do not register a DNS name for the container.
    #[arg(long)]
    pub(crate) without_dns: bool,
    /// Rewrite the container's /etc/hosts, so that its host name has its addresses in the network.
    #[arg(long)]
    pub(crate) rewrite_hosts: bool,
    /// Add an entry to the container's /etc/hosts; implies --rewrite-hosts; can be repeated.
    #[arg(long, value_name = "NAME:ADDRESS")]
    pub(crate) add_host: Vec<String>,
}

/// Arguments of `attach-bridge`.
#[derive(Args)]
pub(crate) struct AttachBridgeArgs {
    /// Name of the bridge [default: Docker's].
    pub(crate) bridge: Option<String>,
}

/// Words of `detach`.
#[derive(Args)]
pub(crate) struct DetachArgs {
    /// Addresses, followed by the ID or name of a Docker container.
    #[arg(value_name = "ADDRESS|CONTAINER")]
    pub(crate) words: Vec<String>,
    #[command(flatten)]
    pub(crate) target: TargetFlags,
}

/// Words of `claim`.
#[derive(Args)]
pub(crate) struct ClaimArgs {
    /// Addresses, followed by the ID or name of a Docker container.
    #[arg(value_name = "ADDRESS|CONTAINER")]
    pub(crate) words: Vec<String>,
    #[command(flatten)]
    pub(crate) target: TargetFlags,
    #[command(flatten)]
    pub(crate) wait: WaitFlag,
}

/// Words of `expose`.
#[derive(Args)]
pub(crate) struct ExposeArgs {
    /// Addresses to give this host, or the name of a network [default: net:default].
    #[arg(value_name = "ADDRESS")]
    pub(crate) addresses: Vec<String>,
    #[command(flatten)]
    pub(crate) wait: WaitFlag,
    /// Do not masquerade (NAT) traffic between the exposed subnet and other networks.
    #[arg(long)]
    pub(crate) without_masquerade: bool,
    /// Also register this DNS name for the addresses.
    #[arg(short = 'h', value_name = "NAME")]
    pub(crate) hostname: Option<String>,
}

/// Words of `hide`.
#[derive(Args)]
pub(crate) struct HideArgs {
    /// Addresses to remove from this host, or the name of a network [default: net:default].
    #[arg(value_name = "ADDRESS")]
    pub(crate) addresses: Vec<String>,
}

/// Words of `dns-add` and `dns-remove`.
#[derive(Args)]
pub(crate) struct NamesArgs {
    /// Addresses, followed by the ID or name of a Docker container [default: all addresses of the container].
    #[arg(value_name = "ADDRESS|CONTAINER")]
    pub(crate) words: Vec<String>,
    #[command(flatten)]
    pub(crate) target: TargetFlags,
    /// Fully qualified DNS name, such as web.weave.local.
    #[arg(short = 'h', value_name = "NAME")]
    pub(crate) hostname: Option<String>,
}

/// Words of `ping`.
#[derive(Args)]
pub(crate) struct PingArgs {
    /// A peer's name, nickname, host name or address, or a container's name or IPv4 address.
    #[arg(value_name = "PEER|ADDRESS")]
    pub(crate) target: String,
}

/// Words of `dns-lookup`.
#[derive(Args)]
pub(crate) struct LookupArgs {
    /// Name to look up; the network's domain is appended to a name without a dot.
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
}

/// Words of `env`.
#[derive(Args)]
pub(crate) struct EnvArgs {
    /// Print shell commands that restore the previous DOCKER_HOST.
    #[arg(long)]
    pub(crate) restore: bool,
}

/// Words of `ps`.
#[derive(Args)]
pub(crate) struct PsArgs {
    /// List only these containers, by ID or name [default: all].
    #[arg(value_name = "CONTAINER")]
    pub(crate) containers: Vec<String>,
    /// List only this network namespace; can be repeated.
    #[arg(long, value_name = "NAME|PATH")]
    pub(crate) netns: Vec<String>,
    /// List only the network namespace of this process; can be repeated.
    #[arg(long, value_name = "N")]
    pub(crate) pid: Vec<u32>,
    /// List the containers of all hosts, with their hosts and health.
    #[arg(long, conflicts_with_all = ["containers", "netns", "pid"])]
    pub(crate) all_hosts: bool,
}

/// A part of the status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Section {
    /// Connections to other peers and their state.
    Connections,
    /// DNS entries.
    Dns,
    /// Address ranges by owning peer.
    Ipam,
    /// All peers of the network and their connections.
    Peers,
    /// The rules and published ports of the containers on this host, or the NetworkPolicies of its pods.
    Policy,
    /// The ports of publish with their containers, and the networks that are exposed by name.
    Ports,
    /// Peers that this host was told to connect to.
    Targets,
}

/// Words of `status`.
#[derive(Args)]
pub(crate) struct StatusArgs {
    /// Section to show [default: a summary].
    #[arg(value_enum)]
    pub(crate) section: Option<Section>,
    /// Show the whole summary, or connections, dns, ipam and policy as tables with all columns, uncut, even if the output is piped.
    #[arg(long)]
    pub(crate) wide: bool,
}

/// Words of `report`.
#[derive(Args)]
pub(crate) struct ReportArgs {
    /// Format the report with this Go template [default: print JSON].
    #[arg(short = 'f', value_name = "TEMPLATE")]
    pub(crate) format: Option<String>,
}

/// Words of `log`.
#[derive(Args)]
pub(crate) struct LogArgs {
    /// Keep printing new lines as they are logged.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Print only the lines about this peer.
    #[arg(long, value_name = "NAME|NICKNAME|ADDRESS")]
    pub(crate) peer: Option<String>,
}

/// A shell we write completions for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Shell {
    /// GNU Bash.
    Bash,
    /// The Z shell.
    Zsh,
    /// The friendly interactive shell.
    Fish,
}

/// Words of `completion`.
#[derive(Args)]
pub(crate) struct CompletionArgs {
    /// Shell to print the script for.
    #[arg(value_enum)]
    pub(crate) shell: Shell,
}

/// Words of `man` and `help`.
#[derive(Args)]
pub(crate) struct PageArgs {
    /// Command to describe [default: the whole program].
    pub(crate) command: Option<String>,
}

/// Returns the declaration as a clap command, for parsing, help, completions and manual pages.
pub(crate) fn declaration(program: CalledAs) -> Command {
    let command = CommandLine::command()
        .name(program.name())
        .args_override_self(true)
        .mut_subcommands(|verb| {
            let after_help = verb.get_after_help().map(ToString::to_string);
            let after_help =
                after_help.map(|after_help| after_help.replace("weft", program.name()));
            with_common_flags(program, with_passphrase_help(verb))
                .after_help(after_help.unwrap_or_default())
        });
    let command = command.mut_subcommand("restart", |verb| verb.hide(program == CalledAs::Weave));
    let command = with_common_flags(program, command);
    let lists: Vec<String> = lists(&command).iter().map(List::text).collect();
    command.after_help(lists.join("\n"))
}

/// Corrects the help of the daemon's flags about the passphrase, for the verbs in which they mean something else.
fn with_passphrase_help(verb: Command) -> Command {
    let name = verb.get_name().to_owned();
    verb.mut_args(|arg| {
        let mut flags = setup::INIT_PASSPHRASE_FLAGS.iter();
        match (name.as_str(), flags.find(|(id, _)| arg.get_id() == id)) {
            ("init", Some((_, help))) => arg.help(*help),
            ("join", Some(_)) => arg.hide(true),
            _ => arg,
        }
    })
}

/// Applies what holds for every verb. It takes `--json`, and its help never shows the value of a variable. `-h` asks for help only
/// where Weave Net gives it no other meaning. Under the name `weave`, the help begins with the usage, as Weave Net's does.
fn with_common_flags(program: CalledAs, verb: Command) -> Command {
    let help = Arg::new("help")
        .long("help")
        .action(ArgAction::Help)
        .help_heading(None::<&'static str>)
        .help("Print help");
    let json = Arg::new("json")
        .long("json")
        .action(ArgAction::SetTrue)
        .help_heading(None::<&'static str>)
        .help("Print output and errors as JSON");

    let is_free = verb.get_arguments().all(|arg| arg.get_short() != Some('h'));
    let help = if is_free { help.short('h') } else { help };
    let verb = verb
        .mut_args(|arg| arg.hide_env_values(true))
        .disable_help_flag(true)
        .arg(json)
        .arg(help);
    match program {
        CalledAs::Weft => verb,
        CalledAs::Weave => verb.help_template(
            "{usage-heading} {usage}\n\n{about-with-newline}\n{all-args}{after-help}",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_declaration_is_free_of_contradictions() {
        declaration(CalledAs::Weft).debug_assert();
        declaration(CalledAs::Weave).debug_assert();
    }

    #[test]
    fn no_value_of_the_environment_is_ever_shown() {
        let command = declaration(CalledAs::Weft);
        for verb in command.get_subcommands() {
            for arg in verb.get_arguments() {
                assert!(
                    arg.get_env().is_none() || arg.is_hide_env_values_set(),
                    "{}: {}",
                    verb.get_name(),
                    arg.get_id()
                );
            }
        }
    }
}
