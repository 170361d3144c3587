//! The commands of a guide in `docs/`, for tests to run as they stand there.

use std::collections::VecDeque;

use crate::host::Answer;

/// The `sh` blocks of a guide that have not been run yet, each with its heading. Dropping it with blocks left fails the test.
pub struct Guide(VecDeque<(String, String)>);

impl Guide {
    /// Parses the Markdown text of a guide.
    pub fn new(text: &str) -> Self {
        let mut blocks = VecDeque::new();
        let mut heading = "";
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            if let Some(words) = line.strip_prefix("## ") {
                heading = words;
            } else if line == "```sh" {
                let block = lines.by_ref().take_while(|line| *line != "```");
                blocks.push_back((
                    heading.to_owned(),
                    block.flat_map(|line| [line, "\n"]).collect(),
                ));
            }
        }
        Self(blocks)
    }

    /// Keeps the blocks under some headings.
    pub fn only(mut self, keeps: impl Fn(&str) -> bool) -> Self {
        self.0.retain(|(heading, _)| keeps(heading));
        self
    }

    /// Removes and returns the next block under this heading.
    pub fn take(&mut self, heading: &str) -> String {
        let index = self.0.iter().position(|(above, _)| above == heading);
        let Some((_, commands)) = index.and_then(|index| self.0.remove(index)) else {
            panic!("no more commands under {heading:?}");
        };
        commands
    }
}

impl Drop for Guide {
    fn drop(&mut self) {
        assert!(
            self.0.is_empty() || std::thread::panicking(),
            "never run: {:#?}",
            self.0
        );
    }
}

/// A command of a `console` block, which follows a prompt such as `host2# `, and the lines below it.
pub struct Step<'a> {
    /// The number of the host, from 0.
    pub host: usize,
    /// The line after the prompt.
    pub command: &'a str,
    /// What it prints.
    pub output: Vec<&'a str>,
}

/// Returns the text under a heading of the second level.
pub fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let mut sections = page.split("\n## ");
    let found = sections.find_map(|section| section.strip_prefix(heading)?.strip_prefix('\n'));
    found.unwrap_or_else(|| panic!("there is no heading {heading:?}"))
}

/// Returns the contents of the fenced blocks in a language.
pub fn blocks<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    let fenced = page.split("```").skip(1).step_by(2);
    fenced
        .filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'))
        .collect()
}

/// Returns the commands of all `console` blocks.
pub fn steps(page: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step<'_>> = Vec::new();
    for line in blocks(page, "console").into_iter().flat_map(str::lines) {
        let prompt = line
            .strip_prefix("host")
            .and_then(|rest| rest.split_once("# "));
        let prompt =
            prompt.and_then(|(number, command)| Some((number.parse::<usize>().ok()?, command)));
        match (prompt, steps.last_mut()) {
            (Some((number, command)), _) => steps.push(Step {
                host: number - 1,
                command,
                output: Vec::new(),
            }),
            (None, Some(step)) => step.output.push(line),
            (None, None) => panic!("no command has printed {line}"),
        }
    }

    assert!(!steps.is_empty());
    steps
}

/// Wraps lines of the shell so that they print to a terminal, because Weft prints other tables into a pipe.
pub fn on_terminal(script: &str) -> String {
    let quoted = script.replace('\'', r"'\''");
    format!("SHELL=/bin/sh script -qec 'set -e; {quoted}' /dev/null")
}

/// Checks that a command has succeeded and printed the `expected` text, in which `…` stands for any text and a space for any white space.
pub fn check(command: &str, expected: &str, answer: &Answer) -> Result<(), String> {
    let normalize = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");
    let expected = normalize(expected);
    let printed = normalize(&answer.out);

    // Each piece must appear after the previous one.
    let mut pieces = expected.split('…').map(str::trim);
    let rest = pieces.try_fold(printed.as_str(), |rest, piece| {
        Some(rest.split_once(piece)?.1)
    });

    if answer.code == 0 && rest.is_some() {
        Ok(())
    } else {
        Err(format!("{command}\nexpected {expected:?}\n{answer:?}"))
    }
}

/// Stands for the reader who copies the line of `weft invite` from one terminal to another.
#[derive(Default)]
pub struct Clipboard(std::cell::RefCell<String>);

impl Clipboard {
    /// The secret in the guides' invitations.
    const EXAMPLE: &str = "5c0f9e1d7b3a48c2a6e40d91f8b27a63";

    /// Returns a command as it is run. `weft invite` keeps waiting in the background, and `weft join` gets its invitation.
    pub fn paste(&self, command: &str) -> String {
        if command == "weft invite" {
            return r#"log=$(mktemp); setsid weft invite >$log 2>&1 </dev/null &
                for _ in $(seq 600); do grep -qE "^(Waiting|weft: )" $log && break; sleep 0.1; done
                cat $log; rm $log"#
                .to_owned();
        }

        let pasted = self.0.borrow();
        let words = command.split(' ');
        let words = words.map(|word| {
            if word.starts_with(Self::EXAMPLE) {
                &pasted
            } else {
                word
            }
        });
        Vec::from_iter(words).join(" ")
    }

    /// Keeps the invitation that a command has printed, if any.
    pub fn copy(&self, answer: &Answer) {
        let mut lines = answer.out.lines();
        if let Some((_, invitation)) = lines.find_map(|line| line.split_once("sudo weft join ")) {
            self.0.replace(invitation.trim().to_owned());
        }
    }

    /// Returns the output that a step shows, with any secret in place of the example.
    pub fn expected(step: &Step<'_>) -> String {
        step.output.join("…").replace(Self::EXAMPLE, "…")
    }
}
