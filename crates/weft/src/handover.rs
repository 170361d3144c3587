//! `upgrade` and `reload`: another process takes the daemon's place (docs/internals/upgrade.md).

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context;
use api::v1::Status;
use daemon::base::store::Lock;
use serde_json::json;
use wire::quote::printable;

use crate::client::Client;
use crate::error::{Failure, Outcome};
use crate::privilege::need_root;
use crate::variables::{run_dir, state_dir};

/// The flags and peers of a daemon, by name.
type Settings = BTreeMap<String, String>;

pub(crate) fn upgrade(client: &Client) -> Outcome {
    let program = std::env::current_exe().context("locating the weft binary")?;
    let (path, version) = (program.display(), env!("CARGO_PKG_VERSION"));
    let before = client.get_json::<Status>("/v1/status").ok();
    hand_over(client, Some(&program))?;
    let done = match before.filter(|before| before.version != version) {
        Some(before) => format!(
            "upgraded from {} to {version}: the daemon now runs {path}",
            before.version
        ),
        None => format!("upgraded: the daemon now runs {path}, version {version}"),
    };
    confirm(client, &done)
}

pub(crate) fn reload(client: &Client) -> Outcome {
    let settings = || client.get_json::<Settings>("/v1/settings").ok();
    let status = || client.get_json::<Status>("/v1/status").ok();
    let (before, status_before) = (settings(), status());
    hand_over(client, None)?;
    let status_now = status();
    let round = status_before
        .zip(status_now.as_ref())
        .and_then(|(before, now)| round(&before, now));
    let changed = before
        .zip(settings())
        .map(|(before, now)| Vec::from_iter(changes(&before, &now).into_iter().chain(round)));
    let done = match changed {
        Some(changed) if changed.is_empty() => {
            let hint = format!(
                "the arguments of '{} launch' override the settings file, and a passphrase that is not in a file needs a restart",
                client.program
            );
            let is_encrypted = status_now.is_some_and(|it| it.encryption);
            let files = if is_encrypted {
                "; any passphrase files were read again"
            } else {
                ""
            };
            format!(
                "reloaded: no setting changed{files}\n{}",
                crate::hints::line(&hint)
            )
        }
        Some(changed) => format!("reloaded: {}", changed.join(", ")),
        // Release 0.1.0 does not report its settings.
        None => "reloaded: the daemon now runs with the current settings".to_owned(),
    };
    confirm(client, &done)
}

/// Names the round of a change of the passphrase that lies between two states of this host.
fn round(before: &Status, now: &Status) -> Option<String> {
    let done = match (
        before.secondary_passphrase.as_deref(),
        now.secondary_passphrase.as_deref(),
    ) {
        (_, Some("old")) if now.passphrase_replaced => "swapped the passphrases",
        (Some("old"), Some("new")) if now.passphrase_replaced => {
            "swapped the passphrases back: the old one is the primary again"
        }
        _ if now.passphrase_replaced => "replaced the primary passphrase",
        (None, Some(_)) => "added the secondary passphrase",
        (Some("old"), None) => "removed the old passphrase",
        (Some(_), None) => "removed the new passphrase: the old one stays in use",
        _ => return None,
    };
    Some(done.to_owned())
}

/// Describes each setting that differs, such as `dns-ttl 1 -> 5`.
fn changes(before: &Settings, now: &Settings) -> Vec<String> {
    let names: BTreeSet<&String> = before.keys().chain(now.keys()).collect();
    let show = |value: Option<&String>| match value.map(String::as_str) {
        None => "(default)".to_owned(),
        Some("") => "(empty)".to_owned(),
        Some(value) => printable(value),
    };
    let changed = names
        .into_iter()
        .filter(|name| before.get(*name) != now.get(*name));
    changed
        .map(|name| {
            format!(
                "{name} {} -> {}",
                show(before.get(name)),
                show(now.get(name))
            )
        })
        .collect()
}

fn confirm(client: &Client, done: &str) -> Outcome {
    if !client.json {
        eprintln!("{} {done}", client.program);
    }
    client.say(&json!({ "pid": Lock::holder(&state_dir()) }), "")
}

fn hand_over(client: &Client, to: Option<&Path>) -> Outcome {
    let (program, unreachable) = (client.program, client.codes.unreachable);
    need_root(program)?;
    let daemon = || Lock::holder(&state_dir());
    let (code, why, hint) = match daemon::lifecycle::handover::request(&run_dir(), to) {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(why)) => (
            1,
            why.trim_start_matches("weft: ").to_owned(),
            "nothing was changed, and the daemon keeps running".to_owned(),
        ),
        Err(_) if daemon().is_none() => (
            unreachable,
            "the daemon is not running".to_owned(),
            format!("start it with '{program} launch'"),
        ),
        Err(error) if error.kind() == ErrorKind::NotFound => (
            unreachable,
            "the daemon is not ready, or its release does not support handover".to_owned(),
            "try again, or restart it".to_owned(),
        ),
        Err(error) => (
            1,
            format!("lost contact with the daemon during the handover: {error}"),
            format!("see '{program} log'"),
        ),
    };
    Err(Failure::exit(
        code,
        format!("{program}: {why}\n{}", crate::hints::line(&hint)),
    ))
}
