//! The checks of a host's first start: it must not open a network by accident, or start a second address ring beside Weave Net's.

use anyhow::anyhow;
use daemon::base::config::Config;
use daemon::state::peer_name::is_new_host;
use daemon::state::reset::has_state;

use crate::base::argv0::CalledAs;
use crate::base::error::{Failure, Outcome};
use crate::base::hints;
use crate::cli::args::parse::Given;
use crate::weave_net::database::{self, Found, Search};
use crate::weave_net::{self, migration_hint};

/// The exit status of `weave launch` when a daemon already runs.
pub(super) const EXIT_RUNNING: u8 = 3;

/// Fails if a new host would start without a passphrase, and the operator has not asked for that. Weave Net starts then, so
/// `weave` does too.
pub(super) fn refuse_open_network(program: CalledAs, config: &Config) -> Outcome {
    let is_chosen = config.mesh.password.is_some() || config.mesh.no_encryption;
    if is_chosen || program == CalledAs::Weave || !is_new_host(&config.host.state_dir) {
        return Ok(());
    }
    Err(Failure::with_hint(
        program,
        "no passphrase is set, so any machine could join this network and read its traffic",
        "run 'weft init' to start an encrypted network, or 'weft join' to join one, or give the passphrase with \
         --password-file; for a network without a passphrase, use --no-encryption",
    ))
}

/// Returns Weave Net's database, if this host has one that is current and no state of Weft's.
pub(crate) fn find_database(config: &Config, given: &Given) -> Option<Found> {
    if has_state(&config.host.state_dir) {
        return None;
    }
    database::find(&Search {
        engine: config.host.docker_address.as_deref(),
        container: &weave_net::container_name(),
        prefix: given.values("db-prefix").last().map(String::as_str),
    })
}

/// Fails if a daemon with this configuration would ignore Weave Net's addresses.
pub(super) fn refuse_new_ring(program: CalledAs, config: &Config, given: &Given) -> Outcome {
    match find_database(config, given) {
        Some(found) => Err(refusal(program, &found)),
        None => Ok(()),
    }
}

/// Returns the error for a database that the command cannot import.
pub(crate) fn refusal(program: CalledAs, found: &Found) -> Failure {
    let migration = match found {
        Found::Usable(_) => format!("run '{program} takeover'"),
        Found::EngineDown(_) => "start Docker and try again".to_owned(),
        Found::Kubernetes => {
            format!("replace its DaemonSet with '{program} kube manifest --replace'")
        }
    };
    let hint = format!("to keep them, {migration}; to give them up, run '{program} reset --force'");
    let path = found.path().display();
    anyhow!(
        "this host has addresses of a Weave Net network, in {path}\n{}",
        hints::line(&hint)
    )
    .into()
}

/// Returns the hint for a database that cannot be used at all.
pub(crate) fn reset_hint(program: CalledAs) -> String {
    hints::line(&format!(
        "restore it, or run '{program} reset --force' here and 'rmpeer' for this peer on another host"
    ))
}

/// Fails if Weave Net runs on this host.
pub(crate) fn refuse_running_router(program: CalledAs) -> Outcome {
    if !weave_net::is_running() {
        return Ok(());
    }
    let (code, cause) = match program {
        CalledAs::Weave => (EXIT_RUNNING, "Weave Net is already running"),
        CalledAs::Weft => (1, "weft: Weave Net is running on this host"),
    };
    Err(Failure::exit(
        code,
        format!("{cause}\n{}", migration_hint(program)),
    ))
}
