//! Interfaces on one network: each with its control half and what its threads do, driven by one clock.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use wireguard::device::Device;
use wireguard::inbound::{Inbound, LookupTables};
use wireguard::keys::{PrivateKey, to_hex};
use wireguard::message::{DATA_HEADER_BYTES, MessageType, message_type};
use wireguard::output::{Notice, Now, Output};
use wireguard::packet::IpHeader;
use wireguard::session::Session;
use wireguard::settings::Settings;
use wireguard::shared_peer::{Endpoint, Event};

/// How long a datagram is under way.
const DELAY: Duration = Duration::from_micros(100);
const HEADER_BYTES: usize = 20;

pub(crate) fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

pub(crate) fn mins(mins: u64) -> Duration {
    secs(60 * mins)
}

/// A datagram that was sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Wire {
    pub(crate) at: Duration,
    pub(crate) from: usize,
    pub(crate) kind: MessageType,
    pub(crate) bytes: usize,
    pub(crate) message: Vec<u8>,
}

/// What becomes of it.
pub(crate) enum Fate {
    Arrives,
    Lost,
    Twice,
    Altered,
    Late(Duration),
}

struct Side {
    device: Device,
    table: Arc<LookupTables>,
    inbound: Inbound,
    address: SocketAddr,
    key: PrivateKey,
    /// Packets that wait, and since when.
    parked: Vec<(Duration, Vec<u8>)>,
    heard: Vec<Vec<u8>>,
}

pub(crate) struct Scene {
    sides: Vec<Side>,
    now: Duration,
    /// What arrives when, where from and where to.
    under_way: BTreeMap<(Duration, u64), (SocketAddr, SocketAddr, Vec<u8>)>,
    sent: u64,
    pub(crate) wire: Vec<Wire>,
    pub(crate) fate: fn(&Wire, Duration) -> Fate,
    pub(crate) is_busy: bool,
    /// A side whose program answers each packet before the thread that delivered it ends its batch.
    pub(crate) quick: Option<usize>,
    /// The time since 1970 when all began, as all clocks say.
    pub(crate) unix: Duration,
    /// What operators were told, and on which side.
    pub(crate) notices: Vec<(usize, Notice)>,
}

fn ip(side: usize) -> IpAddr {
    IpAddr::from([10, 0, 0, u8::try_from(side).expect("few")])
}

impl Side {
    fn new(side: usize, life: u8) -> Self {
        let number = u8::try_from(side).expect("few");
        let device = Device::new([number ^ life; 32]);
        Self {
            table: device.lookup_tables(),
            device,
            inbound: Inbound::default(),
            address: SocketAddr::new([192, 0, 2, number].into(), 51820),
            key: PrivateKey::from_bytes(&[number + 1; 32]),
            parked: Vec::new(),
            heard: Vec::new(),
        }
    }
}

impl Scene {
    pub(crate) fn pair() -> Self {
        Self::new(2)
    }

    /// So many interfaces that know each other; that of `n` has the address 10.0.0.n.
    pub(crate) fn new(count: usize) -> Self {
        let mut scene = Self {
            sides: (0..count).map(|side| Side::new(side, 0x40)).collect(),
            now: secs(1000),
            under_way: BTreeMap::new(),
            sent: 0,
            wire: Vec::new(),
            fate: |_, _| Fate::Arrives,
            is_busy: false,
            quick: None,
            unix: secs(1_700_000_000),
            notices: Vec::new(),
        };
        (0..count).for_each(|side| scene.configure(side));
        scene
    }

    fn configure(&mut self, side: usize) {
        let secret = self.sides[side].key.expose_bytes();
        let mut text = format!("private_key={}\n", *to_hex(&secret));
        for (at, other) in self.sides.iter().enumerate().filter(|(at, _)| *at != side) {
            text += &format!(
                "public_key={}\nendpoint={}\nallowed_ip={}\n",
                *to_hex(&other.key.public().0),
                other.address,
                ip(at)
            );
        }
        self.apply(side, &text);
    }

    /// Sets what a text of the configuration socket says.
    pub(crate) fn apply(&mut self, side: usize, text: &str) {
        let now = self.time();
        let settings = Settings::parse(text).expect("right settings");
        self.sides[side].device.apply(settings, now);
        self.carry_out(side);
    }

    /// Sets something about a peer.
    pub(crate) fn set(&mut self, side: usize, peer: usize, line: &str) {
        let key = self.sides[peer].key.public();
        self.apply(side, &format!("public_key={}\n{line}\n", *to_hex(&key.0)));
    }

    /// The process starts again with the same settings.
    pub(crate) fn restart(&mut self, side: usize) {
        let heard = std::mem::take(&mut self.sides[side].heard);
        self.sides[side] = Side::new(side, 0x80);
        self.sides[side].heard = heard;
        self.configure(side);
    }

    pub(crate) fn note_places(&mut self, side: usize) {
        self.sides[side].device.refresh_endpoint_ips();
    }

    pub(crate) fn move_to(&mut self, side: usize, address: &str) {
        self.sides[side].address = address.parse().expect("an address");
    }

    /// It is as if one had sent so many messages to another on the present session.
    pub(crate) fn skip_to(&self, from: usize, to: usize, number: u64) {
        let routes = self.sides[from].table.allowed_ips();
        let lane = routes.find(ip(to)).expect("a peer");
        let way = lane.send_path(self.now, &mut |_: Event| false);
        way.expect("a session").session.advance_counter_to(number);
    }

    /// The allowed addresses of all its peers, as `wg show` is told.
    pub(crate) fn allowed(&self, side: usize) -> Vec<String> {
        let text = self.sides[side].device.to_uapi(0, 0);
        let lines = text
            .lines()
            .filter_map(|line| line.strip_prefix("allowed_ip="));
        let mut all: Vec<String> = lines.map(str::to_owned).collect();
        all.sort();
        all
    }

    fn time(&self) -> Now {
        Now {
            uptime: self.now,
            unix: self.unix + self.now,
        }
    }

    pub(crate) fn heard(&self, side: usize) -> Vec<Vec<u8>> {
        self.sides[side].heard.clone()
    }

    /// How many packets a side has heard since this was last asked; they are forgotten.
    pub(crate) fn take_heard(&mut self, side: usize) -> usize {
        std::mem::take(&mut self.sides[side].heard).len()
    }

    pub(crate) fn kinds(&self) -> Vec<MessageType> {
        self.wire.iter().map(|datagram| datagram.kind).collect()
    }

    /// How many sessions each has.
    pub(crate) fn sessions(&self) -> Vec<usize> {
        self.sides
            .iter()
            .map(|side| side.table.session_count())
            .collect()
    }

    /// How much each remembers beside its peers and their sessions.
    pub(crate) fn remembered(&self) -> Vec<usize> {
        self.sides
            .iter()
            .map(|side| side.device.transient_entries())
            .collect()
    }

    /// A program behind one interface sends a packet to one behind another.
    pub(crate) fn say(&mut self, from: usize, to: usize, text: &[u8]) {
        self.say_as(&ip(from).to_string(), from, to, text);
    }

    pub(crate) fn say_as(&mut self, source: &str, from: usize, to: usize, text: &[u8]) {
        let mut packet = vec![0; HEADER_BYTES];
        packet[0] = 0x45;
        let bytes = u16::try_from(HEADER_BYTES + text.len()).expect("short");
        packet[2..4].copy_from_slice(&bytes.to_be_bytes());
        for (at, address) in [(12, source.parse().expect("an address")), (16, ip(to))] {
            let IpAddr::V4(address) = address else {
                panic!("IPv4")
            };
            packet[at..at + 4].copy_from_slice(&address.octets());
        }
        packet.extend_from_slice(text);
        self.transmit(from, self.now, packet);
        self.carry_out(from);
    }

    /// What the thread does that reads packets.
    fn transmit(&mut self, side: usize, since: Duration, packet: Vec<u8>) {
        let (now, time) = (self.now, self.time());
        let Side {
            device,
            table,
            parked,
            ..
        } = &mut self.sides[side];
        let header = IpHeader::parse(&packet).expect("a packet");
        let Some(lane) = table.allowed_ips().find(header.destination).cloned() else {
            return;
        };
        let mut events = Vec::new();
        let mut tell = |event: Event| {
            events.push(event);
            true
        };
        let mut sent = None;
        if let Some(way) = lane.send_path_since(since, now, &mut tell) {
            let mut message = vec![0; Session::message_bytes(packet.len(), 1420)];
            message[DATA_HEADER_BYTES..][..packet.len()].copy_from_slice(&packet);
            if way.session.seal(&mut message) {
                lane.record_sent(message.len(), true, now, &mut tell);
                sent = Some((way.endpoint, message));
            }
        } else {
            lane.staged_packets.fetch_add(1, Relaxed);
            parked.push((since, packet));
        }
        events
            .into_iter()
            .for_each(|event| device.handle_event(event, time));
        if let Some((to, message)) = sent {
            self.send(side, to, message);
        }
    }

    /// What both threads do with packets that come so fast that each batch is under way alone: seals them in place, and
    /// opens them. `messages` have room for a head in front and an authenticator behind. Whether all arrived.
    pub(crate) fn carry(&mut self, from: usize, to: usize, messages: &mut [Vec<u8>]) -> bool {
        let now = self.now;
        let source = Endpoint {
            address: self.sides[from].address,
            local: None,
        };
        let mut tell = |_: Event| true;
        let routes = self.sides[from].table.allowed_ips();
        for message in &mut *messages {
            let Some(way) = routes
                .find(ip(to))
                .and_then(|lane| lane.send_path(now, &mut tell))
            else {
                return false;
            };
            if !way.session.seal(message) {
                return false;
            }
        }
        let Side { table, inbound, .. } = &mut self.sides[to];
        inbound.begin_batch(table);
        let are_open = messages.iter_mut().all(|message| {
            let opened = inbound.open(table, source, message, now, &mut tell);
            matches!(opened, Ok(Some(_)))
        });
        inbound.flush(now, &mut tell);
        are_open
    }

    /// What the thread does that reads datagrams.
    fn receive(&mut self, side: usize, from: SocketAddr, mut message: Vec<u8>) {
        let (now, time, is_busy) = (self.now, self.time(), self.is_busy);
        let Side {
            device,
            table,
            inbound,
            heard,
            ..
        } = &mut self.sides[side];
        let from = Endpoint {
            address: from,
            local: None,
        };
        if message_type(&message) != Some(MessageType::Data) {
            device.handle_datagram(from, &message, is_busy, time);
            return self.carry_out(side);
        }
        let mut events = Vec::new();
        let mut tell = |event: Event| {
            events.push(event);
            true
        };
        inbound.begin_batch(table);
        if let Ok(Some(packet)) = inbound.open(table, from, &mut message, now, &mut tell) {
            heard.push(message[packet][HEADER_BYTES..].to_vec());
            if self.quick == Some(side) {
                self.say(side, 1 - side, b"answer");
            }
        }
        let Side {
            device, inbound, ..
        } = &mut self.sides[side];
        inbound.flush(now, &mut tell);
        events
            .into_iter()
            .for_each(|event| device.handle_event(event, time));
        self.carry_out(side);
    }

    fn carry_out(&mut self, side: usize) {
        while let Some(output) = self.sides[side].device.poll_output() {
            match output {
                Output::Send { to, message } | Output::SendCookie { to, message, .. } => {
                    self.send(side, to, message);
                }
                Output::SendStaged => self.unpark(side),
                Output::Notice(notice) => self.notices.push((side, notice)),
            }
        }
    }

    fn unpark(&mut self, side: usize) {
        for (since, packet) in std::mem::take(&mut self.sides[side].parked) {
            let header = IpHeader::parse(&packet).expect("a packet");
            let routes = self.sides[side].table.allowed_ips();
            if let Some(lane) = routes.find(header.destination) {
                lane.staged_packets.fetch_sub(1, Relaxed);
            }
            self.transmit(side, since, packet);
        }
    }

    /// The thread that reads packets tries those that wait, as it does every second.
    pub(crate) fn try_waiting(&mut self, side: usize) {
        self.unpark(side);
        self.carry_out(side);
    }

    fn send(&mut self, from: usize, to: Endpoint, mut message: Vec<u8>) {
        let wire = Wire {
            at: self.now - secs(1000),
            from,
            kind: message_type(&message).expect("one of ours"),
            bytes: message.len(),
            message: message.clone(),
        };
        let mut copies = 1;
        let mut delay = DELAY;
        match (self.fate)(&wire, wire.at) {
            Fate::Arrives => {}
            Fate::Lost => copies = 0,
            Fate::Twice => copies = 2,
            Fate::Altered => message[DATA_HEADER_BYTES] ^= 1,
            Fate::Late(late) => delay += late,
        }
        self.wire.push(wire);
        let source = self.sides[from].address;
        for _ in 0..copies {
            self.sent += 1;
            let key = (self.now + delay, self.sent);
            self.under_way
                .insert(key, (source, to.address, message.clone()));
        }
    }

    /// A datagram of somebody else arrives.
    pub(crate) fn inject(&mut self, from: &str, to: usize, message: Vec<u8>) {
        self.receive(to, from.parse().expect("an address"), message);
    }

    /// Lets time pass.
    pub(crate) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let arrival = self.under_way.first_key_value().map(|((at, _), _)| *at);
            let timeout = self
                .sides
                .iter()
                .filter_map(|side| side.device.poll_timeout())
                .min();
            let next = arrival
                .into_iter()
                .chain(timeout)
                .min()
                .filter(|at| *at <= end);
            let Some(next) = next else { break };
            self.now = self.now.max(next);
            while let Some(first) = self
                .under_way
                .first_entry()
                .filter(|first| first.key().0 <= next)
            {
                let (from, to, message) = first.remove();
                if let Some(side) = self.sides.iter().position(|side| side.address == to) {
                    self.receive(side, from, message);
                }
            }
            let now = self.time();
            for side in 0..self.sides.len() {
                self.sides[side].device.handle_timeout(now);
                self.carry_out(side);
            }
        }
        self.now = end;
    }
}
