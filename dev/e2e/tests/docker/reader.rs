//! What a reader knows without being told: which commands to repeat, which are meant to fail, and which numbers vary.

use std::path::{Path, PathBuf};

use lab::docker::{Engine, IMAGE};
use lab::guide::{check, check_failure, on_terminal};
use lab::host::{Answer, Host};
use lab::polling::wait_for;
use lab::program::libraries;
use lab::{Outcome, image};

use super::compose_site::remove_sockets_of_ended_tests;

/// Commands that may be repeated until gossip has arrived, or a server has started. A failed attempt changes nothing.
const REPEATED: [&str; 15] = [
    "weft client add",
    "weft explain",
    "weft publish",
    "weft flows",
    "weft status",
    "weft policy explain",
    "weft dns-lookup",
    "weft ps",
    "weft verify-encryption",
    "docker.sock ps",
    "ping -c",
    "nslookup",
    "curl ",
    "echo PING",
    "redis-cli",
];

/// A command must fail if a guide shows one of these in its output.
const ERRORS: [&str; 4] = [
    "Error response from daemon",
    "bad address",
    "timed out",
    "NXDOMAIN",
];

/// Prepares a page for `lab::guide::steps`: joins continued commands, and drops the lines that need systemd.
pub(super) fn for_lab(page: &str) -> String {
    page.replace(" \\\n", " ")
        .replace("\nenabled weft.service\n", "\n")
        .replace(
            "\ndisabled weft.service; 'weft init' or 'weft join' enables it again\n",
            "\n",
        )
}

/// Runs a guide's command on a terminal, after the lines of `prelude`, and checks its output. Returns what it has printed.
pub(super) fn run(host: &Host, prelude: &str, line: &str, expected: &str) -> Answer {
    // Other tests end while this one runs, and the command may create a volume.
    remove_sockets_of_ended_tests();

    let script = on_terminal(&format!("{prelude}\n{line}"));
    let expected = generalize(line, expected);
    let must_fail = ERRORS.iter().any(|error| expected.contains(error));

    let attempt = || {
        let answer = host.shell(&script);
        let check = if must_fail { check_failure } else { check };
        check(line, &expected, &answer).map(|()| answer)
    };

    // A connection that must fail gets one attempt. Only a name may take a moment to disappear.
    let is_repeatable = REPEATED.iter().any(|words| line.contains(words));
    let is_repeated = is_repeatable && (!must_fail || line.contains("nslookup"));
    if is_repeated {
        wait_for(line, attempt)
    } else {
        attempt().unwrap_or_else(|error| panic!("{error}"))
    }
}

/// Replaces what depends on the machine or the moment, and is of no kind that `lab::guide` knows, by its wildcard.
fn generalize(command: &str, expected: &str) -> String {
    let has_tables = ["weft status", "weft flows", "weft client list"]
        .iter()
        .any(|start| command.starts_with(start));
    let generalize_line = |line: &str| {
        if command.contains("address show") {
            // It begins with the index of the interface.
            line.trim_start_matches(char::is_numeric).to_owned()
        } else if let Some((flow, _counts)) = line.split_once(r#""connections":"#) {
            // A flow in JSON, which ends with its counts.
            flow.to_owned()
        } else if has_tables && line.trim().contains("  ") {
            Vec::from_iter(line.split(' ').map(generalize_cell)).join(" ")
        } else {
            // `weft compose` names the program that it has found.
            line.replace("    docker compose ", "docker…compose ")
        }
    };
    Vec::from_iter(expected.split('…').map(generalize_line)).join("…")
}

/// Counts, shares and versions vary, a measurement may be missing yet, and the tunnel depends on the processor.
fn generalize_cell(word: &str) -> &str {
    let is_number = word.chars().all(|letter| "0123456789.%-".contains(letter));
    let varies = !word.is_empty() && (is_number || word == "sleeve,");
    if varies { "…" } else { word }
}

/// Replaces the programs and the directory `/srv` of the guides with those of a lab's host.
pub(super) fn translate(host: &Host, text: &str) -> String {
    // Traefik can keep a request waiting on a connection to a container that is gone.
    let timeout = if text.contains("Host: ") { 5 } else { 60 };
    text.replace("/srv/", &format!("{}/", host.directory().display()))
        .replace("curl ", &format!("curl --noproxy '*' -m {timeout} "))
        .replace("busybox tar", "busybox busybox tar")
}

/// Makes the image `redis` of this machine's programs. Like the public one, it keeps its data in `/data`, and accepts any client.
pub(super) fn import_redis(engines: &[Engine], directory: &Path) {
    let programs = ["redis-server", "redis-cli"];
    let archive = image::with_programs(&directory.join("redis-image"), &programs);
    let start = r#"CMD ["redis-server", "--protected-mode", "no"]"#;
    import(engines, "redis", archive, ["WORKDIR /data", start]);
}

/// Makes the image `nginx` of this machine's program.
pub(super) fn import_nginx(engines: &[Engine], directory: &Path) {
    let archive = image::nginx(&directory.join("nginx-image"));
    import(engines, "nginx", archive, image::NGINX_SETTINGS);
}

fn import(engines: &[Engine], name: &str, archive: Outcome<PathBuf>, [one, two]: [&str; 2]) {
    let archive = archive.expect("it is packed").display().to_string();
    for engine in engines {
        engine.docker(&["import", "-c", one, "-c", two, &archive, name]);
    }
}

/// Returns the arguments of `docker run` for a program that needs only the system's loader, and is too large to import as an image.
pub(super) fn run_from_mounts(program: &Path) -> String {
    let of_shell = libraries(Path::new("/bin/sh"));
    let mut paths = of_shell.iter().map(|path| path.display().to_string());
    let loader = paths
        .find(|path| path.contains("/ld-"))
        .expect("the shell has a loader");
    format!(
        "-v {loader}:{loader}:ro -v {}:/program:ro {IMAGE} /program",
        program.display()
    )
}
