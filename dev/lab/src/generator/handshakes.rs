//! Strangers who flood an interface of WireGuard with beginnings of handshakes.
//!
//! None of them has a key the interface knows. What they send was made by an interface on this host that has another
//! key and was told that its peer is here.

use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::time::Duration;

use crate::polling::Stopwatch;

/// Where the interface of this host sends to.
const HERE: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 7200);
/// First of the addresses many strangers have; all of them have to be local (a route of type `local`).
const CROWD_FROM: u32 = 0x0a40_0000;
const CROWD: u32 = 1_000_000;
/// Messages that each sends in its turn: making its socket costs as much as several of them.
const EACH: u32 = 8;
/// So many messages are sent per second at most.
const RATE: f64 = 110_000.0;
/// The first authenticator begins here (the paper, 5.4.2).
const AUTHENTICATOR: usize = 116;

/// Who floods, and with what.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// One who does not know the key of the interface.
    Ignorant,
    /// One who does.
    One,
    /// A million who do.
    Crowd,
}

impl Kind {
    pub(super) fn read(word: &str) -> Result<Self, String> {
        Ok(match word {
            "ignorant" => Self::Ignorant,
            "one" => Self::One,
            "crowd" => Self::Crowd,
            _ => return Err(format!("no such strangers: {word}")),
        })
    }
}

/// Floods `to` for some time; how many messages were sent per second.
pub(super) fn run(to: &str, kind: Kind, time: Duration) -> std::io::Result<String> {
    let here = UdpSocket::bind(HERE)?;
    here.set_read_timeout(Some(Duration::from_secs(30)))?;
    let mut message = [0; 200];
    let bytes = here.recv(&mut message)?;
    let message = &mut message[..bytes];
    if kind == Kind::Ignorant {
        message[AUTHENTICATOR] ^= 1;
    }
    let to: SocketAddrV4 = to.parse().map_err(std::io::Error::other)?;
    let socket_at = |from: Ipv4Addr| {
        let socket = UdpSocket::bind((from, 0))?;
        socket.connect(to).map(|()| socket)
    };
    let one = socket_at(Ipv4Addr::UNSPECIFIED)?;
    let watch = Stopwatch::start();
    let (mut sent, mut turn) = (0_u32, 0_u32);
    while watch.elapsed() < time {
        if f64::from(sent) > RATE * watch.elapsed().as_secs_f64() {
            std::thread::sleep(Duration::from_micros(100));
            continue;
        }
        for _ in 0..16 {
            let own = if kind == Kind::Crowd {
                Some(socket_at(Ipv4Addr::from(CROWD_FROM + turn % CROWD))?)
            } else {
                None
            };
            turn += 1;
            for _ in 0..EACH {
                // What finds no room is lost.
                let went = own.as_ref().unwrap_or(&one).send(message);
                sent += u32::from(went.is_ok());
            }
        }
    }
    Ok(format!(
        "{:.0}",
        f64::from(sent) / watch.elapsed().as_secs_f64()
    ))
}
