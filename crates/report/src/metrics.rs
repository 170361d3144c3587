//! Metrics in Prometheus text form: the original's names and labels, and `weft_*`.
//!
//! Every metric of the daemon is in this module (docs/protocol/cli-api.md 7), and in `docs/reference/metrics.md`.

mod datapath;
pub mod ledger;

use std::collections::BTreeMap;
use std::fmt::{Display, Write};

use api::report::Trouble;

use crate::troubles::Kind;

/// What the kernel says about this process.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Process {
    /// Processor time used, seconds.
    pub cpu_secs: f64,
    /// Memory in use, bytes.
    pub resident_bytes: u64,
    /// Open files.
    pub open_files: u64,
    /// Their limit.
    pub open_files_max: u64,
    /// Address space in use, bytes.
    pub virtual_bytes: u64,
    /// Its limit, bytes.
    pub virtual_bytes_max: u64,
    /// Threads.
    pub threads: u64,
    /// When it started, seconds since 1970.
    pub start_secs: u64,
}

/// What is counted.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Counts {
    /// Version of the daemon.
    pub version: String,
    /// Our connections, and the targets we are not connected to.
    pub connections: Vec<Connections>,
    /// How each connection carries frames.
    pub tunnels: Vec<Tunnel>,
    /// Connections that ended since start.
    pub terminations: u64,
    /// Handshakes that ended because the other end has another passphrase.
    pub wrong_passphrases: u64,
    /// What is wrong.
    pub troubles: Vec<Trouble>,
    /// Peers known, this one included.
    pub peers: usize,
    /// Times the daemon waited for its disk.
    pub state_commits: u64,
    /// Frames, packets and datagrams by what became of them.
    pub datapath: BTreeMap<String, u64>,
    /// The same by neighbour: the accounts of a [`ledger::Ledger`].
    pub traffic: BTreeMap<String, BTreeMap<String, u64>>,
    /// Ethernet addresses that the kernel forwards by; none without the fast datapath.
    pub flows: Option<usize>,
    /// Address allocation; zeros while it is off.
    pub allocation: Allocation,
    /// Names registered on this host that live; 0 while there are none (`--no-dns`).
    pub dns_entries: usize,
    /// Questions about names.
    pub questions: Questions,
    /// This process.
    pub process: Process,
}

/// Questions to the name service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Questions {
    /// Answered out of the table all peers share.
    pub answered: u64,
    /// Passed on to other resolvers.
    pub forwarded: u64,
    /// Waiting for those.
    pub waiting: u64,
}

/// How many connections there are of one kind. The words are those of the report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Connections {
    /// `established`, `pending`, `retrying`, `failed`, `connecting` or `waiting`.
    pub state: &'static str,
    /// The overlay in use; `unknown` for targets.
    pub kind: &'static str,
    /// Whether the data plane is encrypted.
    pub encrypted: bool,
    /// How many.
    pub count: u64,
}

/// How one connection carries frames. The words are those of the report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tunnel {
    /// Name of the other end.
    pub peer: String,
    /// The overlay in use.
    pub kind: &'static str,
    /// Why that.
    pub reason: String,
    /// Largest IP packet it carries, bytes.
    pub mtu_bytes: usize,
}

/// Address allocation, counted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Allocation {
    /// Addresses in use here.
    pub active_ips: u64,
    /// Addresses that are managed.
    pub range_num_ips: u64,
    /// Peers that own addresses and cannot be reached.
    pub unreachable_peers: usize,
    /// What they own.
    pub unreachable_ips: u64,
    /// Allocations that wait.
    pub pending_allocates: usize,
    /// Claims that wait.
    pub pending_claims: usize,
    /// Ranges not used because two peers say they own them.
    pub contested: usize,
    /// Ranges not used until their former owner agrees.
    pub unconfirmed: usize,
    /// Addresses used here whose range is not known to be ours.
    pub displaced: usize,
    /// Entries of the ring.
    pub ring_entries: usize,
    /// Whether another machine has our name.
    pub has_clone: bool,
}

/// All metrics.
pub fn render(counts: &Counts) -> String {
    let mut text = String::new();
    connections(&mut text, &counts.connections);
    let name = "weave_connection_terminations_total";
    head(
        &mut text,
        name,
        "counter",
        "Number of peer-to-peer connections terminated.",
    );
    let _ = writeln!(text, "{name} {}", counts.terminations);
    allocation(&mut text, &counts.allocation);
    let entries = counts.dns_entries;
    gauge(
        &mut text,
        "weave_dns_entries",
        "Number of DNS entries.",
        entries,
    );
    flows(&mut text, counts.flows);
    let name = "weft_build_info";
    head(&mut text, name, "gauge", "Version of the daemon.");
    let _ = writeln!(text, "{name}{{version=\"{}\"}} 1", escape(&counts.version));
    gauge(
        &mut text,
        "weft_peers",
        "Number of peers known, this one included.",
        counts.peers,
    );
    let name = "weft_state_commits_total";
    head(
        &mut text,
        name,
        "counter",
        "Transactions committed to the state file.",
    );
    let _ = writeln!(text, "{name} {}", counts.state_commits);
    let name = "weft_wrong_passphrases_total";
    let help = "Handshakes that failed because the peer has a different passphrase.";
    head(&mut text, name, "counter", help);
    let _ = writeln!(text, "{name} {}", counts.wrong_passphrases);
    datapath::render(&mut text, &counts.datapath, &counts.traffic);
    tunnels(&mut text, counts);
    troubles(&mut text, &counts.troubles);
    questions(&mut text, counts.questions);
    process(&mut text, &counts.process);
    text
}

/// The original has a flow for each pair of machines that talk; we have an entry for each machine.
fn flows(text: &mut String, flows: Option<usize>) {
    if let Some(flows) = flows {
        let help = "Number of MAC addresses in the fast datapath's forwarding table.";
        gauge(text, "weave_flows", help, flows);
    }
}

/// Of the neighbours that have counters of their own, which are of a bounded number.
fn tunnels(text: &mut String, counts: &Counts) {
    let has_own = |tunnel: &&Tunnel| counts.traffic.contains_key(&tunnel.peer);
    let tunnels: Vec<&Tunnel> = counts.tunnels.iter().filter(has_own).collect();
    let name = "weft_connection_mtu_bytes";
    if !tunnels.is_empty() {
        head(
            text,
            name,
            "gauge",
            "MTU to each directly connected peer, with the tunnel type and the reason it was chosen.",
        );
    }
    for Tunnel {
        peer,
        kind,
        reason,
        mtu_bytes,
    } in tunnels
    {
        let labels = format!("peer=\"{peer}\",reason=\"{reason}\",type=\"{kind}\"");
        let _ = writeln!(text, "{name}{{{labels}}} {mtu_bytes}");
    }
}

fn questions(text: &mut String, counts: Questions) {
    let name = "weft_dns_questions_total";
    head(
        text,
        name,
        "counter",
        "DNS queries, by whether Weft answered or forwarded them.",
    );
    for (who, count) in [("network", counts.answered), ("upstream", counts.forwarded)] {
        let _ = writeln!(text, "{name}{{answer=\"{who}\"}} {count}");
    }
    gauge(
        text,
        "weft_dns_waiting_questions",
        "DNS queries waiting for an upstream resolver.",
        counts.waiting,
    );
}

/// By state, kind and encryption; both values of encryption for each state and kind present.
fn connections(text: &mut String, connections: &[Connections]) {
    let name = "weave_connections";
    head(text, name, "gauge", "Number of peer-to-peer connections.");
    let mut counts = BTreeMap::new();
    for some in connections.iter().filter(|some| some.count > 0) {
        for value in ["", "yes"] {
            let count = counts.entry((some.state, some.kind, value)).or_insert(0);
            *count += some.count * u64::from(some.encrypted == (value == "yes"));
        }
    }
    for ((state, kind, encryption), count) in counts {
        let labels = format!("encryption=\"{encryption}\",state=\"{state}\",type=\"{kind}\"");
        let _ = writeln!(text, "{name}{{{labels}}} {count}");
    }
}

fn process(text: &mut String, process: &Process) {
    let name = "process_cpu_seconds_total";
    head(text, name, "counter", "Total user and system CPU time.");
    let _ = writeln!(text, "{name} {}", process.cpu_secs);
    for (name, help, value) in [
        (
            "process_resident_memory_bytes",
            "Resident memory size in bytes.",
            process.resident_bytes,
        ),
        (
            "process_virtual_memory_bytes",
            "Virtual memory size in bytes.",
            process.virtual_bytes,
        ),
        (
            "process_virtual_memory_max_bytes",
            "Maximum amount of virtual memory available in bytes.",
            process.virtual_bytes_max,
        ),
        (
            "process_open_fds",
            "Number of open file descriptors.",
            process.open_files,
        ),
        (
            "process_max_fds",
            "Maximum number of open file descriptors.",
            process.open_files_max,
        ),
        (
            "process_threads",
            "Number of OS threads in the process.",
            process.threads,
        ),
        (
            "process_start_time_seconds",
            "Start time of the process since unix epoch in seconds.",
            process.start_secs,
        ),
    ] {
        gauge(text, name, help, value);
    }
}

/// Those of address allocation; zero while it is off, as dashboards expect them to exist.
fn allocation(text: &mut String, counts: &Allocation) {
    let name = "weave_ips";
    head(text, name, "gauge", "Number of IP addresses.");
    let _ = writeln!(text, "{name}{{state=\"local-used\"}} {}", counts.active_ips);
    let percentage = match counts.range_num_ips {
        0 => 0.0,
        all => counts.unreachable_ips as f64 * 100.0 / all as f64,
    };
    gauge(
        text,
        "weave_max_ips",
        "Size of IP address space used by allocator.",
        counts.range_num_ips,
    );
    gauge(
        text,
        "weave_ipam_unreachable_count",
        "Number of unreachable peers owning IP addresses.",
        counts.unreachable_peers,
    );
    gauge(
        text,
        "weave_ipam_unreachable_percentage",
        "Percentage of addresses owned by unreachable peers.",
        percentage,
    );
    gauge(
        text,
        "weave_ipam_pending_allocates",
        "Number of pending allocates.",
        counts.pending_allocates,
    );
    gauge(
        text,
        "weave_ipam_pending_claims",
        "Number of pending claims.",
        counts.pending_claims,
    );
    own_allocation(text, counts);
}

/// Those of address allocation that the original has not.
fn own_allocation(text: &mut String, counts: &Allocation) {
    gauge(
        text,
        "weft_ipam_contested_ranges",
        "Address ranges not used because two peers claim them.",
        counts.contested,
    );
    gauge(
        text,
        "weft_ipam_unconfirmed_ranges",
        "Address ranges not used until their previous owner confirms the transfer.",
        counts.unconfirmed,
    );
    gauge(
        text,
        "weft_ipam_displaced_addresses",
        "Addresses in use on this host whose range another peer took over.",
        counts.displaced,
    );
    gauge(
        text,
        "weft_ipam_ring_entries",
        "Entries in the address allocation ring.",
        counts.ring_entries,
    );
    gauge(
        text,
        "weft_peer_name_clones",
        "1 if another machine has this peer's name, otherwise 0.",
        u8::from(counts.has_clone),
    );
}

fn troubles(text: &mut String, troubles: &[Trouble]) {
    let name = "weft_trouble";
    head(
        text,
        name,
        "gauge",
        "1 while this problem is present, otherwise 0.",
    );
    for kind in Kind::ALL {
        let is_so = u8::from(kind.is_among(troubles));
        let _ = writeln!(text, "{name}{{id=\"{}\"}} {is_so}", kind.id());
    }
}

fn gauge(text: &mut String, name: &str, help: &str, value: impl Display) {
    head(text, name, "gauge", help);
    let _ = writeln!(text, "{name} {value}");
}

fn head(text: &mut String, name: &str, kind: &str, help: &str) {
    let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
}

fn escape(value: &str) -> String {
    value
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Counts {
        let connections = |state, kind, encrypted, count| Connections {
            state,
            kind,
            encrypted,
            count,
        };
        Counts {
            version: "2.8.1".to_owned(),
            connections: vec![
                connections("pending", "sleeve", true, 0),
                connections("established", "sleeve", true, 1),
                connections("failed", "unknown", false, 1),
            ],
            peers: 2,
            datapath: BTreeMap::from([("frames_in".to_owned(), 7)]),
            ..Counts::default()
        }
    }

    #[test]
    fn connections_are_counted_with_both_encryption_values() {
        let text = render(&sample());
        let lines: Vec<&str> = text
            .lines()
            .filter(|line| line.starts_with("weave_connections{"))
            .collect();
        assert_eq!(
            lines,
            [
                "weave_connections{encryption=\"\",state=\"established\",type=\"sleeve\"} 0",
                "weave_connections{encryption=\"yes\",state=\"established\",type=\"sleeve\"} 1",
                "weave_connections{encryption=\"\",state=\"failed\",type=\"unknown\"} 1",
                "weave_connections{encryption=\"yes\",state=\"failed\",type=\"unknown\"} 0",
            ]
        );
        assert!(text.contains("\nweave_connection_terminations_total 0\n"));
        assert!(text.contains("\nweave_ips{state=\"local-used\"} 0\n"));
    }

    #[test]
    fn flows_are_told_only_where_there_is_a_fast_datapath() {
        let mut counts = sample();
        assert!(!render(&counts).contains("weave_flows"));
        counts.flows = Some(0);
        assert!(render(&counts).contains("\nweave_flows 0\n"));
    }

    #[test]
    fn the_documented_families_are_those_there_are() {
        let mut counts = sample();
        counts.flows = Some(0);
        counts.datapath = datapath::sample();
        counts.traffic = BTreeMap::from([("p".to_owned(), datapath::sample())]);
        counts.tunnels = vec![Tunnel {
            peer: "p".to_owned(),
            kind: "sleeve",
            reason: String::new(),
            mtu_bytes: 1376,
        }];
        let text = render(&counts);
        let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        let mut families: Vec<String> = types.map(str::to_owned).collect();
        let page = include_str!("../../../docs/reference/metrics.md");
        let family = |row: &str| {
            let (name, rest) = row.strip_prefix("| `")?.split_once("` | ")?;
            let (kind, _) = rest.split_once(" |")?;
            ["counter", "gauge"]
                .contains(&kind)
                .then(|| format!("{name} {kind}"))
        };
        let mut documented: Vec<String> = page.lines().filter_map(family).collect();
        families.sort();
        documented.sort();
        assert_eq!(families, documented);
        assert!(page.contains(&format!("At most {} peers", ledger::PEERS_MAX)));
    }

    #[test]
    fn metrics_are_the_recorded_text_byte_for_byte() {
        let mut counts = sample();
        counts.allocation = Allocation {
            active_ips: 3,
            range_num_ips: 4096,
            unreachable_peers: 1,
            unreachable_ips: 1024,
            ring_entries: 4,
            ..Allocation::default()
        };
        assert_eq!(render(&counts), include_str!("../testdata/metrics.txt"));
    }
}
