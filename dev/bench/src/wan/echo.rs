//! Small UDP datagrams from the client at a steady rate, which the server sends back.

use std::io;
use std::net::UdpSocket;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use lab::Outcome;
use lab::polling::{Stopwatch, during};

use super::network::{Pair, SERVER};

/// How often a thread that receives nothing checks whether the work is over.
const READ_TIMEOUT: Duration = Duration::from_millis(200);

/// The times of one datagram and its reply, by the caller's clock.
pub(super) struct Reply {
    pub(super) sent: Duration,
    pub(super) received: Duration,
}

/// Sends a datagram at each interval while `work` runs, which is given the replies as they arrive.
pub(super) fn during_work<T>(
    pair: &Pair<'_>,
    clock: Stopwatch,
    interval: Duration,
    work: impl FnOnce(&Receiver<Reply>) -> Outcome<T>,
) -> Outcome<T> {
    let (client, server) = open(pair).map_err(|error| format!("UDP sockets: {error}"))?;
    let (reply_sender, replies) = mpsc::channel();

    // A datagram that cannot be sent counts as lost.
    let send = || {
        let _ = client.send(&clock.elapsed().as_nanos().to_be_bytes());
        thread::sleep(interval);
    };
    let reflect = || {
        let mut datagram = [0; size_of::<u128>()];
        if let Ok((_, source)) = server.recv_from(&mut datagram) {
            let _ = server.send_to(&datagram, source);
        }
    };
    let receive = || {
        let mut datagram = [0; size_of::<u128>()];
        if client.recv(&mut datagram).is_ok() {
            let _ = reply_sender.send(Reply {
                sent: Duration::from_nanos(u128::from_be_bytes(datagram) as u64),
                received: clock.elapsed(),
            });
        }
    };

    during(reflect, || {
        during(receive, || during(send, || work(&replies)))
    })
}

/// Returns the sockets of the client and of the server.
fn open(pair: &Pair<'_>) -> io::Result<(UdpSocket, UdpSocket)> {
    let server = pair.server().within(|| UdpSocket::bind((SERVER, 0)))?;
    let client = pair.client().within(|| UdpSocket::bind("0.0.0.0:0"))?;
    client.connect(server.local_addr()?)?;

    server.set_read_timeout(Some(READ_TIMEOUT))?;
    client.set_read_timeout(Some(READ_TIMEOUT))?;
    Ok((client, server))
}
