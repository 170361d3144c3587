//! `weft doctor`: the daemon's health conditions, and the checks that need no daemon. It changes nothing.

mod cni;
mod compose;
mod daemon_state;
mod host;
mod jumbo_frames;
mod network;
mod next_start;
mod paths;
mod peer;
mod podman;
mod published;
mod runtimes;
mod setup;
mod weave_net;

use api::doctor::Check;
use daemon::base::config::Config;
use report::doctor::finding;
use report::health::Kind;

use crate::base::argv0::CalledAs;
use crate::base::error::{Failure, Outcome};
use crate::base::{hints, privilege};
use crate::cli::args::parse::parse;
use crate::cli::args::{DoctorArgs, Verb};
use crate::client::Client;
use crate::config::Options;
use crate::config::settings;
use setup::{Setup, check};

/// Runs all checks, and exits with the status of the worst finding.
pub(crate) fn doctor(client: &Client, args: &DoctorArgs) -> Outcome {
    if privilege::need_root(client.program).is_err() {
        return Err(Failure::exit(
            2,
            format!(
                "{}: only root can check this host\n{}",
                client.program,
                hints::line(hints::RUN_AS_ROOT)
            ),
        ));
    }

    let (daemon_check, daemon, is_running) = daemon_state::ask(client.program);
    let file = args
        .config
        .as_ref()
        .or_else(|| daemon.as_ref()?.flags.get("config"))
        .cloned();

    // If the settings are invalid, that is a finding, and the other checks use the defaults.
    let (config, settings_findings) =
        match read_settings(client.program, file.as_deref(), daemon.is_none()) {
            Ok(config) => (config, Vec::new()),
            Err(failure) => {
                let defaults = read_settings(client.program, Some(""), false)
                    .map_err(|failure| Failure::exit(2, one_line(client.program, &failure)))?;
                (
                    defaults,
                    vec![finding(
                        Kind::SettingsInvalid,
                        one_line(client.program, &failure),
                    )],
                )
            }
        };
    let setup = &Setup {
        config,
        daemon,
        is_running,
    };

    let mut all = vec![
        daemon_check,
        check("settings", "the settings are valid", settings_findings),
    ];
    all.extend(next_start::compare(client.program, setup));
    all.extend(network::acknowledged(setup));
    all.push(paths::preferred(setup));
    all.extend(paths::bridge_bypass(setup));
    all.extend(jumbo_frames::advice(setup));
    all.extend(run_checks(client, setup, args));
    all.extend(host::bridges(setup));
    all.extend(compose::projects(client, setup, args.all));
    let hosts = args.all.then(|| network::hosts(client, setup));
    let (host_checks, hosts) = hosts.unwrap_or_default();
    all.extend(host_checks);

    let (mut diagnosis, status) = report::doctor::diagnose(all);
    diagnosis.hosts = hosts;
    client.say(&diagnosis, &report::doctor::text(&diagnosis))?;
    if status == 0 {
        Ok(())
    } else {
        Err(Failure::Status(status))
    }
}

/// Runs the checks that can take a while, all at once.
fn run_checks(client: &Client, setup: &Setup, args: &DoctorArgs) -> Vec<Check> {
    let checks: [&(dyn Fn() -> Check + Sync); 10] = [
        &|| host::kernel(setup),
        &|| host::ports(setup),
        &|| host::firewall(setup),
        &|| host::routes(setup),
        &|| host::state(setup),
        &|| host::tables(setup),
        &|| runtimes::docker(setup),
        &|| podman::names(setup),
        &|| cni::installation(setup, args),
        &|| weave_net::leftovers(setup),
    ];
    let mut all = Vec::new();
    std::thread::scope(|scope| {
        let threads = checks.map(|check| scope.spawn(check));
        let published = scope.spawn(|| published::servers(setup));
        let peer_checks = args.peer.as_ref().map(|host| {
            let loss = scope.spawn(|| peer::loss(client, setup, host));
            let mut checks = peer::ports(client, setup, host);
            checks.extend(loss.join().ok().flatten());
            checks
        });
        all.extend(threads.map(|thread| {
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        }));
        all.extend(published.join().ok().flatten());
        all.extend(peer_checks.into_iter().flatten());
    });
    all
}

/// Returns the configuration that the settings file and the environment give.
fn read_settings(
    program: CalledAs,
    file: Option<&str>,
    with_passphrase: bool,
) -> Result<Config, Failure> {
    let words = Vec::from_iter(
        ["daemon".to_owned()]
            .into_iter()
            .chain(file.map(|path| format!("--config={path}"))),
    );
    let typed =
        parse(program, &words, &|name| std::env::var_os(name)).map_err(|error| error.mistake)?;
    let invocation = settings::add_file(program, typed)?;
    let Verb::Daemon(args) = &invocation.verb else {
        unreachable!("the first word is that verb");
    };

    let options = Options::new(args, &invocation.given);
    if with_passphrase && args.encryption.password_file.as_deref() != Some("-") {
        options.config(options.password()?.as_ref())
    } else {
        options.config_without_password()
    }
}

/// Returns a failure as one line.
fn one_line(program: CalledAs, failure: &Failure) -> String {
    let text = if let Failure::Wrong(mistake) = failure {
        mistake.message(program)
    } else {
        format!("{failure:#}")
    };
    Vec::from_iter(text.split_whitespace()).join(" ")
}
