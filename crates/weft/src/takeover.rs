//! `takeover`: a host of Weave Net becomes one of Weft while its containers run, and back (docs/migrating-from-weave.md).
//!
//! ```text
//!   survey ──► plan ──► steps, each with its undo ──► journal
//! ```
//!
//! Anything may have happened after an interruption, even a boot that started Weave Net. So going on repeats the steps, and going back
//! undoes them all; the journal has the plan for that.

pub(crate) mod plan;
mod steps;
mod survey;

use std::fmt::Write as _;

use anyhow::anyhow;
use daemon::base::store::Lock;
use mesh::Password;
use serde_json::json;

use crate::base::error::Outcome;
use crate::base::privilege::need_root;
use crate::base::variables::state_dir;
use crate::cli::args::TakeoverArgs;
use crate::client::Client;
use plan::Journal;
use steps::Step;

/// Keeps two of us apart.
const LOCK_NAME: &str = "weft.takeover.lock";
/// Each waits a little.
const LOCK_TRIES: u32 = 100;

pub(crate) fn takeover(client: &Client, args: &TakeoverArgs) -> Outcome {
    need_root(client.program)?;
    let lock = args.yes.then(take_lock).transpose()?;
    let (mut journal, password) = match Journal::read()? {
        Some(mut journal) if args.undo || journal.done > 0 => {
            journal.plan.look_again()?;
            (journal, None)
        }
        None if args.undo => {
            return Err(anyhow!("this host was not taken over: there is nothing to undo").into());
        }
        Some(_) | None => survey::survey(client.program, args).map(|(plan, password)| {
            (
                Journal {
                    plan,
                    done: 0,
                    has_state: false,
                },
                password,
            )
        })?,
    };
    // The programs that we run get it as their input: one of them may outlive us, and start a daemon yet.
    lock.map(rustix::stdio::dup2_stdin)
        .transpose()
        .map_err(anyhow::Error::from)?;
    let steps = Step::all(&journal.plan);
    let order: Vec<usize> = if args.undo {
        journal.plan.find_database()?;
        steps::refuse_to_undo(&journal)?;
        (0..steps.len()).rev().collect()
    } else if journal.done == steps.len() || Lock::holder(&state_dir()).is_some() {
        (journal.done..steps.len()).collect()
    } else {
        // But for the first, which had the passphrase.
        (journal.done.min(1)..steps.len()).collect()
    };
    if args.yes {
        walk(&mut journal, (&steps, &order), args, password.as_ref())?;
    }
    say(client, args, &journal, (&steps, &order))
}

/// Does these of the steps, or undoes them.
fn walk(
    journal: &mut Journal,
    (steps, order): (&[Step], &[usize]),
    args: &TakeoverArgs,
    password: Option<&Password>,
) -> anyhow::Result<()> {
    for at in order.iter().copied() {
        let (step, (forth, back)) = (steps[at], steps[at].words(&journal.plan));
        journal.write(if args.undo { at.min(journal.done) } else { at })?;
        eprintln!(
            "{}/{} {}",
            at + 1,
            steps.len(),
            if args.undo { back } else { forth }
        );
        let done = if args.undo {
            step.undo(journal)
        } else {
            step.run(journal, password)
        };
        done.map_err(|error| {
            anyhow!(
                "{error:#}\n{}",
                crate::base::hints::line(
                    "fix the cause and run the command again, or reverse the completed steps by adding or removing --undo"
                )
            )
        })?;
    }
    if args.undo {
        journal.remove()
    } else {
        journal.write(steps.len())
    }
}

fn take_lock() -> anyhow::Result<Lock> {
    let take = || Lock::take_named(&state_dir(), LOCK_NAME);
    let lock = (1..LOCK_TRIES)
        .find_map(|_| take().ok())
        .map_or_else(take, Ok);
    lock.map_err(|error| anyhow!("another takeover is in progress: {error}"))
}

/// What is to be done, or was.
fn say(
    client: &Client,
    args: &TakeoverArgs,
    journal: &Journal,
    (steps, order): (&[Step], &[usize]),
) -> Outcome {
    let (plan, program) = (&journal.plan, client.program);
    let (mut text, mut listed) = (String::new(), Vec::new());
    if !args.yes && !args.undo {
        let _ = writeln!(
            text,
            "{}\n\nSettings:\n  {}\n",
            plan.summary,
            plan.settings.trim_end().replace('\n', "\n  ")
        );
    }
    for at in order {
        let (forth, back) = steps[*at].words(plan);
        let (does, undo) = if args.undo {
            (back, forth)
        } else {
            (forth, back)
        };
        if !args.yes {
            let _ = writeln!(text, "{}. {does}\n   undo: {undo}", at + 1);
        }
        listed.push(json!({ "step": at + 1, "does": does, "undo": undo }));
    }
    let left = if args.undo { &[][..] } else { &plan.left };
    if !left.is_empty() {
        let _ = writeln!(text, "\nNot done:\n- {}\n", left.join("\n- "));
    }
    let _ = match (args.yes || order.is_empty(), args.undo) {
        (true, false) => writeln!(text, "This host runs Weft as peer {}.", plan.name),
        (true, true) if plan.is_unbridged => writeln!(
            text,
            "Weft is stopped. Launch Weave Net without --no-bridged-fastdp."
        ),
        (true, true) if plan.container.is_some() => {
            writeln!(
                text,
                "Weft is stopped, and the container of Weave Net is started."
            )
        }
        (true, true) => writeln!(text, "Weft is stopped. Start Weave Net as you did before."),
        (false, false) => writeln!(
            text,
            "Nothing was changed. Run '{program} takeover --yes' to apply this plan."
        ),
        (false, true) => writeln!(
            text,
            "Nothing was changed. Run '{program} takeover --undo --yes' to apply this plan."
        ),
    };
    let object = json!({
        "peer": plan.name,
        "database": plan.database,
        "settings": plan.settings,
        "steps": listed,
        "not_done": left,
        "done": args.yes || order.is_empty(),
    });
    client.say(&object, &text)
}
