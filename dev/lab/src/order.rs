//! Whether packets of one flow overtake each other.

use std::net::UdpSocket;
use std::time::Duration;

use crate::namespace::Namespace;

const PORT: u16 = 7100;
const DATAGRAMS: u32 = 8000;
/// Datagrams each end sends to all others before it reads.
const BURST: u32 = 16;
/// For what was sent last.
const SETTLE: Duration = Duration::from_millis(300);

/// One end of a flow.
struct End {
    socket: UdpSocket,
    highest: Option<u32>,
    heard: u32,
}

impl End {
    fn new(at: &Namespace, own: &str, other: &str) -> Self {
        let socket = at.within(|| UdpSocket::bind((own, PORT)).expect("an address of it"));
        socket.connect((other, PORT)).expect("a route");
        socket.set_nonblocking(true).expect("not to wait");
        Self {
            socket,
            highest: None,
            heard: 0,
        }
    }

    fn listen(&mut self) {
        let mut number = [0; 4];
        while self.socket.recv(&mut number).is_ok() {
            let number = u32::from_be_bytes(number);
            let is_late = self.highest.is_some_and(|highest| number < highest);
            assert!(!is_late, "{number} came after {:?}", self.highest);
            self.highest = Some(number);
            self.heard += 1;
        }
    }
}

/// Sends numbered datagrams between each pair of addresses, all at once and both ways.
pub fn assert_order(a: &Namespace, b: &Namespace, pairs: &[(String, String)]) {
    let ends = |(one, other): &(String, String)| [End::new(a, one, other), End::new(b, other, one)];
    let mut ends: Vec<End> = pairs.iter().flat_map(ends).collect();
    for number in 0..DATAGRAMS {
        for end in &ends {
            // What finds no room is lost.
            let _ = end.socket.send(&number.to_be_bytes());
        }
        if number % BURST == 0 {
            ends.iter_mut().for_each(End::listen);
        }
    }
    std::thread::sleep(SETTLE);
    for end in &mut ends {
        end.listen();
        assert!(end.heard > DATAGRAMS / 10, "only {} came", end.heard);
    }
}
