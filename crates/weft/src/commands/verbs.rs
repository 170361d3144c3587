//! Verbs that only ask the daemon: connect, forget, prime, rmpeer, status, report, version.

use std::time::Duration;

use api::ping::{Ping, PingRequest};
use api::v1::Status;
use api::v1::hosts::{Host, ROUTE};
use daemon::state::reset::has_state;
use platform::clock;
use report::health::Kind;
use report::status::tables;
use serde_json::json;

use crate::base::argv0::CalledAs;
use crate::base::error::{Failure, Outcome, UsageError};
use crate::base::hints;
use crate::base::output::{is_terminal, print, print_json};
use crate::base::variables::{settings_file, state_dir};
use crate::cli::args::{ConnectArgs, PeersArgs, ReportArgs, RmpeerArgs, Section, StatusArgs};
use crate::client::{ADDRESSES, Client};
use crate::commands::names;
use crate::weave_net;

/// The response of a daemon that is about to exit. There is no point in waiting then.
const STOPPING: &str = "the daemon is stopping";
/// The daemon's refusal code for an unknown peer.
const UNKNOWN_PEER: &str = "unknown-peer";
/// How long `rmpeer` waits for a silent peer to count as gone.
const SILENT_PEER_WAIT: Duration =
    mesh::FAILURE_DETECTION_MAX.saturating_add(Duration::from_secs(5));

pub(crate) fn connect(client: &Client, args: &ConnectArgs) -> Outcome {
    if args.peers.is_empty() && !args.replace {
        return Err(UsageError::Missing("peer".to_owned()).into());
    }
    let mut fields = peer_fields(&args.peers);
    if args.replace {
        fields.push(("replace", "true"));
    }
    let body = client
        .waiting("the resolver")
        .post_form("/connect", &fields)?;
    print_targets(client, &body)
}

pub(crate) fn forget(client: &Client, args: &PeersArgs) -> Outcome {
    let body = client.post_form("/forget", &peer_fields(&args.peers))?;
    note_not_locked_out(client, "forget");
    print_targets(client, &body)
}

/// Notes that a command does not lock the host out. Weave Net prints nothing here, so neither does `weave`.
fn note_not_locked_out(client: &Client, command: &str) {
    if client.program == CalledAs::Weft && !client.json {
        eprintln!("note: '{command}' does not lock a host out; 'weft expel' does");
    }
}

/// Prints the daemon's response to a change of the peers. The JSON output also has the current peers.
fn print_targets(client: &Client, body: &str) -> Outcome {
    if !client.json {
        return print(body);
    }
    let targets = client.get("/status/targets")?;
    let [targets, warnings] = [&targets, body].map(|text| text.lines().collect::<Vec<_>>());
    print_json(&json!({ "targets": targets, "warnings": warnings }))
}

fn peer_fields(peers: &[String]) -> Vec<(&str, &str)> {
    peers.iter().map(|peer| ("peer", peer.as_str())).collect()
}

/// Waits until the IPAM ring is initialised, and prints on standard error what it is waiting for.
pub(crate) fn prime(client: &Client) -> Outcome {
    let mut last_reason = String::new();
    loop {
        // The daemon answers within five seconds.
        let response = client
            .waiting(ADDRESSES)
            .exchange("GET", "/ring", None, None)?;
        match response.status {
            200..=299 => return client.say(&json!({ "primed": true }), ""),
            404 => return Err(client.not_found()),
            503 if response.body.contains(STOPPING) => return Err(Failure::exit(1, response.body)),
            503 => {
                let reason = response.body.trim_end();
                if reason != last_reason {
                    eprintln!("waiting: {reason}");
                    reason.clone_into(&mut last_reason);
                }
            }
            _ => return Err(Failure::exit(1, response.body)),
        }
    }
}

/// Takes over the ranges of peers that are gone, one after the other. Fails if any takeover fails.
pub(crate) fn rmpeer(client: &Client, args: &RmpeerArgs) -> Outcome {
    let mut taken = Vec::new();
    let mut errors = Vec::new();
    let mut code = 1;
    for peer in &args.peers {
        match take_over(client, peer, args.force) {
            Ok(body) if client.json => {
                let count = body
                    .split(' ')
                    .next()
                    .and_then(|word| word.parse::<u64>().ok());
                taken.push(json!({ "target": peer, "address_count": count }));
            }
            Ok(body) => print(&body)?,
            Err(failure) => {
                errors.push(failure.to_string().trim_end().to_owned());
                // If the daemon is unreachable, the remaining requests would fail too.
                if let Failure::Exit { code: status, .. } | Failure::Absent { code: status, .. } =
                    failure
                    && status == client.codes.unreachable
                {
                    code = status;
                    break;
                }
            }
        }
    }

    if args.force && errors.len() < args.peers.len() {
        note_not_locked_out(client, "rmpeer --force");
    }

    let done = json!({ "taken": taken });
    if errors.is_empty() {
        return client.say(&done, "");
    }
    let rest = Box::new(Failure::exit(code, errors.join("\n").trim()));
    Err(Failure::Partly { done, rest })
}

/// Asks the daemon to take over the address ranges of one peer, and returns its response.
fn take_over(client: &Client, peer: &str, force: bool) -> Result<String, Failure> {
    let force = if force { "?force=true" } else { "" };
    let path = format!("/peer/{}{force}", api::url::encode_segment(peer));
    let client = client.waiting("the other peers to agree");
    let deadline = clock::now() + SILENT_PEER_WAIT;
    let mut response = client.exchange("DELETE", &path, None, None)?;

    // The connection to a host that has just died lasts for another minute.
    let mut has_said_why = false;
    while response.refusal.as_deref() == Some(Kind::PeerReachable.id())
        && clock::now() < deadline
        && is_silent(&client, peer)
    {
        if !std::mem::replace(&mut has_said_why, true) {
            let seconds = SILENT_PEER_WAIT.as_secs();
            eprintln!(
                "{peer} does not answer; waiting up to {seconds} s for its connections to end"
            );
        }
        std::thread::sleep(Duration::from_secs(1));
        response = client.exchange("DELETE", &path, None, None)?;
    }

    // The body is that of Weave Net, which treats an unknown peer as a success.
    if response.refusal.as_deref() == Some(UNKNOWN_PEER) {
        let message = format!("no peer named {peer} owns addresses");
        return Err(Failure::exit(1, message));
    }
    client.served(response)
}

/// Returns whether a peer fails a ping. Behind a relay, a ping tests only the way to the relay, so a lost peer counts too.
fn is_silent(client: &Client, peer: &str) -> bool {
    let request = PingRequest {
        target: peer.to_owned(),
    };
    let ping = client.post_json::<_, Ping>("/v1/ping", &request);
    let is_lost = |status: Status| {
        let mut lost = status.lost_peers.iter();
        lost.any(|lost| lost.name == peer || lost.nickname == peer)
    };
    ping.is_ok_and(|ping| !ping.answered) || client.get_json("/v1/status").is_ok_and(is_lost)
}

pub(crate) fn status(client: &Client, args: &StatusArgs) -> Outcome {
    let path = match args.section {
        None => "/status",
        Some(Section::Targets) => "/status/targets",
        Some(Section::Connections) => "/status/connections",
        Some(Section::Peers) => "/status/peers",
        Some(Section::Ipam) => "/status/ipam",
        Some(Section::Dns) => "/status/dns",
        Some(Section::Policy) => return super::policy::status(client, args.wide),
        Some(Section::Ports) => return super::access::status(client),
    };
    if client.json {
        return status_json(client, args.section);
    }

    let wants_table = args.wide || is_terminal() && client.program == CalledAs::Weft;
    let table = args
        .section
        .filter(|_| wants_table)
        .and_then(|section| table(client, section, args.wide).transpose());
    let text = table
        .unwrap_or_else(|| client.get(path))
        .map_err(|failure| with_trouble(client, failure))?;

    if args.section == Some(Section::Dns) {
        names::print_reachability_hint(client);
    }
    match args.section {
        None => {
            let overview = wants_table
                .then(|| overview(client, &text, args.wide))
                .flatten();
            print(&overview.unwrap_or_else(|| format!("\n{text}\n")))
        }
        Some(_) => print(&text),
    }
}

/// Puts the verdict and the table of hosts before the summary, or, without `--wide`, before a short
/// form of it. Returns `None` if the daemon does not provide the data.
fn overview(client: &Client, summary: &str, is_wide: bool) -> Option<String> {
    let hosts: Vec<Host> = client.get_json(&format!("{ROUTE}?quick=true")).ok()?;
    let status: Status = client.get_json("/v1/status").ok()?;
    let network = report::status::network(&status, &hosts);

    let details = if is_wide {
        report::status::details(summary, &status)
    } else {
        let flags = client.get_json("/v1/settings").unwrap_or_default();
        report::status::gist(&client.get_json("/report").ok()?, &flags, &status)
    };
    Some(format!("{network}\n{details}"))
}

/// Formats a section as a table. Returns `None` if it has none, or its service is off.
fn table(client: &Client, section: Section, is_wide: bool) -> Result<Option<String>, Failure> {
    let status = || client.get_json::<Status>("/v1/status");
    let report = || client.get_json("/report");
    Ok(match section {
        Section::Connections => Some(tables::connections(&status()?, &report()?, is_wide)),
        Section::Dns => {
            let status = status()?;
            status
                .dns
                .as_ref()
                .map(|dns| tables::dns(&status, dns, is_wide))
        }
        Section::Ipam => {
            let status = status()?;
            let report = report()?;
            status
                .ipam
                .as_ref()
                .map(|ipam| tables::ipam(&status, ipam, &report, is_wide))
        }
        Section::Targets | Section::Peers | Section::Policy | Section::Ports => None,
    })
}

/// Adds the health condition of the state directory to a failure. A daemon that cannot write its state exits, so it cannot
/// report that itself.
fn with_trouble(client: &Client, failure: Failure) -> Failure {
    let Some(condition) = daemon::status::conditions::of_state(&state_dir()) else {
        return with_first_step(client, failure);
    };
    if !client.json {
        eprint!("{}", report::status::troubles(&[condition.to_trouble()]));
    }
    Failure::Partly {
        done: json!({ "troubles": [daemon::status::v1::trouble(&condition)] }),
        rest: Box::new(failure),
    }
}

/// Tells a person at a terminal how to set up a host that has never been set up.
fn with_first_step(client: &Client, failure: Failure) -> Failure {
    let is_set_up = settings_file().exists() || has_state(&state_dir());
    let is_newcomer = client.program == CalledAs::Weft && is_terminal() && !is_set_up;
    let Failure::Absent { message, code } = &failure else {
        return failure;
    };
    if !is_newcomer || *message != hints::not_running(client.program) {
        return failure;
    }

    let hint =
        hints::line("run 'weft init' on the first host; there, 'weft invite' adds the others");
    Failure::exit(*code, format!("weft is not set up on this host.\n{hint}"))
}

fn status_json(client: &Client, section: Option<Section>) -> Outcome {
    let status: Status = client
        .get_json("/v1/status")
        .map_err(|failure| with_trouble(client, failure))?;
    let found = match section {
        None => return print_json(&status),
        Some(Section::Targets) => return print_json(&status.targets),
        Some(Section::Connections) => return print_json(&status.connections),
        Some(Section::Peers) => return print_json(&status.peers),
        Some(Section::Ipam) => status.ipam.as_ref().map(print_json),
        Some(Section::Dns) => status.dns.as_ref().map(print_json),
        Some(Section::Policy | Section::Ports) => None,
    };
    found.unwrap_or_else(|| Err(client.not_found()))
}

pub(crate) fn report(client: &Client, args: &ReportArgs) -> Outcome {
    let Some(template) = &args.format else {
        let json = client.call("GET", "/report", Some("application/json"), None)?;
        return print(&format!("{json}\n"));
    };

    let query = api::url::encode_form([("format", template.as_str())]);
    let mut text = client
        .waiting("the template")
        .get(&format!("/report?{query}"))?;
    // Programs get the template's output byte for byte. On a terminal, the next prompt should start a new line.
    if is_terminal() && !client.json && !text.ends_with('\n') {
        text.push('\n');
    }
    client.say_text(&text)
}

/// Prints the version of the daemon, or of this program if none runs. The JSON output has both, and this program's commit.
pub(crate) fn version(client: &Client) -> Outcome {
    let program = client.program;
    let own = env!("CARGO_PKG_VERSION");
    let running = client.get_if_there("/report?format=%7B%7B.Version%7D%7D");
    if let Err(Failure::Exit { message, code }) = &running
        && *code == client.codes.unreachable
    {
        eprintln!("{message}");
    }

    let running = running.ok().flatten();
    if client.json {
        let commit = Some(env!("BUILT_FROM_COMMIT")).filter(|commit| !commit.is_empty());
        let value = json!({ "program": own, "daemon": running, "commit": commit });
        return print_json(&value);
    }

    let daemon = running.as_deref().unwrap_or(own);
    print(&match program {
        // Installers read both lines.
        CalledAs::Weave => format!("weave script {own}\nweave {daemon}\n"),
        CalledAs::Weft if daemon == own => format!("weft {own}\n"),
        CalledAs::Weft if weave_net::is_running() => {
            format!("weft command line {own}\nWeave Net {daemon}\n")
        }
        CalledAs::Weft => format!("weft command line {own}\nweft {daemon}\n"),
    })
}
