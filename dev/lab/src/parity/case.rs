//! The cases of the comparison, and the text in which they are written.
//!
//! | line | meaning |
//! |---|---|
//! | `case TITLE` | begins a case; its containers and networks are removed at its end |
//! | `near SCRIPT`, `far SCRIPT`, `all SCRIPT` | runs shell lines on the first host, the last or each; the exit status is compared |
//! | `compose NEAR… / FAR…` | starts the Compose file in the indented lines below, with these services on each host |
//! | `… => refused WORD` | the bridge accepts this step, and Weft refuses it with that word in its message |
//! | `… => fails` | the bridge refuses this step too |
//! | `ask CONTAINER SCRIPT` | adds the output of a script in that container to the next check |
//! | `check NAME…` | makes all probes, and also looks up these names |
//!
//! `steps.sh` has the commands that scripts can use.

use crate::Outcome;

/// Steps that build on each other.
#[derive(Debug)]
pub struct Case {
    /// What it is about.
    pub title: String,
    pub(super) steps: Vec<Step>,
}

#[derive(Debug)]
pub(super) enum Step {
    Change(Change),
    Check(Check),
}

/// A step that changes containers or networks.
#[derive(Debug)]
pub(super) struct Change {
    /// Its line, for messages.
    pub(super) line: String,
    pub(super) action: Action,
    pub(super) expected: Expected,
}

#[derive(Debug)]
pub(super) enum Action {
    Near(String),
    Far(String),
    All(String),
    Compose {
        near: String,
        far: String,
        file: String,
    },
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Expected {
    Success,
    Failure,
    /// Only Weft fails, with this in its message.
    Refusal(String),
}

/// What a check adds to the usual probes.
#[derive(Debug, Default)]
pub(super) struct Check {
    pub(super) names: Vec<String>,
    /// Each is a container with a script.
    pub(super) scripts: Vec<(String, String)>,
}

/// Parses cases. Lines that begin with `#` are comments.
pub fn parse(text: &str) -> Outcome<Vec<Case>> {
    let mut cases: Vec<Case> = Vec::new();
    let mut check = Check::default();
    let is_content = |line: &&str| !line.is_empty() && !line.starts_with('#');
    let mut lines = text.lines().filter(is_content).peekable();

    while let Some(line) = lines.next() {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        let step = match verb {
            "case" => {
                cases.push(Case {
                    title: rest.to_owned(),
                    steps: Vec::new(),
                });
                continue;
            }
            "ask" => {
                let (container, script) = rest.split_once(' ').ok_or(line)?;
                let script = (container.to_owned(), script.to_owned());
                check.scripts.push(script);
                continue;
            }
            "check" => {
                check.names = rest.split_whitespace().map(str::to_owned).collect();
                Step::Check(std::mem::take(&mut check))
            }
            _ => {
                let mut file = String::new();
                while let Some(indented) = lines.next_if(|line| line.starts_with("  ")) {
                    file.extend([&indented[2..], "\n"]);
                }
                Step::Change(
                    Change::parse(line, file).ok_or_else(|| format!("unknown step: {line}"))?,
                )
            }
        };
        let case = cases.last_mut().ok_or("a step precedes the first case")?;
        case.steps.push(step);
    }
    Ok(cases)
}

impl Change {
    fn parse(line: &str, file: String) -> Option<Self> {
        let (step, expected) = match line.split_once(" => ") {
            None => (line, Expected::Success),
            Some((step, "fails")) => (step, Expected::Failure),
            Some((step, refusal)) => {
                let word = refusal.strip_prefix("refused ")?;
                (step, Expected::Refusal(word.to_owned()))
            }
        };

        let action = match step.split_once(' ')? {
            ("near", script) => Action::Near(script.to_owned()),
            ("far", script) => Action::Far(script.to_owned()),
            ("all", script) => Action::All(script.to_owned()),
            ("compose", services) => {
                let (near, far) = services.split_once(" / ").unwrap_or((services, ""));
                Action::Compose {
                    near: near.to_owned(),
                    far: far.to_owned(),
                    file,
                }
            }
            _ => return None,
        };
        Some(Self {
            line: line.to_owned(),
            action,
            expected,
        })
    }
}
