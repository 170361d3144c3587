//! Records results in the pages under `docs/`.
//!
//! Each result stands between two comments with its name. The rest of the page stays as it is.
//!
//! ```text
//!   <!-- throughput-tcp:begin -->
//!   ...
//!   <!-- throughput-tcp:end -->
//! ```

use std::fs;

use lab::Outcome;

/// The page for benchmarks.
pub(crate) const PERFORMANCE: &str = "docs/performance.md";
/// The page for trials.
pub(crate) const RELIABILITY: &str = "docs/reliability.md";

/// Replaces the section of that name in a page.
pub(crate) fn write(page: &str, name: &str, body: &str) -> Outcome<()> {
    let file = lab::cargo::workspace_root().join(page);
    let named = |error: std::io::Error| format!("{}: {error}", file.display());
    let text = fs::read_to_string(&file).map_err(named)?;
    let text = replace(&text, name, body).map_err(|error| format!("{page} {error}"))?;
    fs::write(&file, text).map_err(named)?;
    println!("written to {page}");
    Ok(())
}

/// Number of cores, processor and kernel, for a reader who compares.
pub(crate) fn machine() -> String {
    let read = |file: &str| fs::read_to_string(file).unwrap_or_default();
    let cpu = read("/proc/cpuinfo");
    let model = cpu
        .lines()
        .find_map(|line| line.strip_prefix("model name")?.split(": ").nth(1));
    let release = read("/proc/sys/kernel/osrelease");
    let kernel: Vec<&str> = release.trim().split(['.', '-']).take(2).collect();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    format!(
        "{cores} cores of {}, Linux {}",
        model.unwrap_or("an unnamed processor"),
        kernel.join(".")
    )
}

/// How the test stood to other programs of the machine, if they were not equal.
pub(crate) fn weight(weight: u64) -> String {
    match weight {
        1 => String::new(),
        more => format!(", with {more} times the share of a core that another program gets"),
    }
}

fn comments(name: &str) -> (String, String) {
    (
        format!("<!-- {name}:begin -->"),
        format!("<!-- {name}:end -->"),
    )
}

fn block(name: &str, body: &str) -> String {
    let (begin, end) = comments(name);
    format!("{begin}\n{}\n{end}\n", body.trim_matches('\n'))
}

/// Where the text between the comments begins and ends.
fn find(text: &str, name: &str) -> Outcome<Option<(usize, usize)>> {
    let (begin, end) = comments(name);
    let only = |comment: &str| {
        let mut at = text.match_indices(comment).map(|(at, _)| at);
        (at.next(), at.next().is_some())
    };
    match (only(&begin), only(&end)) {
        ((None, _), (None, _)) => Ok(None),
        ((Some(from), false), (Some(to), false)) if from < to => Ok(Some((from + begin.len(), to))),
        _ => Err(format!(
            "must have {begin} and {end} once each, in this order"
        )),
    }
}

/// The text with a new body between the comments; both are added at the end if they are not there.
fn replace(text: &str, name: &str, body: &str) -> Outcome<String> {
    Ok(match find(text, name)? {
        Some((from, to)) => format!(
            "{}\n{}\n{}",
            &text[..from],
            body.trim_matches('\n'),
            &text[to..]
        ),
        None => format!("{}\n\n{}", text.trim_end_matches('\n'), block(name, body)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str =
        "# Performance\n\nby hand\n\n<!-- dns:begin -->\nold\n<!-- dns:end -->\n\nmore\n";

    #[test]
    fn only_what_stands_between_the_comments_is_replaced() {
        let text = replace(TEXT, "dns", "new\n").unwrap();
        assert_eq!(text, TEXT.replace("old", "new"));
        assert_eq!(replace(&text, "dns", "new").unwrap(), text);
    }

    #[test]
    fn a_new_part_is_added_at_the_end() {
        let text = replace(TEXT, "profile", "where it goes").unwrap();
        let added = "more\n\n<!-- profile:begin -->\nwhere it goes\n<!-- profile:end -->\n";
        assert_eq!(text, TEXT.replace("more\n", added));
    }

    #[test]
    fn comments_that_do_not_match_are_refused() {
        for text in [
            "<!-- dns:begin -->\n",
            "<!-- dns:end -->\n<!-- dns:begin -->\n",
            "<!-- dns:begin -->\n<!-- dns:begin -->\n<!-- dns:end -->\n",
        ] {
            let error = replace(text, "dns", "new").unwrap_err();
            assert!(error.contains("dns:begin"), "{error}");
        }
    }
}
