//! The rules of `ARCHITECTURE.md` that no standard tool checks. Clippy and cargo-deny check the others.
//!
//! Each rule is a plain function from text to findings; a finding names file, line and rule. The rules run by
//! `cargo xtask tidy`, as part of `cargo xtask check`, and as a test of this crate.

mod claims;
mod finding;
mod import_cycles;
pub(crate) mod links;
mod manifest;
mod paths;
mod source;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use lab::cargo::workspace_root;

use finding::{Finding, crate_of};
use source::{CrateFile, Source, contains_word};

/// Crates that do no I/O, read no clock and draw no randomness. Those that do not exist yet are skipped.
const PURE: [&str; 15] = [
    "wire",
    "nacl",
    "mesh",
    "overlay",
    "ipam",
    "names",
    "policy",
    "node",
    "host",
    "report",
    "docker",
    "plugins",
    "flows",
    "invitation",
    "wireguard",
];

/// Modules that are pure, although the rest of their crate does I/O.
const PURE_MODULES: [&str; 1] = ["crates/kubernetes/src/model.rs"];

/// The crates with I/O that the neighbours of a pure module link, and that it must not use.
const IMPURE_CRATES: [&str; 8] = [
    "axum",
    "daemon",
    "hyper",
    "linux",
    "platform",
    "socket2",
    "tokio",
    "tokio_rustls",
];

/// The crates that may use all that `daemon` makes public. Any other is a runtime, and sees only `daemon::runtime`.
const ABOVE_RUNTIMES: [&str; 3] = ["daemon", "weft", "fuzzing"];

/// Pure crates and whose types they are about, although that crate also does I/O.
const ABOUT_TYPES_OF: [(&str, &str); 3] = [("flows", "api"), ("report", "api"), ("plugins", "api")];

/// Everything foreign a pure crate may link.
const PURE_MAY_USE: [&str; 28] = [
    "base64",
    "blake2",
    "curve25519-dalek",
    "domain",
    "dryoc",
    "form_urlencoded",
    "hex",
    "hmac",
    "httparse",
    "ipnet",
    "jiff",
    "parking_lot",
    "percent-encoding",
    "rand",
    "regex-lite",
    "ring",
    "serde",
    "serde_json",
    "sha2",
    "shlex",
    "strsim",
    "subtle",
    "thiserror",
    "tracing",
    "unicode-width",
    "x25519-dalek",
    "zerocopy",
    "zeroize",
];

/// Words that reach outside, and what they reach.
const IMPURE_WORDS: [(&str, &str); 23] = [
    ("api::client", "a socket"),
    ("api::http", "a socket"),
    ("Instant::now", "the clock"),
    ("SystemTime", "the clock"),
    ("Timestamp::now", "the clock"),
    ("ZonedDateTime::now", "the clock"),
    ("elapsed()", "the clock"),
    ("TcpStream", "a socket"),
    ("TcpListener", "a socket"),
    ("UdpSocket", "a socket"),
    ("ToSocketAddrs", "name resolution"),
    ("UnixStream", "a socket"),
    ("std::fs", "the file system"),
    ("std::env", "the environment"),
    ("std::process", "processes"),
    ("std::thread", "threads"),
    ("std::os", "the operating system"),
    ("println", "the terminal"),
    ("eprintln", "the terminal"),
    ("rand::rng", "global randomness"),
    ("SysRng", "global randomness"),
    ("OsRng", "global randomness"),
    ("ThreadRng", "global randomness"),
];

const FILE_LINES_MAX: usize = 800;

/// Words that say nothing about what a file or a type is for.
const EMPTY_NAMES: [&str; 5] = ["manager", "helper", "util", "common", "misc"];

/// Directories that exist only on somebody's machine.
const PRIVATE_PATHS: [&str; 2] = [concat!("/wo", "rk/"), concat!("/ho", "me/")];
/// The path of the `weave` command in the image, which is the same everywhere.
const WEAVE_IN_IMAGE: &str = "/home/weave/weave";

/// Where a Rust file stands in the workspace.
struct Place<'a> {
    /// Path from the root of the repository.
    path: &'a Path,
    /// Directory name of its crate.
    krate: &'a str,
    /// Whether all of it is test code.
    is_test: bool,
}

/// Checks the whole workspace and prints what is wrong.
pub(crate) fn run() -> ExitCode {
    let findings = check(&workspace_root());
    for finding in &findings {
        println!("{finding}");
    }
    if findings.is_empty() {
        println!("tidy");
        return ExitCode::SUCCESS;
    }
    println!("{} rules broken", findings.len());
    ExitCode::FAILURE
}

fn check(root: &Path) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut sources = Vec::new();
    let read = |path: &Path| {
        let path = root.join(path);
        path.exists()
            .then(|| fs::read_to_string(path).unwrap_or_default())
    };
    for full_path in files_below(root) {
        let Ok(text) = fs::read_to_string(&full_path) else {
            continue;
        };
        let path = full_path.strip_prefix(root).expect("found below the root");
        findings.extend(check_text(path, &text));
        findings.extend(links::check(path, &text, &read));
        let krate = crate_of(path);
        if path.ends_with("Cargo.toml") {
            findings.extend(check_manifest(path, krate, &text));
        }
        if path.extension().is_some_and(|extension| extension == "rs") {
            match Source::new(&text) {
                Ok(source) => sources.push((path.to_owned(), source)),
                Err(error) => {
                    let line = error.span().start().line;
                    findings.push(Finding::new(path, line, "this is not Rust".to_owned()));
                }
            }
        }
    }

    let test_modules = test_modules(&sources);
    let mut crate_files = Vec::new();
    for (path, source) in &sources {
        let krate = crate_of(path);
        let is_test = is_test_file(path) || is_below(path, &test_modules);
        let place = Place {
            path,
            krate,
            is_test,
        };
        findings.extend(check_rust(&place, source));
        if !is_test && !krate.is_empty() {
            crate_files.push(CrateFile {
                path,
                krate,
                source,
            });
        }
    }

    findings.extend(import_cycles::check(&crate_files));
    findings.extend(claims::check(root));
    findings.sort_by(|a, b| (&a.path, a.line).cmp(&(&b.path, b.line)));
    findings
}

/// Whether a file is one of some modules or of their children.
fn is_below(path: &Path, modules: &[PathBuf]) -> bool {
    let is_part = |module: &PathBuf| path == module || path.starts_with(module.with_extension(""));
    modules.iter().any(is_part)
}

/// All files of the repository, without build results and history, in a fixed order.
fn files_below(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending = vec![directory.to_owned()];
    while let Some(directory) = pending.pop() {
        let Ok(entries) = fs::read_dir(&directory) else {
            continue;
        };
        for entry in entries.flatten() {
            let path = entry.path();
            let name = entry.file_name();
            if name == "target" || name == ".git" || name == "testdata" || name == "corpus" {
                continue;
            }
            match entry.file_type() {
                Ok(kind) if kind.is_dir() => pending.push(path),
                Ok(kind) if kind.is_file() => found.push(path),
                _ => {}
            }
        }
    }
    found.sort();
    found
}

/// Files of modules that their parent declares under `#[cfg(test)]`.
fn test_modules(sources: &[(PathBuf, Source)]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for (file, source) in sources {
        let is_root = ["lib.rs", "main.rs", "mod.rs"]
            .iter()
            .any(|name| file.ends_with(name));
        let directory = if is_root {
            file.with_file_name("")
        } else {
            file.with_extension("")
        };
        for module in source.test_modules() {
            found.push(directory.join(module).with_extension("rs"));
        }
    }
    found
}

/// Integration tests and benches, and tests in files called so.
fn is_test_file(path: &Path) -> bool {
    let stem = path
        .file_stem()
        .and_then(|stem| stem.to_str())
        .unwrap_or_default();
    let below = |name: &str| path.iter().any(|part| part == name);
    stem == "tests" || stem.ends_with("_tests") || below("tests") || below("benches")
}

fn check_text(path: &Path, text: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let line = line.replace(WEAVE_IN_IMAGE, "");
        for private in PRIVATE_PATHS {
            if line.contains(private) {
                let rule = format!("{private} is a directory of one machine");
                findings.push(Finding::new(path, index + 1, rule));
            }
        }
    }
    findings
}

fn check_manifest(path: &Path, krate: &str, text: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut add = |line: usize, rule: String| {
        findings.push(Finding::new(path, line, rule));
    };
    for dependency in manifest::dependencies(text, "workspace.dependencies") {
        if !dependency.text.contains("path = ") && !dependency.text.contains(" # ") {
            add(
                dependency.line,
                format!("{} has no reason (`# …` on its line)", dependency.name),
            );
        }
    }
    for dependency in manifest::dependencies(text, "dependencies") {
        let name = dependency.name.as_str();
        let is_pure = PURE.contains(&name) || PURE_MAY_USE.contains(&name);
        if PURE.contains(&krate) && !is_pure && !ABOUT_TYPES_OF.contains(&(krate, name)) {
            add(
                dependency.line,
                format!("the pure crate {krate} may not depend on {name}"),
            );
        }
        if !krate.is_empty() && krate != "fuzz" && !dependency.text.contains("workspace = true") {
            add(
                dependency.line,
                format!("{name} is not taken from the workspace"),
            );
        }
    }
    findings
}

fn check_rust(place: &Place<'_>, source: &Source) -> Vec<Finding> {
    let mut rules: Vec<(usize, String)> = Vec::new();
    rules.extend(check_shape(place, source));
    rules.extend(check_names(place, source));
    let is_pure_module = is_below(place.path, &PURE_MODULES.map(PathBuf::from));
    if PURE.contains(&place.krate) || is_pure_module {
        rules.extend(check_purity(place, source));
    }
    if is_pure_module {
        rules.extend(check_impure_crates(source));
    }
    if place.path.starts_with("crates") && !ABOVE_RUNTIMES.contains(&place.krate) {
        rules.extend(check_runtime(source));
    }
    let path = place.path;
    rules
        .into_iter()
        .map(|(line, rule)| Finding::new(path, line, rule))
        .collect()
}

/// Module documentation and file length.
fn check_shape(place: &Place<'_>, source: &Source) -> Vec<(usize, String)> {
    let mut rules = Vec::new();
    let first = source
        .raw
        .lines()
        .map(str::trim)
        .find(|line| !line.is_empty() && !line.starts_with("#!["));
    let is_generated = place.path.iter().any(|part| part == "fuzz");
    if !is_generated && !first.is_some_and(|line| line.starts_with("//!")) {
        rules.push((1, "the module does not open with `//!`".to_owned()));
    }

    // Comments and blank lines do not count, so that nobody removes them to meet the limit.
    let code_lines = source.code.lines().filter(|line| !line.trim().is_empty());
    let lines = code_lines.count();
    if lines > FILE_LINES_MAX {
        rules.push((
            lines,
            format!("the file has {lines} lines of code, at most {FILE_LINES_MAX}"),
        ));
    }
    rules
}

/// File and type names that say what a thing is.
fn check_names(place: &Place<'_>, source: &Source) -> Vec<(usize, String)> {
    let mut rules = Vec::new();
    let stem = place
        .path
        .file_stem()
        .and_then(|stem| stem.to_str())
        .unwrap_or_default();
    for word in EMPTY_NAMES {
        if stem
            .split('_')
            .any(|part| part == word || part == format!("{word}s"))
        {
            rules.push((1, format!("the file name says only `{word}`")));
        }
        let camel = format!("{}{}", word[..1].to_uppercase(), &word[1..]);
        for (index, line) in source.code.lines().enumerate() {
            let mut words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
            let declared = words
                .by_ref()
                .find(|word| ["struct", "enum", "trait"].contains(word))
                .and_then(|_| words.next());
            if declared.is_some_and(|name| name.contains(&camel)) {
                rules.push((index + 1, format!("the type name says only `{word}`")));
            }
        }
    }
    rules
}

fn check_purity(place: &Place<'_>, source: &Source) -> Vec<(usize, String)> {
    let mut rules = Vec::new();
    let root = Path::new("crates").join(place.krate).join("src/lib.rs");
    if place.path == root && !source.code.contains("#![forbid(unsafe_code)]") {
        rules.push((1, "the pure crate lacks #![forbid(unsafe_code)]".to_owned()));
    }
    if place.is_test {
        return rules;
    }
    for (index, line) in source.code.lines().enumerate() {
        for (word, what) in IMPURE_WORDS {
            if contains_word(line, word) && !source.is_test(index + 1) {
                rules.push((index + 1, format!("{word} in a pure crate reaches {what}")));
            }
        }
    }
    rules
}

/// Returns what follows `krate::` in each path of this line that begins with it.
fn paths_into<'a>(krate: &str, line: &'a str) -> Vec<&'a str> {
    let root = format!("{krate}::");
    let is_inside_path =
        |at: usize| line[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == ':');
    let starts = line
        .match_indices(&root)
        .filter(|(at, _)| !is_inside_path(*at));
    starts.map(|(at, _)| &line[at + root.len()..]).collect()
}

fn check_impure_crates(source: &Source) -> Vec<(usize, String)> {
    let mut rules = Vec::new();
    for (index, line) in source.code.lines().enumerate() {
        for krate in IMPURE_CRATES {
            if !paths_into(krate, line).is_empty() {
                rules.push((index + 1, format!("a pure module may not use {krate}")));
            }
        }
    }
    rules
}

fn check_runtime(source: &Source) -> Vec<(usize, String)> {
    let mut rules = Vec::new();
    for (index, line) in source.code.lines().enumerate() {
        if paths_into("daemon", line)
            .iter()
            .any(|path| !path.starts_with("runtime"))
        {
            rules.push((
                index + 1,
                "a runtime may use only `daemon::runtime`".to_owned(),
            ));
        }
    }
    rules
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_workspace_is_tidy() {
        let findings = check(&workspace_root());
        let text: Vec<String> = findings.iter().map(Finding::to_string).collect();
        assert!(findings.is_empty(), "\n{}", text.join("\n"));
    }

    #[test]
    fn a_pure_crate_may_not_use_sockets_or_the_clock() {
        let text = "//! x\nuse std::net::UdpSocket;\nfn f() { let t = Instant::now(); }\n";
        assert_eq!(
            rust("crates/mesh/src/a.rs", text),
            ["2: a socket", "3: the clock"]
        );
        assert!(rust("crates/daemon/src/a.rs", text).is_empty());
        let tests = "//! x\n#[cfg(test)]\nmod tests {\n    fn f() { Instant::now(); }\n}\n";
        assert!(rust("crates/mesh/src/a.rs", tests).is_empty());
    }

    #[test]
    fn a_pure_module_may_not_reach_outside() {
        let text = "//! x\nuse tokio::time::sleep;\nuse std::fs;\n";
        assert_eq!(rust("crates/kubernetes/src/model/a.rs", text).len(), 2);
        assert!(rust("crates/kubernetes/src/runtime/a.rs", text).is_empty());
    }

    #[test]
    fn a_runtime_sees_only_the_interface_of_the_daemon() {
        let inside = "//! x\nuse daemon::runtime::Daemon;\n";
        assert!(rust("crates/docker_runtime/src/a.rs", inside).is_empty());

        let outside = "//! x\nuse daemon::state::reset;\nuse daemon::{base, runtime};\n";
        assert_eq!(rust("crates/docker_runtime/src/a.rs", outside).len(), 2);
        assert!(rust("crates/weft/src/a.rs", outside).is_empty());
    }

    #[test]
    fn a_pure_crate_forbids_unsafe_at_its_root() {
        assert_eq!(rust("crates/wire/src/lib.rs", "//! x\n").len(), 1);
        assert!(rust("crates/wire/src/lib.rs", "//! x\n#![forbid(unsafe_code)]\n").is_empty());
    }

    #[test]
    fn crates_depend_only_on_lower_layers() {
        let found = |krate: &str, line: &str| {
            let path = format!("crates/{krate}/Cargo.toml");
            check_manifest(
                Path::new(&path),
                krate,
                &format!("[dependencies]\n{line}\n"),
            )
            .len()
        };
        assert_eq!(found("overlay", "tokio.workspace = true"), 1);
        assert_eq!(found("overlay", "wire.workspace = true"), 0);
        assert_eq!(found("overlay", "api.workspace = true"), 1);
        assert_eq!(found("report", "api.workspace = true"), 0);
        assert_eq!(found("node", "mesh.workspace = true"), 0);
        assert_eq!(found("daemon", "tokio = \"1\""), 1);
    }

    #[test]
    fn a_dependency_needs_a_reason() {
        let text = "[workspace.dependencies]\nwire = { path = \"x\" }\nlibc = \"1\"\nrand = \"1\" # seeds\n";
        let found = check_manifest(Path::new("Cargo.toml"), "", text);
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].line, 3);
    }

    #[test]
    fn sizes_and_module_documentation_are_checked() {
        assert_eq!(rust("dev/sim/src/a.rs", "fn f() {}\n").len(), 1);
        let commented = format!("//! x\n{}", "// y\n\nfn f() {}\n".repeat(FILE_LINES_MAX));
        assert!(rust("dev/sim/src/a.rs", &commented).is_empty());
        let huge = commented + "fn g() {}\n";
        assert_eq!(rust("dev/sim/src/a.rs", &huge).len(), 1);
    }

    #[test]
    fn vague_names_such_as_util_and_manager_are_found() {
        assert_eq!(rust("dev/sim/src/util.rs", "//! x\n").len(), 1);
        assert_eq!(
            rust("dev/sim/src/a.rs", "//! x\nstruct LinkManager;\n").len(),
            1
        );
    }

    #[test]
    fn paths_of_one_machine_are_found() {
        let text = format!("see {}x", PRIVATE_PATHS[0]);
        assert_eq!(check_text(Path::new("README.md"), &text).len(), 1);
    }

    /// Findings for a Rust file as `line: what`, with the rule cut to its last words.
    fn rust(path: &str, text: &str) -> Vec<String> {
        let path = Path::new(path);
        let place = Place {
            path,
            krate: crate_of(path),
            is_test: is_test_file(path),
        };
        check_rust(&place, &Source::new(text).unwrap())
            .iter()
            .map(|f| {
                format!(
                    "{}: {}",
                    f.line,
                    f.rule.rsplit("reaches ").next().unwrap_or("")
                )
            })
            .collect()
    }
}
