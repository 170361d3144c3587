//! One of a project's files, to which `weft compose` appends a YAML document between two comment lines.
//!
//! Compose reads only one override file by itself, so a further file would hide the user's. It merges the documents of
//! one file in their order.

/// The start of the line before Weft's document.
const BEGIN: &str = "# BEGIN weft compose";
/// The rest of that line.
const ADVICE: &str = ": do not edit from here to the end; put your own settings above this line";
/// The start of the line after Weft's document. The document's checksum follows.
const END: &str = "# END weft compose ";

/// The text of a file without Weft's document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OverrideFile<'a> {
    /// The user's lines above Weft's document.
    above: &'a str,
    /// The user's comments below it.
    below: &'a str,
    has_document: bool,
}

/// Why Weft's document cannot be replaced without the loss of a line that the user wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "it was edited below the line '{BEGIN}': move your own settings above that line, and delete it and the rest"
)]
pub struct Edited;

impl<'a> OverrideFile<'a> {
    /// Separates the user's lines from Weft's document, if the text has one.
    pub fn parse(text: &'a str) -> Result<Self, Edited> {
        let Some((above, _, rest)) = split_at_line(text, BEGIN) else {
            return Ok(Self {
                above: text,
                below: "",
                has_document: false,
            });
        };

        let (document, end, below) = split_at_line(rest, END).ok_or(Edited)?;
        let is_intact = end.trim_end() == format!("{END}{}", checksum(document));
        if !is_intact || has_settings(below) || split_at_line(below, BEGIN).is_some() {
            return Err(Edited);
        }

        // A file that had no final line break has none with the document either.
        let above = match above.strip_suffix(line_break(above)) {
            Some(unended) if !end.ends_with('\n') && is_unended(unended) => unended,
            Some(_) | None => above,
        };
        Ok(Self {
            above,
            below,
            has_document: true,
        })
    }

    /// Returns whether the file has Weft's document.
    pub const fn has_document(&self) -> bool {
        self.has_document
    }

    /// Returns the user's YAML, unless that has only comments, which Compose would refuse as a file.
    pub fn own_settings(&self) -> Option<&'a str> {
        Some(self.above).filter(|text| has_settings(text))
    }

    /// Returns the file's text with this document, which ends with a newline, in place of the former one.
    pub fn with_document(&self, document: &str) -> String {
        let Self { above, below, .. } = self;
        let document = format!("---\n{document}");
        let checksum = checksum(&document);
        let part = format!("{BEGIN}{ADVICE}\n{document}{END}{checksum}");

        let line_break = line_break(above);
        let part = part.replace('\n', line_break);
        if is_unended(above) {
            format!("{above}{line_break}{part}")
        } else {
            format!("{above}{part}{line_break}{below}")
        }
    }

    /// Returns the file's text without Weft's document.
    pub fn without_document(&self) -> String {
        [self.above, self.below].concat()
    }
}

/// Returns the text before the first line that starts with `start`, that line, and the text after it.
fn split_at_line<'a>(text: &'a str, start: &str) -> Option<(&'a str, &'a str, &'a str)> {
    let mut offset = 0;
    for line in text.split_inclusive('\n') {
        if line.starts_with(start) {
            return Some((&text[..offset], line, &text[offset + line.len()..]));
        }
        offset += line.len();
    }
    None
}

fn is_unended(text: &str) -> bool {
    !text.is_empty() && !text.ends_with('\n')
}

/// Returns what ends the first line of a text.
fn line_break(text: &str) -> &'static str {
    match text.split_once('\n') {
        Some((first, _)) if first.ends_with('\r') => "\r\n",
        Some(_) => "\n",
        None if text.ends_with('\r') => "\r\n",
        None => "\n",
    }
}

fn has_settings(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    lines.any(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Returns the FNV-1a hash of a text without its white space, which editors and version control may change.
fn checksum(text: &str) -> String {
    let bytes = text.bytes().filter(|byte| !byte.is_ascii_whitespace());
    let hash = bytes.fold(0x811c_9dc5_u32, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    });
    format!("{hash:08x}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DOCUMENT: &str = "services:\n  db: {}\n";

    fn written(own: &str) -> String {
        OverrideFile::parse(own).unwrap().with_document(DOCUMENT)
    }

    #[test]
    fn a_line_of_the_user_in_or_after_the_document_is_not_overwritten() {
        let text = written("");
        for edited in [
            text.replace("  db: {}\n", "  db: {}\n  web: { ports: [80] }\n"),
            text.replace(END, "# "),
            format!("{text}volumes: {{ data: }}\n"),
            format!("{text}{text}"),
        ] {
            assert_eq!(OverrideFile::parse(&edited), Err(Edited), "{edited}");
        }
    }

    #[test]
    fn comments_and_other_line_ends_are_kept() {
        let text = (written("# mine\n") + "# also mine\n").replace('\n', "\r\n");

        let file = OverrideFile::parse(&text).unwrap();
        assert_eq!(file.own_settings(), None);
        assert_eq!(file.without_document(), "# mine\r\n# also mine\r\n");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn writing_again_keeps_the_lines_of_the_user(own in "([a#: é\r-]{0,6}\n?){0,5}") {
            let first = written(&own);
            let second = OverrideFile::parse(&first).unwrap().with_document("networks: {}\n");
            prop_assert_eq!(&written(&second), &first);

            let kept = OverrideFile::parse(&second).unwrap().without_document();
            prop_assert_eq!(kept, own);
        }
    }
}
