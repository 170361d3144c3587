//! `config set` and `config unset`: change one key of the settings file, and reload or restart the daemon.

use std::path::PathBuf;

use anyhow::{Context, anyhow};
use daemon::lifecycle::handover::RESTART_REQUIRED;
use docker::compose::Listing;
use platform::files;
use serde_json::json;
use wire::quote::printable;

use super::init::{flags, started_status};
use super::launch::started;
use super::running::Running;
use super::{handover, restart};
use crate::base::argv0::CalledAs;
use crate::base::error::{Failure, Outcome, UsageError};
use crate::base::privilege::need_root;
use crate::base::variables::settings_file;
use crate::base::{hints, prompt};
use crate::cli::args::ConfigArgs;
use crate::cli::args::parse::{PEERS, variable};
use crate::client::Client;
use crate::config::declared;
use crate::config::settings::{self, Draft, Key};

/// What effect a change has had, once it is in the file.
enum Effect {
    Reloaded,
    Restarted,
    NoDaemon,
    /// Holds the names of the settings that a reload cannot apply.
    NeedsRestart(String),
}

/// A change that is in the file.
struct Change {
    former: Draft,
    draft: Draft,
    has_changed: bool,
    effect: Effect,
}

pub(crate) fn set(client: &Client, args: &ConfigArgs) -> Outcome {
    let key = find_key(client.program, args.subject.as_deref())?;
    if args.values.is_empty() {
        return Err(UsageError::Missing("value".to_owned()).into());
    }
    let values = key
        .typed_values(&args.values)
        .map_err(|expected| anyhow!("{}: expected {expected}", key.name))?;
    run(client, &key, Some(values), args.restart)
}

pub(crate) fn unset(client: &Client, args: &ConfigArgs) -> Outcome {
    let key = find_key(client.program, args.subject.as_deref())?;
    run(client, &key, None, args.restart)
}

/// Gives a key these values, or removes it.
fn run(client: &Client, key: &Key, values: Option<Vec<String>>, may_restart: bool) -> Outcome {
    let program = client.program;
    need_root(program)?;
    let _lock = settings::lock()?;
    let running = Running::find(program)?;

    let Change {
        former,
        draft,
        has_changed,
        mut effect,
    } = change(client, running.as_ref(), key, values)?;
    hints::warn(consequence_for_network(program, key, &draft).filter(|_| has_changed));
    hints::warn(consequence_for_containers(key).filter(|_| has_changed));
    hints::warn(dropped_projects(&former, &draft));

    if let Effect::NeedsRestart(names) = &effect
        && (may_restart || !client.json && offer_restart(names))
    {
        // This reads the file with the change.
        let running = Running::find(program)?.context("the daemon has ended")?;
        restart::restart_daemon(client, &running)?;
        effect = Effect::Restarted;
    } else if running.is_none() && may_restart {
        restart::start_stopped(program)?;
        effect = Effect::Restarted;
    }

    if matches!(effect, Effect::Restarted) {
        started::warn(&started_status(program)?);
    }
    report(client, &draft, key, has_changed, &effect)
}

/// Asks a person at a terminal whether to restart the daemon.
fn offer_restart(names: &str) -> bool {
    let question = format!(
        "The daemon needs a restart to change {names}, which can pause traffic for a second. Restart it now?"
    );
    prompt::confirm(&question) == Some(true)
}

/// Gives a setting these values in the file and in the running daemon, or else changes nothing. The caller holds the
/// [lock](settings::lock).
pub(crate) fn set_in_daemon(
    client: &Client,
    running: &Running,
    name: &str,
    values: Vec<String>,
) -> Outcome {
    let keys = settings::all_keys();
    let key = settings::find_key(&keys, name).map_err(|why| anyhow!("{name}: {why}"))?;

    let Change { former, effect, .. } = change(client, Some(running), key, Some(values))?;
    if let Effect::NeedsRestart(names) = effect {
        former.save()?;
        let program = client.program;
        let cause =
            format!("the daemon cannot be reloaded, because it needs a restart to change {names}");
        let hint = format!("run '{program} restart', and then this again");
        return Err(Failure::with_hint(program, &cause, &hint));
    }
    Ok(())
}

/// Writes a key to the file or removes it, and reloads the daemon. If that fails, the file is restored.
fn change(
    client: &Client,
    running: Option<&Running>,
    key: &Key,
    values: Option<Vec<String>>,
) -> Result<Change, Failure> {
    let program = client.program;
    let path = settings_path(program, running, key)?;

    let former = Draft::open(&path)?;
    let had_file = path.exists();
    let mut draft = former.clone();
    let directory = std::env::current_dir().context("finding the current directory")?;
    match values {
        Some(values) => flags::copy(&mut draft, vec![(key.clone(), values)], &directory)?,
        None => draft.remove(&key.flag)?,
    }
    draft.check(program).map_err(|failure| {
        Failure::with_hint(program, &failure.in_one_line(), "nothing was changed")
    })?;
    let has_changed = draft.save()?;

    match apply(client, running.is_some()) {
        Ok(effect) => Ok(Change {
            former,
            draft,
            has_changed,
            effect,
        }),
        Err(failure) => {
            if had_file {
                former.save()?;
            } else {
                files::remove(&path)?;
            }
            Err(failure)
        }
    }
}

/// Returns a warning for each Compose project that the new list lacks, because the list is replaced as a whole.
fn dropped_projects(former: &Draft, draft: &Draft) -> Vec<String> {
    let [before, after] = [former, draft].map(|draft| {
        let values = draft.values("compose-projects").unwrap_or_default();
        Listing::parse(&values, &[]).unwrap_or_default()
    });
    let dropped = before
        .projects()
        .keys()
        .filter(|project| !after.projects().contains_key(*project));
    dropped.map(|project| format!("the project {project} is no longer listed, so this host would run any of its services")).collect()
}

/// Returns a warning if the new value can set this host apart from the others.
fn consequence_for_network(program: CalledAs, key: &Key, draft: &Draft) -> Option<String> {
    let name = &key.name;

    if declared::is_required(&key.flag) {
        Some(format!("{name} must be the same on all hosts"))
    } else if name == "port" {
        Some("this host also dials its peers on that port, unless they are given as HOST:PORT; give all hosts the same one".to_owned())
    } else if name == "name" && draft.value(name).is_some() {
        Some(format!(
            "under a new name, this host loses its share of the addresses; take that over with '{program} rmpeer'"
        ))
    } else if key.flag == PEERS && draft.values(PEERS).is_none_or(|peers| peers.is_empty()) {
        Some("without peers, this host may stay alone after a restart, until another host connects to it".to_owned())
    } else {
        None
    }
}

/// Returns a warning if running containers do not follow a change of this key.
fn consequence_for_containers(key: &Key) -> Option<String> {
    let warning = match key.name.as_str() {
        "weave-bridge" => {
            "the daemon does not start with another bridge while containers are attached; stop them first"
        }
        "ipalloc-range" => {
            "once this applies, running containers keep their addresses, and do not reach the new range; create them again then"
        }
        _ => return None,
    };
    Some(warning.to_owned())
}

/// Returns the key with this name, if these commands may change it.
fn find_key(program: CalledAs, name: Option<&str>) -> Result<Key, Failure> {
    let name = name.ok_or_else(|| UsageError::Missing("key".to_owned()))?;
    // The name may be a whole line of the file, and that may have a passphrase.
    if name.contains('=') {
        let hint = format!("write '{program} config set KEY VALUE'");
        return Err(Failure::with_hint(
            program,
            "the key and the value are two arguments",
            &hint,
        ));
    }

    let keys = settings::all_keys();
    let name = if name == "password" {
        "password-file"
    } else {
        name
    };
    let key =
        settings::find_key(&keys, name).map_err(|why| anyhow!("{}: {why}", printable(name)))?;
    if flags::ENCRYPTION.contains(&key.flag.as_str()) {
        let hint = format!(
            "use '{program} passphrase change' for all hosts, or '{program} init --{name}' for this one"
        );
        return Err(Failure::with_hint(
            program,
            &format!("changing {name} can disconnect this host"),
            &hint,
        ));
    }
    Ok(key.clone())
}

/// Returns the file from which the daemon takes this setting.
fn settings_path(
    program: CalledAs,
    running: Option<&Running>,
    key: &Key,
) -> Result<PathBuf, Failure> {
    let Some(running) = running else {
        // With a file that names no passphrase, the service could start unencrypted.
        if !settings_file().exists() {
            let hint = format!("run '{program} init' or '{program} join' first");
            return Err(Failure::with_hint(
                program,
                "this host is not set up",
                &hint,
            ));
        }
        return Ok(settings_file());
    };

    let is_given =
        running.given.has(&key.flag) || key.flag == PEERS && !running.args.peers.is_empty();
    let has_variable = variable(&key.arg, &|name| running.variable(name)).is_some();
    let named_file = running.args.config.as_deref();
    if is_given && !running.given.from_file.contains(&key.flag)
        || has_variable
        || named_file == Some("")
    {
        let cause = format!(
            "the daemon's arguments or environment override {} in the file",
            key.name
        );
        let hint =
            format!("run '{program} init', which moves them into the file, and then this again");
        return Err(Failure::with_hint(program, &cause, &hint));
    }
    Ok(named_file.map_or_else(settings_file, PathBuf::from))
}

/// Reloads the daemon, also if the file already had the value, because an editor may have put it there.
fn apply(client: &Client, is_running: bool) -> Result<Effect, Failure> {
    if !is_running {
        return Ok(Effect::NoDaemon);
    }
    if let Some(warning) = handover::cut_off_warning(client) {
        let hint = format!(
            "nothing was changed; restore the passphrase file, or run '{} reload'",
            client.program
        );
        return Err(Failure::with_hint(client.program, &warning, &hint));
    }

    let Err(failure) = handover::hand_over(client, None) else {
        return Ok(Effect::Reloaded);
    };
    let message = failure.to_string();
    match message
        .lines()
        .find_map(|line| line.split_once(RESTART_REQUIRED))
    {
        Some((_, names)) => Ok(Effect::NeedsRestart(names.trim().to_owned())),
        None => Err(failure),
    }
}

fn report(
    client: &Client,
    draft: &Draft,
    key: &Key,
    has_changed: bool,
    effect: &Effect,
) -> Outcome {
    let program = client.program;
    let line = match draft.values(&key.flag) {
        Some(values) => key.line(&values),
        None => format!("no {}", key.name),
    };
    let consequence = match effect {
        Effect::Reloaded => "reloaded the daemon".to_owned(),
        Effect::Restarted => "restarted the daemon".to_owned(),
        Effect::NoDaemon => "it applies when the daemon starts".to_owned(),
        Effect::NeedsRestart(names) => {
            let hint = hints::line(&format!(
                "'{program} restart' applies it, and containers stay attached"
            ));
            format!("not applied yet, because the daemon needs a restart to change {names}\n{hint}")
        }
    };

    let done = json!({
        "settings_file": draft.path(),
        "changed": has_changed,
        "reloaded": matches!(effect, Effect::Reloaded),
        "restarted": matches!(effect, Effect::Restarted),
        "needs_restart": matches!(effect, Effect::NeedsRestart(_)),
    });
    let path = draft.path().display();
    client.say(
        &done,
        &format!("{path} has {}; {consequence}\n", line.trim_end()),
    )
}
