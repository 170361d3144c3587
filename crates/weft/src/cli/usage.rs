//! Usage error output: Weave Net's wording when invoked as `weave`
//! (docs/protocol/cli-api.md 2 and 3), Weft's otherwise.

use crate::base::argv0::{self, CalledAs};
use crate::base::error::UsageError;
use crate::base::hints;
use crate::cli::args::absent;
use crate::cli::help;

/// Returns the text for standard error and the exit status for a usage error.
pub(crate) fn report(program: CalledAs, verb: Option<&str>, mistake: &UsageError) -> (String, u8) {
    if let UsageError::Verb { word, .. } = mistake
        && let Some(text) = absent::verb(program, word)
    {
        return (format!("{text}\n"), 1);
    }
    // The error is in the environment, not in the arguments.
    if let UsageError::Variable { .. } | UsageError::VariableNotText(_) = mistake {
        return (format!("{}\n", mistake.message(program)), 1);
    }

    let code = argv0::codes(verb).usage;
    let text = match program {
        CalledAs::Weave => text_for_weave(verb, mistake),
        CalledAs::Weft => text_for_weft(verb, mistake),
    };
    (text, code)
}

fn text_for_weave(verb: Option<&str>, mistake: &UsageError) -> String {
    let program = CalledAs::Weave;
    let message = mistake.message(program);
    // In Weave Net, the daemon's flag parser points to the help, while the script prints it.
    if argv0::codes(verb) == argv0::DAEMON {
        format!("{message}\n{}\n", hints::more(program, None))
    } else {
        format!("{message}\n{}", help::text(program, verb))
    }
}

fn text_for_weft(verb: Option<&str>, mistake: &UsageError) -> String {
    let program = CalledAs::Weft;
    if matches!(mistake, UsageError::Verb { word, .. } if word.is_empty()) {
        return help::text(program, None);
    }

    let mut lines = vec![format!("{program}: {}", mistake.message(program))];
    lines.extend(mistake.hint().map(|hint| hints::line(&hint)));
    lines.push(String::new());
    lines.push(help::usage(program, verb));
    lines.push(hints::more(
        program,
        verb.filter(|_| !matches!(mistake, UsageError::Verb { .. })),
    ));
    lines.join("\n") + "\n"
}
