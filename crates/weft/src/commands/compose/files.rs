//! Finds a project's files as Compose does.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use docker::compose::placement::directory_for;
use docker::compose::{FILE_NAMES, OVERRIDE_NAMES, OWN_NAME};
use platform::text::decode_lossy;

use crate::cli::args::compose::ComposeArgs;

/// The size limit of a project's file and of a file with variables.
pub(super) const FILE_BYTES_MAX: usize = 4 << 20;

/// How Compose learns of a project's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// It finds them by their usual names.
    Search,
    /// `-f` names them.
    Flags,
    /// `COMPOSE_FILE` names them, with or without the override file.
    Variable { has_override: bool },
}

/// The files of a project.
pub(super) struct Files {
    /// In the order in which Compose must merge them. The override file is among them, and may not exist yet.
    pub(super) all: Vec<PathBuf>,
    /// The file for Weft's document if that is for one host.
    pub(super) override_path: PathBuf,
    pub(super) source: Source,
}

impl Files {
    pub(super) fn find(args: &ComposeArgs) -> anyhow::Result<Self> {
        if !args.file.is_empty() {
            return Self::named(args.file.clone());
        }
        let Some(list) = variable("COMPOSE_FILE", args) else {
            return Self::search();
        };

        ensure!(
            !list.contains('$'),
            "COMPOSE_FILE refers to other variables: name the project's files with -f"
        );
        let separator = variable("COMPOSE_PATH_SEPARATOR", args).unwrap_or_else(|| ":".to_owned());
        let named = Vec::from_iter(list.split(&separator).map(PathBuf::from));
        let files = Self::named(named.clone())?;
        Ok(Self {
            source: Source::Variable {
                has_override: named == files.all,
            },
            ..files
        })
    }

    /// Looks in the current directory and in those above it.
    fn search() -> anyhow::Result<Self> {
        let current = std::env::current_dir().context("finding the current directory")?;
        let existing = |directory: &Path, names: [&str; 4]| {
            names
                .into_iter()
                .map(|name| directory.join(name))
                .find(|path| path.exists())
        };
        let main = current
            .ancestors()
            .find_map(|directory| existing(directory, FILE_NAMES));
        let main = main.context("there is no Compose file here: go to the project's directory, or name its files with -f")?;

        let is_older_name = main
            .file_stem()
            .is_some_and(|stem| stem == "docker-compose");
        let new = main.with_file_name(OVERRIDE_NAMES[if is_older_name { 2 } else { 1 }]);
        let override_path = existing(&main.with_file_name(""), OVERRIDE_NAMES).unwrap_or(new);
        Ok(Self {
            all: vec![main, override_path.clone()],
            override_path,
            source: Source::Search,
        })
    }

    /// Takes the files that the user has named, of which there is at least one.
    fn named(mut all: Vec<PathBuf>) -> anyhow::Result<Self> {
        let has_name = |path: &Path, names: &[&str]| {
            path.file_name()
                .is_some_and(|name| names.iter().any(|known| name == *known))
        };
        let mut others = all.iter().filter(|path| !has_name(path, &[OWN_NAME]));
        if let Some(missing) = others.find(|path| !path.is_file()) {
            return Err(anyhow!("there is no file {}", missing.display()));
        }

        let own = all.iter().find(|path| has_name(path, &[OWN_NAME]));
        let usual = all
            .iter()
            .skip(1)
            .rfind(|path| has_name(path, &OVERRIDE_NAMES));
        let override_path = match own.or(usual) {
            Some(path) => path.clone(),
            None => all[0].with_file_name(OWN_NAME),
        };
        if !all.contains(&override_path) {
            all.push(override_path.clone());
        }
        Ok(Self {
            all,
            override_path,
            source: Source::Flags,
        })
    }

    /// Returns whether one of the files is surely on all hosts. An override file that nobody has named may be a developer's own.
    pub(super) fn is_deployed(&self, path: &Path) -> bool {
        path != self.override_path || self.source != Source::Search && !path.ends_with(OWN_NAME)
    }

    /// Returns the directory of the placement, relative to the project's.
    pub(super) fn relative_placement_directory(&self) -> String {
        directory_for(self.all.iter().map(PathBuf::as_path))
    }

    pub(super) fn placement_directory(&self) -> PathBuf {
        self.all[0].with_file_name(self.relative_placement_directory())
    }

    /// Returns what the user must do if Compose does not read the override file by itself.
    pub(super) fn warning(&self) -> Option<String> {
        let path = Some(&self.override_path)
            .filter(|path| path.ends_with(OWN_NAME) && path.exists())?
            .display();
        match self.source {
            Source::Search | Source::Variable { has_override: true } => None,
            Source::Variable {
                has_override: false,
            } => Some(format!(
                "add {path} to the end of COMPOSE_FILE, or Compose will not read it"
            )),
            Source::Flags => Some(format!(
                "every Compose command for this project needs -f {path} after its other files"
            )),
        }
    }
}

/// Returns one of Compose's own variables, from the environment or from the project's files with variables.
fn variable(name: &str, args: &ComposeArgs) -> Option<String> {
    let usual = [PathBuf::from(".env")];
    let paths = if args.env_file.is_empty() {
        &usual[..]
    } else {
        &args.env_file
    };
    let in_file = |path: &PathBuf| {
        let bytes = linux::system::file::read(path, FILE_BYTES_MAX).ok()?;
        assigned(&decode_lossy(&bytes), name)
    };

    let value = std::env::var(name)
        .ok()
        .or_else(|| paths.iter().rev().find_map(in_file));
    value.filter(|value| !value.is_empty())
}

/// Returns the last value that a file with variables gives to one of them.
fn assigned(text: &str, name: &str) -> Option<String> {
    text.lines().rev().find_map(|line| {
        let (left, value) = line.trim().trim_start_matches("export ").split_once('=')?;
        let value = value.split(" #").next()?.trim();
        (left.trim() == name).then(|| value.trim_matches(['"', '\'']).to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_assignment_of_a_variable_counts() {
        let text = "COMPOSE_FILE=old\n export COMPOSE_FILE = \"a.yml:b.yml\" # both\r\n#COMPOSE_FILE=c\nMY_COMPOSE_FILE=d\n";
        assert_eq!(
            assigned(text, "COMPOSE_FILE").as_deref(),
            Some("a.yml:b.yml")
        );
        assert_eq!(assigned(text, "COMPOSE"), None);
    }
}
