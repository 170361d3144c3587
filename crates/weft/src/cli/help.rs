//! Help and usage, out of the declaration.

use clap::Command;

use crate::base::argv0::CalledAs;
use crate::base::error::UsageError;
use crate::cli::args::{PageArgs, declaration};
use crate::cli::help_overview;

/// The word after `help` that asks for every command's description, the environment and the exit statuses.
const ALL: &str = "all";

/// The page that `help` or `--help` asks for.
pub(crate) fn page(program: CalledAs, args: &PageArgs) -> Result<String, UsageError> {
    if program == CalledAs::Weft && args.command.as_deref() == Some(ALL) {
        return Ok(in_full(program, None));
    }
    Ok(text(program, known(program, args)?))
}

/// The help of a verb, or the overview.
pub(crate) fn text(program: CalledAs, verb: Option<&str>) -> String {
    match (program, verb) {
        (CalledAs::Weft, None) => with(program, None, help_overview::text),
        _ => in_full(program, verb),
    }
}

fn in_full(program: CalledAs, verb: Option<&str>) -> String {
    with(program, verb, |command| command.render_help().to_string())
}

/// The usage of a verb, or of the program: one line.
pub(crate) fn usage(program: CalledAs, verb: Option<&str>) -> String {
    with(program, verb, |command| command.render_usage().to_string())
        .trim_end()
        .to_owned()
}

fn with(program: CalledAs, verb: Option<&str>, render: impl Fn(&mut Command) -> String) -> String {
    let mut command = declaration(program);
    command.build();
    match verb.and_then(|name| command.find_subcommand_mut(name)) {
        Some(verb) => render(verb),
        None => render(&mut command),
    }
}

/// The verb a page is asked for, if there is such a verb.
pub(crate) fn known(program: CalledAs, args: &PageArgs) -> Result<Option<&str>, UsageError> {
    let Some(word) = args.command.as_deref() else {
        return Ok(None);
    };
    let command = declaration(program);
    if command.find_subcommand(word).is_some() {
        return Ok(Some(word));
    }
    let verbs = command.get_subcommands().filter(|verb| !verb.is_hide_set());
    Err(UsageError::Choice {
        what: "command".to_owned(),
        value: word.to_owned(),
        suggestion: None,
        choices: verbs.map(|verb| verb.get_name().to_owned()).collect(),
    })
}
