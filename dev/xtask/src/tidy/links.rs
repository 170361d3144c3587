//! Checks that every Markdown link, and every citation of a document in the code, leads to a file and a section that exist.
//!
//! A citation is the path of a page from the root of the repository. It may be followed by the number of a section, by an anchor,
//! or by a comma and a part of a heading in quotes.

use std::path::Path;

use super::finding::Finding;

/// Directories that citations start with. A clone has only the first.
const CITED: [&str; 3] = ["docs/", concat!("spec", "/"), concat!("shared", "/")];

/// Checks one file. `read` returns the file at a path from the root, and an empty text for a directory or a picture.
pub(super) fn check(
    path: &Path,
    text: &str,
    read: &dyn Fn(&Path) -> Option<String>,
) -> Vec<Finding> {
    let is_markdown = path.extension().is_some_and(|extension| extension == "md");
    let mut findings = Vec::new();
    let mut is_fenced = false;
    for (index, line) in text.lines().enumerate() {
        is_fenced ^= line.trim_start().starts_with("```");
        let mut broken = broken_citations(line, read);
        if is_markdown && !is_fenced {
            broken.extend(
                links(line)
                    .filter(|link| !is_sound(path, link, read))
                    .map(str::to_owned),
            );
        }
        let finding = |target| Finding::new(path, index + 1, format!("{target} leads nowhere"));
        findings.extend(broken.into_iter().map(finding));
    }
    findings
}

/// The files that a Markdown page links to, relative to its directory.
pub(crate) fn linked_files(page: &str) -> impl Iterator<Item = &str> {
    let targets = outside_fences(page).flat_map(links);
    let files = targets.filter_map(|target| target.split('#').next());
    files.filter(|file| !file.is_empty())
}

fn outside_fences(page: &str) -> impl Iterator<Item = &str> {
    page.split("```").step_by(2).flat_map(str::lines)
}

/// The targets of the relative links in a line.
fn links(line: &str) -> impl Iterator<Item = &str> {
    let outside_code = line.split('`').step_by(2);
    let targets = outside_code.flat_map(|text| text.split("](").skip(1));
    let targets = targets.filter_map(|rest| Some(rest.split_once(')')?.0));
    targets.filter(|target| !target.contains("://"))
}

fn is_sound(from: &Path, link: &str, read: &dyn Fn(&Path) -> Option<String>) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() {
        from.to_owned()
    } else {
        from.with_file_name(file)
    };
    read(&target)
        .is_some_and(|page| anchor.is_empty() || headings(&page).any(|title| slug(title) == anchor))
}

fn broken_citations(line: &str, read: &dyn Fn(&Path) -> Option<String>) -> Vec<String> {
    let is_path = |letter: char| letter.is_ascii_alphanumeric() || "/-_.".contains(letter);
    let starts = CITED
        .iter()
        .flat_map(|directory| line.match_indices(directory));
    let starts = starts.filter(|(at, _)| !line[..*at].ends_with(is_path));
    let broken = starts.filter_map(|(at, _)| {
        let length = line[at..]
            .find(|letter| !is_path(letter))
            .unwrap_or(line.len() - at);
        let file = line[at..at + length].trim_end_matches('.');
        if Path::new(file)
            .extension()
            .is_none_or(|extension| extension != "md")
        {
            return None;
        }
        let Some(page) = read(Path::new(file)) else {
            return Some(file.to_owned());
        };
        let section = missing_section(&page, line[at + file.len()..].trim_start_matches('`'))?;
        Some(format!("{file} {section}"))
    });
    broken.collect()
}

/// The section that the text behind a path names, if the page lacks it.
fn missing_section<'a>(page: &str, rest: &'a str) -> Option<&'a str> {
    let word = |text: &'a str| {
        let is_part = |letter: char| letter.is_ascii_alphanumeric() || ".-".contains(letter);
        text.split(|letter| !is_part(letter))
            .next()
            .unwrap_or_default()
            .trim_end_matches('.')
    };
    let mut titles = headings(page);
    if let Some(anchor) = rest.strip_prefix('#').map(word) {
        return (!titles.any(|title| slug(title) == anchor)).then_some(anchor);
    }
    if let Some((part, _)) = rest
        .strip_prefix(", \"")
        .and_then(|rest| rest.split_once('"'))
    {
        return (!titles.any(|title| title.contains(part))).then_some(part);
    }
    let number = word(rest.strip_prefix(' ')?);
    let digits = number
        .strip_prefix(|letter: char| letter.is_ascii_uppercase())
        .unwrap_or(number);
    let is_number = !number.is_empty()
        && digits
            .chars()
            .all(|letter| letter.is_ascii_digit() || letter == '.');
    let has_number = |title: &str| {
        title
            .split(' ')
            .next()
            .is_some_and(|first| first.trim_end_matches('.') == number)
    };
    (is_number && !titles.any(has_number)).then_some(number)
}

fn headings(page: &str) -> impl Iterator<Item = &str> {
    outside_fences(page)
        .filter_map(|line| Some(line.strip_prefix('#')?.trim_start_matches('#').trim()))
}

/// The anchor that GitHub gives a heading.
fn slug(title: &str) -> String {
    let kept = |letter: &char| letter.is_alphanumeric() || " -_".contains(*letter);
    let title: String = title.to_lowercase().chars().filter(kept).collect();
    title.replace(' ', "-")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Findings in a text, where `@` stands for the directory of the only page.
    fn count(path: &str, text: &str) -> usize {
        let page = "# Mesh\n\n## 7. Gossip\n\n### 7.3 Key renewal\n\n```sh\n# 9 comment\n```\n";
        let read =
            |path: &Path| (path == Path::new("docs").join("mesh.md")).then(|| page.to_owned());
        check(Path::new(path), &text.replace('@', "docs/"), &read).len()
    }

    #[test]
    fn a_citation_needs_its_file_and_its_section() {
        for sound in [
            "(@mesh.md)",
            "@mesh.md 7.",
            "@mesh.md 7.3)",
            "`@mesh.md`, \"renewal\"",
            "@mesh.md says",
        ] {
            assert_eq!(count("a.rs", sound), 0, "{sound}");
        }
        let absent = concat!("spec", "/mesh.md");
        for broken in [
            "@gone.md.",
            "@mesh.md 7.4",
            "@mesh.md 9",
            "@mesh.md A2",
            "@mesh.md, \"Ring\"",
            absent,
        ] {
            assert_eq!(count("a.rs", broken), 1, "{broken}");
        }
    }

    #[test]
    fn a_link_needs_its_file_and_its_anchor() {
        let from = concat!("docs", "/other.md");
        assert_eq!(
            count(
                from,
                "[a](mesh.md#73-key-renewal) [b](https://example.org) `[c](d)`"
            ),
            0
        );
        assert_eq!(count(from, "[a](mesh.md#gossip) and [b](gone.md)"), 2);
    }
}
