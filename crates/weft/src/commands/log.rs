//! `log`: prints the daemon's log, or the lines about one peer.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Seek};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use api::v1::Status;
use daemon::lifecycle::supervise::LOG_NAME;
use serde_json::json;

use crate::base::error::{Failure, Outcome};
use crate::base::hints;
use crate::base::output::print;
use crate::base::variables::{self, HTTP_ADDR, run_dir};
use crate::cli::args::LogArgs;
use crate::client::diagnose;
use crate::client::{Client, has_socket};

/// The polling interval of `--follow`.
const FOLLOW_PAUSE: Duration = Duration::from_millis(200);

/// Prints the log. It is read from its file, so this also works if the daemon has died or hangs.
pub(crate) fn log(client: &Client, args: &LogArgs) -> Outcome {
    let default_path = run_dir().join(LOG_NAME);
    let wants_status = has_socket() && (args.peer.is_some() || !default_path.exists());
    let status = wants_status.then(|| client.get_json::<Status>("/v1/status").ok());
    let status = status.flatten();

    // Anybody may listen on a TCP address and name any file, so only the daemon on our socket is trusted with the path.
    let trusted = status
        .as_ref()
        .filter(|_| variables::read(HTTP_ADDR).is_none());
    let path = trusted.and_then(|status| status.log_path.as_ref());
    let path = path.map_or(default_path, PathBuf::from);

    let words = args
        .peer
        .as_ref()
        .map(|peer| words_for(peer, status.as_ref()));
    let has_shown = Cell::new(false);
    let show = |line: &str| {
        let is_about = |words: &Vec<String>| words.iter().any(|word| mentions(line, word));
        if !words.as_ref().is_none_or(is_about) {
            return Ok(());
        }
        has_shown.set(true);
        if client.json {
            print(&format!("{}\n", to_json(line)))
        } else {
            print(line)
        }
    };

    let mut log =
        Log::open(&path).map_err(|error| no_log(client, &path, &error, status.is_some()))?;
    if let Ok(mut older) = Log::open(&path.with_extension("log.1")) {
        older.read(show)?;
    }
    log.read(show)?;
    if let Some(peer) = &args.peer
        && !has_shown.get()
    {
        eprintln!("{}: no log line mentions {peer} yet", client.program);
    }

    if !args.follow {
        return Ok(());
    }
    loop {
        std::thread::sleep(FOLLOW_PAUSE);
        log.read(show)?;
        if log.is_rotated(&path) {
            log = Log::open(&path).unwrap_or(log);
        }
    }
}

/// Returns the error for a log file that cannot be opened.
fn no_log(client: &Client, path: &Path, error: &io::Error, is_running: bool) -> Failure {
    let program = client.program;
    let path = path.display();
    let (cause, hint) = if error.kind() == ErrorKind::PermissionDenied {
        (format!("{path}: permission denied"), hints::RUN_AS_ROOT)
    } else if is_running {
        let hint = "see the terminal that started it, or 'journalctl'";
        ("the daemon logs to standard error".to_owned(), hint)
    } else if let Some(message) = diagnose::elsewhere(program) {
        return Failure::exit(1, message);
    } else {
        (
            format!("{path}: {error}"),
            "the log is created when the daemon is launched",
        )
    };
    Failure::exit(1, format!("{program}: {cause}\n{}", hints::line(hint)))
}

/// A file that grows by lines.
struct Log {
    file: BufReader<File>,
    /// The beginning of a line whose end is not written yet.
    line: Vec<u8>,
}

impl Log {
    fn open(path: &Path) -> io::Result<Self> {
        let file = BufReader::new(File::open(path)?);
        let line = Vec::new();
        Ok(Self { file, line })
    }

    /// Shows the complete lines that were added since the last call.
    fn read(&mut self, show: impl Fn(&str) -> Outcome) -> Outcome {
        loop {
            let read = self.file.read_until(b'\n', &mut self.line);
            read.context("reading the log")?;
            if !self.line.ends_with(b"\n") {
                return Ok(());
            }
            show(&String::from_utf8_lossy(&std::mem::take(&mut self.line)))?;
        }
    }

    /// Returns whether the log was rotated. A launch renames a long log, and a supervisor truncates it.
    fn is_rotated(&mut self, path: &Path) -> bool {
        let position = self.file.stream_position();
        let opened = self.file.get_ref().metadata();
        match (position, opened, path.metadata()) {
            (Ok(position), Ok(opened), Ok(current)) => {
                current.ino() != opened.ino() || current.len() < position
            }
            _ => false,
        }
    }
}

/// Returns the words by which the log may refer to the peer that the user has `called`: its name, nickname and addresses.
fn words_for(called: &str, status: Option<&Status>) -> Vec<String> {
    // The aliases of a peer are its name, its nickname and perhaps an address, in that order.
    const NICKNAME: usize = 1;

    let mut words = vec![called.to_owned()];
    let peers = status.iter().flat_map(|status| &status.peers);
    let others = status.iter().flat_map(|status| &status.connections);
    let peers = peers.map(|peer| vec![peer.name.as_str(), &peer.nickname]);
    let connections = others.filter_map(|connection| {
        let (address, _) = connection.address.as_ref()?.rsplit_once(':')?;
        let address = address.trim_matches(['[', ']']);
        let name = connection.name.as_ref()?;
        let nickname = connection.nickname.as_ref()?;
        Some(vec![name.as_str(), nickname, address])
    });

    for aliases in peers
        .chain(connections)
        .filter(|aliases| aliases.contains(&called))
    {
        // A nickname may be any word, so it is searched for only in parentheses, as the log prints it after the name.
        let unique = aliases
            .iter()
            .enumerate()
            .filter(|(index, _)| *index != NICKNAME);
        if words[0] == aliases[NICKNAME] {
            words[0] = format!("({called})");
        }
        words.extend(unique.map(|(_, alias)| (*alias).to_owned()));
    }
    words
}

/// Returns whether a line contains a word as a whole word: `10.0.0.1` is not in `10.0.0.12`.
fn mentions(line: &str, word: &str) -> bool {
    let is_word_char = |letter: char| letter.is_alphanumeric() || matches!(letter, '-' | '_');
    let continues = |end: Option<char>, adjacent: Option<char>| {
        end.is_some_and(is_word_char) && adjacent.is_some_and(is_word_char)
    };
    let line = diagnose::message(line).unwrap_or(line);
    line.match_indices(word).any(|(offset, _)| {
        let before = &line[..offset];
        let after = &line[offset + word.len()..];
        !continues(word.chars().next(), before.chars().next_back())
            && !continues(word.chars().next_back(), after.chars().next())
    })
}

/// Converts a line to a JSON object. Other output on the daemon's standard error has no level and no time.
fn to_json(line: &str) -> serde_json::Value {
    const LEVELS: [&str; 6] = ["fatal", "error", "warn", "info", "debug", "trace"];
    let line = line.trim_end();
    let level = |word: &str| {
        let word = word.strip_suffix(':').filter(|word| word.len() == 4)?;
        LEVELS
            .into_iter()
            .find(|level| level.starts_with(&word.to_lowercase()))
    };
    match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
        [word, date, time, message] if level(word).is_some() => {
            let time = format!("{}T{time}Z", date.replace('/', "-"));
            json!({ "level": level(word), "time": time, "message": message })
        }
        _ => json!({ "level": null, "time": null, "message": line }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str =
        "WARN: 2026/11/21 22:00:00.123456 ->[10.0.0.12:6783|00:00:00:00:00:02(b)]: gone\n";

    #[test]
    fn a_peer_is_mentioned_by_whole_words_only() {
        for word in ["10.0.0.12", "00:00:00:00:00:02", "b", "(b)"] {
            assert!(mentions(LINE, word), "{word}");
        }
        for word in ["10.0.0.1", "0.0.0.12", "on", "2026"] {
            assert!(!mentions(LINE, word), "{word}");
        }
    }

    #[test]
    fn a_line_is_taken_apart_into_level_time_and_message() {
        let fields = to_json(LINE);
        assert_eq!(fields["level"], "warn");
        assert_eq!(fields["time"], "2026-11-21T22:00:00.123456Z");
        assert_eq!(
            fields["message"],
            "->[10.0.0.12:6783|00:00:00:00:00:02(b)]: gone"
        );
        assert_eq!(
            to_json("a panic at some line\n")["message"],
            "a panic at some line"
        );
    }
}
