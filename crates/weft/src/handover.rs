//! `upgrade` and `reload`: another process takes the daemon's place (docs/internals/upgrade.md).

use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context;
use daemon::store::Lock;
use serde_json::json;

use crate::client::Client;
use crate::failure::{Failure, Outcome};
use crate::privilege::need_root;
use crate::variables::{run_dir, state_dir};

pub(crate) fn upgrade(client: &Client) -> Outcome {
    let program = std::env::current_exe().context("locating the weft binary")?;
    let (path, version) = (program.display(), env!("CARGO_PKG_VERSION"));
    let done = format!("upgraded: the daemon now runs {path}, version {version}");
    hand_over(client, Some(&program), &done)
}

pub(crate) fn reload(client: &Client) -> Outcome {
    let done = "reloaded: the daemon now runs with the current settings";
    hand_over(client, None, done)
}

fn hand_over(client: &Client, to: Option<&Path>, done: &str) -> Outcome {
    let (program, unreachable) = (client.program, client.codes.unreachable);
    need_root(program)?;
    let daemon = || Lock::holder(&state_dir());
    let (code, why, hint) = match daemon::handover::request(&run_dir(), to) {
        Ok(Ok(())) => {
            if !client.json {
                eprintln!("{program} {done}");
            }
            return client.say(&json!({ "pid": daemon() }), "");
        }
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
