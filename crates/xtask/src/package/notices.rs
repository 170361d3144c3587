//! The terms of the foreign crates in the binary, which have to go with it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use lab::program::output;

use lab::Outcome;
use lab::cargo::cargo;

/// How the files begin that have them.
const NAMES: [&str; 4] = ["LICENSE", "LICENCE", "COPYING", "NOTICE"];

/// Each crate with the name of its licence; then each text once, below the crates that have it.
pub(super) fn of_crates() -> Outcome<String> {
    let tree = [
        "tree",
        "--package",
        "weft",
        "--edges=normal,no-proc-macro",
        "--prefix=none",
        "--format={p}: {l}",
    ];
    let listed = output(&mut cargo(&tree))?;
    // Ours have a path.
    let foreign = listed
        .lines()
        .map(|line| line.trim_end_matches(" (*)"))
        .filter(|line| !line.contains(" (/"));
    let foreign = BTreeSet::from_iter(foreign);
    let metadata = output(&mut cargo(&[
        "metadata",
        "--format-version=1",
        "--filter-platform=host-tuple",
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
    Ok(Vec::from_iter(foreign).join("\n") + &texts.collect::<String>())
}
