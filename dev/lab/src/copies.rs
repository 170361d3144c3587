//! Numbered datagrams between containers, counted at every receiver: how often each arrives while the network changes.

use std::collections::HashMap;
use std::fmt;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::Outcome;
use crate::namespace::Namespace;
use crate::polling::Stopwatch;

const PORT: u16 = 7793;
/// The most copies of one datagram that a container may get, however many hosts there are.
const COPIES_MAX: u32 = 10;
/// How long the last datagrams may take.
const TAIL: Duration = Duration::from_secs(1);
/// The limit on reads from one socket at a time. In a broadcast storm the socket is never empty.
const READS_MAX: usize = 1000;

/// What the containers send, each in its turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pattern {
    /// A broadcast. That needs no ARP entries, of which all namespaces together have only 1,024.
    Broadcasts,
    /// A broadcast, and a datagram to each other container.
    Everything,
}

/// Traffic under way. It ends when this is dropped.
pub struct Copies {
    stop: Sender<()>,
    thread: JoinHandle<Tally>,
}

struct Endpoint {
    address: Ipv4Addr,
    /// Bound to the address, which chooses the interface of a broadcast.
    sender: UdpSocket,
    receiver: UdpSocket,
}

impl Copies {
    /// Starts the traffic between containers with these addresses, one on each host. The next has its turn after each interval.
    pub fn start(
        containers: &[(&Namespace, Ipv4Addr)],
        pattern: Pattern,
        interval: Duration,
    ) -> Outcome<Self> {
        let open = |&(container, address): &(&Namespace, Ipv4Addr)| {
            container
                .within(|| Endpoint::open(address))
                .map_err(|error| format!("cannot open a socket at {address}: {error}"))
        };
        let endpoints: Vec<_> = containers.iter().map(open).collect::<Outcome<_>>()?;

        let (stop, stopped) = channel();
        let thread = thread::spawn(move || exchange(&endpoints, pattern, interval, &stopped));
        Ok(Self { stop, thread })
    }

    /// Ends the traffic, and waits for the datagrams that are under way.
    pub fn finish(self) -> Tally {
        drop(self.stop);
        self.thread.join().expect("the thread does not panic")
    }
}

impl Endpoint {
    fn open(address: Ipv4Addr) -> std::io::Result<Self> {
        let sender = UdpSocket::bind((address, 0))?;
        let receiver = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT))?;
        sender.set_broadcast(true)?;
        sender.set_nonblocking(true)?;
        receiver.set_nonblocking(true)?;
        Ok(Self {
            address,
            sender,
            receiver,
        })
    }
}

fn exchange(
    endpoints: &[Endpoint],
    pattern: Pattern,
    interval: Duration,
    stopped: &Receiver<()>,
) -> Tally {
    let mut tally = Tally {
        containers: endpoints.len(),
        ..Tally::default()
    };

    let mut turns = (0..endpoints.len()).cycle();
    while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
        let Some(from) = turns.next() else { break };

        // `None` stands for the broadcast.
        let others =
            (0..endpoints.len()).filter(|to| *to != from && pattern == Pattern::Everything);
        for to in others.map(Some).chain([None]) {
            let address = to.map_or(Ipv4Addr::BROADCAST, |to| endpoints[to].address);
            let number = tally.sent.len().to_be_bytes();
            // One that the kernel refuses counts as lost.
            let _ = endpoints[from].sender.send_to(&number, (address, PORT));
            tally.sent.push((from, to));
        }
        tally.receive(endpoints);
    }

    // Wait for the datagrams that are still under way.
    let watch = Stopwatch::start();
    while watch.elapsed() < TAIL {
        thread::sleep(TAIL / 50);
        tally.receive(endpoints);
    }
    tally
}

/// What became of the datagrams. Containers are named by their indexes in the list.
#[derive(Debug, Default)]
pub struct Tally {
    containers: usize,
    /// By number: the sender, and the recipient unless it is a broadcast.
    sent: Vec<(usize, Option<usize>)>,
    /// How often each number arrived at each other container.
    arrivals: HashMap<(usize, usize), u32>,
}

impl Tally {
    fn receive(&mut self, endpoints: &[Endpoint]) {
        let mut bytes = 0_usize.to_be_bytes();
        for (container, endpoint) in endpoints.iter().enumerate() {
            for _ in 0..READS_MAX {
                if endpoint.receiver.recv(&mut bytes).is_err() {
                    break;
                }
                let number = usize::from_be_bytes(bytes);
                // The sender's own kernel gives it a copy of a broadcast.
                if self
                    .sent
                    .get(number)
                    .is_some_and(|(from, _)| *from != container)
                {
                    *self.arrivals.entry((number, container)).or_default() += 1;
                }
            }
        }
    }

    /// The most times that one datagram arrived at one container.
    pub fn most_copies(&self) -> u32 {
        self.arrivals.values().copied().max().unwrap_or(0)
    }

    /// The copies beyond the first, of all datagrams together.
    pub fn surplus(&self) -> u64 {
        let counts = self.arrivals.values();
        counts.map(|count| u64::from(count - 1)).sum()
    }

    /// How often a datagram from one of the chosen containers failed to reach another of them that it was for.
    pub fn lost_among(&self, is_chosen: impl Fn(usize) -> bool) -> usize {
        let lost = |(number, &(from, to)): (usize, &(usize, Option<usize>))| {
            let recipients = to.map_or(0..self.containers, |to| to..to + 1);
            recipients
                .filter(|container| *container != from && is_chosen(from) && is_chosen(*container))
                .filter(|container| !self.arrivals.contains_key(&(number, *container)))
                .count()
        };
        self.sent.iter().enumerate().map(lost).sum()
    }

    /// Fails if nothing arrived, or if a datagram arrived as often as there are hosts or more than ten times.
    pub fn check_copies(&self) -> Outcome<()> {
        match self.most_copies() {
            0 => Err(format!("none of {} datagrams arrived", self.sent.len())),
            most if most > COPIES_MAX || most as usize >= self.containers => {
                Err(format!("too many copies: {self}"))
            }
            _ => Ok(()),
        }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} datagrams among {} containers, {} surplus copies; one arrived up to {} times",
            self.sent.len(),
            self.containers,
            self.surplus(),
            self.most_copies()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Container 0 broadcasts, and only container 1 hears that, so many times. A datagram from 1 to 0 is lost.
    fn tally(containers: usize, copies: u32) -> Tally {
        Tally {
            containers,
            sent: vec![(0, None), (1, Some(0))],
            arrivals: (copies > 0)
                .then_some(((0, 1), copies))
                .into_iter()
                .collect(),
        }
    }

    #[test]
    fn a_datagram_must_arrive_less_often_than_there_are_hosts_and_at_most_ten_times() {
        let passes = |(containers, copies)| tally(containers, copies).check_copies().is_ok();
        assert_eq!([(4, 3), (100, 10)].map(passes), [true; 2]);
        assert_eq!([(4, 4), (100, 11), (4, 0)].map(passes), [false; 3]);
    }

    #[test]
    fn a_broadcast_is_lost_once_for_each_chosen_container_that_misses_it() {
        let tally = tally(4, 2);
        assert_eq!((tally.lost_among(|_| true), tally.surplus()), (3, 1));
        assert_eq!(tally.lost_among(|container| container != 0), 0);
        assert_eq!(tally.lost_among(|container| container < 2), 1);
    }
}
