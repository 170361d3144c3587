//! The traffic of a soak test: an agent in each container sends to all others and answers them.
//!
//! Datagrams carry sender, number, random length and checksum; streams carry up to a megabyte whose
//! checksum the receiver sends back. Failures are counted. Altered data is counted separately, because
//! it must never occur.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use super::runtime::{command, end_of_input};
use crate::Outcome;
use crate::namespace::Namespace;
use crate::payload::{checksum, words};
use crate::program::Reporter;
use crate::seeded_random::Chance;

/// How many agents take part. Agent N, counted from 1, has the address `10.32.N.1`.
pub const PEERS: usize = 6;

const UDP_PORT: u16 = 7791;
const TCP_PORT: u16 = 7792;
/// Pause between two datagrams of an agent.
const DATAGRAM_PAUSE: Duration = Duration::from_millis(40);
/// Longest pause between two streams of an agent.
const STREAM_PAUSE_MAX: Duration = Duration::from_millis(1200);
/// Largest datagram; it travels as several packets.
const DATAGRAM_BYTES_MAX: usize = 4000;
/// Most datagrams are smaller than this and travel as one packet.
const USUAL_BYTES_MAX: usize = 1300;
const STREAM_BYTES_MAX: u64 = 1_000_000;
/// The header has three big-endian `u64` fields: sender, number and checksum.
const HEADER_BYTES: usize = 8 + 8 + 8;
const SENDER_OFFSET: usize = 0;
const NUMBER_OFFSET: usize = 8;
const CHECKSUM_OFFSET: usize = 16;
/// A stream that stalls for this long has failed.
const STREAM_TIMEOUT: Duration = Duration::from_secs(20);
/// How many recent numbers are remembered to detect duplicates.
const WINDOW: usize = 4096;

/// The number of counters that are not kept for each peer.
const TOTALS: usize = 6;
/// The number of counters of one agent.
const COUNTERS: usize = TOTALS + 2 * PEERS;

/// What agents have counted, one or all of them together.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Counts([u64; COUNTERS]);

/// Something an agent counts; peers are numbers from 0.
#[derive(Debug, Clone, Copy)]
pub enum Event {
    /// A duplicate of an earlier datagram.
    Repeated,
    /// A datagram that has come as often as there are hosts, which only a loop explains.
    Looped,
    /// A stream whose checksum the receiver confirmed.
    StreamDone,
    /// A stream that broke or stalled.
    StreamFailed,
    /// A byte of a confirmed stream.
    StreamByte,
    /// Something arrived other than it was sent.
    Altered,
    /// A datagram sent to this peer.
    SentTo(usize),
    /// A new datagram from this peer.
    ReceivedFrom(usize),
}

impl Event {
    const fn index(self) -> usize {
        match self {
            Self::Repeated => 0,
            Self::StreamDone => 1,
            Self::StreamFailed => 2,
            Self::StreamByte => 3,
            Self::Altered => 4,
            Self::Looped => 5,
            Self::SentTo(peer) => TOTALS + peer,
            Self::ReceivedFrom(peer) => TOTALS + PEERS + peer,
        }
    }
}

impl Counts {
    fn read_line(line: &str) -> Option<Self> {
        let numbers: Vec<u64> = line
            .split(' ')
            .map_while(|word| word.parse().ok())
            .collect();
        Some(Self(numbers.try_into().ok()?))
    }

    /// How often it happened.
    pub const fn of(&self, event: Event) -> u64 {
        self.0[event.index()]
    }

    /// These counts, with that of one event replaced.
    pub const fn with(mut self, event: Event, count: u64) -> Self {
        self.0[event.index()] = count;
        self
    }

    /// Datagrams sent to all peers.
    pub fn sent(&self) -> u64 {
        (0..PEERS).map(|peer| self.of(Event::SentTo(peer))).sum()
    }

    /// Datagrams received from all peers.
    pub fn received(&self) -> u64 {
        (0..PEERS)
            .map(|peer| self.of(Event::ReceivedFrom(peer)))
            .sum()
    }

    /// Returns the sum of both counts.
    pub fn plus(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|index| self.0[index] + other.0[index]))
    }

    /// Returns the increase since `earlier`.
    pub fn since(&self, earlier: &Self) -> Self {
        Self(std::array::from_fn(|index| {
            self.0[index].saturating_sub(earlier.0[index])
        }))
    }
}

/// Counters in use by several threads.
struct Counters([AtomicU64; COUNTERS]);

impl Counters {
    fn new() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }

    fn add(&self, event: Event, number: u64) {
        self.0[event.index()].fetch_add(number, Ordering::Relaxed);
    }

    fn line(&self) -> String {
        let numbers = self
            .0
            .each_ref()
            .map(|counter| counter.load(Ordering::Relaxed).to_string());
        numbers.join(" ")
    }
}

/// Runs in a container until its standard input is closed.
pub(super) fn run(arguments: &[&str]) -> Result<String, String> {
    let [number, seed, others @ ..] = arguments else {
        return Err("an agent needs its number, a seed and addresses".to_owned());
    };

    let number = number
        .parse::<u64>()
        .map_err(|e| format!("{number}: {e}"))?;
    let seed = seed.parse::<u64>().map_err(|e| format!("{seed}: {e}"))?;
    let others: Result<Vec<Ipv4Addr>, _> = others.iter().map(|other| other.parse()).collect();
    let others = others.map_err(|e| format!("{arguments:?}: {e}"))?;

    serve(number, seed, others).map_err(|error| format!("agent {number}: {error}"))
}

fn serve(number: u64, seed: u64, others: Vec<Ipv4Addr>) -> std::io::Result<String> {
    let counters = Arc::new(Counters::new());
    let socket = UdpSocket::bind(("0.0.0.0", UDP_PORT))?;
    let listener = TcpListener::bind(("0.0.0.0", TCP_PORT))?;

    let receiving = socket.try_clone()?;
    let shared = Arc::clone(&counters);
    thread::spawn(move || receive_datagrams(&receiving, &shared));

    let shared = Arc::clone(&counters);
    thread::spawn(move || accept_streams(&listener, &shared));

    let mut chance = Chance::new(seed);
    let shared = Arc::clone(&counters);
    let targets = others.clone();
    thread::spawn(move || send_datagrams(&socket, number, &targets, &mut chance, &shared));

    let mut chance = Chance::new(seed ^ 0x5eed);
    let shared = Arc::clone(&counters);
    thread::spawn(move || send_streams(&others, &mut chance, &shared));

    // Print the counters every second until standard input is closed.
    let stop = end_of_input();
    let mut out = std::io::stdout();
    loop {
        let waited = stop.recv_timeout(Duration::from_secs(1));
        if waited != Err(std::sync::mpsc::RecvTimeoutError::Timeout) {
            return Ok(counters.line());
        }
        writeln!(out, "{}", counters.line())?;
    }
}

fn send_datagrams(
    socket: &UdpSocket,
    sender: u64,
    targets: &[Ipv4Addr],
    chance: &mut Chance,
    counters: &Counters,
) {
    let mut next_numbers = vec![0_u64; targets.len()];
    loop {
        let target = chance.index(targets.len());
        let length_max = if chance.below(20) == 0 {
            DATAGRAM_BYTES_MAX
        } else {
            USUAL_BYTES_MAX
        };
        let length = HEADER_BYTES + chance.index(length_max - HEADER_BYTES);
        let datagram = datagram(sender, next_numbers[target], length);
        next_numbers[target] += 1;

        // An error here concerns an earlier datagram, so this one counts as sent.
        let _ = socket.send_to(&datagram, (targets[target], UDP_PORT));
        counters.add(Event::SentTo(peer_of(targets[target])), 1);
        thread::sleep(DATAGRAM_PAUSE);
    }
}

/// Returns the zero-based index of the peer that a container's address belongs to.
const fn peer_of(address: Ipv4Addr) -> usize {
    address.octets()[2] as usize - 1
}

/// A datagram whose bytes follow from sender, number and length.
fn datagram(sender: u64, number: u64, length: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(length);
    bytes.extend_from_slice(&sender.to_be_bytes());
    bytes.extend_from_slice(&number.to_be_bytes());
    bytes.extend_from_slice(&[0; 8]);
    bytes.extend(words(sender ^ number).flatten().take(length - HEADER_BYTES));

    let sum = checksum(&bytes);
    bytes[CHECKSUM_OFFSET..HEADER_BYTES].copy_from_slice(&sum.to_be_bytes());
    bytes
}

/// Returns the sender and the number, or `None` if a byte was altered.
fn read_datagram(bytes: &mut [u8]) -> Option<(u64, u64)> {
    let field = |bytes: &[u8], offset: usize| {
        let bytes = bytes.get(offset..offset + 8)?;
        Some(u64::from_be_bytes(bytes.try_into().ok()?))
    };

    // The checksum was computed with its own field set to zero.
    let sum = field(bytes, CHECKSUM_OFFSET)?;
    bytes[CHECKSUM_OFFSET..HEADER_BYTES].fill(0);
    (checksum(bytes) == sum).then_some((field(bytes, SENDER_OFFSET)?, field(bytes, NUMBER_OFFSET)?))
}

fn receive_datagrams(socket: &UdpSocket, counters: &Counters) {
    let mut seen: BTreeMap<u64, Seen> = BTreeMap::new();
    let mut bytes = [0; 65_536];
    loop {
        // An error concerns a datagram that was sent earlier.
        let Ok((length, _)) = socket.recv_from(&mut bytes) else {
            continue;
        };
        match read_datagram(&mut bytes[..length]) {
            Some((sender, _)) if !(1..=PEERS as u64).contains(&sender) => {
                counters.add(Event::Altered, 1);
            }
            None => counters.add(Event::Altered, 1),
            Some((sender, number)) => match seen.entry(sender).or_default().count(number) {
                1 => counters.add(Event::ReceivedFrom(sender as usize - 1), 1),
                count => {
                    counters.add(Event::Repeated, 1);
                    counters.add(Event::Looped, u64::from(count == PEERS));
                }
            },
        }
    }
}

/// One sender's most recent numbers, and how often each has arrived.
#[derive(Default)]
struct Seen(BTreeMap<u64, usize>);

impl Seen {
    /// Notes an arrival, and returns how many there have been.
    fn count(&mut self, number: u64) -> usize {
        let count = *self
            .0
            .entry(number)
            .and_modify(|count| *count += 1)
            .or_insert(1);
        if self.0.len() > WINDOW {
            self.0.pop_first();
        }
        count
    }
}

fn send_streams(targets: &[Ipv4Addr], chance: &mut Chance, counters: &Counters) {
    loop {
        let target = SocketAddr::from((targets[chance.index(targets.len())], TCP_PORT));
        let length = chance.below(STREAM_BYTES_MAX) + 1;
        match send_stream(target, length) {
            Ok(true) => {
                counters.add(Event::StreamDone, 1);
                counters.add(Event::StreamByte, length);
            }
            Ok(false) => counters.add(Event::Altered, 1),
            Err(_) => counters.add(Event::StreamFailed, 1),
        }
        thread::sleep(chance.time(STREAM_PAUSE_MAX));
    }
}

/// Sends a stream, and returns whether the receiver saw the same bytes.
fn send_stream(target: SocketAddr, length: u64) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect_timeout(&target, STREAM_TIMEOUT)?;
    stream.set_write_timeout(Some(STREAM_TIMEOUT))?;
    stream.set_read_timeout(Some(STREAM_TIMEOUT))?;

    let bytes: Vec<u8> = words(length).flatten().take(length as usize).collect();
    stream.write_all(&length.to_be_bytes())?;
    stream.write_all(&bytes)?;

    let mut sum = [0; 8];
    stream.read_exact(&mut sum)?;
    Ok(u64::from_be_bytes(sum) == checksum(&bytes))
}

fn accept_streams(listener: &TcpListener, counters: &Arc<Counters>) {
    for stream in listener.incoming().flatten() {
        let counters = Arc::clone(counters);
        // The number of threads is bounded by the number of other agents.
        thread::spawn(move || {
            if let Ok(false) = receive_stream(stream) {
                counters.add(Event::Altered, 1);
            }
        });
    }
}

fn receive_stream(mut stream: TcpStream) -> std::io::Result<bool> {
    stream.set_read_timeout(Some(STREAM_TIMEOUT))?;
    let mut length = [0; 8];
    stream.read_exact(&mut length)?;
    let length = u64::from_be_bytes(length);
    if length > STREAM_BYTES_MAX {
        return Ok(false);
    }

    let mut bytes = vec![0; length as usize];
    stream.read_exact(&mut bytes)?;
    stream.write_all(&checksum(&bytes).to_be_bytes())?;
    Ok(true)
}

/// Starts an agent in a container, which sends to all these addresses.
pub fn start(
    container: &Namespace,
    (number, seed): (usize, u64),
    others: &[String],
) -> Outcome<Reporter<Counts>> {
    let mut agent = command(
        container,
        &["agent", &number.to_string(), &seed.to_string()],
    );
    Reporter::start(agent.args(others), |counts, line| {
        *counts = Counts::read_line(line).unwrap_or(*counts);
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_altered_datagram_is_noticed() {
        let sound = datagram(3, 99, 700);
        assert_eq!(read_datagram(&mut sound.clone()), Some((3, 99)));
        for index in [0, 9, 17, 30, 699] {
            let mut altered = sound.clone();
            altered[index] ^= 1;
            assert_eq!(read_datagram(&mut altered), None, "{index}");
        }
        assert_eq!(read_datagram(&mut sound[..699].to_vec()), None);
        assert_eq!(read_datagram(&mut [0; 10]), None);
    }

    #[test]
    fn counts_survive_being_printed() {
        let counters = Counters::new();
        counters.add(Event::SentTo(5), 10);
        counters.add(Event::ReceivedFrom(0), 9);
        counters.add(Event::Altered, 1);
        let counts = Counts::read_line(&counters.line()).expect("all numbers");
        assert_eq!(
            (counts.sent(), counts.received(), counts.of(Event::Altered)),
            (10, 9, 1)
        );
        assert_eq!(
            (
                counts.of(Event::SentTo(5)),
                counts.of(Event::ReceivedFrom(0))
            ),
            (10, 9)
        );
        assert_eq!(counts.plus(&counts).since(&counts), counts);
        assert_eq!(Counts::read_line("1 2"), None);
    }

    #[test]
    fn a_container_address_tells_its_peer() {
        assert_eq!(peer_of("10.32.6.1".parse().expect("an address")), 5);
    }

    #[test]
    fn the_arrivals_of_each_number_are_counted() {
        let mut seen = Seen::default();
        assert_eq!([5, 4, 5, 5].map(|number| seen.count(number)), [1, 1, 2, 3]);
    }
}
