//! The underlay: what passes between two sites, what datagrams suffer, and the TCP connections
//! under way.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use wire::LinkId;

use crate::line::{Line, LineConfig};
use crate::plan::{PathMtu, Weather};

/// Identity of a TCP connection.
pub type StreamId = u64;

/// Condition of the paths between sites.
pub struct Network {
    /// Treatment of datagrams.
    pub weather: Weather,
    delay_max: Duration,
    cut: BTreeMap<(usize, usize), usize>,
    deaf: BTreeMap<(usize, usize), usize>,
    path_mtus: BTreeMap<(usize, usize), PathMtu>,
    garbled: BTreeMap<(usize, usize), usize>,
    /// The real links, by sender and receiver. Other directions have a short delay and no limit.
    lines: BTreeMap<(usize, usize), Line>,
}

impl Network {
    /// Creates a network in which all traffic passes.
    pub fn new(delay_max: Duration) -> Self {
        Self {
            weather: Weather::CALM,
            delay_max,
            cut: BTreeMap::new(),
            deaf: BTreeMap::new(),
            path_mtus: BTreeMap::new(),
            garbled: BTreeMap::new(),
            lines: BTreeMap::new(),
        }
    }

    /// Cuts both directions, once more if already cut.
    pub fn cut(&mut self, first: usize, second: usize) {
        *self.cut.entry(pair(first, second)).or_default() += 1;
    }

    /// Undoes one call of `cut`.
    pub fn mend(&mut self, first: usize, second: usize) {
        take_back(&mut self.cut, pair(first, second));
    }

    /// Drops all datagrams in one direction.
    pub fn deafen(&mut self, from: usize, to: usize) {
        *self.deaf.entry((from, to)).or_default() += 1;
    }

    /// Undoes one call of `deafen`.
    pub fn undeafen(&mut self, from: usize, to: usize) {
        take_back(&mut self.deaf, (from, to));
    }

    /// Corrupts bytes on the links between two sites.
    pub fn garble(&mut self, first: usize, second: usize) {
        *self.garbled.entry(pair(first, second)).or_default() += 1;
    }

    /// Undoes one call of `garble`.
    pub fn ungarble(&mut self, first: usize, second: usize) {
        take_back(&mut self.garbled, pair(first, second));
    }

    /// Bytes as they arrive.
    pub fn arriving(&self, rng: &mut StdRng, sites: (usize, usize), mut bytes: Vec<u8>) -> Vec<u8> {
        if self.garbled.contains_key(&pair(sites.0, sites.1)) && rng.random_bool(0.5) {
            for _ in 0..rng.random_range(1..=4) {
                let at = rng.random_range(0..bytes.len());
                bytes[at] = rng.random();
            }
        }
        bytes
    }

    /// Sets the MTU of a path.
    pub fn set_path_mtu(&mut self, first: usize, second: usize, mtu: PathMtu) {
        self.path_mtus.insert(pair(first, second), mtu);
    }

    /// The MTU of a path.
    pub fn path_mtu(&self, first: usize, second: usize) -> PathMtu {
        let mtu = self.path_mtus.get(&pair(first, second));
        mtu.copied().unwrap_or(PathMtu::FULL)
    }

    /// Whether TCP segments pass.
    pub fn passes(&self, first: usize, second: usize) -> bool {
        !self.cut.contains_key(&pair(first, second))
    }

    /// Whether datagrams of this direction pass.
    pub fn hears(&self, from: usize, to: usize) -> bool {
        self.passes(from, to) && !self.deaf.contains_key(&(from, to))
    }

    /// One-way delay without jitter: the same for a pair at all times.
    pub fn delay(&self, first: usize, second: usize) -> Duration {
        let (first, second) = pair(first, second);
        let share = (first * 31 + second * 17) % 16 + 1;
        let share = u32::try_from(share).expect("at most 16");
        self.delay_max * share / 16 + Duration::from_micros(50)
    }

    /// Makes one direction between two sites a real link, or changes it.
    pub fn set_line(
        &mut self,
        sites: (usize, usize),
        config: LineConfig,
        rng: &mut StdRng,
        now: Duration,
    ) {
        let line = self
            .lines
            .entry(sites)
            .or_insert_with(|| Line::new(config, now));
        line.configure(config, rng, now);
    }

    /// Returns how long a TCP segment takes that is sent now.
    pub fn segment_delay(
        &mut self,
        (from, to): (usize, usize),
        rng: &mut StdRng,
        now: Duration,
    ) -> Duration {
        let line = self.lines.get_mut(&(from, to));
        let on_line = line.map(|line| line.segment_delay(rng, now));
        on_line.unwrap_or_else(|| self.delay(from, to))
    }

    /// The delays of the copies of one datagram that arrive.
    pub fn copies(
        &mut self,
        (from, to): (usize, usize),
        packet_bytes: usize,
        rng: &mut StdRng,
        now: Duration,
    ) -> Vec<Duration> {
        let weather = self.weather;
        if !self.hears(from, to) || (weather.loss > 0.0 && rng.random_bool(weather.loss)) {
            return Vec::new();
        }
        let twice = weather.duplication > 0.0 && rng.random_bool(weather.duplication);
        let jitter_us = u64::try_from(weather.jitter.as_micros()).expect("jitter is short");
        let copies = 0..if twice { 2 } else { 1 };
        let delay = match self.lines.get_mut(&(from, to)) {
            Some(line) => line.send_datagram(packet_bytes, rng, now),
            None => Some(self.delay(from, to)),
        };
        let Some(delay) = delay else {
            return Vec::new();
        };
        let late = |_| delay + Duration::from_micros(rng.random_range(0..=jitter_us));
        copies.map(late).collect()
    }
}

fn pair(first: usize, second: usize) -> (usize, usize) {
    (first.min(second), first.max(second))
}

fn take_back(counts: &mut BTreeMap<(usize, usize), usize>, key: (usize, usize)) {
    if let Some(count) = counts.get_mut(&key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(&key);
        }
    }
}

/// One end of a TCP connection.
pub struct End {
    /// The site.
    pub site: usize,
    /// Which run of its router.
    pub run: u32,
    /// What the router calls it.
    pub link: LinkId,
    /// Its TCP address.
    pub address: SocketAddr,
    /// Its address as the other end sees it.
    pub public: SocketAddr,
    /// Whether the router has it open.
    pub is_open: bool,
    /// Whether the router closed it, perhaps before it was open.
    pub is_done: bool,
    /// Bytes on the way to this end.
    pub incoming: VecDeque<u8>,
    /// Whether a delivery is on the way.
    pub is_scheduled: bool,
    /// Since when the bytes for this end have been retransmitted.
    pub stalled_since: Option<Duration>,
}

/// A TCP connection; end 0 dialled.
pub struct Stream {
    /// Both ends.
    pub ends: [End; 2],
    /// Whether a firewall has forgotten the connection, and drops its segments.
    pub is_dropped: bool,
}

/// All TCP connections.
#[derive(Default)]
pub struct Streams {
    streams: BTreeMap<StreamId, Stream>,
    made: u64,
    by_link: BTreeMap<(usize, u32, LinkId), (StreamId, usize)>,
}

impl Streams {
    /// Adds a connection that is being opened.
    pub fn add(&mut self, stream: Stream) -> StreamId {
        let id = self.made;
        self.made += 1;
        for (n, end) in stream.ends.iter().enumerate() {
            self.by_link.insert((end.site, end.run, end.link), (id, n));
        }
        self.streams.insert(id, stream);
        id
    }

    /// A connection, unless both ends are done with it.
    pub fn get(&self, id: StreamId) -> Option<&Stream> {
        self.streams.get(&id)
    }

    /// Like `get`, but mutable.
    pub fn get_mut(&mut self, id: StreamId) -> Option<&mut Stream> {
        self.streams.get_mut(&id)
    }

    /// The connection and end a router calls by this link.
    pub fn find(&self, site: usize, run: u32, link: LinkId) -> Option<(StreamId, usize)> {
        self.by_link.get(&(site, run, link)).copied()
    }

    /// Forgets a connection.
    pub fn remove(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.remove(&id) {
            for end in stream.ends {
                self.by_link.remove(&(end.site, end.run, end.link));
            }
        }
    }

    /// All connections between two sites.
    pub fn between(&self, first: usize, second: usize) -> Vec<StreamId> {
        let matches = |stream: &Stream| {
            let sites: BTreeSet<_> = stream.ends.iter().map(|end| end.site).collect();
            sites == BTreeSet::from([first, second])
        };
        let found = self.streams.iter().filter(|(_, stream)| matches(stream));
        found.map(|(id, _)| *id).collect()
    }

    /// All ends a run of a router has open.
    pub fn open_ends(&self, site: usize, run: u32) -> Vec<(StreamId, usize)> {
        let all = self.by_link.range((site, run, LinkId::outbound(0))..);
        let own = all.take_while(|((s, r, _), _)| (*s, *r) == (site, run));
        let open = own.filter(|(_, (id, n))| self.streams[id].ends[*n].is_open);
        open.map(|(_, found)| *found).collect()
    }
}
