//! `cargo xtask demo`: one network over three hosts, on this machine, told step by step.
//!
//! This is the process that the terminal knows. It does nothing on the testbed itself: it starts this
//! program again to play (`story`) and once more to remove everything (`lab::testbed::sweep`), each in a process group
//! of its own. So a signal, however often it comes, never ends the removing, and the prompt is back only
//! when that is done.

mod docker;
mod kubernetes;
mod shell;
mod story;
mod text;

use std::io::{self, Read as _};
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{self, Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use self::text::{complain, say};
use crate::options::Options;
use lab::Outcome;
use lab::polling::Stopwatch;
use lab::program::own_program;
use lab::setup;
use lab::testbed::{self, claim, directory};

const TESTBED: &str = "weftdemo";
/// Longer names would not leave room in the paths of the engines' sockets.
const NAME_CHARACTERS_MAX: usize = 12;
/// A file in the testbed's directory, which says that it was left standing on purpose.
const KEPT: &str = "kept";
/// What shells report of a program that Ctrl-C ended.
const INTERRUPTED: u8 = 130;

/// What was asked for.
#[derive(Debug, Default)]
struct Wish {
    /// Whether to show a Kubernetes cluster instead of the hosts.
    kubernetes: bool,
    keep: bool,
    remove: bool,
    /// Tells this demo from others on the machine.
    name: Option<String>,
    /// A binary to be shown instead of one built from these sources.
    weft: Option<PathBuf>,
}

/// Runs the demonstration, or one of the two parts that it starts.
pub(crate) fn run_demo(arguments: &[&str]) -> ExitCode {
    let outcome = match arguments {
        ["play", rest @ ..] => Wish::read(rest).and_then(|wish| play(&wish)),
        ["sweep", testbed, group @ ..] if testbed.starts_with(TESTBED) => {
            let group = group.first().and_then(|group| group.parse().ok());
            testbed::sweep(testbed, group).map(|()| ExitCode::SUCCESS)
        }
        _ => Wish::read(arguments).and_then(|wish| direct(&wish, arguments)),
    };
    outcome.unwrap_or_else(|error| {
        complain(&format!("demo: {error}"));
        ExitCode::FAILURE
    })
}

impl Wish {
    fn read(arguments: &[&str]) -> Outcome<Self> {
        let mut wish = Self::default();
        let rest = arguments.strip_prefix(&["kubernetes"]);
        wish.kubernetes = rest.is_some();

        let mut options = Options::of(rest.unwrap_or(arguments));
        while let Some(name) = options.next_name() {
            match name {
                "--keep" if !wish.kubernetes => wish.keep = true,
                "--remove" => wish.remove = true,
                "--name" => wish.name = Some(options.value()?.to_owned()),
                "--weft" => wish.weft = Some(PathBuf::from(options.value()?)),
                _ => return options.unknown(),
            }
        }

        let is_word = |name: &String| {
            (1..=NAME_CHARACTERS_MAX).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric())
        };
        if !wish.name.iter().all(is_word) {
            return Err(format!(
                "--name takes up to {NAME_CHARACTERS_MAX} letters and digits"
            ));
        }
        Ok(wish)
    }

    /// Without a dash, so that the namespaces of one never begin like those of another.
    fn testbed(&self) -> String {
        let name = self.name.as_ref();
        name.map_or_else(|| TESTBED.to_owned(), |name| format!("{TESTBED}_{name}"))
    }

    /// The command that removes this demo.
    fn removal(&self) -> String {
        let name = self.name.as_ref().map(|name| format!(" --name {name}"));
        format!("cargo xtask demo --remove{}", name.unwrap_or_default())
    }
}

/// Has the demo played and removed.
fn direct(wish: &Wish, arguments: &[&str]) -> Outcome<ExitCode> {
    lab::privileges::require()?;
    let watch = Stopwatch::start();
    let interrupted = notice_signals().map_err(|error| format!("signals: {error}"))?;
    let is_interrupted = || interrupted.load(Ordering::Relaxed);

    let testbed = wish.testbed();
    let _lock = lock(&testbed)?;
    claim(&directory(&testbed))?;
    if !wish.remove && directory(&testbed).join(KEPT).exists() {
        return Err(format!(
            "a previous demo was kept; remove it, or run a second one with --name WORD:\n    {}",
            wish.removal()
        ));
    }

    remove(&testbed, None)?;
    if wish.remove {
        say("The demo has been removed.");
        return Ok(ExitCode::SUCCESS);
    }

    install(is_interrupted)?;
    if wish.kubernetes && !is_interrupted() {
        kubernetes::install()?;
    }

    let mut player = apart(&[&["play"], arguments].concat());
    let mut player = (player.stdin(Stdio::piped()).spawn()).map_err(|error| error.to_string())?;
    let has_worked = loop {
        match player.try_wait() {
            Ok(None) if !is_interrupted() => thread::sleep(Duration::from_millis(20)),
            status => break matches!(status, Ok(Some(status)) if status.success()),
        }
    };

    if is_interrupted() {
        // Kill the player at once, so that it prints nothing more.
        let _ = player.kill();
        let _ = player.wait();
        say("Interrupted. Cleaning up.");
    }

    if is_interrupted() || !has_worked || !wish.keep {
        remove(&testbed, Some(player.id()))?;
        say("All daemons are stopped, and everything that the demo created has been removed.");
    }
    if has_worked {
        say(&format!("Everything worked, in {watch}."));
        return Ok(ExitCode::SUCCESS);
    }
    Ok(ExitCode::from(if is_interrupted() {
        INTERRUPTED
    } else {
        1
    }))
}

fn notice_signals() -> io::Result<Arc<AtomicBool>> {
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP, SIGQUIT] {
        signal_hook::flag::register(signal, Arc::clone(&interrupted))?;
    }
    Ok(interrupted)
}

/// Holds the testbed's name while this process lives.
fn lock(testbed: &str) -> Outcome<UnixListener> {
    testbed::lock(testbed).map_err(|error| {
        if error.kind() == io::ErrorKind::AddrInUse {
            format!(
                "another demo is running in the namespaces {testbed}-*; wait for it to finish, \
                 or run a second one with --name WORD"
            )
        } else {
            format!("the lock of {testbed}: {error}")
        }
    })
}

/// Not left to the player, who may be killed while services are forbidden to start.
fn install(is_interrupted: impl Fn() -> bool) -> Outcome<()> {
    let missing = setup::ensure(setup::FOR_DEMO);
    if !missing.is_empty() && !is_interrupted() {
        return Err(format!("please install: {}", missing.join(" ")));
    }
    for programs in [setup::DOCKER, setup::FOR_IMAGES] {
        if !is_interrupted() {
            // The second act says what it misses.
            setup::ensure(programs);
        }
    }
    Ok(())
}

/// A part of the demo, out of reach of the terminal's signals.
fn apart(arguments: &[&str]) -> Command {
    let mut command = Command::new(own_program());
    command.arg("demo").args(arguments).process_group(0);
    command
        .env("PATH", lab::program::search_path())
        .stdin(Stdio::null());
    command
}

/// Has the testbed removed, with what is left of the process group that played on it.
fn remove(testbed: &str, group: Option<u32>) -> Outcome<()> {
    let mut sweeper = apart(&["sweep", testbed]);
    sweeper.args(group.map(|group| group.to_string()));
    // A signal can hit the sweeper just before it leaves our process group.
    if (0..3).any(|_| sweeper.status().is_ok_and(|status| status.success())) {
        Ok(())
    } else {
        Err(format!("not all of {testbed} could be removed"))
    }
}

fn play(wish: &Wish) -> Outcome<ExitCode> {
    let testbed = wish.testbed();
    thread::spawn(move || {
        // Nothing is ever written: the read returns if our parent was killed and cannot clean up.
        let _ = io::stdin().read(&mut [0]);
        let _ = remove(&testbed, Some(process::id()));
    });
    let weft = wish.weft.clone().map_or_else(build_for_demo, Ok)?;
    let weft = (weft.canonicalize()).map_err(|error| format!("{}: {error}", weft.display()))?;
    let tell = if wish.kubernetes {
        kubernetes::tell
    } else {
        story::tell
    };
    tell(wish, &weft)?;
    Ok(ExitCode::SUCCESS)
}

fn build_for_demo() -> Outcome<PathBuf> {
    say(
        "Building weft without optimisation, to save time. The timings below are therefore not \
         representative; `cargo xtask bench throughput` measures performance.",
    );
    lab::cargo::build_weft("demo")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_reach_into_another_demo_or_directory() {
        for name in ["", "a-b", "../x", "muchtoolongforit"] {
            assert!(Wish::read(&["--name", name]).is_err(), "{name}");
        }
        let wish = Wish::read(&["--keep", "--name", "a"]).unwrap();
        assert_eq!(wish.testbed(), "weftdemo_a");
        assert_eq!(wish.removal(), "cargo xtask demo --remove --name a");
    }
}
