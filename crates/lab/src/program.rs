//! Programs of the system: found, run, and sent signals.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The search path with the system directories, which users often lack.
pub fn search_path() -> String {
    let own = std::env::var("PATH").unwrap_or_default();
    format!("{own}:/usr/local/sbin:/usr/sbin:/sbin:/usr/bin:/bin")
}

/// Where a program is, if anywhere.
pub fn find(name: &str) -> Option<PathBuf> {
    search_path()
        .split(':')
        .filter(|directory| !directory.is_empty())
        .map(|directory| Path::new(directory).join(name))
        .find(|path| path.is_file())
}

/// The shared libraries of a program, its loader among them.
pub fn libraries(program: &Path) -> Vec<PathBuf> {
    let listed = output(command("ldd").arg(program)).unwrap_or_default();
    let words = listed.split_whitespace().map(PathBuf::from);
    words.filter(|word| word.is_absolute()).collect()
}

/// A program that is looked for in the system directories too, and has nothing to read.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env("PATH", search_path()).stdin(Stdio::null());
    command
}

/// The same command, started by a program that changes how it runs.
pub fn in_front_of(program: &str, options: &[&str], inner: &Command) -> Command {
    let mut whole = Command::new(program);
    whole.args(options);
    whole.arg(inner.get_program()).args(inner.get_args());
    for (name, value) in inner.get_envs() {
        match value {
            Some(value) => whole.env(name, value),
            None => whole.env_remove(name),
        };
    }
    whole
}

/// Runs a command to its end. Returns what it printed, or all it said if it failed.
pub fn output(command: &mut Command) -> Result<String, String> {
    let output = command.output();
    let output = output.map_err(|error| format!("{}: {error}", words(command)))?;
    if output.status.success() {
        return Ok(text(&output.stdout));
    }
    let said = format!("{}{}", text(&output.stdout), text(&output.stderr));
    let (words, status) = (words(command), output.status);
    Err(format!("{words} ended with {status}: {}", said.trim()))
}

/// Sends processes the signal of that name, such as `TERM`; one that has ended is fine.
pub fn signal(pids: &[u32], name: &str) {
    if pids.is_empty() {
        return;
    }
    // The shell's own: the program of that name is not on every machine.
    let mut kill = command("sh");
    kill.args(["-c", "kill -s \"$0\" \"$@\"", name]);
    let _ = kill.args(pids.iter().map(u32::to_string)).output();
}

/// A command as it would be typed, without quotes.
pub fn words(command: &Command) -> String {
    let all = [command.get_program()]
        .into_iter()
        .chain(command.get_args());
    let all: Vec<_> = all.map(OsStr::to_string_lossy).collect();
    all.join(" ")
}

/// What a program printed, as text.
pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
