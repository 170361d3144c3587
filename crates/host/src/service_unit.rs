//! The systemd services that run Weave Net, and the drop-ins that adapt them to Weft (docs/migrating-from-weave.md).
//!
//! Only what decides the life of the router is read (systemd.service(5)). A command that is kept is copied as it was
//! written, so its quoting, variables and specifiers keep their meaning.

use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The settings that are lists of commands, in the order in which systemd runs them.
const START_KEYS: [&str; 3] = ["ExecStartPre", MAIN_KEY, "ExecStartPost"];
const STOP_KEYS: [&str; 2] = ["ExecStop", "ExecStopPost"];
const MAIN_KEY: &str = "ExecStart";

/// The verbs with which Weave Net 2 and Weave Net 1 start their parts.
const LAUNCH_VERBS: [&str; 4] = ["launch", "launch-router", "launch-proxy", "launch-plugin"];

const HEADER: &str =
    "# Written by Weft when it replaced Weave Net. 'weft takeover --undo' removes this file.\n";
/// Makes a service stay active without a process. The statuses are those with which its former process may still end.
const WITHOUT_PROCESS: &str =
    "ExecStart=/bin/true\nType=simple\nRemainAfterExit=yes\nSuccessExitStatus=1 2 130 137 143\n";

/// What a command does with Weave Net's router. A command that does several things has the first of these roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Runs `weave launch`.
    Launch,
    /// Starts the router without the `weave` command, as `docker start weave` does.
    StartRouter,
    /// Lasts as long as the router's container, as `docker attach weave` does.
    Follow,
    /// Stops the router, or resets it.
    Stop,
}

/// What starts Weft once Weave Net is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Starter {
    /// `weft.service`. The old unit only waits for it.
    Service,
    /// The old unit's own `weave launch`, because that command is now Weft.
    Launch,
}

/// The `[Service]` section of a unit.
#[derive(Debug, Clone, Default)]
pub struct ServiceUnit {
    commands: BTreeMap<&'static str, Vec<String>>,
    is_forking: bool,
    remains_after_exit: bool,
}

impl ServiceUnit {
    /// Applies the text of a unit file, or of one of its drop-ins.
    pub fn read(&mut self, text: &str) {
        let mut is_service = false;
        for line in logical_lines(text) {
            if line.starts_with('[') {
                is_service = line == "[Service]";
            } else if is_service && let Some((key, value)) = line.split_once('=') {
                self.set(key.trim(), value.trim());
            }
        }
    }

    fn set(&mut self, key: &str, value: &str) {
        if key == "Type" {
            self.is_forking = value == "forking";
        } else if key == "RemainAfterExit" {
            self.remains_after_exit = ["1", "yes", "true", "on"].contains(&&*value.to_lowercase());
        } else if let Some(key) = all_keys().find(|known| *known == key) {
            let commands = self.commands.entry(key).or_default();
            if value.is_empty() {
                commands.clear();
            } else {
                commands.push(value.to_owned());
            }
        }
    }

    fn commands_of(&self, key: &str) -> &[String] {
        self.commands.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns the commands that run when the service starts.
    pub fn start_commands(&self) -> impl Iterator<Item = &str> {
        let commands = START_KEYS.into_iter().flat_map(|key| self.commands_of(key));
        commands.map(String::as_str)
    }

    /// Returns whether the service does this to the router's `container` when it starts.
    pub fn has_role(&self, wanted: Role, container: &str) -> bool {
        self.start_commands()
            .any(|command| role(command, container) == Some(wanted))
    }

    /// Returns whether a process that `weave launch` leaves behind lives as long as the service. systemd kills those
    /// of `ExecStartPre` at once, and the others when the main process ends.
    pub fn keeps_launched_processes(&self) -> bool {
        let launches_early = self
            .commands_of("ExecStartPre")
            .iter()
            .any(|command| launcher(command).is_some());
        !launches_early && (self.is_forking || self.remains_after_exit)
    }

    /// Returns the drop-in with which the service works beside Weft, or `None` if it needs none.
    pub fn drop_in(&self, container: &str, starter: Starter) -> Option<String> {
        let is_obsolete = |command: &&String| match (role(command, container), starter) {
            (None, _) | (Some(Role::Launch | Role::Stop), Starter::Launch) => false,
            (Some(_), _) => true,
        };

        let mut service = String::new();
        for key in all_keys() {
            let (obsolete, kept): (Vec<_>, Vec<_>) =
                self.commands_of(key).iter().partition(is_obsolete);
            if obsolete.is_empty() {
                continue;
            }
            let _ = writeln!(service, "{key}=");
            for command in &kept {
                let _ = writeln!(service, "{key}={command}");
            }
            if key == MAIN_KEY && kept.is_empty() {
                service.push_str(WITHOUT_PROCESS);
            }
        }

        match starter {
            Starter::Service => Some(format!(
                "{HEADER}[Unit]\nWants=weft.service\nAfter=weft.service\n[Service]\n{service}"
            )),
            Starter::Launch if service.is_empty() => None,
            Starter::Launch => Some(format!("{HEADER}[Service]\n{service}")),
        }
    }
}

fn all_keys() -> impl Iterator<Item = &'static str> {
    START_KEYS.into_iter().chain(STOP_KEYS)
}

/// Returns the lines of a unit file or a script without comments, and with continued lines joined (systemd.syntax(7)).
pub fn logical_lines(text: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let mut current = String::new();
    for line in text.lines().map(str::trim) {
        if line.starts_with(['#', ';']) {
            continue;
        }
        current.push_str(line);
        let backslashes = line.len() - line.trim_end_matches('\\').len();
        if backslashes % 2 == 1 {
            current.pop();
            current.push(' ');
        } else {
            lines.push(std::mem::take(&mut current));
        }
    }
    lines.push(current);
    lines
}

/// Returns the words of a command, including those inside `sh -c '…'`. The first has none of systemd's prefixes.
pub fn words(command: &str) -> Vec<&str> {
    let command = command.trim_start_matches(['-', '@', '+', '!', ':']);
    let is_separator = |letter: char| letter.is_whitespace() || ";&|()`'\"".contains(letter);
    command
        .split(is_separator)
        .filter(|word| !word.is_empty())
        .collect()
}

fn file_name(word: &str) -> &str {
    word.rsplit('/').next().unwrap_or(word)
}

/// Returns each call of the `weave` command, which a script may keep in a variable: the program and its verb.
fn weave_calls(command: &str) -> Vec<(&str, &str)> {
    let is_weave = |word: &str| {
        file_name(word) == "weave" || word.starts_with('$') && word.to_lowercase().contains("weave")
    };
    let mut words = words(command);
    words.retain(|word| *word != "--local");
    let calls = words.windows(2).filter(|pair| is_weave(pair[0]));
    calls.map(|pair| (pair[0], pair[1])).collect()
}

/// Returns the program with which a command runs `weave launch`, if it does.
pub fn launcher(command: &str) -> Option<&str> {
    let launch = weave_calls(command)
        .into_iter()
        .find(|(_, verb)| LAUNCH_VERBS.contains(verb));
    launch.map(|(program, _)| program)
}

/// Returns what a command does with the router, whose container has this name.
pub fn role(command: &str, container: &str) -> Option<Role> {
    let words = words(command);
    let by_weave = weave_calls(command)
        .into_iter()
        .filter_map(|(_, verb)| match verb {
            _ if LAUNCH_VERBS.contains(&verb) => Some(Role::Launch),
            "stop" | "stop-router" | "stop-proxy" | "stop-plugin" | "reset" => Some(Role::Stop),
            _ => None,
        });

    let docker_calls = words.split(|word| file_name(word) == "docker").skip(1);
    let by_docker = docker_calls.filter_map(|arguments| docker_role(arguments, container));
    let is_router = words
        .first()
        .is_some_and(|program| file_name(program) == "weaver");

    by_weave
        .chain(by_docker)
        .chain(is_router.then_some(Role::StartRouter))
        .min()
}

fn docker_role(arguments: &[&str], container: &str) -> Option<Role> {
    let mut operands = arguments
        .iter()
        .filter(|word| !word.starts_with('-') && **word != "container");
    let verb = *operands.next()?;
    if verb == "run" {
        let is_router_image = |word: &&str| {
            word.split([':', '@'])
                .any(|part| part.ends_with("weaveworks/weave"))
        };
        return operands.any(is_router_image).then_some(Role::StartRouter);
    }

    operands.find(|word| **word == container)?;
    match verb {
        "start" | "restart" => Some(Role::StartRouter),
        "attach" | "logs" | "wait" => Some(Role::Follow),
        "stop" | "kill" | "rm" => Some(Role::Stop),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
