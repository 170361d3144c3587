//! Runs Compose and the Docker CLI. Only Compose knows how a project's files, variables and includes add up.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, anyhow, ensure};
use docker::compose::placement::VARIABLE;
use docker::compose::plan::Project;

use super::edits::Found;
use super::files::{Files, Source};
use crate::cli::args::compose::ComposeArgs;

/// The oldest release of Compose that is known to let an included file override a project's settings.
const VERSION_MIN: [u32; 2] = [2, 26];
/// The ways to call Compose, in the order in which they are tried.
const COMMANDS: [&[&str]; 2] = [&["docker", "compose"], &["docker-compose"]];

/// The Compose of this host.
pub(super) struct Compose {
    /// The words that call it, with the user's flags other than `-f`.
    words: Vec<String>,
}

impl Compose {
    pub(super) fn find(args: &ComposeArgs) -> anyhow::Result<Self> {
        let found = COMMANDS.into_iter().find_map(|command| {
            let version = run(&[command, &["version", "--short"]].concat()).ok()?;
            Some((command, version))
        });
        let (command, version) = found.context(
            "neither 'docker compose' nor 'docker-compose' works: install Docker Compose",
        )?;

        // A development build has no number.
        let version = version.trim().trim_start_matches('v');
        let parts = version.split(|c: char| !c.is_ascii_digit());
        let numbers = Vec::from_iter(parts.map_while(|part| part.parse::<u32>().ok()));
        ensure!(
            numbers.is_empty() || numbers[..] >= VERSION_MIN[..],
            "Compose {version} is too old: install 2.26 or later"
        );

        let mut words = Vec::from_iter(command.iter().map(ToString::to_string));
        if let Some(name) = &args.project_name {
            words.extend(["-p".to_owned(), name.clone()]);
        }
        for path in &args.env_file {
            words.extend(["--env-file".to_owned(), path.display().to_string()]);
        }
        Ok(Self { words })
    }

    /// Describes the project without Weft's document, and with the services of all profiles. `found` has the files' contents.
    pub(super) fn describe_own_project(
        &self,
        files: &Files,
        found: &[Found],
    ) -> anyhow::Result<String> {
        let mut words = self.words.clone();
        let mut input = "";
        for (path, found) in files.all.iter().zip(found) {
            let parsed = found.parse()?;
            // The document in an override file may be that of release 0.5.0, which includes no other file.
            match parsed.own_settings() {
                None if *path == files.override_path => {}
                Some(own) if *path == files.override_path && parsed.has_document() => {
                    words.extend(file_flag(Path::new("-")));
                    input = own;
                }
                Some(_) | None => words.extend(file_flag(path)),
            }
        }
        describe(words, (Path::new("/dev/null"), true), input)
    }

    /// Describes the project as the commands of [`Self::command_line`] see it on the host with this file.
    pub(super) fn describe_project(
        &self,
        files: &Files,
        host_file: &Path,
        has_all_profiles: bool,
    ) -> anyhow::Result<String> {
        describe(self.words_for(files), (host_file, has_all_profiles), "")
    }

    pub(super) fn parse(description: &str) -> anyhow::Result<Project> {
        Project::parse(description.as_bytes())
            .context("cannot understand the output of 'docker compose config'")
    }

    /// Returns how the user calls Compose for this project, quoted for a shell.
    pub(super) fn command_line(&self, files: &Files) -> String {
        shell_words(self.words_for(files))
    }

    fn words_for(&self, files: &Files) -> Vec<String> {
        let mut words = self.words.clone();
        let is_named = match files.source {
            Source::Search => false,
            Source::Flags => true,
            Source::Variable { has_override } => !has_override && files.override_path.exists(),
        };
        if is_named {
            let existing = files.all.iter().filter(|path| path.exists());
            words.extend(existing.flat_map(|path| file_flag(path)));
        }
        words
    }
}

fn file_flag(path: &Path) -> [String; 2] {
    ["-f".to_owned(), path.display().to_string()]
}

fn describe(
    mut words: Vec<String>,
    (host_file, has_all_profiles): (&Path, bool),
    input: &str,
) -> anyhow::Result<String> {
    if has_all_profiles {
        words.extend(["--profile", "*"].map(str::to_owned));
    }
    let mut command = Command::new(&words[0]);
    command
        .args(&words[1..])
        .args(["config", "--format", "json"]);
    output(command.env(VARIABLE, host_file), input).context("Compose cannot read the project")
}

/// Joins words so that a shell reads them as they are.
pub(super) fn shell_words(words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let quote = |word: &str| shlex::try_quote(word).unwrap_or_default().into_owned();
    Vec::from_iter(words.into_iter().map(|word| quote(word.as_ref()))).join(" ")
}

/// Runs a program, and returns its output. If it fails, the error is what it has said.
pub(super) fn run(words: &[&str]) -> anyhow::Result<String> {
    let (program, arguments) = words.split_first().context("no program is named")?;
    output(Command::new(program).args(arguments), "")
}

fn output(command: &mut Command, input: &str) -> anyhow::Result<String> {
    let program = command.get_program().display().to_string();
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("running {program}"))?;

    let stdin = child.stdin.take();
    let output = std::thread::scope(|scope| {
        // A program that fails before it has read its input says why.
        scope.spawn(move || stdin.map(|mut stdin| stdin.write_all(input.as_bytes())));
        child.wait_with_output()
    });
    let output = output.with_context(|| format!("running {program}"))?;

    if !output.status.success() {
        return Err(anyhow!(
            "{}",
            String::from_utf8_lossy(&output.stderr).trim()
        ));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
