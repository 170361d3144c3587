//! The release notes: the changelog's section for this version.

use std::fs;

use lab::Outcome;
use lab::cargo::workspace_root;

use crate::package::tree::{VERSION, about};
use crate::tidy::links::linked_files;

pub(super) const FILE: &str = "RELEASE-NOTES.md";
const FIRST_HEADING: &str = "### Upgrade steps";

/// Returns them. With the tag that is being published, the version must be that tag's, and must be marked as released.
pub(super) fn of_this_version(tag: Option<&str>) -> Outcome<String> {
    let file = workspace_root().join("CHANGELOG.md");
    section(&about(&file, fs::read_to_string(&file))?, VERSION, tag)
}

fn section(changelog: &str, version: &str, tag: Option<&str>) -> Outcome<String> {
    let mut sections = changelog
        .split("\n## ")
        .filter_map(|section| section.split_once('\n'));
    let (heading, text) = sections
        .find(|(heading, _)| heading.split(' ').next() == Some(version))
        .ok_or_else(|| format!("CHANGELOG.md has no section `## {version}`"))?;

    if let Some(tag) = tag.filter(|tag| tag.strip_prefix('v') != Some(version)) {
        return Err(format!(
            "the tag is {tag}, but Cargo.toml has version {version}; tag it v{version}"
        ));
    }
    if tag.is_some() && heading.contains("unreleased") {
        return Err(format!(
            "CHANGELOG.md calls {version} unreleased; put the date there before you tag it"
        ));
    }
    if !text.trim_start().starts_with(FIRST_HEADING) {
        return Err(format!(
            "the section {version} of CHANGELOG.md must begin with `{FIRST_HEADING}`"
        ));
    }
    if let Some(link) = linked_files(text).next() {
        return Err(format!(
            "the link to {link} in CHANGELOG.md would not work on a release page; name the file without a link"
        ));
    }

    Ok(unwrap_items(text.trim()) + "\n")
}

/// Joins the lines of each list item, because a release page shows every line break.
fn unwrap_items(text: &str) -> String {
    text.replace("\n   ", "\n  ").replace("\n  ", " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHANGELOG: &str = "# Changelog\n\n## 1.10.0 (unreleased)\n\n### Upgrade steps\n\n- None.\n\n\
        ## 1.1.0 (2027-02-03)\n\n### Upgrade steps\n\n1. Stop\n   it.\n\n### Added\n\n- One\n  thing.\n\n\
        ## 1.0.1\n\n### Upgrade steps\n\n[guide](a.md)\n\n## 1.0.0\n\n### Added\n";

    #[test]
    fn the_notes_are_the_section_of_the_version() {
        assert_eq!(
            section(CHANGELOG, "1.1.0", Some("v1.1.0")).unwrap(),
            "### Upgrade steps\n\n1. Stop it.\n\n### Added\n\n- One thing.\n"
        );
        assert!(
            section(CHANGELOG, "1.10.0", None)
                .unwrap()
                .ends_with("None.\n")
        );
        assert!(of_this_version(None).unwrap().starts_with(FIRST_HEADING));
    }

    #[test]
    fn a_release_that_is_not_ready_is_refused() {
        for (version, tag, reason) in [
            ("1.1", None, "has no section"),
            ("1.1.0", Some("v1.10.0"), "tag it v1.1.0"),
            ("1.10.0", Some("v1.10.0"), "unreleased"),
            ("1.0.1", None, "link to a.md"),
            ("1.0.0", None, "must begin with"),
        ] {
            let error = section(CHANGELOG, version, tag).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
