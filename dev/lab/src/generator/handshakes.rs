//! Floods a WireGuard interface with handshake initiations from unknown peers.
//!
//! The target knows none of their keys. The message is captured from an interface on this host, which has another key and
//! has this program as its peer's endpoint.

use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::time::Duration;

use crate::polling::Stopwatch;

/// The endpoint to which this host's interface sends its initiation.
const CAPTURE_ADDRESS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 7200);
/// The first source address of the crowd, 10.64.0.0. All of them have to be local (a route of type `local`).
const CROWD_FIRST_ADDRESS: u32 = 0x0a40_0000;
const CROWD_SIZE: u32 = 1_000_000;
/// Each source sends this many messages in its turn, because creating its socket costs as much as several of them.
const MESSAGES_PER_TURN: u32 = 8;
/// The limit on messages per second.
const RATE_MAX: f64 = 110_000.0;
/// The offset of `mac1` (the WireGuard paper, 5.4.2).
const MAC1_OFFSET: usize = 116;

/// Who floods, and with what.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// One source that does not know the target's public key, and so sends an invalid `mac1`.
    Ignorant,
    /// One source with a valid `mac1`.
    One,
    /// A million sources with a valid `mac1`.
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

/// Floods `to` for `time`, and returns the number of messages sent per second.
pub(super) fn run(to: &str, kind: Kind, time: Duration) -> std::io::Result<String> {
    let capture = UdpSocket::bind(CAPTURE_ADDRESS)?;
    capture.set_read_timeout(Some(Duration::from_secs(30)))?;
    let mut message = [0; 200];
    let bytes = capture.recv(&mut message)?;
    let message = &mut message[..bytes];
    if kind == Kind::Ignorant {
        message[MAC1_OFFSET] ^= 1;
    }

    let to: SocketAddrV4 = to.parse().map_err(std::io::Error::other)?;
    let socket_at = |from: Ipv4Addr| {
        let socket = UdpSocket::bind((from, 0))?;
        socket.connect(to).map(|()| socket)
    };
    let single_socket = socket_at(Ipv4Addr::UNSPECIFIED)?;

    let watch = Stopwatch::start();
    let mut sent = 0_u32;
    let mut turn = 0_u32;
    while watch.elapsed() < time {
        if f64::from(sent) > RATE_MAX * watch.elapsed().as_secs_f64() {
            std::thread::sleep(Duration::from_micros(100));
            continue;
        }

        for _ in 0..16 {
            let crowd_socket = if kind == Kind::Crowd {
                Some(socket_at(Ipv4Addr::from(
                    CROWD_FIRST_ADDRESS + turn % CROWD_SIZE,
                ))?)
            } else {
                None
            };
            turn += 1;
            for _ in 0..MESSAGES_PER_TURN {
                // A message that does not fit into the socket buffer is lost.
                let result = crowd_socket
                    .as_ref()
                    .unwrap_or(&single_socket)
                    .send(message);
                sent += u32::from(result.is_ok());
            }
        }
    }

    Ok(format!(
        "{:.0}",
        f64::from(sent) / watch.elapsed().as_secs_f64()
    ))
}
