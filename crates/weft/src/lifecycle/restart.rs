//! `restart`: ends the daemon, and has systemd or its supervisor start the next one.
//!
//! Unlike with `stop`, the kernel goes on forwarding. If the new daemon does not start, the settings that were running come back.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use api::client::{Endpoint, Response};
use api::v1::Status;
use daemon::base::restart::{mark_restart, take_restart_mark};
use daemon::lifecycle::supervise::{self, LOG_NAME, SUPERVISOR_LOCK, end_process};
use platform::clock;
use platform::store::Lock;
use report::health::advice::Advice;
use serde_json::json;

use super::init::started_status;
use super::launch::started;
use super::pending::{self, Pending};
use super::running::Running;
use super::{handover, service};
use crate::base::argv0::CalledAs;
use crate::base::error::{Failure, Outcome};
use crate::base::privilege::need_root;
use crate::base::variables::{run_dir, settings_file, state_dir};
use crate::base::{hints, systemd};
use crate::cli::args::RestartArgs;
use crate::client::{Client, diagnose};
use crate::config::settings::{self, Draft};
use crate::weave_net;

/// How long a supervisor gets to bring a daemon up. Its backoff alone can take ten seconds.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a fatal error may still be that of an attempt with the settings that have just been undone.
const FALLBACK_GRACE: Duration = Duration::from_secs(3);
const POLL_PERIOD: Duration = Duration::from_millis(25);

/// What starts the next daemon.
#[derive(Clone, Copy)]
enum Starter {
    Service,
    /// The supervisor of `launch`, which has the flags and the passphrase.
    Supervisor,
}

pub(crate) fn restart(client: &Client, args: &RestartArgs) -> Outcome {
    let program = client.program;
    need_root(program)?;
    weave_net::refuse_during_takeover()?;
    let _lock = settings::lock()?;

    let done = match Running::find(program)? {
        Some(running) => {
            handover::confirm_cut_off(client, "restart", args.yes)?;
            restart_daemon(client, &running)?;
            "restarted"
        }
        None => {
            start_stopped(program)?;
            "started"
        }
    };

    let status = started_status(program)?;
    if !client.json {
        eprintln!("{program} {done}{}", started::summary(&status));
    }
    started::warn(&status);
    client.say(&json!({ "pid": Lock::holder(&state_dir()) }), "")
}

/// Waits for a supervisor to start the daemon after a crash, or else starts it from the settings file.
pub(super) fn start_stopped(program: CalledAs) -> Outcome {
    let draft = Draft::open(&settings_file())?;
    if Lock::holder_named(&run_dir(), SUPERVISOR_LOCK).is_some() {
        return Ok(Starter::Supervisor.start(&draft, &Log::from_now(), FALLBACK_GRACE)?);
    }

    // A file that lacks the flags of the last launch would start a host without its peers or its policy.
    if !service::is_set_up() {
        let hint = Advice::Start.to_string();
        return Err(Failure::with_hint(
            program,
            "the daemon is not running",
            &hint,
        ));
    }
    // systemd may keep restarting a daemon that fails.
    systemd::stop_service()?;
    Ok(service::start(draft.path(), draft.has_drivers())?)
}

/// Restarts the daemon with the present settings. The caller holds the [lock](settings::lock).
pub(super) fn restart_daemon(client: &Client, running: &Running) -> Outcome {
    let program = client.program;
    let starter = Starter::of(program, running)?;
    let is_encrypted = client
        .get_json("/v1/status")
        .is_ok_and(|status: Status| status.encryption);
    running.check_passphrase(is_encrypted).map_err(|failure| {
        let hint = "nothing was changed, and the daemon keeps running";
        Failure::with_hint(program, &failure.in_one_line(), hint)
    })?;
    // A daemon that hangs does not say what it runs with.
    let in_use = client.get_json("/v1/settings");
    let pending = in_use.map(|in_use| Pending::find(&in_use, running));
    let mut draft = Draft::open(&running.settings_path().unwrap_or_else(settings_file))?;

    // From here on, a lost terminal must not leave the host without a daemon.
    linux::system::proc::ignore_interruptions();
    let log = Log::from_now();
    starter.end(running.pid)?;
    let Err(error) = starter.start(&draft, &log, Duration::ZERO) else {
        return Ok(());
    };

    let hint = fall_back(starter, &mut draft, &pending.unwrap_or_default());
    if Lock::holder(&state_dir()).is_none() {
        daemon::state::reset::end_forwarding()?;
    }
    let hint = hint.unwrap_or_else(|why| {
        format!("the daemon is down: {why:#}; correct the cause, and run '{program} restart'")
    });
    Err(Failure::with_hint(program, &format!("{error:#}"), &hint))
}

/// Starts the daemon with the settings that were running, and returns a sentence that says so.
fn fall_back(starter: Starter, draft: &mut Draft, pending: &[Pending]) -> anyhow::Result<String> {
    let undone = pending::undo(draft, pending)?;
    let kept = undone.kept.join(", ");
    hints::warn((!kept.is_empty()).then(|| {
        format!("not restored, because the former value may give less protection: {kept}")
    }));
    if undone.restored.is_empty() {
        bail!("there is no setting to restore");
    }

    if matches!(starter, Starter::Service) {
        // systemd keeps restarting a daemon that fails.
        systemd::stop_service()?;
    }
    draft.save()?;
    starter.start(draft, &Log::from_now(), FALLBACK_GRACE)?;
    Ok(format!(
        "the daemon runs again, and {} has the former {}",
        draft.path().display(),
        undone.restored.join(", ")
    ))
}

impl Starter {
    fn of(program: CalledAs, running: &Running) -> Result<Self, Failure> {
        if systemd::service_pid() == Some(running.pid) {
            return Ok(Self::Service);
        }
        let is_supervised = Lock::holder_named(&run_dir(), SUPERVISOR_LOCK).is_some();
        let (cause, hint) = match supervise::orphan(&state_dir(), &run_dir()) {
            Some(daemon) if daemon.restart && is_supervised => return Ok(Self::Supervisor),
            Some(_) => (
                "the daemon was launched with --no-restart, or has lost its supervisor",
                format!("run '{program} stop', and launch it again"),
            ),
            None => (
                "neither weft.service nor 'weft launch' has started the daemon",
                "restart it with the program that has".to_owned(),
            ),
        };
        Err(Failure::with_hint(program, cause, &hint))
    }

    fn end(self, pid: u32) -> anyhow::Result<()> {
        mark_restart(&run_dir())?;
        let ended = match self {
            Self::Service => systemd::stop_service(),
            Self::Supervisor => end_process(pid).map_err(anyhow::Error::from),
        };
        // A daemon that had to be killed leaves the mark.
        take_restart_mark(&run_dir());
        ended
    }

    /// Returns when a daemon is ready. The supervisor starts it unasked, so a fatal error in the `log` counts only after the
    /// `grace` period.
    fn start(self, draft: &Draft, log: &Log, grace: Duration) -> anyhow::Result<()> {
        if matches!(self, Self::Service) {
            return systemd::start_service(draft.has_drivers());
        }

        let began = clock::now();
        let daemon = Endpoint::Unix(run_dir().join(api::SOCKET_NAME));
        let is_ready = |response: Response| response.status == 200;
        while !daemon.probe("/status", START_TIMEOUT).is_ok_and(is_ready) {
            let waited = clock::now() - began;
            if waited >= grace
                && let Some(reason) = log.fatal_error()
                && Lock::holder(&state_dir()).is_none()
            {
                bail!("the daemon failed to start: {reason}");
            }
            if waited >= START_TIMEOUT {
                bail!("the daemon has not started; see 'weft log'");
            }
            std::thread::sleep(POLL_PERIOD);
        }
        Ok(())
    }
}

/// The part of a supervised daemon's log after some moment.
struct Log {
    path: PathBuf,
    start_bytes: usize,
}

impl Log {
    fn from_now() -> Self {
        let path = run_dir().join(LOG_NAME);
        let length = std::fs::metadata(&path).map_or(0, |log| log.len());
        Self {
            path,
            start_bytes: usize::try_from(length).unwrap_or(usize::MAX),
        }
    }

    fn fatal_error(&self) -> Option<String> {
        let log = std::fs::read(&self.path).ok()?;
        let text = String::from_utf8_lossy(log.get(self.start_bytes..)?);
        let line = text.lines().rfind(|line| line.starts_with("FATA: "))?;
        diagnose::message(line).map(str::to_owned)
    }
}
