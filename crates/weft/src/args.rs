//! The command line, declared once: verbs, flags, environment variables, examples.
//!
//! What was typed becomes these types, and nothing of the system is looked at on the way (`parse`);
//! what it means is the business of the modules that take them. Help, usage, "did you mean", completions
//! and man pages come from the same declaration. The original's verbs and flags: docs/protocol/cli-api.md 2, 3.

pub(crate) mod absent;
pub(crate) mod daemon;
pub(crate) mod parse;

use clap::{Arg, ArgAction, Args, Command, CommandFactory, Parser, Subcommand, ValueEnum};

pub(crate) use daemon::{DaemonArgs, LaunchArgs};

use crate::appendix::{List, lists};
use crate::called::CalledAs;

/// What follows the help of a verb that takes addresses.
const ADDRESSES: &str = "\
Addresses:
  net:default, or none             any in the default subnet
  net:10.32.1.0/24                 any in this subnet
  10.32.1.5/24, ip:10.32.1.5/24    exactly this one";
const LAUNCH_EXAMPLES: &str = "\
Examples:
  weft launch                        the first host
  weft launch first.example.com      each further host; any of those that run will do
  weft launch --password-file=key first.example.com
  weft launch --resume               again, with the peers of the last run

The flags of Weave Net that are not listed are accepted too; a warning names those without effect.";
const UPGRADE: &str = "\
Links, keys and sockets pass to the new daemon. If that fails, the old one goes on.
It works from one release to the next, and back.";
const RELOAD: &str = "\
All of them count, or none: those that only a restart changes are named.";
const CONNECT_EXAMPLES: &str = "\
Examples:
  weft connect third.example.com             one more peer
  weft connect --replace a.example.com:6783  this one, and none of those given before";
const ATTACH_EXAMPLES: &str = "\
Examples:
  weft attach web                  a Docker container, any address
  weft attach 10.32.1.5/24 net:10.33.0.0/24 web
  weft attach --netns blue         a namespace of 'ip netns'
  weft attach --pid 4711           whatever namespace that process is in";
const DETACH_EXAMPLES: &str = "\
Examples:
  weft detach web                  all of it
  weft detach 10.32.1.5/24 web     one address
  weft detach --netns blue";
const CLAIM_EXAMPLES: &str = "\
Examples:
  weft claim 10.32.1.5/12 web
  weft claim --netns blue 10.32.1.5/12";
const EXPOSE_EXAMPLES: &str = "\
Examples:
  weft expose                      any address
  weft expose net:10.32.1.0/24";
const STATUS_EXAMPLES: &str = "\
Examples:
  weft status connections          each link, and why it is as it is
  weft status peers --json";
/// What must be known before a peer is removed.
const RMPEER: &str = "\
The peer must not come back with its old state, and no other host may take it over at the same
time. Containers that still run on it keep addresses that may then be given out again. So a peer
in reach is refused: run 'weft reset' there instead, or 'weft stop' first. One that died without
a word is in reach until that is noticed, which may take a minute.";
const DNS_ADD_EXAMPLES: &str = "\
Examples:
  weft dns-add web -h www.weave.local           all addresses of a container
  weft dns-add 10.32.1.5 web -h db.weave.local  one of them
  weft dns-add --netns blue -h blue.weave.local
  weft dns-add 192.168.1.7 -h nas.weave.local   no container; until this daemon stops";
const DNS_REMOVE_EXAMPLES: &str = "\
Examples:
  weft dns-remove web                           all names of a container
  weft dns-remove 192.168.1.7 -h nas.weave.local";
const DNS_ARGS_EXAMPLES: &str = "\
Examples:
  docker run $(weft dns-args) ...";
const ENV_EXAMPLES: &str = "\
Examples:
  eval $(weft env)                   containers join by themselves from here on
  eval $(weft env --restore)         and no more";
const CONFIG_EXAMPLES: &str = "\
Examples:
  docker $(weft config) run ...
  weft config check                  /etc/weft/weft.toml
  weft config check new.toml";
const TAKEOVER_EXAMPLES: &str = "\
Examples:
  weft takeover                      what would be done, and what undoes it
  weft takeover --yes                do it, or go on where it was interrupted
  weft takeover --undo --yes         back to Weave Net, with the addresses as they are by then";
const REPORT_EXAMPLES: &str = "\
Examples:
  weft report -f '{{.Router.Name}}'
  weft report -f '{{range .Router.Peers}}{{.NickName}}{{\"\\n\"}}{{end}}'";
const LOG_EXAMPLES: &str = "\
Examples:
  weft log --follow
  weft log --peer second.example.com   why its link ended";
const PING_EXAMPLES: &str = "\
Examples:
  weft ping host2                  link and tunnel to a peer, or to who relays for it
  weft ping 10.32.0.5              those, and the whole way to a container";
const VERIFY_ENCRYPTION: &str = "\
The exit status is 0 only if frames were seen to leave for every neighbour, and none in clear.
It shows what this host sends: run it on each.";
const WG_EXAMPLES: &str = "\
Examples:
  weft wg wg0                      then: wg set wg0 ..., ip address add ... dev wg0
  WG_QUICK_USERSPACE_IMPLEMENTATION=weft-wg wg-quick up wg0
                                   where weft-wg is a link to this program
  rm /var/run/wireguard/wg0.sock   ends it";
const PASSPHRASE_EXAMPLES: &str = "\
Examples:
  (umask 077; weft passphrase > /etc/weft.passphrase)
  weft launch --password-file /etc/weft.passphrase host1";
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
    /// Of no effect: the original chose between host and helper container, we always run on the host.
    #[arg(long, hide = true)]
    local: bool,
    /// What is to be done.
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

/// What can be done.
#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Start the daemon on this host and connect to peers.
    #[command(after_help = LAUNCH_EXAMPLES)]
    Launch(Box<LaunchArgs>),
    /// Run the daemon in the foreground.
    Daemon(Box<DaemonArgs>),
    /// Keep a daemon running; started by launch only.
    #[command(hide = true)]
    Supervise(Box<LaunchArgs>),
    /// Stop the daemon; containers stay attached.
    Stop,
    /// Take the place of Weave Net on this host; containers keep running.
    #[command(after_help = TAKEOVER_EXAMPLES)]
    Takeover(TakeoverArgs),
    /// Have this program take the place of the daemon; no traffic stops.
    #[command(after_help = UPGRADE)]
    Upgrade,
    /// Have the daemon read its settings again; no traffic stops.
    #[command(after_help = RELOAD)]
    Reload,
    /// Stop the daemon and remove everything it made.
    Reset(ResetArgs),
    /// Connect to more peers, or to others.
    #[command(after_help = CONNECT_EXAMPLES)]
    Connect(ConnectArgs),
    /// Stop trying to connect to peers.
    Forget(PeersArgs),
    /// Renew the keys of encrypted connections to other Wefts now.
    RotateKeys,
    /// Send marked frames, and watch that they leave this host sealed.
    #[command(after_help = VERIFY_ENCRYPTION)]
    VerifyEncryption,
    /// Join a container to the network.
    #[command(after_help = format!("{ADDRESSES}\n\n{ATTACH_EXAMPLES}"))]
    Attach(AttachArgs),
    /// Take addresses, or all of it, away from a container.
    #[command(after_help = format!("{ADDRESSES}\n\n{DETACH_EXAMPLES}"))]
    Detach(DetachArgs),
    /// Keep addresses for a container that has them already.
    #[command(after_help = CLAIM_EXAMPLES)]
    Claim(ClaimArgs),
    /// Give this host an address in the network.
    #[command(after_help = format!("{ADDRESSES}\n\n{EXPOSE_EXAMPLES}"))]
    Expose(ExposeArgs),
    /// Take addresses of this host away.
    #[command(after_help = ADDRESSES)]
    Hide(HideArgs),
    /// List what is attached.
    Ps(PsArgs),
    /// Wait until addresses can be allocated.
    Prime,
    /// Take over the addresses of peers that are gone for good.
    #[command(after_help = RMPEER)]
    Rmpeer(RmpeerArgs),
    /// Give a container, or an address, a name.
    #[command(after_help = DNS_ADD_EXAMPLES)]
    DnsAdd(NamesArgs),
    /// Take names away.
    #[command(after_help = DNS_REMOVE_EXAMPLES)]
    DnsRemove(NamesArgs),
    /// Print the addresses of a name.
    DnsLookup(LookupArgs),
    /// Print what makes Docker let a container ask for names.
    #[command(after_help = DNS_ARGS_EXAMPLES)]
    DnsArgs,
    /// Print what makes Docker clients of this shell talk to us.
    #[command(after_help = ENV_EXAMPLES)]
    Env(EnvArgs),
    /// Print what makes one Docker client talk to us; or check a file of settings.
    #[command(after_help = CONFIG_EXAMPLES)]
    Config(ConfigArgs),
    /// Make a WireGuard interface, which `wg`, `ip` and `wg-quick` configure.
    #[command(after_help = WG_EXAMPLES)]
    Wg(WgArgs),
    /// Show how the network is.
    #[command(after_help = STATUS_EXAMPLES)]
    Status(StatusArgs),
    /// Show everything, as JSON or by a template.
    #[command(after_help = REPORT_EXAMPLES)]
    Report(ReportArgs),
    /// Measure round trip and path MTU to a peer or a container.
    #[command(after_help = PING_EXAMPLES)]
    Ping(PingArgs),
    /// Print the log of the daemon.
    #[command(after_help = LOG_EXAMPLES)]
    Log(LogArgs),
    /// Make a passphrase nobody guesses, for all hosts of a network.
    #[command(after_help = PASSPHRASE_EXAMPLES)]
    Passphrase,
    /// Show the version.
    #[command(long_flag = "version", short_flag = 'v')]
    Version,
    /// Print a script that completes commands and flags in a shell.
    #[command(after_help = COMPLETION_EXAMPLES)]
    Completion(CompletionArgs),
    /// Print the manual page, or that of one command.
    #[command(after_help = MAN_EXAMPLES)]
    Man(PageArgs),
    /// Show this, or the help of one command.
    Help(PageArgs),
}

/// Words of `wg`.
#[derive(Args)]
pub(crate) struct WgArgs {
    /// Stay in the foreground and log to standard error.
    #[arg(short, long)]
    pub(crate) foreground: bool,
    /// Say when it is ready, and let go of the terminal.
    #[arg(long, hide = true)]
    pub(crate) announce: bool,
    /// What the interface is to be called.
    #[arg(value_name = "IFNAME")]
    pub(crate) interface: String,
}

/// Words of `config`.
#[derive(Args)]
pub(crate) struct ConfigArgs {
    /// What is to be done about settings instead.
    #[arg(value_enum)]
    pub(crate) action: Option<ConfigAction>,
    /// The file to check instead of the daemon's.
    pub(crate) file: Option<String>,
}

/// What `config` does about settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ConfigAction {
    /// Say what is wrong with a file, by line and key.
    Check,
    /// Print the JSON Schema of such files.
    Schema,
}

/// Words of `takeover`.
#[derive(Args)]
pub(crate) struct TakeoverArgs {
    /// Do it, instead of showing it.
    #[arg(long)]
    pub(crate) yes: bool,
    /// Give the host back to Weave Net.
    #[arg(long)]
    pub(crate) undo: bool,
    /// The container of its router.
    #[arg(
        long,
        value_name = "NAME",
        env = "WEAVE_CONTAINER_NAME",
        default_value = "weave"
    )]
    pub(crate) container: String,
    /// Its database is this and data.db, if its router does not tell.
    #[arg(long, value_name = "PATH")]
    pub(crate) db_prefix: Option<String>,
    /// Its passphrase is in this file, if its router does not tell.
    #[arg(long, value_name = "PATH")]
    pub(crate) password_file: Option<String>,
    /// It has none, if its router does not tell.
    #[arg(long)]
    pub(crate) no_password: bool,
}

/// Words of `reset`.
#[derive(Args)]
pub(crate) struct ResetArgs {
    /// Also when the daemon does not run and cannot tell its peers.
    #[arg(long)]
    pub(crate) force: bool,
}

/// Words of `connect`.
#[derive(Args)]
pub(crate) struct ConnectArgs {
    /// Host names or addresses, with a port if it is not 6783.
    #[arg(value_name = "PEER")]
    pub(crate) peers: Vec<String>,
    /// Forget all other peers given before; alone, all of them.
    #[arg(long)]
    pub(crate) replace: bool,
}

/// Words of `forget`.
#[derive(Args)]
pub(crate) struct PeersArgs {
    /// Peers, as they were given.
    #[arg(value_name = "PEER", required = true)]
    pub(crate) peers: Vec<String>,
}

/// Words of `rmpeer`.
#[derive(Args)]
pub(crate) struct RmpeerArgs {
    /// Names or nicknames, as `status ipam` shows them.
    #[arg(value_name = "PEER", required = true)]
    pub(crate) peers: Vec<String>,
    /// Also peers in reach: addresses in use there are given out a second time.
    #[arg(long)]
    pub(crate) force: bool,
}

/// What is attached, when it is no container.
#[derive(Args)]
pub(crate) struct TargetFlags {
    /// A network namespace instead of a container.
    #[arg(long, value_name = "NAME|PATH")]
    pub(crate) netns: Option<String>,
    /// The namespace of a process instead of a container.
    #[arg(long, value_name = "N", conflicts_with = "netns")]
    pub(crate) pid: Option<u32>,
}

/// Waiting for addresses.
#[derive(Args)]
pub(crate) struct WaitFlag {
    /// Wait for an address as long as it takes, instead of 5 seconds.
    #[arg(long)]
    pub(crate) wait: bool,
}

/// Words of `attach`.
#[derive(Args)]
pub(crate) struct AttachArgs {
    /// Addresses, and after them the id or name of a Docker container.
    #[arg(value_name = "ADDRESS|CONTAINER")]
    pub(crate) words: Vec<String>,
    #[command(flatten)]
    pub(crate) target: TargetFlags,
    #[command(flatten)]
    pub(crate) wait: WaitFlag,
    /// Do not route multicast into the network.
    #[arg(long)]
    pub(crate) no_multicast_route: bool,
    #[command(flatten)]
    pub(crate) names: AttachNameFlags,
}

/// What `attach` is to do about names.
#[derive(Args)]
pub(crate) struct AttachNameFlags {
    /// Register no name; of no effect until there are names.
    #[arg(long, hide = true)]
    pub(crate) without_dns: bool,
    /// Write the container's /etc/hosts.
    #[arg(long, hide = true)]
    pub(crate) rewrite_hosts: bool,
    /// A further line of the container's /etc/hosts.
    #[arg(long, hide = true, value_name = "NAME:ADDRESS")]
    pub(crate) add_host: Vec<String>,
}

/// Words of `detach`.
#[derive(Args)]
pub(crate) struct DetachArgs {
    /// Addresses, and after them the id or name of a Docker container.
    #[arg(value_name = "ADDRESS|CONTAINER")]
    pub(crate) words: Vec<String>,
    #[command(flatten)]
    pub(crate) target: TargetFlags,
}

/// Words of `claim`.
#[derive(Args)]
pub(crate) struct ClaimArgs {
    /// Addresses, and after them the id or name of a Docker container.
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
    /// Addresses for this host.
    #[arg(value_name = "ADDRESS")]
    pub(crate) addresses: Vec<String>,
    #[command(flatten)]
    pub(crate) wait: WaitFlag,
    /// Keep addresses of containers that talk to the outside.
    #[arg(long)]
    pub(crate) without_masquerade: bool,
    /// A name of this host in the network.
    #[arg(short = 'h', value_name = "NAME")]
    pub(crate) hostname: Option<String>,
}

/// Words of `hide`.
#[derive(Args)]
pub(crate) struct HideArgs {
    /// Addresses of this host.
    #[arg(value_name = "ADDRESS")]
    pub(crate) addresses: Vec<String>,
}

/// Words of `dns-add` and `dns-remove`.
#[derive(Args)]
pub(crate) struct NamesArgs {
    /// Addresses, all in the network if there are none; and the id or name of a Docker container.
    #[arg(value_name = "ADDRESS|CONTAINER")]
    pub(crate) words: Vec<String>,
    #[command(flatten)]
    pub(crate) target: TargetFlags,
    /// The name, with the domain.
    #[arg(short = 'h', value_name = "NAME")]
    pub(crate) hostname: Option<String>,
}

/// Words of `ping`.
#[derive(Args)]
pub(crate) struct PingArgs {
    /// A peer by name, nickname or address, or a container by its IPv4 address.
    #[arg(value_name = "PEER|ADDRESS")]
    pub(crate) target: String,
}

/// Words of `dns-lookup`.
#[derive(Args)]
pub(crate) struct LookupArgs {
    /// The name; without a dot it is one of the domain.
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
}

/// Words of `env`.
#[derive(Args)]
pub(crate) struct EnvArgs {
    /// Print what makes them talk to whom they talked to before.
    #[arg(long)]
    pub(crate) restore: bool,
}

/// Words of `ps`.
#[derive(Args)]
pub(crate) struct PsArgs {
    /// Only these containers, by id or name.
    #[arg(value_name = "CONTAINER")]
    pub(crate) containers: Vec<String>,
    /// Only these network namespaces; may be given again.
    #[arg(long, value_name = "NAME|PATH")]
    pub(crate) netns: Vec<String>,
    /// Only the namespaces of these processes; may be given again.
    #[arg(long, value_name = "N")]
    pub(crate) pid: Vec<u32>,
}

/// A part of the status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Section {
    /// Links to other hosts, and why each is as it is.
    Connections,
    /// Names, and who has them.
    Dns,
    /// Who has which addresses.
    Ipam,
    /// All hosts of the network.
    Peers,
    /// Peers to connect to.
    Targets,
}

/// Words of `status`.
#[derive(Args)]
pub(crate) struct StatusArgs {
    /// One part of it instead of the summary.
    #[arg(value_enum)]
    pub(crate) section: Option<Section>,
}

/// Words of `report`.
#[derive(Args)]
pub(crate) struct ReportArgs {
    /// Print by a template.
    #[arg(short = 'f', value_name = "TEMPLATE")]
    pub(crate) format: Option<String>,
}

/// Words of `log`.
#[derive(Args)]
pub(crate) struct LogArgs {
    /// Go on with what is written from now on.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Only lines about this peer, by what it is called at the start.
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
    /// The shell.
    #[arg(value_enum)]
    pub(crate) shell: Shell,
}

/// Words of `man` and `help`.
#[derive(Args)]
pub(crate) struct PageArgs {
    /// The command it is about.
    pub(crate) command: Option<String>,
}

/// The declaration as a value, for parsing, help, completions and manual pages.
pub(crate) fn declaration(program: CalledAs) -> Command {
    let command = CommandLine::command()
        .name(program.name())
        .args_override_self(true)
        .mut_subcommands(|verb| {
            let words = verb.get_after_help().map(ToString::to_string);
            let words = words.map(|words| words.replace("weft", program.name()));
            in_form(program, verb).after_help(words.unwrap_or_default())
        });
    let command = in_form(program, command);
    let lists: Vec<String> = lists(&command).iter().map(List::text).collect();
    command.after_help(lists.join("\n"))
}

/// What holds for every verb: it takes `--json`; no value of the environment is ever shown; `-h` asks for help only where
/// the original gives it no meaning; usage comes first where the original's words call for usage.
fn in_form(program: CalledAs, verb: Command) -> Command {
    let help = Arg::new("help")
        .long("help")
        .action(ArgAction::Help)
        .help_heading(None::<&'static str>)
        .help("Print help");
    let json = Arg::new("json")
        .long("json")
        .action(ArgAction::SetTrue)
        .help_heading(None::<&'static str>)
        .help("Print JSON, errors too");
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
