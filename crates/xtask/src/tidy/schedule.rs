//! Every test that nextest's configuration names exists.
//!
//! Nextest accepts a name that matches nothing. A test that must run alone would join the others when it is renamed.

use std::path::Path;

use super::finding::Finding;

const CONFIGURATION: &str = ".config/nextest.toml";

/// Checks the configuration of a workspace against its integration tests.
pub(super) fn check(root: &Path) -> Vec<Finding> {
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    let crates = std::fs::read_dir(root.join("crates"));
    let crates = crates.into_iter().flatten().flatten();
    let programs: Vec<_> = crates.map(|entry| entry.path().join("tests/it")).collect();
    check_names(&read(&root.join(CONFIGURATION)), |file, declaration| {
        let mut texts = programs.iter().map(|program| read(&program.join(file)));
        texts.any(|text| text.contains(declaration))
    })
}

/// Looks at each `test(=module::function)`. `contains` says whether a file of that name has the text.
fn check_names(configuration: &str, contains: impl Fn(&str, &str) -> bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (index, line) in configuration.lines().enumerate() {
        for rest in line.split("test(=").skip(1) {
            let name = rest.split(')').next().unwrap_or_default();
            let (module, function) = name.rsplit_once("::").unwrap_or(("main", name));
            let file = format!("{}.rs", module.replace("::", "/"));
            if !contains(&file, &format!("fn {function}(")) {
                let rule = format!("there is no test {name}");
                findings.push(Finding::new(Path::new(CONFIGURATION), index + 1, rule));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_matches_no_test_is_found() {
        let configuration =
            "filter = 'test(=a::b::floods)'\nfilter = 'test(/x/) | test(=a::floods)'";
        let found = check_names(configuration, |file, text| {
            (file, text) == ("a/b.rs", "fn floods(")
        });
        let found: Vec<_> = found.iter().map(|f| (f.line, f.rule.as_str())).collect();
        assert_eq!(found, [(2, "there is no test a::floods")]);
    }
}
