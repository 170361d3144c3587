//! Checks that no released verb, flag, variable, setting or exit status has disappeared (`testdata/released/README.md`).

use std::collections::BTreeSet;

use clap::Command;

use crate::base::argv0::CalledAs;
use crate::cli::{args, help_footer};
use crate::config::settings;

const RECORDED: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/testdata/released/command-line.txt"
);

/// Hidden ones and aliases too.
fn add_verb(command: &Command, path: &str, found: &mut BTreeSet<String>) {
    for arg in command.get_arguments() {
        let longs = arg
            .get_long()
            .into_iter()
            .chain(arg.get_all_aliases().unwrap_or_default());
        let shorts = arg.get_short().map(|short| format!("-{short}"));
        let names: Vec<String> = longs
            .map(|long| format!("--{long}"))
            .chain(shorts)
            .collect();
        found.extend(names.iter().map(|name| format!("flag {path} {name}")));
        let name = names.first().map_or("", String::as_str);
        for value in arg.get_possible_values() {
            let words = ["value", path, name, value.get_name()]
                .into_iter()
                .filter(|word| !word.is_empty());
            found.insert(words.collect::<Vec<_>>().join(" "));
        }
    }
    for verb in command.get_subcommands() {
        let names = verb
            .get_name_and_visible_aliases()
            .into_iter()
            .chain(verb.get_all_aliases());
        found.extend(names.map(|name| format!("verb {path} {name}")));
        add_verb(verb, &format!("{path} {}", verb.get_name()), found);
    }
}

fn offered() -> BTreeSet<String> {
    let command = args::declaration(CalledAs::Weft);
    let mut found = BTreeSet::new();
    add_verb(&command, "weft", &mut found);
    found.extend(
        settings::all_keys()
            .iter()
            .map(|key| format!("setting {}", key.name)),
    );
    for list in help_footer::lists(&command) {
        let title = list.title.to_lowercase();
        found.extend(
            list.entries
                .iter()
                .map(|(word, _)| format!("{title} {word}")),
        );
    }
    found
}

#[test]
fn everything_released_on_the_command_line_is_still_there() {
    let (offered, recorded) = (offered(), std::fs::read_to_string(RECORDED).unwrap());
    let missing: Vec<&str> = recorded
        .lines()
        .filter(|line| !offered.contains(*line))
        .collect();
    assert!(
        missing.is_empty(),
        "released, so it must stay: {missing:#?}"
    );
    if std::env::var_os("WEFT_RECORD_RELEASE").is_some() {
        let lines: String = offered.into_iter().map(|line| line + "\n").collect();
        std::fs::write(RECORDED, lines).unwrap();
    }
}
