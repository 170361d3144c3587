//! Waiting for a daemon that was started, and saying what it is.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::ChildStdout;
use std::sync::mpsc::channel;
use std::time::Duration;

use anyhow::Context;
use api::client::Endpoint;
use api::v1::Status;
use daemon::base::clock;
use daemon::base::store::Lock;
use report::health::Kind;

use crate::base::argv0::{self, CalledAs};
use crate::base::error::{Failure, Outcome};
use crate::base::hints;
use crate::base::variables::state_dir;
use crate::client::Client;
use crate::client::diagnose;
use crate::client::timeout::TIMEOUT;

/// How long `launch` waits for its first peer, and how often it looks.
const PEER_WAIT: Duration = Duration::from_secs(2);
const PEER_POLL: Duration = Duration::from_millis(25);

/// The health conditions that `launch` itself prints.
const SHOWN: [Kind; 16] = [
    Kind::PolicyRulesFailed,
    Kind::FlowsUnavailable,
    Kind::Ipv6Unavailable,
    Kind::FastdpHindered,
    Kind::NameClash,
    Kind::RangesDiffer,
    Kind::FirewallBlocks,
    Kind::PassphraseWrong,
    Kind::PassphraseOneSided,
    Kind::TcpBlocked,
    Kind::PeerNotListening,
    Kind::PeerInsideOverlay,
    Kind::PeersUnresolved,
    Kind::ProxyUnauthenticated,
    Kind::WaitProgramUnusable,
    Kind::DockerNetworkUnusable,
];

/// The word of the supervisor; empty if it ended without one, as it does when the daemon dies. Meanwhile the user is told
/// how far the daemon is: it answers no request before it is ready, so kernel and log are asked.
pub(super) fn wait(
    program: CalledAs,
    supervisor: ChildStdout,
    log: &Path,
) -> Result<String, Failure> {
    let (sender, said) = channel();
    std::thread::spawn(move || {
        let mut word = String::new();
        let read = BufReader::new(supervisor).read_line(&mut word);
        // It is waited for until it comes.
        let _ = sender.send(read.map(|_| word));
    });
    let (mut told, mut is_advised) = (String::new(), false);
    loop {
        if let Ok(word) = said.recv_timeout(TIMEOUT) {
            return Ok(word.context("waiting for the daemon")?);
        }
        let log = std::fs::read(log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let last = log.lines().next_back().and_then(diagnose::message);
        let daemon = Lock::holder(&state_dir());
        if let Some(pid) = daemon.filter(|pid| diagnose::is_stopped(*pid)) {
            let (why, hint) = diagnose::held_up(program, pid);
            let message = format!(
                "{program}: the daemon failed to start: {why}\n{}",
                hints::line(&hint)
            );
            return Err(Failure::exit(argv0::DAEMON.unreachable, message));
        }
        let how = daemon.map(|pid| diagnose::held_up(program, pid));
        let (how, hint) = how.unzip();
        let how = how.unwrap_or_else(|| "it has not started".to_owned());
        let words = format!("{how}; last log line: {}", last.unwrap_or("nothing"));
        if words != told {
            eprintln!("waiting for the daemon: {words}");
            (told, is_advised) = (words, false);
        } else if let Some(hint) = hint.filter(|_| !is_advised) {
            // It has got no further for two looks.
            eprintln!("{}", hints::line(&hint));
            is_advised = true;
        }
    }
}

/// Says in one line what runs now; in JSON its whole status.
pub(super) fn say(client: &Client, run_dir: &Path) -> Outcome {
    let daemon = Endpoint::Unix(run_dir.join(api::SOCKET_NAME));
    let status = status(run_dir);
    if !client.json {
        let what = status.as_ref().map(in_words).unwrap_or_default();
        eprintln!("{} started{what}", client.program);
    }
    let proxy = daemon
        .probe("/proxyaddrs", TIMEOUT)
        .map(|answer| answer.body)
        .unwrap_or_default();
    for address in proxy
        .lines()
        .filter(|address| address.starts_with("tcp://"))
    {
        eprintln!("the Docker proxy listens on {address}");
    }
    status.iter().for_each(warn);
    client.say(&status, "")
}

/// Prints the health conditions that concern a daemon that has just started.
pub(crate) fn warn(status: &Status) {
    let troubles = status.troubles.iter();
    let shown = troubles.filter(|trouble| SHOWN.iter().any(|kind| kind.id() == trouble.id));
    hints::warn(shown.map(|trouble| format!("{}; {}", trouble.what, trouble.remedy)));
}

/// Returns the status once a peer is connected, every first attempt has failed, or the time is up.
pub(crate) fn status(run_dir: &Path) -> Option<Status> {
    let daemon = Endpoint::Unix(run_dir.join(api::SOCKET_NAME));
    // This request waits until the rules of network policy are loaded or refused. Its answer is not needed.
    let _ = daemon.probe(api::v1::policy::STATUS_ROUTE, TIMEOUT);
    let end = clock::now() + PEER_WAIT;
    loop {
        let status: Status =
            serde_json::from_str(&daemon.probe("/v1/status", TIMEOUT).ok()?.body).ok()?;
        let any = |states: [&str; 2]| {
            status
                .connections
                .iter()
                .any(|it| states.contains(&it.state.as_str()))
        };
        let is_decided = status.targets.is_empty()
            || any(["pending", "established"])
            || !any(["connecting", "waiting"]);
        if is_decided || clock::now() >= end {
            return Some(status);
        }
        std::thread::sleep(PEER_POLL);
    }
}

pub(crate) fn in_words(status: &Status) -> String {
    let Status {
        name,
        nickname,
        port,
        ..
    } = status;
    let secrecy = if status.encryption {
        "encrypted"
    } else {
        "not encrypted"
    };
    let range = status
        .ipam
        .as_ref()
        .map(|ipam| format!(", range {}", ipam.range));
    let range = range.unwrap_or_default();
    let peers = match status.targets.len() {
        0 => String::new(),
        1 => ", 1 peer".to_owned(),
        count => format!(", {count} peers"),
    };
    let has_failed = status.connections.iter().all(|it| it.error.is_some());
    let state = if peers.is_empty() || !has_failed {
        ""
    } else {
        " (not connected)"
    };
    format!(" as {name}({nickname}): port {port}, {secrecy}{range}{peers}{state}")
}
