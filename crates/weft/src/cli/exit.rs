//! Error reporting on exit: a failed command prints text on standard error or, with `--json`, one object on standard
//! output.

use std::process::ExitCode;

use serde_json::json;

use crate::base::argv0::CalledAs;
use crate::base::error::Failure;
use crate::base::hints;
use crate::base::output::print_json;
use crate::cli::usage;
use crate::client::Client;

/// Prints a failure and returns the exit status.
pub(crate) fn report(client: &Client, verb: Option<&str>, failure: Failure) -> ExitCode {
    report_with(client, verb, failure, json!({}))
}

/// Like [`report`], with additional fields for the JSON output in `object`.
fn report_with(
    client: &Client,
    verb: Option<&str>,
    failure: Failure,
    mut object: serde_json::Value,
) -> ExitCode {
    let program = client.program;
    let mut code = None;
    let (text, status) = match failure {
        Failure::Wrong(mistake) if client.json => {
            let (_, status) = usage::report(program, verb, &mistake);
            let hint = mistake.hint().unwrap_or_else(|| hints::more(program, verb));
            (
                format_error(program, &mistake.message(program), Some(&hint)),
                status,
            )
        }
        Failure::Wrong(mistake) => usage::report(program, verb, &mistake),
        Failure::Exit { message, code } | Failure::Absent { message, code } => (message, code),
        Failure::Refused(refusal) => {
            code = refusal.code;
            (
                format_error(program, &refusal.error, refusal.hint.as_deref()),
                1,
            )
        }
        Failure::Partly { done, rest } => return report_with(client, verb, *rest, done),
        Failure::Status(status) => return status.into(),
        Failure::Printed => return ExitCode::FAILURE,
        Failure::Other(error) if is_broken_pipe(&error) => return ExitCode::SUCCESS,
        Failure::Other(error) => (format_error(program, &format!("{error:#}"), None), 1),
    };

    if client.json {
        let (error, hint) = split_error(program, &text);
        let error = match error {
            error if !error.is_empty() => error,
            _ if status == client.codes.not_found => {
                "not found, or the feature is disabled".to_owned()
            }
            _ => "the command failed; see standard error".to_owned(),
        };
        object["error"] = error.into();
        object["hint"] = hint.into();
        object["code"] = code.into();
        object["exit_status"] = status.into();
        // There is nowhere left to report a write error.
        let _ = print_json(&object);
    } else if !text.is_empty() {
        eprintln!("{}", text.trim_end());
    }
    ExitCode::from(status)
}

/// Formats an error in the standard form: `weft: cause`, and an optional hint line.
fn format_error(program: CalledAs, cause: &str, hint: Option<&str>) -> String {
    match hint {
        Some(hint) => format!("{program}: {cause}\n{}", hints::line(hint)),
        None => format!("{program}: {cause}"),
    }
}

/// Splits a message from [`format_error`] into cause and hint. A Weave Net message is treated as all cause.
fn split_error(program: CalledAs, text: &str) -> (String, Option<String>) {
    let text = text.trim_end();
    let text = text.strip_prefix(&format!("{program}: ")).unwrap_or(text);
    match text.split_once(&format!("\n{}", hints::line(""))) {
        Some((cause, hint)) => (cause.to_owned(), Some(hint.to_owned())),
        None => (text.to_owned(), None),
    }
}

/// Returns whether the reader of our output closed the pipe, as `head` does.
fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error
        .downcast_ref::<std::io::Error>()
        .is_some_and(|error| error.kind() == std::io::ErrorKind::BrokenPipe)
}
