//! Receive offload of fresh sockets over a cable that behaves like a network card: packets of the
//! MTU's size on the wire, merged by the receiver alone.

use std::net::SocketAddr;

use crate::support::{Space, sh};
use linux::socket::udp::{Fragmentation, RECEIVE_BYTES, UdpSocketGroup, has_ipv6, receive};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// A wrong choice of socket by the kernel's hash passes unseen with probability 3^-24 at most.
const INSTANCES: usize = 24;
const DATAGRAM_BYTES: usize = 1400;
const DATAGRAMS: usize = 40;
/// Longer than anything takes that arrives at all.
const PATIENCE: Timespec = Timespec {
    tv_sec: 20,
    tv_nsec: 0,
};

/// Two hosts, their ends of the cable called `eth0`, with the last number of their addresses.
fn hosts() -> [Space; 2] {
    let [a, b] = [Space::new("nic"), Space::new("nic")];
    sh(&format!(
        "ip -n {} link add eth0 type veth peer name eth0 netns {}",
        a.name, b.name
    ));
    for (number, host) in [(1, &a), (2, &b)] {
        host.sh("ethtool -K eth0 gso off tso off tx-udp-segmentation off gro on");
        host.sh(&format!("ip addr add 192.168.99.{number}/24 dev eth0"));
        host.sh(&format!("ip addr add fd99::{number}/64 dev eth0 nodad"));
        host.sh("ip link set eth0 up");
    }
    [a, b]
}

/// Both ends of the cable, by each family there is.
fn addresses() -> Vec<(&'static str, &'static str)> {
    let mut both = vec![("192.168.99.1:0", "192.168.99.2:0")];
    if has_ipv6() {
        both.push(("[fd99::1]:0", "[fd99::2]:0"));
    }
    both
}

fn bind(host: &Space, address: &str) -> UdpSocketGroup {
    let address: SocketAddr = address.parse().unwrap();
    host.run(|| UdpSocketGroup::bind(address, 1)).unwrap()
}

/// Has packets wait 5 ms for others to be merged with, however threads are scheduled.
fn gather(host: &Space) {
    host.sh("echo 5000000 > /sys/class/net/eth0/gro_flush_timeout");
}

/// Receives as many bytes; the largest number of datagrams one call gave.
fn most_merged(pair: &UdpSocketGroup, bytes: usize) -> usize {
    let mut buffer = vec![0; RECEIVE_BYTES];
    let (mut missing, mut most) = (bytes, 0);
    while missing > 0 {
        let socket = pair.receivers(0).next().unwrap();
        let mut fds = [PollFd::new(&socket, PollFlags::IN)];
        assert_eq!(poll(&mut fds, Some(&PATIENCE)), Ok(1), "{missing} missing");
        while let Ok(got) = receive(socket, &mut buffer) {
            missing -= got.bytes;
            most = most.max(got.bytes.div_ceil(got.datagram_bytes));
        }
    }
    most
}

#[test]
#[ignore = "needs root"]
fn every_fresh_pair_of_sockets_receives_merged_datagrams_from_every_fresh_sender() {
    if !lab::require::root() || !lab::require::kernel_version("GRO on veth", [5, 13]) {
        return;
    }
    let [a, b] = hosts();
    for (ours, theirs) in addresses() {
        // Each instance gets a port of its own, so the kernel's hash falls anew.
        let merged: Vec<usize> = (0..INSTANCES)
            .map(|_| {
                let (sender, receiver) = (bind(&a, ours), bind(&b, theirs));
                let bytes = vec![7; DATAGRAMS * DATAGRAM_BYTES];
                let to = receiver.local_address();
                sender
                    .send(
                        Fragmentation::DontFragment,
                        to.into(),
                        &bytes,
                        DATAGRAM_BYTES,
                    )
                    .unwrap();
                most_merged(&receiver, bytes.len())
            })
            .collect();
        assert!(merged.iter().all(|&most| most > 1), "{ours}: {merged:?}");
    }
}

/// For firewalls of the receiving host, which see what was merged.
#[test]
#[ignore = "needs root"]
fn datagrams_that_are_not_to_be_merged_arrive_one_by_one() {
    if !lab::require::root() || !lab::require::kernel_version("GRO on veth", [5, 13]) {
        return;
    }
    let [a, b] = hosts();
    gather(&b);
    for (ours, theirs) in addresses() {
        let (sender, receiver) = (bind(&a, ours), bind(&b, theirs));
        let to = receiver.local_address();
        let most = |how: Fragmentation| {
            for _ in 0..DATAGRAMS {
                let datagram = [7; DATAGRAM_BYTES];
                sender
                    .send(how, to.into(), &datagram, DATAGRAM_BYTES)
                    .unwrap();
            }
            most_merged(&receiver, DATAGRAMS * DATAGRAM_BYTES)
        };
        let merged: Vec<usize> = (0..INSTANCES)
            .map(|_| most(Fragmentation::DontFragment))
            .collect();
        assert!(merged.iter().any(|&most| most > 1), "{ours}: {merged:?}");
        for _ in 0..INSTANCES {
            assert_eq!(most(Fragmentation::DontFragmentNoGro), 1, "{ours}");
        }
    }
}
