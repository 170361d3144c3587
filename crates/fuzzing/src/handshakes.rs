//! Two WireGuard interfaces and somebody between them who alters, repeats, cuts and invents.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use wireguard::device::Device;
use wireguard::inbound::{Inbound, Table};
use wireguard::keys::{PrivateKey, to_hex};
use wireguard::lane::{Endpoint, Event};
use wireguard::message::{
    COOKIE_BYTES, DATA_HEAD_BYTES, INITIATION_BYTES, KEEPALIVE_BYTES, Kind, RESPONSE_BYTES, kind,
};
use wireguard::output::{Now, Output};
use wireguard::session::Session;
use wireguard::settings::Settings;

/// Of one peer: the current one, the next, and three older ones.
const SESSIONS_MAX: usize = 5;
/// Headers of an empty packet from side 0 and side 1 to the other.
const PACKETS: [[u8; 20]; 2] = [packet(1, 2), packet(2, 1)];

struct Side {
    device: Device,
    table: Arc<Table>,
    inbound: Inbound,
}

/// A message on its way to a side, and whether it is as it was sent.
type Mail = (usize, Vec<u8>, bool);

struct Scene {
    sides: [Side; 2],
    now: Duration,
    mail: VecDeque<Mail>,
    last: Option<Mail>,
    is_busy: bool,
    /// Messages whose packets were heard.
    heard: BTreeSet<Vec<u8>>,
}

/// No packet is heard that was not sent, none twice, and nothing piles up.
pub fn run(bytes: &[u8]) {
    let mut scene = Scene::new();
    for step in bytes.chunks_exact(3).take(2000) {
        scene.step(step[0], usize::from(step[1]), step[2]);
        for side in &scene.sides {
            assert!(side.table.sessions() <= SESSIONS_MAX);
        }
    }
}

const fn packet(from: u8, to: u8) -> [u8; 20] {
    [
        0x45, 0, 0, 20, 0, 0, 0, 0, 64, 253, 0, 0, 10, 0, 0, from, 10, 0, 0, to,
    ]
}

fn endpoint(side: usize) -> Endpoint {
    let ip = if side == 0 {
        [192, 0, 2, 1]
    } else {
        [192, 0, 2, 2]
    };
    Endpoint {
        address: (ip, 51820).into(),
        local: None,
    }
}

impl Side {
    fn new(side: usize) -> Self {
        let number = if side == 0 { 1 } else { 2 };
        let other = PrivateKey::from_bytes(&[3 - number; 32]).public();
        let text = format!(
            "private_key={}\npublic_key={}\nendpoint={}\nallowed_ip=10.0.0.{}\n",
            *to_hex(&[number; 32]),
            *to_hex(&other.0),
            endpoint(1 - side).address,
            3 - number
        );
        let mut device = Device::new([number; 32]);
        let settings = Settings::read(&text).expect("right settings");
        device.apply(settings, at(Duration::ZERO));
        Self {
            table: device.table(),
            device,
            inbound: Inbound::default(),
        }
    }
}

fn at(up: Duration) -> Now {
    Now {
        up,
        unix: Duration::from_secs(1_700_000_000) + up,
    }
}

impl Scene {
    fn new() -> Self {
        Self {
            sides: [Side::new(0), Side::new(1)],
            now: Duration::ZERO,
            mail: VecDeque::new(),
            last: None,
            is_busy: false,
            heard: BTreeSet::new(),
        }
    }

    fn step(&mut self, what: u8, where_: usize, value: u8) {
        match what % 8 {
            0 => self.say(where_ % 2),
            1 => {
                if let Some(mail) = self.mail.pop_front() {
                    self.deliver(mail);
                }
            }
            2 => {
                if let Some((to, mut message, _)) = self.mail.pop_front() {
                    let place = where_ * message.len() / 256;
                    message[place] ^= value;
                    self.deliver((to, message, value == 0));
                }
            }
            3 => {
                if let Some(mail) = self.last.clone() {
                    self.deliver(mail);
                }
            }
            4 => {
                self.now += Duration::from_millis(u64::from(value) * where_ as u64 * 10);
                let now = at(self.now);
                for side in 0..2 {
                    self.sides[side].device.handle_timeout(now);
                    self.collect(side);
                }
            }
            5 => {
                let lengths = [
                    INITIATION_BYTES,
                    RESPONSE_BYTES,
                    COOKIE_BYTES,
                    KEEPALIVE_BYTES,
                ];
                let mut message = vec![value; lengths[where_ % 4]];
                message[..4].copy_from_slice(&[(where_ % 4) as u8 + 1, 0, 0, 0]);
                self.deliver((where_ / 4 % 2, message, false));
            }
            6 => {
                if let Some((to, mut message, _)) = self.mail.pop_front() {
                    let is_whole = where_ >= message.len();
                    message.truncate(where_);
                    self.deliver((to, message, is_whole));
                }
            }
            _ => self.is_busy = !self.is_busy,
        }
    }

    /// A packet is to be sent; if it cannot be yet, it is lost.
    fn say(&mut self, from: usize) {
        let Side { device, table, .. } = &mut self.sides[from];
        let to = if from == 0 {
            [10, 0, 0, 2]
        } else {
            [10, 0, 0, 1]
        };
        let lane = table.routes().find(to.into()).cloned().expect("a peer");
        let mut events = Vec::new();
        let mut tell = |event: Event| {
            events.push(event);
            true
        };
        if let Some(way) = lane.way(self.now, &mut tell) {
            let packet = PACKETS[from];
            let mut message = vec![0; Session::message_bytes(packet.len(), 1420)];
            message[DATA_HEAD_BYTES..][..packet.len()].copy_from_slice(&packet);
            if way.session.seal(&mut message) {
                lane.note_sent(message.len(), true, self.now, &mut tell);
                self.mail.push_back((1 - from, message, true));
            }
        }
        let now = at(self.now);
        events
            .into_iter()
            .for_each(|event| device.handle_event(event, now));
        self.collect(from);
    }

    fn deliver(&mut self, mail: Mail) {
        let (to, mut message, is_whole) = mail.clone();
        let sealed = message.clone();
        self.last = Some(mail);
        let now = at(self.now);
        let from = endpoint(1 - to);
        let Side {
            device,
            table,
            inbound,
        } = &mut self.sides[to];
        if kind(&message) == Some(Kind::Data) {
            let mut events = Vec::new();
            let mut tell = |event: Event| {
                events.push(event);
                true
            };
            inbound.begin(table);
            let opened = inbound.open(table, from, &mut message, self.now, &mut tell);
            inbound.flush(self.now, &mut tell);
            if let Ok(Some(packet)) = opened {
                assert!(is_whole, "altered");
                assert_eq!(message[packet], PACKETS[1 - to]);
                let is_new = self.heard.insert(sealed);
                assert!(is_new, "heard twice");
            }
            events
                .into_iter()
                .for_each(|event| device.handle_event(event, now));
        } else {
            device.handle_datagram(from, &message, self.is_busy, now);
        }
        self.collect(to);
    }

    fn collect(&mut self, from: usize) {
        while let Some(output) = self.sides[from].device.poll_output() {
            if let Output::Send { message, .. } = output {
                self.mail.push_back((1 - from, message, true));
            }
        }
        // Who is in the middle can keep nobody's memory full.
        self.mail.truncate(64);
    }
}
