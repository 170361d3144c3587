//! The text of `weft --help`: the commands grouped by task, on one screen.

use std::fmt::Write;

use clap::Command;

/// The commands whose description is shown, in the order in which a new user needs them.
const COMMON: [&str; 8] = [
    "init", "invite", "compose", "attach", "status", "doctor", "explain", "stop",
];

/// Each task with its commands, which are separated by spaces. Every visible command must be in one.
#[rustfmt::skip]
const GROUPS: [(&str, &str); 12] = [
    ("Run the daemon", "init launch stop restart reload upgrade reset daemon takeover"),
    ("Manage peers", "invite join connect forget rmpeer expel"),
    ("Attach containers", "attach detach ps claim prime ipv6-prefix"),
    ("Reach containers", "publish unpublish expose hide client attach-bridge"),
    ("Manage DNS names", "dns-add dns-remove dns-lookup"),
    ("Find problems", "status doctor explain ping acknowledge log report bridge-type"),
    ("Check connections", "flows policy"),
    ("Encrypt traffic", "passphrase rotate-keys verify-encryption wg"),
    ("Use Docker", "compose env config dns-args docker-bridge-ip"),
    ("Use Kubernetes or CNI", "kube setup-cni"),
    ("Change settings", "config"),
    ("Learn about Weft", "help man version completion"),
];

const FOOTER: &str = "\
Every command takes --json. 'weft help COMMAND' shows its flags and examples.
'weft help all' describes all commands, the environment variables and the exit statuses.
";

/// Formats the overview of the program's declaration.
pub(super) fn text(command: &mut Command) -> String {
    let about = |command: &Command| command.get_about().map(ToString::to_string);
    let usage = command.render_usage();
    let mut text = format!("{}\n\n{usage}\n", about(command).unwrap_or_default());

    text.push_str("\nCommon commands:\n");
    for name in COMMON {
        let about = command.find_subcommand(name).and_then(about);
        let _ = writeln!(text, "  {name:<9}{}", about.unwrap_or_default());
    }

    text.push_str("\nAll commands, by task:\n");
    for (task, names) in GROUPS {
        let verbs = names
            .split(' ')
            .filter_map(|name| command.find_subcommand(name));
        let verbs = Vec::from_iter(verbs.map(with_aliases));
        let _ = writeln!(text, "  {task:<23}{}", verbs.join(", "));
    }
    format!("{text}\n{FOOTER}")
}

/// Returns the name of a command, and in parentheses the other ways to call it.
fn with_aliases(verb: &Command) -> String {
    let mut others = Vec::from_iter(verb.get_visible_aliases().map(str::to_owned));
    others.extend(verb.get_short_flag().map(|flag| format!("-{flag}")));
    others.extend(verb.get_long_flag().map(|flag| format!("--{flag}")));
    if others.is_empty() {
        verb.get_name().to_owned()
    } else {
        format!("{} ({})", verb.get_name(), others.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::base::argv0::CalledAs;
    use crate::cli::args::declaration;
    use crate::cli::help;

    #[test]
    fn the_groups_have_every_visible_command_and_nothing_else() {
        let command = declaration(CalledAs::Weft);
        let visible = command.get_subcommands().filter(|verb| !verb.is_hide_set());
        let visible = BTreeSet::from_iter(visible.map(Command::get_name));
        let grouped = BTreeSet::from_iter(GROUPS.iter().flat_map(|(_, names)| names.split(' ')));
        let differing = Vec::from_iter(visible.symmetric_difference(&grouped));
        assert!(differing.is_empty(), "correct GROUPS for {differing:?}");
        assert!(COMMON.iter().all(|name| visible.contains(name)));
    }

    #[test]
    fn the_overview_fits_one_screen() {
        let text = help::text(CalledAs::Weft, None);
        assert!(text.lines().count() <= 35, "{text}");
        assert!(text.lines().all(|line| line.len() <= 100), "{text}");
    }
}
