//! Finds out whether datagrams reach a pod.

use lab::polling::during;

use super::*;

/// How long a datagram may take.
const PATIENCE: Duration = Duration::from_millis(400);

/// A UDP port that answers only on request.
pub(crate) struct Listener {
    socket: UdpSocket,
    port: u16,
}

impl Listener {
    pub(crate) fn new(namespace: &Namespace, port: u16) -> Self {
        Self::at(namespace, "0.0.0.0", port)
    }

    /// Listens in the address family of the pod's address.
    pub(super) fn of(pod: &Pod, port: u16) -> Self {
        let any = if pod.address.contains(':') {
            "::"
        } else {
            "0.0.0.0"
        };
        Self::at(&pod.namespace, any, port)
    }

    pub(super) fn at(namespace: &Namespace, address: &str, port: u16) -> Self {
        let socket = namespace
            .within(|| UdpSocket::bind((address, port)))
            .expect("the port is free");
        socket
            .set_read_timeout(Some(PATIENCE))
            .expect("it is not zero");
        Self { socket, port }
    }

    /// Returns whether anything arrives after `send`.
    pub(super) fn hears_after(&self, send: impl FnOnce()) -> bool {
        self.socket.set_nonblocking(true).expect("a socket");
        while self.socket.recv(&mut []).is_ok() {}
        self.socket.set_nonblocking(false).expect("a socket");
        send();
        self.socket.recv(&mut []).is_ok()
    }

    /// Sends a datagram back, after which the connection counts as established.
    pub(super) fn answer(&self, to: (&str, u16)) {
        self.socket.send_to(b"!", to).expect("there is a route");
    }

    /// Returns whether a datagram from a new socket arrives.
    pub(crate) fn hears(&self, from: &Namespace, address: &str) -> bool {
        self.hears_after(|| send(from, address, self.port, b"?"))
    }

    pub(crate) fn wait_for(&self, from: &Namespace, address: &str) {
        wait_until(&format!("a datagram to {address}:{}", self.port), || {
            self.hears(from, address)
        });
    }

    /// Checks that none of a steady stream of datagrams arrives during `work`.
    pub(crate) fn assert_deaf(&self, from: &Namespace, address: &str, work: impl FnOnce()) {
        let socket = from
            .within(|| UdpSocket::bind("0.0.0.0:0"))
            .expect("a port");
        let knock = || {
            // There may be no route for a while.
            let _ = socket.send_to(b"?", (address, self.port));
            std::thread::sleep(Duration::from_millis(1));
        };
        assert!(
            !self.hears_after(|| during(knock, work)),
            "a datagram reached the isolated pod"
        );
    }
}

pub(super) fn send(from: &Namespace, address: &str, port: u16, payload: &[u8]) {
    from.within(|| {
        let socket = UdpSocket::bind("[::]:0").expect("a port");
        socket.set_broadcast(true).expect("a socket");
        socket
            .send_to(payload, (address, port))
            .expect("it is sent");
    });
}
