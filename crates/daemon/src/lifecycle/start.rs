//! Start-up and shutdown of a daemon.
//!
//! `assemble` builds every daemon. Its `origin` is either `fresh` or, in a handover, `resume`.

mod assemble;
mod configure;
mod encryption;
mod former_bridge;
mod fresh;
mod guards;
mod listeners;
mod origin;
mod peers;
mod resume;
mod runtimes;
mod signals;

use futures_util::future::LocalBoxFuture;
use linux::socket::inherited;
use platform::task::{Tasks, run_on_runtime};
use rustix::process::{Resource, getrlimit, setrlimit};

use super::handover::{self, RestartOnlySettings};
use crate::base::config::Config;
use crate::runtime::Runtime;
use fresh::Fresh;
use resume::Handover;
use signals::Signals;

/// Checks the settings of the container runtimes, and returns them. It is boxed, so that the daemon's code is not compiled
/// again in the caller's crate.
pub type PrepareRuntimes = Box<
    dyn for<'a> FnOnce(&'a mut Config) -> LocalBoxFuture<'a, anyhow::Result<Vec<Box<dyn Runtime>>>>,
>;

/// Returns a notice for the operator about a launch on this host, if there is one. The launch works nevertheless.
pub fn notice() -> Option<String> {
    plane::tap_name().ok().and_then(plane::name_notice)
}

/// Runs a daemon until it is stopped. Blocks.
///
/// `prepare_runtimes` is called first, and is cancelled by a signal. It may wait until this process may run the host's daemon, and
/// complete the configuration.
pub fn run(config: Config, prepare_runtimes: PrepareRuntimes) -> anyhow::Result<()> {
    tracing::info!(options = config.shown_options, "command line options");
    tracing::info!("weave  {}", env!("CARGO_PKG_VERSION"));
    inherited::take_from_systemd();
    raise_open_file_limit();
    crate::base::notify::socket()?;
    run_on_runtime(serve(config, prepare_runtimes))
}

/// Raises the soft limit on open files to the hard limit. Every peer, unauthenticated connection and client needs a
/// descriptor, and the usual soft limit is for programs that use `select`.
fn raise_open_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }
}

async fn serve(mut config: Config, prepare_runtimes: PrepareRuntimes) -> anyhow::Result<()> {
    let mut signals = Signals::watch()?;
    let tasks = Tasks::default();
    let runtimes = tokio::select! {
        biased;
        prepared = prepare_runtimes(&mut config) => prepared?,
        stopped = signals.until_stopped(&tasks) => return Ok(stopped?),
    };

    let handed_over = handover::is_successor()
        .then(resume::receive_first)
        .transpose()?;

    let settings = RestartOnlySettings::of(&config);
    let resources = if let Some((channel, mut first)) = handed_over {
        let origin = Handover::new(channel, &mut first, &settings)?;
        assemble::acquire(origin, runtimes, &config).await?
    } else {
        assemble::acquire(Fresh::new(&config).await?, runtimes, &config).await?
    };
    assemble::run(resources, &config, settings, signals, &tasks).await
}

#[cfg(test)]
mod tests;
