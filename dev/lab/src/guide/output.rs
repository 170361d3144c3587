//! Compares the output that a guide shows with what a command has printed.
//!
//! A guide shows real output, so it has values that differ from run to run. Those are matched by pattern, and all other
//! text must appear as it stands.

use std::fs::OpenOptions;
use std::io::Write;

use regex_lite::{Captures, Regex};

use crate::host::Answer;

/// Names a file to which each command is appended with its real output, for updating a guide.
const TRANSCRIPT: &str = "WEFT_GUIDE_TRANSCRIPT";

/// Stands for any text.
const ANY_TEXT: &str = "…";

/// The kinds of values that vary, each with its placeholder and its pattern. Earlier ones take precedence.
const VARIABLES: [(&str, &str); 10] = [
    (
        "‹time›",
        r"(?:\d{4}[-/]\d\d[-/]\d\d[T ])\d\d:\d\d:\d\d(?:\.\d+)?Z?",
    ),
    ("‹mac›", r"\b[0-9a-f]{2}(?::[0-9a-f]{2}){5}\b"),
    ("‹ipv4›", r"\b(?:10|172)(?:\.\d{1,3}){3}\b"),
    ("‹ipv6›", r"\bf[de][0-9a-f]{2}(?::[0-9a-f]{0,4}){2,7}"),
    ("‹id›", r"\b[0-9a-f]{12,64}(?:-[0-9a-f]+)?\b"),
    ("‹port›", r":[3-6]\d{4}\b"),
    ("‹pid›", r"\b(?:pid|process) \d+\b"),
    ("‹round trips›", r"\b\d+\.\d+(?:/\d+\.\d+){2,3}\b"),
    ("‹duration›", r"\b(?:\d+(?:\.\d+)? ?(?:µs|us|ms|s|m|h))+\b"),
    ("‹size›", r"\b\d+(?:\.\d+)? ?(?:[kMG]|[KMG]i)?B\b"),
];

/// Returns what [`check`] expects for the lines of output that a guide shows. Other lines may come between them.
///
/// Values that vary become placeholders, unless the reader has chosen them, in which case they are part of `typed`.
pub(super) fn expected(shown: &[&str], typed: &str) -> String {
    let mut expected = shown.join(ANY_TEXT);
    for (placeholder, pattern) in VARIABLES {
        let pattern = Regex::new(pattern).expect("a valid pattern");
        let chosen = Vec::from_iter(pattern.find_iter(typed).map(|found| found.as_str()));

        let generalize = |found: &Captures<'_>| {
            let value = &found[0];
            let is_chosen = chosen.contains(&value);
            if is_chosen { value } else { placeholder }.to_owned()
        };
        expected = pattern.replace_all(&expected, generalize).into_owned();
    }
    expected
}

/// Checks that a command has succeeded, and has printed the expected text.
pub fn check(command: &str, expected: &str, answer: &Answer) -> Result<(), String> {
    compare(command, expected, answer, answer.code == 0)
}

/// Checks that a command has failed, and has printed the expected text.
pub fn check_failure(command: &str, expected: &str, answer: &Answer) -> Result<(), String> {
    compare(command, expected, answer, answer.code != 0)
}

fn compare(
    command: &str,
    expected: &str,
    answer: &Answer,
    has_right_status: bool,
) -> Result<(), String> {
    record(command, answer);
    if has_right_status && matches(expected, &answer.out) {
        Ok(())
    } else {
        Err(format!("{command}\nexpected {expected:?}\n{answer:?}"))
    }
}

/// Returns whether the expected text is a part of the printed one. A space stands for any white space.
fn matches(expected: &str, printed: &str) -> bool {
    let normalize = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");
    let expected = normalize(expected);
    let pieces = expected.split(ANY_TEXT).map(str::trim);

    let mut pattern = Vec::from_iter(pieces.map(regex_lite::escape)).join(".*");
    for (placeholder, values) in VARIABLES {
        pattern = pattern.replace(placeholder, values);
    }

    let colours = Regex::new("\x1b\\[[0-9;]*m").expect("a valid pattern");
    let printed = normalize(&colours.replace_all(printed, ""));
    Regex::new(&pattern)
        .expect("all other text is escaped")
        .is_match(&printed)
}

fn record(command: &str, answer: &Answer) {
    let Some(path) = std::env::var_os(TRANSCRIPT) else {
        return;
    };
    let Answer { code, out, err } = answer;
    let entry = format!("# {command}\n{out}{err}[exit status {code}]\n").replace('\r', "");

    let file = OpenOptions::new().create(true).append(true).open(path);
    file.and_then(|mut file| file.write_all(entry.as_bytes()))
        .expect("the transcript is writable");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(shown: &[&str], typed: &str, printed: &str) -> bool {
        matches(&expected(shown, typed), printed)
    }

    #[test]
    fn values_that_vary_match_others_of_their_kind() {
        let shown = ["64 bytes from 10.32.0.1: time=0.31 ms", "0% packet loss"];
        let printed = "64 bytes from 10.44.0.7: time=12 ms\r\n\r\n1 received, 0% packet loss";

        assert!(accepts(&shown, "", printed));
        assert!(!accepts(&shown, "", &printed.replace("10.44.0.7", "web")));
        assert!(!accepts(&shown, "", &printed.replace("64", "32")));
    }

    #[test]
    fn the_times_in_the_summary_of_ping_vary_together() {
        let shown = ["min/avg/max = 0.1/0.2/0.3 ms"];
        assert!(accepts(&shown, "", "min/avg/max = 1.25/10.5/12.0 ms"));
    }

    #[test]
    fn an_address_that_the_reader_has_typed_must_match_exactly() {
        let typed = "weft attach 10.32.1.5/24 web";

        assert!(accepts(&["10.32.1.5"], typed, "10.32.1.5"));
        assert!(!accepts(&["10.32.1.5"], typed, "10.32.1.6"));
    }

    #[test]
    fn lines_must_appear_in_order() {
        assert!(accepts(&["one (1)", "two"], "", "one  (1)\nand\ntwo"));
        assert!(!accepts(&["one (1)", "two"], "", "two\none (1)"));
    }
}
