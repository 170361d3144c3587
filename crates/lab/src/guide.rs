//! The commands of a guide in `docs/`, for tests to run as they stand there.

use std::collections::VecDeque;

/// Its blocks of `sh` that have not been run yet, each with the heading above it. All have to be when it is dropped.
pub struct Guide(VecDeque<(String, String)>);

impl Guide {
    /// Of its text.
    pub fn new(text: &str) -> Self {
        let (mut blocks, mut heading, mut lines) = (VecDeque::new(), "", text.lines());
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

    /// The next block under this heading.
    pub fn take(&mut self, heading: &str) -> String {
        let place = self.0.iter().position(|(above, _)| above == heading);
        let block = place.and_then(|place| self.0.remove(place));
        block
            .unwrap_or_else(|| panic!("no more commands under {heading:?}"))
            .1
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
