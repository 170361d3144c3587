//! Generates help and usage texts from the declaration of the command line.

use clap::Command;

use crate::base::argv0::CalledAs;
use crate::base::error::UsageError;
use crate::base::output::is_terminal;
use crate::cli::args::{PageArgs, declaration};
use crate::cli::help_overview;

/// The word after `help` that asks for every command's description, the environment and the exit statuses.
const ALL: &str = "all";

/// The arguments that the help of `init` and `join` shows. The daemon's other flags appear only in
/// `help daemon`.
#[rustfmt::skip]
const FIRST_ARGUMENTS: [(&str, &[&str]); 2] = [
    ("init", &["peers", "nickname", "host", "password_file", "no_encryption", "ipalloc_range", "ipv6_prefix", "policy", "flows", "force"]),
    ("join", &["invitation", "nickname", "host"]),
];

/// Returns the page that `help` or `--help` asks for.
pub(crate) fn page(program: CalledAs, args: &PageArgs) -> Result<String, UsageError> {
    if program == CalledAs::Weft && args.command.as_deref() == Some(ALL) {
        return Ok(in_full(program, None));
    }
    Ok(text(program, known(program, args)?))
}

/// Returns the help of a verb, or the overview.
pub(crate) fn text(program: CalledAs, verb: Option<&str>) -> String {
    match (program, verb) {
        (CalledAs::Weft, None) => wrapped(render_with(program, None, help_overview::text)),
        _ => in_full(program, verb),
    }
}

/// Wraps the lines of a text at words, if a terminal shows it.
fn wrapped(text: String) -> String {
    if !is_terminal() {
        return text;
    }
    let mut page = Command::new("")
        .help_template("{before-help}")
        .before_help(text);
    page.render_help().to_string()
}

/// Hides the arguments that a newcomer does not need.
fn shortened(verb: Command) -> Command {
    let Some((_, shown)) = FIRST_ARGUMENTS
        .iter()
        .find(|(name, _)| *name == verb.get_name())
    else {
        return verb;
    };
    verb.mut_args(|arg| {
        let id = arg.get_id().as_str();
        let is_shown = shown.contains(&id) || ["help", "json"].contains(&id);
        arg.hide(!is_shown).help_heading(None::<&'static str>)
    })
}

fn in_full(program: CalledAs, verb: Option<&str>) -> String {
    render_with(program, verb, |command| command.render_help().to_string())
}

/// Returns the usage line of a verb, or of the program.
pub(crate) fn usage(program: CalledAs, verb: Option<&str>) -> String {
    render_with(program, verb, |command| command.render_usage().to_string())
        .trim_end()
        .to_owned()
}

fn render_with(
    program: CalledAs,
    verb: Option<&str>,
    render: impl Fn(&mut Command) -> String,
) -> String {
    let mut command = declaration(program).mut_subcommands(shortened);
    if !is_terminal() {
        // A width of 0 turns wrapping off, so that grep finds a flag with its description.
        command = command.term_width(0);
    }
    command.build();
    match verb.and_then(|name| command.find_subcommand_mut(name)) {
        Some(verb) => render(verb),
        None => render(&mut command),
    }
}

/// Returns the verb whose page is requested, or `None` for the overview. Fails if there is no such verb.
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
