//! `weft doctor`: the daemon's health conditions, and the checks that need no daemon. It changes nothing.

mod daemon_state;
mod host;
mod peer;
mod runtimes;

use std::net::IpAddr;

use api::doctor::Check;
use api::v1::status::Trouble;
use daemon::base::config::Config;
use report::doctor::finding;
use report::health::Kind;

use crate::args::parse::parse;
use crate::args::{DoctorArgs, Verb};
use crate::argv0::CalledAs;
use crate::client::Client;
use crate::config::Options;
use crate::error::{Failure, Outcome};
use crate::{privilege, settings};

/// What the checks know of this host.
struct Setup {
    /// The settings of the next start, or the defaults if those are invalid.
    config: Config,
    /// The status of a daemon that responds, and the flags that it runs with.
    daemon: Option<daemon_state::Daemon>,
    /// Whether a daemon holds the state, even one that does not respond.
    is_running: bool,
}

impl Setup {
    fn flag(&self, name: &str) -> Option<&str> {
        self.daemon.as_ref()?.1.get(name).map(String::as_str)
    }

    fn bridge(&self) -> &str {
        self.flag("weave-bridge")
            .unwrap_or(&self.config.host.bridge)
    }

    fn port(&self) -> u16 {
        self.daemon
            .as_ref()
            .map_or(self.config.mesh.port, |(status, _)| status.port)
    }

    /// Returns the UDP ports that must be open for a router port. With a passphrase, Weft itself drops plain VXLAN.
    fn udp_ports(&self, port: u16) -> [u16; 2] {
        let is_encrypted = self.daemon.as_ref().map_or_else(
            || self.config.mesh.password.is_some(),
            |(status, _)| status.encryption,
        );
        [port, port.saturating_add(1 + u16::from(is_encrypted))]
    }

    fn first_peer(&self) -> Option<IpAddr> {
        let given = self
            .daemon
            .as_ref()
            .map_or(&self.config.mesh.peers, |(status, _)| &status.targets);
        given
            .iter()
            .find_map(|text| text.split(':').next()?.parse().ok())
    }
}

fn check(name: &str, note: impl Into<String>, findings: Vec<Trouble>) -> Check {
    Check {
        name: name.to_owned(),
        note: note.into(),
        findings,
    }
}

/// Runs all checks at once.
pub(crate) fn doctor(client: &Client, args: &DoctorArgs) -> Outcome {
    privilege::need_root(client.program)
        .map_err(|failure| Failure::exit(2, failure.to_string()))?;
    let (of_daemon, daemon, is_running) = daemon_state::ask(client.program);
    let (config, of_settings) =
        match read_settings(client.program, args.config.as_deref(), daemon.is_none()) {
            Ok(config) => (config, Vec::new()),
            Err(failure) => {
                let defaults = read_settings(client.program, Some(""), false)
                    .map_err(|it| Failure::exit(2, words(client.program, &it)))?;
                (
                    defaults,
                    vec![finding(
                        Kind::SettingsInvalid,
                        words(client.program, &failure),
                    )],
                )
            }
        };
    let setup = &Setup {
        config,
        daemon,
        is_running,
    };
    let checks: [&(dyn Fn() -> Check + Sync); 9] = [
        &|| host::kernel(setup),
        &|| host::ports(setup),
        &|| host::firewall(setup),
        &|| host::routes(setup),
        &|| host::state(setup),
        &|| host::tables(setup),
        &|| runtimes::docker(setup),
        &|| runtimes::cni(setup, args),
        &runtimes::weave_net,
    ];
    let mut all = vec![
        of_daemon,
        check("settings", "the settings are valid", of_settings),
    ];
    std::thread::scope(|scope| {
        let threads = checks.map(|check| scope.spawn(check));
        let of_peer = args
            .peer
            .as_ref()
            .map(|host| peer::ports(client, setup, host));
        all.extend(threads.map(|thread| {
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        }));
        all.extend(of_peer.into_iter().flatten());
    });
    let (diagnosis, status) = report::doctor::diagnose(all);
    client.say(&diagnosis, &report::doctor::text(&diagnosis))?;
    if status == 0 {
        Ok(())
    } else {
        Err(Failure::Status(status))
    }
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
        parse(program, &words, &|name| std::env::var_os(name)).map_err(|wrong| wrong.mistake)?;
    let whole = settings::add_file(program, typed)?;
    let Verb::Daemon(args) = &whole.verb else {
        unreachable!("the first word is that verb");
    };
    let options = Options::new(args, &whole.given);
    if with_passphrase && args.encryption.password_file.as_deref() != Some("-") {
        options.config(options.password()?.as_ref())
    } else {
        options.config_without_password()
    }
}

/// Returns a failure as one line.
fn words(program: CalledAs, failure: &Failure) -> String {
    let text = if let Failure::Wrong(mistake) = failure {
        mistake.message(program)
    } else {
        format!("{failure:#}")
    };
    Vec::from_iter(text.split_whitespace()).join(" ")
}
