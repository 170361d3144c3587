//! Asks the operator for confirmation.

use std::io::{IsTerminal, Write};

/// Asks a question whose default answer is no. Returns `None` if there is no terminal to ask on.
pub(crate) fn confirm(question: &str) -> Option<bool> {
    if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return None;
    }
    let mut answer = String::new();
    let asked = write!(std::io::stderr(), "{question} [y/N] ")
        .and_then(|()| std::io::stdin().read_line(&mut answer));
    Some(asked.is_ok() && ["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}
