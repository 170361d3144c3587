//! What the flow cache must not change. It holds for a tick, so each case is tried again and again, right behind a frame that fills it.

use std::net::UdpSocket;
use std::process::Command;

use lab::polling::wait_until;
use linux::netfilter::isolation::{self, Plan, Reach};
use wire::{Ipv4Cidr, PeerName};

use super::rig::{OUTER_BYTES, Rig, crowd, frame, packet, tables};
use super::with_rig;
use crate::support::Space;

const TRIES: usize = 200;

/// Machine 1, in a container. Machines 2 and 66 are behind neighbours; the cache has one place for flows to both.
struct Container {
    socket: UdpSocket,
    space: Space,
}

impl Container {
    /// Returns when it has shortcuts both ways.
    fn busy(rig: &mut Rig) -> Self {
        let space = Space::new("flows");
        let ip = |words: &str| Command::new("ip").args(words.split(' ')).status().unwrap();
        ip("link set port mtu 1400");
        ip(&format!(
            "link add one mtu 1400 master weave up type veth peer name ethwe mtu 1400 address 02:00:00:00:00:01 netns {}",
            space.name
        ));
        space.sh("echo 1 >/proc/sys/net/ipv6/conf/ethwe/disable_ipv6 && \
             ip address add 10.9.0.1/24 dev ethwe && ip link set ethwe up && \
             ip neighbour add 10.9.0.2 lladdr 02:00:00:00:00:02 dev ethwe && \
             ip neighbour add 10.9.0.66 lladdr 02:00:00:00:00:42 dev ethwe");
        let container = Self {
            socket: space.run(|| UdpSocket::bind("10.9.0.1:9").unwrap()),
            space,
        };
        rig.fastdp.write_tables(tables(0, &crowd(2))).unwrap();
        wait_until("shortcuts are taken", || {
            for _ in 0..TRIES {
                rig.cable.send(&packet(crowd(2)[0], &ip_frame(2)));
                rig.cable.send(&packet(crowd(2)[1], &ip_frame(66)));
                container.send(2);
                container.send(66);
                while rig.cable.waiting().is_some() {}
            }
            counter(rig, "kernel_shortcuts_out") > 0 && counter(rig, "kernel_shortcuts_in") > 0
        });
        container
    }

    fn send(&self, machine: u8) {
        let to = std::net::Ipv4Addr::new(10, 9, 0, machine);
        self.socket.send_to(&[machine], (to, 9)).unwrap();
    }
}

/// For the container, and of a type that has shortcuts.
fn ip_frame(from: u32) -> Vec<u8> {
    let mut frame = frame(from, 1);
    frame[12..14].copy_from_slice(&[8, 0]);
    frame
}

fn counter(rig: &Rig, name: &str) -> u64 {
    let mut counters = rig.fastdp.counters();
    counters.find(|(is, _)| *is == name).unwrap().1
}

/// The address to which the next datagram of the container goes, and its byte.
fn next_out(rig: &Rig) -> ([u8; 4], u8) {
    loop {
        let packet = rig.cable.next();
        if let [_, _, _, _, _, _, _, _, _, 17, .., byte] = packet[OUTER_BYTES + 14..] {
            return (*packet[16..].first_chunk().unwrap(), byte);
        }
    }
}

fn with_container(test: impl FnOnce(&mut Rig, Container) + Send) {
    with_rig(|rig| {
        if lab::require::tcx() {
            let container = Container::busy(rig);
            test(rig, container);
        }
    });
}

#[test]
#[ignore = "needs root"]
fn flows_that_collide_in_the_cache_reach_their_own_neighbours() {
    with_container(|rig, container| {
        for _ in 0..TRIES {
            for (machine, (_, neighbour)) in [2, 66].into_iter().zip(crowd(2)) {
                container.send(machine);
                assert_eq!(next_out(rig), (neighbour.octets(), machine));
            }
        }
    });
}

#[test]
#[ignore = "needs root"]
fn nothing_passes_to_or_from_a_neighbour_from_the_moment_it_is_forgotten() {
    with_container(|rig, container| {
        let (first, second) = (crowd(2)[0], crowd(2)[1]);
        let mut without = tables(0, &crowd(2));
        without.neighbours.remove(&first.1.into());
        without.next_hops.remove(&PeerName::from_u64(1));
        for (copies, _) in without.floods.values_mut() {
            copies.remove(0);
        }
        for _ in 0..TRIES {
            rig.fastdp.write_tables(tables(0, &crowd(2))).unwrap();
            rig.cable.send(&packet(first, &ip_frame(2)));
            container.send(2);
            assert_eq!(next_out(rig), (first.1.octets(), 2));
            rig.fastdp.write_tables(without.clone()).unwrap();
            let before = counter(rig, "kernel_frames_in");
            rig.cable.send(&packet(first, &ip_frame(2)));
            assert_eq!(counter(rig, "kernel_frames_in"), before);
            // As for any machine whose peer is gone: to all others.
            container.send(2);
            assert_eq!(next_out(rig), (second.1.octets(), 2));
        }
    });
}

#[test]
#[ignore = "needs root"]
fn a_new_or_moved_mac_is_learned_from_its_first_frame() {
    with_container(|rig, _container| {
        let (first, second) = (crowd(2)[0], crowd(2)[1]);
        for alike in (2 + 128..).step_by(64).take(TRIES) {
            for (neighbour, machine) in [(first, alike), (second, 2)] {
                // The first may be news; the second is cached.
                (0..2).for_each(|_| rig.cable.send(&packet(first, &ip_frame(2))));
                rig.news.learned_macs().for_each(drop);
                rig.cable.send(&packet(neighbour, &ip_frame(machine)));
                assert_eq!(rig.news.learned_macs().count(), 1, "{machine}");
            }
        }
    });
}

/// The name of a counter, and a way to send a frame that it may count.
type Step<'a> = (&'a str, &'a dyn Fn(&mut Rig));

/// For the container, from machine 2, with this source address.
fn packet_from(source: [u8; 4]) -> Vec<u8> {
    let mut frame = ip_frame(2);
    frame[26..34].copy_from_slice([source, [10, 9, 0, 1]].as_flattened());
    packet(crowd(2)[0], &frame)
}

#[test]
#[ignore = "needs root"]
fn on_a_named_network_only_frames_within_its_subnet_bypass_the_bridge() {
    with_container(|rig, container| {
        let subnet: Ipv4Cidr = "10.9.0.0/26".parse().unwrap();
        let plan = |foreign: &[&str]| Plan {
            subnets: [(
                subnet,
                Reach {
                    foreign: foreign.iter().map(|part| part.parse().unwrap()).collect(),
                    ..Reach::default()
                },
            )]
            .into(),
            local: [subnet].into(),
            ..Plan::default()
        };
        container.space.sh("ip address add 10.8.0.1/24 dev ethwe");
        let forger = container
            .space
            .run(|| UdpSocket::bind("10.8.0.1:9").unwrap());
        isolation::confine("one", subnet).unwrap();

        // Returns for each direction whether a frame of the network has bypassed the bridge, and then whether a forged one behind it has.
        let bypasses = |rig: &mut Rig| {
            let steps: [Step<'_>; 4] = [
                ("kernel_shortcuts_in", &|rig| {
                    rig.cable.send(&packet_from([10, 9, 0, 2]))
                }),
                ("kernel_shortcuts_in", &|rig| {
                    rig.cable.send(&packet_from([10, 9, 0, 66]))
                }),
                ("kernel_shortcuts_out", &|_| container.send(2)),
                ("kernel_shortcuts_out", &|_| {
                    assert!(forger.send_to(&[0], "10.9.0.2:9").is_ok())
                }),
            ];
            let mut seen = [false; 4];
            for _ in 0..TRIES {
                for ((name, send), seen) in steps.iter().zip(&mut seen) {
                    let before = counter(rig, name);
                    send(rig);
                    *seen |= counter(rig, name) > before;
                }
                while rig.cable.waiting().is_some() {}
            }
            seen
        };

        isolation::apply("weave", plan(&[])).unwrap();
        wait_until("the network's frames alone to bypass", || {
            bypasses(rig) == [true, false, true, false]
        });
        isolation::apply("weave", plan(&["10.9.0.32/27"])).unwrap();
        wait_until("a contested subnet to take the bridge", || {
            bypasses(rig) == [false; 4]
        });
    });
}
