//! Which test programs there are, known before any is built, and how Cargo builds only some of them.
//!
//! Cargo chooses the features of foreign crates by the packages it is asked for, and compiles them again for every
//! other choice. So programs are asked for by name in the whole workspace wherever a name says which is meant.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

/// The test programs that run `weft` though they are of another crate, so that Cargo does not build that for them.
const WITH_WEFT: [&str; 2] = ["xtask netns_demo", "xtask docker_machine"];
/// Builds it all the same. With a test among them, foreign crates get the features they have for tests.
const WEFT_FOR_DEMO: &str = "build --workspace --bin weft --test netns_demo";

/// When a test program runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rung {
    Unit,
    Simulation,
    Kernel,
    Docker,
    Interop,
}

/// What a test program is made of.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Source {
    Library,
    Binary,
    /// A file or directory of that name in `tests`.
    Test(String),
}

/// A test program, built or not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) krate: String,
    source: Source,
}

impl Target {
    /// Its crate and, unless it is that crate's unit tests, its own name.
    pub(super) fn name(&self) -> String {
        match &self.source {
            Source::Library | Source::Binary => self.krate.clone(),
            Source::Test(name) => format!("{} {name}", self.krate),
        }
    }

    pub(super) fn rung(&self) -> Rung {
        match &self.source {
            Source::Test(name) if name.starts_with("netns_") => Rung::Kernel,
            Source::Test(name) if name.starts_with("docker_") => Rung::Docker,
            Source::Test(name) if name.starts_with("interop_") => Rung::Interop,
            _ if self.krate == "sim" => Rung::Simulation,
            Source::Library | Source::Binary | Source::Test(_) => Rung::Unit,
        }
    }

    /// The options of Cargo that choose it, and every namesake in the packages asked for.
    fn options(&self) -> Vec<&str> {
        match &self.source {
            Source::Library => vec!["--lib"],
            Source::Binary => vec!["--bin", &self.krate],
            Source::Test(name) => vec!["--test", name],
        }
    }
}

/// All test programs of a workspace, found as Cargo finds them.
pub(super) fn all(root: &Path) -> Vec<Target> {
    let entries = |directory: PathBuf| fs::read_dir(directory).into_iter().flatten().flatten();
    let mut found = Vec::new();
    for package in entries(root.join("crates")).map(|entry| entry.path()) {
        let roots = [
            ("src/lib.rs", Source::Library),
            ("src/main.rs", Source::Binary),
        ];
        let units = roots
            .into_iter()
            .filter(|(file, _)| package.join(file).is_file());
        let tests = entries(package.join("tests")).map(|entry| entry.path());
        let tests = tests.filter(|path| {
            path.extension().is_some_and(|end| end == "rs") || path.join("main.rs").is_file()
        });
        let tests = tests.map(|path| Source::Test(stem(&path)));
        let krate = stem(&package);
        for source in units.map(|(_, source)| source).chain(tests) {
            let krate = krate.clone();
            found.push(Target { krate, source });
        }
    }
    found.sort_by_key(|target| (target.rung(), target.name()));
    found
}

fn stem(path: &Path) -> String {
    path.file_stem().unwrap_or_default().display().to_string()
}

/// Those whose name contains one of the words; all, if there is none. A word that means nothing is an error.
pub(super) fn choose(all: &[Target], words: &[&str]) -> Result<Vec<Target>, String> {
    let is_meant = |word: &str, target: &Target| target.name().contains(word);
    let is_idle = |word: &&&str| !all.iter().any(|target| is_meant(word, target));
    if let Some(word) = words.iter().find(is_idle) {
        let mut crates: BTreeMap<&str, String> = BTreeMap::new();
        for target in all {
            *crates.entry(&target.krate).or_default() += &target.name()[target.krate.len()..];
        }
        let lines = crates
            .iter()
            .map(|(krate, tests)| format!("\n  {krate:10}{tests}"));
        let lines: String = lines.map(|line| line.trim_end().to_owned()).collect();
        return Err(format!(
            "these are the crates and their test programs:{lines}\nnone has `{word}` in its name"
        ));
    }
    let is_wanted =
        |target: &&Target| words.is_empty() || words.iter().any(|word| is_meant(word, target));
    Ok(all.iter().filter(is_wanted).cloned().collect())
}

/// The arguments of each call of Cargo that it takes to build the wanted and no others.
fn calls<'a>(all: &'a [Target], wanted: &'a [Target]) -> Vec<Vec<&'a str>> {
    if all.len() == wanted.len() {
        return vec![vec!["--workspace"]];
    }
    let is_unambiguous = |target: &Target| {
        let mut namesakes = all
            .iter()
            .filter(|other| other.options() == target.options());
        namesakes.all(|other| wanted.contains(other))
    };
    let mut calls: BTreeMap<Vec<&str>, Vec<&str>> = BTreeMap::new();
    for target in wanted {
        // All of a crate by one call, or it would be compiled twice.
        let mut siblings = wanted.iter().filter(|other| other.krate == target.krate);
        let packages = if siblings.all(is_unambiguous) {
            vec!["--workspace"]
        } else {
            vec!["--package", &target.krate]
        };
        let options = calls.entry(packages).or_default();
        if target.source != Source::Library || !options.contains(&"--lib") {
            options.extend(target.options());
        }
    }
    let calls = calls.into_iter();
    calls
        .map(|(packages, options)| [packages, options].concat())
        .collect()
}

/// Builds the wanted, with Cargo saying what it compiles. Returns each with its file, in the order they are to run.
pub(super) fn build(all: &[Target], wanted: &[Target]) -> Result<Vec<(Target, PathBuf)>, String> {
    let mut built = Vec::new();
    for call in calls(all, wanted) {
        println!("building: cargo test --no-run {}", call.join(" "));
        let mut cargo = lab::cargo::cargo(&[
            "test",
            "--no-run",
            "--message-format=json-render-diagnostics",
        ]);
        let output = cargo.args(call).stderr(Stdio::inherit()).output();
        let output = output.map_err(|error| format!("cargo: {error}"))?;
        if !output.status.success() {
            return Err("the tests do not build".to_owned());
        }
        let messages = String::from_utf8_lossy(&output.stdout);
        built.extend(messages.lines().filter_map(read_artifact));
    }
    if wanted
        .iter()
        .any(|target| WITH_WEFT.contains(&target.name().as_str()))
    {
        println!("building: cargo {WEFT_FOR_DEMO}");
        let status = lab::cargo::cargo(&[])
            .args(WEFT_FOR_DEMO.split(' '))
            .status();
        if !status.map_err(|error| format!("cargo: {error}"))?.success() {
            return Err("weft does not build".to_owned());
        }
    }
    // What Cargo built is what runs, so that no test is left out for standing in an unusual place.
    built.sort_by_key(|(target, _)| (target.rung(), target.name()));
    Ok(built)
}

/// Reads one of cargo's messages; only test programs are of interest.
fn read_artifact(message: &str) -> Option<(Target, PathBuf)> {
    let is_test = message.contains("\"reason\":\"compiler-artifact\"")
        && message.contains("\"test\":true},\"features\"");
    if !is_test {
        return None;
    }
    let manifest = Path::new(string_after(message, "\"manifest_path\":")?);
    let target = &message[message.find("\"target\":")?..];
    let source = match string_after(target, "\"kind\":[")? {
        "lib" => Source::Library,
        "bin" => Source::Binary,
        _ => Source::Test(string_after(target, "\"name\":")?.to_owned()),
    };
    let krate = stem(manifest.parent()?);
    let file = string_after(message, "\"executable\":")?;
    Some((Target { krate, source }, file.into()))
}

/// The JSON string that follows the first `key`. The strings in question hold no escapes.
fn string_after<'a>(message: &'a str, key: &str) -> Option<&'a str> {
    let value = message[message.find(key)? + key.len()..].strip_prefix('"')?;
    value.split('"').next()
}

#[cfg(test)]
mod tests {
    use super::*;
    use lab::cargo::workspace_root;

    #[test]
    fn a_word_builds_only_the_programs_it_means() {
        assert_eq!(calls_for(&[]), ["--workspace"]);
        assert_eq!(
            calls_for(&["netns_mesh"]),
            ["--workspace --test netns_mesh"]
        );
        assert_eq!(
            calls_for(&["netns_fastdp"]),
            ["--workspace --test netns_fastdp"]
        );
        assert_eq!(
            calls_for(&["mesh stories"]),
            ["--package mesh --test stories"]
        );
        assert_eq!(
            calls_for(&["nacl", "netns_mesh"]),
            [
                "--package nacl --lib --test promises --test vectors",
                "--workspace --test netns_mesh"
            ]
        );
    }

    #[test]
    fn a_word_that_means_no_program_is_refused_with_those_there_are() {
        let error = choose(&all(&workspace_root()), &["ipam", "support"]).unwrap_err();
        assert!(error.contains(" netns_mesh"), "{error}");
        assert!(error.ends_with("none has `support` in its name"), "{error}");
    }

    #[test]
    fn test_programs_are_read_from_the_messages_of_cargo() {
        let message = r#"{"reason":"compiler-artifact","package_id":"p","manifest_path":"/r/crates/weft/Cargo.toml","target":{"kind":["test"],"crate_types":["bin"],"name":"netns_mesh","src_path":"/r/x.rs"},"profile":{"opt_level":"1","test":true},"features":[],"filenames":[],"executable":"/t/netns_mesh-1","fresh":true}"#;
        let (target, file) = read_artifact(message).expect("a test program");
        assert_eq!(target.rung(), Rung::Kernel);
        assert_eq!(target.name(), "weft netns_mesh");
        assert_eq!(file, Path::new("/t/netns_mesh-1"));
        assert_eq!(
            read_artifact(&message.replace("\"test\":true", "\"test\":false")),
            None
        );
    }

    fn calls_for(words: &[&str]) -> Vec<String> {
        let all = all(&workspace_root());
        let wanted = choose(&all, words).unwrap();
        calls(&all, &wanted)
            .iter()
            .map(|call| call.join(" "))
            .collect()
    }
}
