//! Whether packets of one flow overtake each other.

use std::net::UdpSocket;
use std::time::Duration;

use crate::namespace::Namespace;

const PORT: u16 = 7100;
const DATAGRAMS: u32 = 8000;
/// Datagrams each end sends to all others before it reads.
const BURST: u32 = 16;
/// How long to wait for the last datagrams.
const SETTLE: Duration = Duration::from_millis(300);

/// One end of a flow.
struct End {
    socket: UdpSocket,
    highest: Option<u32>,
    received: u32,
}

impl End {
    fn new(namespace: &Namespace, own: &str, other: &str) -> Self {
        let socket = namespace.within(|| UdpSocket::bind((own, PORT)).expect("an address of it"));
        socket.connect((other, PORT)).expect("a route");
        socket.set_nonblocking(true).expect("not to wait");
        Self {
            socket,
            highest: None,
            received: 0,
        }
    }

    fn receive(&mut self) {
        let mut bytes = [0; 4];
        while self.socket.recv(&mut bytes).is_ok() {
            let number = u32::from_be_bytes(bytes);
            let is_late = self.highest.is_some_and(|highest| number < highest);
            assert!(!is_late, "{number} came after {:?}", self.highest);
            self.highest = Some(number);
            self.received += 1;
        }
    }
}

/// Sends numbered datagrams between each pair of addresses, all at once and both ways.
pub fn assert_order(a: &Namespace, b: &Namespace, pairs: &[(String, String)]) {
    let open = |(one, other): &(String, String)| [End::new(a, one, other), End::new(b, other, one)];
    let mut ends: Vec<End> = pairs.iter().flat_map(open).collect();

    for number in 0..DATAGRAMS {
        for end in &ends {
            // A datagram that does not fit into the socket buffer is lost.
            let _ = end.socket.send(&number.to_be_bytes());
        }
        if number % BURST == 0 {
            ends.iter_mut().for_each(End::receive);
        }
    }

    std::thread::sleep(SETTLE);
    for end in &mut ends {
        end.receive();
        assert!(end.received > DATAGRAMS / 10, "only {} came", end.received);
    }
}
