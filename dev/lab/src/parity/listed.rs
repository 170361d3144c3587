//! The differences that the manual lists, and which results of probes each of them explains.

use std::collections::BTreeSet;
use std::fmt;

use regex_lite::Regex;

use crate::{Outcome, guide};

/// The beginning of a row that holds for one version of Docker Engine.
const VERSION_PREFIX: &str = "On Docker ";

/// A probe or a step with different results.
#[derive(Debug)]
pub(super) struct Difference {
    /// The case, the world and the probe: `TITLE, one: web: multicast`.
    pub(super) subject: String,
    pub(super) bridge: String,
    pub(super) weft: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} :: {} :: {}", self.subject, self.bridge, self.weft)
    }
}

struct Pattern {
    /// The first cell of its row in the manual.
    row: String,
    text: String,
    regex: Regex,
    is_used: bool,
}

/// The patterns of one table of the manual.
pub(super) struct Listed(Vec<Pattern>);

impl Listed {
    /// Parses patterns, and fails unless they are for exactly the rows of the first table under a heading of the manual.
    ///
    /// A line is the first cell of a row. Each indented line below it is a regular expression for a whole [`Difference`].
    pub(super) fn new(patterns: &str, manual: &str, heading: &str) -> Outcome<Self> {
        let mut all = Vec::new();
        let mut row = "";
        let is_content = |line: &&str| !line.is_empty() && !line.starts_with('#');
        for line in patterns.lines().filter(is_content) {
            let Some(text) = line.strip_prefix("  ") else {
                row = line;
                continue;
            };
            let regex = Regex::new(&format!("^(?:{text})$"));
            all.push(Pattern {
                row: row.to_owned(),
                text: text.to_owned(),
                regex: regex.map_err(|error| format!("{text}: {error}"))?,
                is_used: false,
            });
        }

        let lines = guide::section(manual, heading).lines();
        let table = lines.skip_while(|line| !line.starts_with("|---")).skip(1);
        let in_manual = table.map_while(|line| line.strip_prefix("| ")?.split(" |").next());
        let in_manual = BTreeSet::from_iter(in_manual);
        let with_patterns = BTreeSet::from_iter(all.iter().map(|pattern| pattern.row.as_str()));
        let odd = Vec::from_iter(in_manual.symmetric_difference(&with_patterns));
        if !odd.is_empty() {
            return Err(format!(
                "these rows are either under {heading:?} in the manual or among the patterns, but not both: {odd:?}"
            ));
        }
        Ok(Self(all))
    }

    pub(super) fn has(&self, difference: &Difference) -> bool {
        let text = difference.to_string();
        self.0.iter().any(|pattern| pattern.regex.is_match(&text))
    }

    /// Notes that a difference still exists.
    pub(super) fn confirm(&mut self, difference: &Difference) {
        let text = difference.to_string();
        for pattern in self.0.iter_mut().filter(|pattern| !pattern.is_used) {
            pattern.is_used = pattern.regex.is_match(&text);
        }
    }

    /// Drops the rows that begin with `On Docker N`, unless the runtime has that major version.
    pub(super) fn keep_version(&mut self, version: &str) {
        let own = format!(
            "{VERSION_PREFIX}{}",
            version.split('.').next().unwrap_or("")
        );
        let applies = |row: &str| !row.starts_with(VERSION_PREFIX) || row.starts_with(&own);
        self.0.retain(|pattern| applies(&pattern.row));
    }

    /// Describes each pattern that no difference has matched.
    pub(super) fn outdated(&self) -> Vec<String> {
        let unused = self.0.iter().filter(|pattern| !pattern.is_used);
        let describe = |pattern: &Pattern| {
            let Pattern { row, text, .. } = pattern;
            format!("the manual lists {row:?}, but no difference matches {text}")
        };
        unused.map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANUAL: &str = "\n## Differences\n\n| subject | why |\n|---|---|\n| MTU | tunnels |\n";
    const PATTERNS: &str = "MTU\n  .*: the MTU :: 1500 :: 1376\n";

    fn mtu(weft: &str) -> Difference {
        Difference {
            subject: "plain, one: web: the MTU".to_owned(),
            bridge: "1500".to_owned(),
            weft: weft.to_owned(),
        }
    }

    #[test]
    fn a_row_explains_only_its_difference_and_is_outdated_without_it() {
        let mut listed = Listed::new(PATTERNS, MANUAL, "Differences").unwrap();
        assert!(listed.has(&mtu("1376")));
        assert!(!listed.has(&mtu("13760")));

        listed.confirm(&mtu("1300"));
        assert_eq!(listed.outdated().len(), 1);
        listed.confirm(&mtu("1376"));
        assert_eq!(listed.outdated(), [""; 0]);
    }

    #[test]
    fn the_manual_and_the_patterns_must_have_the_same_rows() {
        assert!(Listed::new("", MANUAL, "Differences").is_err());
        let more = format!("{PATTERNS}Names\n  .*\n");
        assert!(Listed::new(&more, MANUAL, "Differences").is_err());
    }
}
