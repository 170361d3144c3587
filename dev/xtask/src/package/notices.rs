//! The foreign crates in the binary: their licences, which must be shipped with it, and their list for scanners.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use lab::program::output;

use lab::Outcome;
use lab::cargo::{cargo, workspace_root};

use super::tree::{VERSION, about};
use crate::architecture::Architecture;

/// How the files begin that have them.
const NAMES: [&str; 4] = ["LICENSE", "LICENCE", "COPYING", "NOTICE"];

/// Returns `NAME vVERSION: LICENCE` for each foreign crate in the binary.
fn linked(architecture: Architecture) -> Outcome<BTreeSet<String>> {
    let mut tree = cargo(&["tree", "--package", "weft", "--edges=normal,no-proc-macro"]);
    tree.args([
        "--prefix=none",
        "--format={p}: {l}",
        "--target",
        &architecture.target(),
    ]);
    let listed = output(&mut tree)?;
    let lines = listed.lines().map(|line| line.trim_end_matches(" (*)"));
    // The crates of this workspace are listed with a path.
    let foreign = lines.filter(|line| !line.is_empty() && !line.contains(" (/"));
    Ok(foreign.map(str::to_owned).collect())
}

/// Returns the part of `Cargo.lock` that is about `weft` and the foreign crates in it, without those of tests and build scripts.
pub(crate) fn lock_file(architecture: Architecture) -> Outcome<String> {
    let linked = linked(architecture)?;
    let file = workspace_root().join("Cargo.lock");
    let crates = linked
        .iter()
        .filter_map(|line| line.split_once(": ")?.0.split_once(" v"));
    let starts = Vec::from_iter(
        crates
            .chain([("weft", VERSION)])
            .map(|(name, version)| format!("name = \"{name}\"\nversion = \"{version}\"\n")),
    );
    let whole = about(&file, fs::read_to_string(&file))?;
    let entries = whole.split("[[package]]\n");
    let entries = entries.filter(|entry| starts.iter().any(|start| entry.starts_with(start)));
    let entries = entries.filter_map(|entry| entry.split("dependencies = [").next());
    Ok(entries.fold("version = 4\n".to_owned(), |text, entry| {
        text + "\n[[package]]\n" + entry
    }))
}

/// Each crate with the name of its licence; then each text once, below the crates that have it.
pub(super) fn of_crates(architecture: Architecture) -> Outcome<String> {
    let foreign = linked(architecture)?;
    let metadata = output(&mut cargo(&[
        "metadata",
        "--format-version=1",
        "--filter-platform",
        &architecture.target(),
    ]))?;
    let manifests = metadata
        .split("\"manifest_path\":\"")
        .filter_map(|rest| rest.split('"').next());
    let directories = Vec::from_iter(manifests.filter_map(|path| Path::new(path).parent()));

    let mut texts: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for (name, _) in foreign.iter().filter_map(|line| line.split_once(": ")) {
        let directory = directories
            .iter()
            .find(|path| path.ends_with(name.replace(" v", "-")));
        let directory = directory.ok_or_else(|| format!("the sources of {name} are not found"))?;
        let files = fs::read_dir(directory).into_iter().flatten().flatten();
        let files = files.filter(|file| {
            NAMES.iter().any(|start| {
                file.file_name()
                    .to_string_lossy()
                    .to_uppercase()
                    .starts_with(start)
            })
        });
        for text in files.flat_map(|file| fs::read_to_string(file.path())) {
            texts.entry(text).or_default().insert(name);
        }
    }

    let texts = texts
        .into_iter()
        .map(|(text, crates)| format!("\n\n==== {}\n\n{text}", Vec::from_iter(crates).join(", ")));
    Ok(Vec::from_iter(foreign.iter().map(String::as_str)).join("\n") + &texts.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_file_for_scanners_has_the_linked_crates_and_no_others() {
        let architecture = Architecture::native().unwrap();
        let text = lock_file(architecture).unwrap();
        let foreign = linked(architecture).unwrap().len();
        assert_eq!(text.matches("[[package]]").count(), foreign + 1);
        assert_eq!(text.matches("checksum = ").count(), foreign);
        for (name, is_linked) in [
            ("weft", true),
            ("ring", true),
            ("proptest", false),
            ("syn", false),
        ] {
            assert_eq!(
                text.contains(&format!("name = \"{name}\"")),
                is_linked,
                "{name}"
            );
        }
    }
}
