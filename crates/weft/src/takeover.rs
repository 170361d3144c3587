//! `takeover`: a host of Weave Net becomes one of Weft while its containers run, and back (docs/migrating-from-weave.md).
//!
//! ```text
//!   survey ──► plan ──► steps, each with its undo ──► journal
//! ```
//!
//! Anything may have happened after an interruption, even a boot that started Weave Net. So going on repeats the steps, and going back
//! undoes them all; the journal has the plan for that.

mod by_launch;
mod installation;
mod notes;
pub(crate) mod plan;
mod runtime_state;
mod steps;
mod survey;

use std::fmt::Write as _;

use anyhow::anyhow;
use daemon::base::store::Lock;
use mesh::Password;
use serde_json::json;

use crate::base::argv0::CalledAs;
use crate::base::error::Outcome;
use crate::base::privilege::need_root;
use crate::base::variables::state_dir;
use crate::cli::args::TakeoverArgs;
use crate::client::Client;
use crate::weave_net::{TAKEOVER_LOCK, units};
pub(crate) use by_launch::before_launch;
use plan::{Journal, Plan};
use steps::Step;

/// Each waits a little.
const LOCK_TRIES: u32 = 100;

/// Whether steps are done or undone.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Forward,
    Back,
}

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
        Some(_) | None => {
            let (plan, password) = survey::survey(client.program, args)?;
            (Journal::new(plan), password)
        }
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
        let direction = if args.undo {
            Direction::Back
        } else {
            Direction::Forward
        };
        walk(&mut journal, &steps, &order, direction, password.as_ref())?;
    }
    say(client, args, &journal, (&steps, &order))
}

/// Does these of the steps, or undoes them.
fn walk(
    journal: &mut Journal,
    steps: &[Step],
    order: &[usize],
    direction: Direction,
    password: Option<&Password>,
) -> anyhow::Result<()> {
    let is_undo = direction == Direction::Back;
    for at in order.iter().copied() {
        let (step, (forth, back)) = (steps[at], steps[at].words(&journal.plan));
        journal.write(if is_undo { at.min(journal.done) } else { at })?;
        eprintln!(
            "{}/{} {}",
            at + 1,
            steps.len(),
            if is_undo { back } else { forth }
        );
        let done = if is_undo {
            step.undo(journal)
        } else {
            step.run(journal, password)
        };
        done.map_err(|error| {
            anyhow!(
                "{error:#}\n{}",
                crate::base::hints::line(
                    if is_undo {
                        "fix the cause and run the command again, or return to Weft with 'weft takeover --yes'"
                    } else {
                        "fix the cause and run the command again, or return to Weave Net with 'weft takeover --undo --yes'"
                    }
                )
            )
        })?;
    }
    if is_undo {
        journal.remove()
    } else {
        journal.write(steps.len())
    }
}

fn take_lock() -> anyhow::Result<Lock> {
    let take = || Lock::take_named(&state_dir(), TAKEOVER_LOCK);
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

    let (kept, left) = if args.undo {
        (Vec::new(), Vec::from_iter(command_to_restore(program)))
    } else {
        (plan.kept.clone(), plan.left.clone())
    };
    for (heading, notes) in [("Kept", &kept), ("Not done", &left)] {
        if !notes.is_empty() {
            let _ = writeln!(text, "\n{heading}:\n- {}", notes.join("\n- "));
        }
    }
    if !text.is_empty() {
        text.push('\n');
    }
    let is_done = args.yes || order.is_empty();
    let _ = writeln!(text, "{}", conclusion(program, plan, is_done, args.undo));

    let object = json!({
        "peer": plan.name,
        "database": plan.database,
        "settings": plan.settings,
        "steps": listed,
        "units": plan.units,
        "kept": kept,
        "not_done": left,
        "done": is_done,
    });
    client.say(&object, &text)
}

fn conclusion(program: CalledAs, plan: &Plan, is_done: bool, is_undo: bool) -> String {
    match (is_done, is_undo) {
        (true, false) => format!("This host runs Weft as peer {}.", plan.name),
        (true, true) if plan.is_unbridged => {
            "Weft is stopped. Launch Weave Net without --no-bridged-fastdp.".to_owned()
        }
        (true, true) if plan.container.is_some() => {
            "Weft is stopped, and the container of Weave Net is started.".to_owned()
        }
        (true, true) => "Weft is stopped. Start Weave Net as you did before.".to_owned(),
        (false, false) => {
            format!("Nothing was changed. Run '{program} takeover --yes' to apply this plan.")
        }
        (false, true) => format!(
            "Nothing was changed. Run '{program} takeover --undo --yes' to apply this plan."
        ),
    }
}

/// Returns a note if the `weave` command is Weft, whose next launch would migrate the host again.
fn command_to_restore(program: CalledAs) -> Option<String> {
    let is_replaced =
        units::installed_command().is_some_and(|path| !units::is_weave_net_script(&path));
    (is_replaced || program == CalledAs::Weave)
        .then(|| "The weave command is still Weft: put Weave Net's script back, or the next launch migrates this host again.".to_owned())
}
