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
    let program = std::env::current_exe().context("finding this program")?;
    hand_over(client, Some(&program))
}

pub(crate) fn reload(client: &Client) -> Outcome {
    hand_over(client, None)
}

fn hand_over(client: &Client, to: Option<&Path>) -> Outcome {
    let (program, unreachable) = (client.program, client.codes.unreachable);
    need_root(program)?;
    let daemon = || Lock::holder(&state_dir());
    let (code, why, hint) = match daemon::handover::request(&run_dir(), to) {
        Ok(Ok(())) => return client.say(&json!({ "pid": daemon() }), ""),
        Ok(Err(why)) => (
            1,
            why.trim_start_matches("weft: ").to_owned(),
            "nothing has changed, and the daemon goes on".to_owned(),
        ),
        Err(_) if daemon().is_none() => (
            unreachable,
            "the daemon does not run".to_owned(),
            format!("start it with '{program} launch'"),
        ),
        Err(error) if error.kind() == ErrorKind::NotFound => (
            unreachable,
            "the daemon is not ready, or of a release that cannot hand over".to_owned(),
            "try again, or restart it".to_owned(),
        ),
        Err(error) => (
            1,
            format!("the daemon was lost on the way: {error}"),
            format!("see '{program} log'"),
        ),
    };
    Err(Failure::exit(
        code,
        format!("{program}: {why}\n{}", crate::hints::line(&hint)),
    ))
}
