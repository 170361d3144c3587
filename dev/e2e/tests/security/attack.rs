//! Kernel tests under fire: real daemons, and everything the open Internet may send them.
//!
//! The attacker is test code: a host in the middle of a path ([`middle`]), a peer that says what it is
//! told ([`impostor`]), and crowds of strangers. What a daemon uses meanwhile is counted ([`vitals`]).

mod impostor;
mod man_in_the_middle;
mod resource_usage;

mod connection_floods;
mod datagrams;
mod liar;
mod links;
mod requests;
mod uploads;

use lab::host::Host;

/// What a host's daemon has logged so far.
fn log_of(host: &Host) -> String {
    let file = host.path("run").join("weft.log");
    std::fs::read_to_string(file).unwrap_or_default()
}

/// How often a log says something, with what it only counted.
fn told(log: &str, words: &str) -> u64 {
    let lines = log.lines().filter(|line| line.contains(words));
    let times = lines.map(|line| {
        let count = line.strip_suffix(" more like it)");
        let count = count.and_then(|line| line.rsplit_once('(')?.1.parse().ok());
        count.unwrap_or(1)
    });
    times.sum()
}
