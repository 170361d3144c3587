//! The table that leads a container's DNS queries to Weft, or to Docker without a daemon. Run this on the oldest kernel too:
//! `cargo xtask test --kernel 5.10 resolver::`.

use std::net::UdpSocket;
use std::time::Duration;

use linux::container::resolver::fallback::{self, Withheld};
use linux::container::resolver::{
    DOCKER_RESOLVER, LISTEN_ADDRESS, redirect_queries, stop_redirecting,
};

use crate::support::Space;

/// Returns whether a query for a name reaches the server, and its response the client.
fn reaches(client: &UdpSocket, server: &UdpSocket, name: &[u8]) -> bool {
    let mut bytes = [0; 512];
    // The kernel reports a dropped datagram to its sender.
    if client
        .send(&[&[0; 12], name, &[0, 1, 0, 1]].concat())
        .is_err()
    {
        return false;
    }
    server
        .set_read_timeout(Some(Duration::from_millis(300)))
        .unwrap();
    let Ok((_, from)) = server.recv_from(&mut bytes) else {
        return false;
    };
    server.send_to(b"response", from).unwrap();
    client.recv(&mut bytes).is_ok()
}

#[test]
#[ignore = "needs root"]
fn one_socket_follows_the_end_of_the_daemon_and_its_return() {
    if !lab::require::root() {
        return;
    }
    let space = Space::new("container");
    space.sh("ip link set lo up");
    let long = [&[21][..], &[b'x'; 21], &[0]].concat();
    let longest = [&[63][..], &[b'y'; 63], b"\x03lan\0"].concat();

    space.run(|| {
        let docker = UdpSocket::bind(DOCKER_RESOLVER).unwrap();
        let weft = UdpSocket::bind(LISTEN_ADDRESS).unwrap();
        let client = UdpSocket::bind("127.0.0.1:0").unwrap();
        client.connect(DOCKER_RESOLVER).unwrap();
        client
            .set_read_timeout(Some(Duration::from_secs(5)))
            .unwrap();

        redirect_queries().unwrap();
        let first = Withheld::new([b"\x03old\0".to_vec(), b"\x04gone\0".to_vec()]);
        let second = Withheld::new([b"\x03far\0".to_vec(), long.clone(), longest.clone()]);
        fallback::prepare(&first, None).unwrap();
        fallback::prepare(&second, Some(&first)).unwrap();
        assert!(reaches(&client, &weft, b"\x03far\0"));

        drop(weft);
        assert!(
            !reaches(&client, &docker, b"\x03old\0"),
            "it finds the port closed"
        );
        for name in [&b"\x03old\0"[..], b"\x04gone\0", b"\x03far\x03com\0"] {
            assert!(reaches(&client, &docker, name), "{name:?}");
        }
        for name in [&b"\x03FAR\0"[..], &long, &longest] {
            assert!(!reaches(&client, &docker, name), "{name:?}");
        }

        let weft = UdpSocket::bind(LISTEN_ADDRESS).unwrap();
        redirect_queries().unwrap();
        assert!(reaches(&client, &weft, b"\x03far\0"));
        fallback::start().unwrap();
        assert!(reaches(&client, &docker, b"\x03old\0"));
        stop_redirecting().unwrap();
        assert!(reaches(&client, &docker, b"\x03far\0"));
    });
}
