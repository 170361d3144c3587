//! Traffic programs that run as processes inside a namespace, where they can be pinned to a core and metered.
//!
//! A binary that uses them passes the arguments of its subcommand `traffic` to [`main`]; [`command`] starts that binary
//! again. Tests send from threads instead (`traffic`, `steady`).
//!
//! | programs | purpose |
//! |---|---|
//! | `send`, `receive` | a TCP transfer with a checksum at both ends |
//! | `pingpong`, `requests`, `echo` | TCP latency, back to back or with pauses of 1 ms |
//! | `datagrams`, `count` | many UDP flows at a given rate |
//! | `pace`, `pour`, `sink`, `spin` | TCP streams in short turns, and the CPU time that they cost |
//! | `allocations`, `attachments` | clients of a daemon's HTTP API |
//! | `dns`, `stalls` | DNS latency, and the times at which a core was stalled |
//! | `handshakes` | a flood of WireGuard handshake initiations |
//! | `udp-ping`, `udp-echo` | when connectivity is lost and restored |
//! | `agent` | checked datagrams and streams among several containers |
#![expect(
    clippy::print_stdout,
    reason = "these programs report on their standard output"
)]

pub mod agent;
mod allocations;
mod attachments;
mod datagrams;
mod dns;
mod handshakes;
pub mod probe;
mod runtime;
mod stalls;
mod turns;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::ExitCode;
use std::time::Duration;

use crate::Outcome;
use crate::payload::{Checksum, marked};
use crate::polling::Stopwatch;
pub use runtime::command;
use runtime::{IO_TIMEOUT, percentiles};

/// What the benchmarks' TCP streams use, whatever the machine's default. Most hosts have it.
pub const CONGESTION_CONTROL: &str = "cubic";

/// The words the payload is made of, so that it can be recognised on a cable.
pub const TEXT: &[u8; 32] = b"the-quick-brown-weft-jumps-over-";

const PORT: u16 = 7777;
const ECHO_PORT: u16 = 7778;
const PING_BYTES: usize = 64;
const BLOCK_BYTES: usize = 64 * 1024;
/// The largest payload that `datagrams` sends.
const DATAGRAM_BYTES_MAX: u64 = 1400;

/// Runs one of the programs in this process and prints its result.
pub fn main(arguments: &[&str]) -> ExitCode {
    match run(arguments) {
        Ok(result) => {
            println!("{result}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Parses the numbers that one of the programs printed.
pub fn numbers<const N: usize>(printed: &str) -> Outcome<[f64; N]> {
    let numbers = printed
        .split_whitespace()
        .filter_map(|word| word.parse().ok());
    let numbers: Vec<f64> = numbers.collect();
    let numbers = numbers.try_into();
    numbers.map_err(|_| format!("expected {N} numbers from a traffic program, got {printed:?}"))
}

fn run(arguments: &[&str]) -> Outcome<String> {
    let number = |text: &str| {
        text.parse::<u64>()
            .map_err(|error| format!("{text}: {error}"))
    };
    match *arguments {
        ["receive", address] => receive(address).map_err(|e| format!("receive: {e}")),
        ["send", address, megabytes] => {
            let megabytes = number(megabytes)?;
            send(address, megabytes).map_err(|e| format!("send to {address}: {e}"))
        }
        ["echo", address] => echo(address).map_err(|e| format!("echo: {e}")),
        [program @ ("pingpong" | "requests"), address, seconds] => {
            let pause = if program == "requests" {
                Duration::from_millis(1)
            } else {
                Duration::ZERO
            };
            let time = Duration::from_secs(number(seconds)?);
            pingpong(address, time, pause).map_err(|e| format!("{program} with {address}: {e}"))
        }
        ["count", address] => {
            datagrams::count(address, IO_TIMEOUT).map_err(|e| format!("count: {e}"))
        }
        ["datagrams", address, flows, bytes, per_second, millis] => {
            let load = datagrams::Load {
                flows: u16::try_from(number(flows)?).map_err(|e| format!("{flows}: {e}"))?,
                bytes: number(bytes)?.min(DATAGRAM_BYTES_MAX) as usize,
                per_second: number(per_second)?,
                time: Duration::from_millis(number(millis)?),
            };
            datagrams::send(address, load).map_err(|e| format!("datagrams to {address}: {e}"))
        }
        ["allocations", server, clients, count] => {
            let clients = number(clients)?.clamp(1, 256);
            let count = number(count)?.max(1);
            allocations::run(server, clients, count).map_err(|e| format!("{server}: {e}"))
        }
        ["attachments", server, prefix, count] => {
            attachments::run(server, prefix, number(count)?).map_err(|e| format!("{server}: {e}"))
        }
        ["dns", server, list, per_second, millis] => {
            let names = std::fs::read_to_string(list).map_err(|e| format!("{list}: {e}"))?;
            let per_second =
                u32::try_from(number(per_second)?).map_err(|e| format!("{per_second}: {e}"))?;
            let time = Duration::from_millis(number(millis)?);
            dns::run(server, &names, per_second, time).map_err(|e| format!("{server}: {e}"))
        }
        ["spin"] => turns::spin().map_err(|e| format!("spin: {e}")),
        ["sink", address] => turns::sink(address).map_err(|e| format!("sink: {e}")),
        ["pace", address, megabits] => turns::pace(address, number(megabits)?, IO_TIMEOUT)
            .map_err(|e| format!("pace to {address}: {e}")),
        ["pour", address] => {
            turns::pour(address, IO_TIMEOUT).map_err(|e| format!("pour to {address}: {e}"))
        }
        ["stalls", millis] => Ok(stalls::run(Duration::from_millis(number(millis)?))),
        ["handshakes", to, kind, seconds] => {
            let kind = handshakes::Kind::read(kind)?;
            let time = Duration::from_secs(number(seconds)?);
            handshakes::run(to, kind, time).map_err(|e| format!("handshakes to {to}: {e}"))
        }
        ["udp-echo"] => probe::echo().map_err(|e| format!("udp-echo: {e}")),
        ["udp-ping", to, millis] => probe::ping(to, Duration::from_millis(number(millis)?))
            .map_err(|e| format!("udp-ping to {to}: {e}")),
        ["agent", ref rest @ ..] => agent::run(rest),
        _ => Err(format!("unknown traffic program: {}", arguments.join(" "))),
    }
}

fn receive(address: &str) -> std::io::Result<String> {
    let listener = TcpListener::bind((address, PORT))?;
    let (mut stream, _) = listener.accept()?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;

    let mut checksum = Checksum::default();
    let mut total = 0;
    let mut block = vec![0; BLOCK_BYTES];
    loop {
        let length = stream.read(&mut block)?;
        if length == 0 {
            return Ok(format!("{total} {:016x}", checksum.finish()));
        }
        total += length;
        checksum.add(&block[..length]);
    }
}

fn send(address: &str, megabytes: u64) -> std::io::Result<String> {
    let mut stream = TcpStream::connect((address, PORT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;

    let mut checksum = Checksum::default();
    let mut total = 0;
    for index in 0..megabytes {
        let bytes = marked(TEXT, index, 1_000_000);
        stream.write_all(&bytes)?;
        checksum.add(&bytes);
        total += bytes.len();
    }
    Ok(format!("{total} {:016x}", checksum.finish()))
}

fn echo(address: &str) -> std::io::Result<String> {
    let listener = TcpListener::bind((address, ECHO_PORT))?;
    let (mut stream, _) = listener.accept()?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;

    let mut ping = [0; PING_BYTES];
    let mut count = 0_u64;
    while stream.read_exact(&mut ping).is_ok() {
        stream.write_all(&ping)?;
        count += 1;
    }
    Ok(count.to_string())
}

/// Measures round trips, with a pause after each. Returns the median and 99th percentile in microseconds, and the count.
fn pingpong(address: &str, time: Duration, pause: Duration) -> std::io::Result<String> {
    let mut stream = TcpStream::connect((address, ECHO_PORT))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;

    let mut ping = [7; PING_BYTES];
    let mut latencies = Vec::new();
    let watch = Stopwatch::start();
    while watch.elapsed() < time {
        let round_trip = Stopwatch::start();
        stream.write_all(&ping)?;
        stream.read_exact(&mut ping)?;
        latencies.push(round_trip.elapsed());
        std::thread::sleep(pause);
    }
    Ok(format!(
        "{} {}",
        percentiles(&mut latencies),
        latencies.len()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_traffic_program_prints_must_have_all_numbers() {
        assert_eq!(numbers::<2>("10 20.5\n").unwrap(), [10.0, 20.5]);
        assert!(numbers::<3>("10 20.5").is_err());
    }

    #[test]
    fn what_is_sent_is_what_is_received() {
        let receiver = std::thread::spawn(|| receive("127.0.0.1").expect("a sender comes"));
        let mut sent = send("127.0.0.1", 3);
        for _ in 0..500 {
            if sent.is_ok() {
                break;
            }
            std::thread::sleep(Duration::from_millis(10));
            sent = send("127.0.0.1", 3);
        }
        assert_eq!(
            sent.expect("a receiver listens"),
            receiver.join().expect("no panic")
        );
    }
}
