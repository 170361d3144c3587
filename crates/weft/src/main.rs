//! The `weft` binary: the command line, and the daemon behind its `daemon` verb.
//!
//! When it is called as `weave`, its messages use that name. Weave Net's commands, flags, outputs and exit codes
//! are described in docs/protocol/cli-api.md 2 and 3. Data goes to standard output, and messages to
//! standard error.
//!
//! The folders are layers. Each uses only those listed before it (ARCHITECTURE.md):
//! `base`, `weave_net`, `client`, `cli`, `config`, `plugin`, `lifecycle`, `passphrase_change`, `takeover`, `kubernetes`, `commands`.

/// Replaces the standard macro, which panics if it cannot write. A daemon's standard error is its log, and that disk may be full.
macro_rules! eprintln {
    ($($words:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("{}\n", format_args!($($words)*)));
    }};
}

mod base;
mod cli;
mod client;
mod commands;
mod config;
mod lifecycle;
mod passphrase_change;
mod plugin;
#[cfg(test)]
#[path = "reference/tests.rs"]
mod reference;
#[cfg(test)]
#[path = "released/tests.rs"]
mod released;
mod takeover;
mod weave_net;

use std::ffi::OsString;
use std::process::ExitCode;

use base::argv0::{self, CalledAs};
use base::error::{Outcome, UsageError};
use cli::args::parse::{Given, Invocation, WrongUse};
use cli::args::{ConfigAction, ConfigArgs, PageArgs, Verb};
use cli::{args, exit, generate, help};
use client::Client;
use commands::{
    attach, bridges, doctor, encryption, explain, log, names, ping, proxy, verbs, wireguard,
};
use config::settings;
use lifecycle::{advice, handover, init, joining, launch, restart, set, show, stop};

fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    linux::system::proc::disable_nss_modules();

    let words = Vec::from_iter(std::env::args_os());
    if let Some(status) = plugin::run(&words) {
        return status;
    }

    let mut words = words.into_iter();
    let name = words.next().and_then(|word| word.into_string().ok());
    let program = CalledAs::called(name.as_deref());
    let verb = argv0::verb(name.as_deref()).map(OsString::from);
    let words: Result<Vec<String>, usize> = (1..)
        .zip(verb.into_iter().chain(words))
        .map(|(position, word)| word.into_string().map_err(|_| position))
        .collect();
    let parsed = words
        .map_err(|position| {
            Box::new(WrongUse {
                verb: None,
                json: false,
                mistake: UsageError::NotText(position),
            })
        })
        .and_then(|words| args::parse::parse(program, &words, &|name| std::env::var_os(name)));

    let client = |verb: Option<&str>, json| Client::new(program, argv0::codes(verb), json);
    match parsed {
        Ok(invocation) => {
            let name = invocation.name.clone();
            let client = client(Some(&name), invocation.json);
            let complete = settings::add_file(program, invocation);
            let complete = complete.inspect(|invocation| advice::install(program, invocation));
            match complete.and_then(|Invocation { verb, given, .. }| run(client, verb, &given)) {
                Ok(()) => ExitCode::SUCCESS,
                Err(failure) => exit::report(&client, Some(&name), failure),
            }
        }
        Err(wrong_use) => {
            let WrongUse {
                verb,
                json,
                mistake,
            } = *wrong_use;
            let verb = verb.as_deref();
            exit::report(&client(verb, json), verb, mistake.into())
        }
    }
}

/// Runs a command.
fn run(client: Client, verb: Verb, given: &Given) -> Outcome {
    match verb {
        Verb::Init(args) => init::init(&client, &args, given),
        Verb::Invite(args) => joining::invite::invite(&client, &args),
        Verb::Join(args) => joining::join::join(&client, &args, given),
        Verb::Launch(args) => launch::launch(&client, &args, given, takeover::before_launch),
        Verb::Daemon(args) => launch::daemon(&client, &args, given),
        Verb::Supervise(args) => launch::supervise(&args, given),
        Verb::Stop => stop::stop(&client),
        Verb::Takeover(args) => takeover::takeover(&client, &args),
        Verb::Upgrade => handover::upgrade(&client),
        Verb::Reload(args) => handover::reload(&client, &args),
        Verb::Restart(args) => restart::restart(&client, &args),
        Verb::Reset(args) => stop::reset(&client, &args),
        Verb::Connect(args) => verbs::connect(&client, &args),
        Verb::Forget(args) => verbs::forget(&client, &args),
        Verb::RotateKeys => encryption::rotate_keys(&client),
        Verb::VerifyEncryption => encryption::verify(&client),
        Verb::Attach(args) => attach::attach(&client, args),
        Verb::Detach(args) => attach::detach(&client, args),
        Verb::Claim(args) => attach::claim(&client, args),
        Verb::Expose(args) => attach::expose(&client, args),
        Verb::Hide(args) => attach::hide(&client, args),
        Verb::Publish(args) => commands::access::publish(&client, &args),
        Verb::Unpublish(args) => commands::access::unpublish(&client, &args),
        Verb::Client(args) => commands::clients::run(&client, &args),
        Verb::AttachBridge(args) => bridges::attach(&client, args),
        Verb::BridgeType => bridges::bridge_type(&client),
        Verb::DockerBridgeIp => bridges::docker_bridge_ip(&client),
        Verb::Ps(args) if args.all_hosts => commands::containers::list(&client),
        Verb::Ps(args) => attach::ps(&client, &args),
        Verb::DnsAdd(args) => names::add(&client, args),
        Verb::DnsRemove(args) => names::remove(&client, args),
        Verb::DnsLookup(args) => names::lookup(&client, &args),
        Verb::Compose(args) => commands::compose::compose(&client, &args),
        Verb::DnsArgs => names::args(&client),
        Verb::Env(args) => proxy::env(&client, &args),
        Verb::Config(args) => run_config(&client, args),
        Verb::SetupCni(args) => plugin::install::setup_cni(&client, &args),
        Verb::Policy(args) => commands::policy::explain(&client, &args),
        Verb::Flows(args) => commands::flows::flows(&client, &args),
        Verb::Kube(args) => commands::kube::kube(&client, &args),
        Verb::Ipv6Prefix => attach::ipv6_prefix(&client),
        Verb::Prime => verbs::prime(&client),
        Verb::Rmpeer(args) => verbs::rmpeer(&client, &args),
        Verb::Wg(args) => wireguard::wg(&client, &args),
        Verb::Status(args) => verbs::status(&client, &args),
        Verb::Report(args) => verbs::report(&client, &args),
        Verb::Doctor(args) => doctor::doctor(&client, &args),
        Verb::Explain(args) => explain::explain(&client, args),
        Verb::Acknowledge(args) => commands::acknowledge::acknowledge(&client, args),
        Verb::Ping(args) => ping::ping(&client, args),
        Verb::Log(args) => log::log(&client, &args),
        Verb::Passphrase(args) => passphrase_change::passphrase(&client, &args, given),
        Verb::PassphraseAgent => passphrase_change::agent::serve(&client),
        Verb::Expel(args) => passphrase_change::expel(&client, &args),
        Verb::Version => verbs::version(&client),
        Verb::Completion(args) => generate::completion(&client, args.shell),
        Verb::Man(args) => generate::man(&client, &args),
        Verb::Help(args) => show_help(&client, &args),
    }
}

fn run_config(client: &Client, args: ConfigArgs) -> Outcome {
    let subject = args.subject.as_deref();
    match (args.action, args.values.first()) {
        (None, _) => proxy::config(client),
        (Some(ConfigAction::Set), _) => set::set(client, &args),
        (Some(_), Some(extra)) => Err(UsageError::Word(extra.clone()).into()),
        (Some(ConfigAction::Unset), None) => set::unset(client, &args),
        (Some(ConfigAction::Get), None) => show::get(client, subject),
        (Some(ConfigAction::Show), None) => match subject {
            Some(extra) => Err(UsageError::Word(extra.to_owned()).into()),
            None => show::show(client),
        },
        (Some(ConfigAction::Check), None) => settings::check(client, args.subject),
        (Some(ConfigAction::Schema), None) => settings::schema(client),
    }
}

/// Prints help. Weave Net prints it to standard error, so `weave` does too. For `weft` it is the requested output.
fn show_help(client: &Client, args: &PageArgs) -> Outcome {
    let text = help::page(client.program, args)?;
    if client.program == CalledAs::Weave && !client.json {
        eprint!("{text}");
        return Ok(());
    }
    client.say_text(&text)
}
