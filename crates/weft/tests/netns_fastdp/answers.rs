//! Questions for addresses: which are answered on the asker's host, and that the answers are right.

use std::rc::Rc;

use crate::lab::Lab;
use crate::lab::host::{Container, Host};
use crate::lab::patience::wait_until;
use crate::lab::traffic::{ping, wait_ping};
use crate::{counter, pair, pair_with};

fn answers(host: &Host) -> u64 {
    counter(host, "kernel_arp_answers")
}

/// Whether a container that knows nobody has its first ping answered.
fn reaches(container: &Container, address: &str) -> bool {
    container.namespace.ip(&["neigh", "flush", "all"]);
    ping(&container.namespace, address, 1, &[]).received == 1
}

/// Gives it an address, and tells nobody.
fn give(container: &Container, address: &str) {
    container
        .namespace
        .ip(&["address", "add", address, "dev", "ethwe", "nodad"]);
}

/// A container that has not asked for anything but 10.32.0.1.
fn newcomer(lab: &Lab, host: &Rc<Host>, number: u8) -> Container {
    let new = lab.attached(
        host,
        &format!("n{number}"),
        &[&format!("10.32.0.{number}/24")],
    );
    wait_ping(&new.namespace, "10.32.0.1");
    new
}

#[test]
fn a_request_for_a_known_address_stays_on_its_host_unless_that_is_switched_off() {
    for (flags, stays) in [(&[][..], true), (&["--no-arp-answers"], false)] {
        let Some(lab) = Lab::plain() else { return };
        let (hosts, [a, _b]) = pair_with(&lab, flags);
        wait_ping(&a.namespace, "10.32.0.2");
        let new = newcomer(&lab, &hosts[0], 3);
        let (before, capture) = (answers(&hosts[0]), lab.capture());
        assert!(reaches(&new, "10.32.0.2"));
        let broadcast_arp = "udp port 6784 and udp[16] = 0xff and udp[28:2] = 0x0806";
        let travelled = capture.matching(&format!("src 192.168.77.1 and {broadcast_arp}"));
        assert_eq!(travelled.is_empty(), stays, "{travelled}");
        assert_eq!(answers(&hosts[0]) - before, u64::from(stays));
    }
}

#[test]
fn a_solicitation_is_answered_as_the_owner_would_and_duplicates_are_still_found() {
    let Some(lab) = Lab::plain() else { return };
    let (hosts, [a, b]) = pair(&lab);
    let new = newcomer(&lab, &hosts[0], 3);
    b.namespace.run(
        "sh",
        &["-c", "echo 1 >/proc/sys/net/ipv6/conf/all/forwarding"],
    );
    for (container, address) in [(&a, "fd00::1/64"), (&b, "fd00::2/64"), (&new, "fd00::3/64")] {
        give(container, address);
    }
    wait_ping(&a.namespace, "fd00::2");
    wait_ping(&new.namespace, "fd00::1");
    let before = answers(&hosts[0]);
    // Whatever it learns, it learns by the answer.
    let mac = new.namespace.mac("ethwe");
    b.namespace
        .ip(&["neigh", "add", "fd00::3", "lladdr", &mac, "dev", "ethwe"]);
    b.namespace.run(
        "nft",
        &[
            "add table ip6 deaf { chain in { type filter hook input priority 0; \
        ip6 saddr fd00::3 icmpv6 type nd-neighbor-solicit drop; }; }",
        ],
    );
    assert!(reaches(&new, "fd00::2"));
    assert_eq!(answers(&hosts[0]), before + 1);
    let known = new.namespace.ip(&["neigh", "show", "fd00::2"]);
    assert!(known.contains(" router "), "{known}");

    new.namespace
        .ip(&["address", "add", "fd00::2/64", "dev", "ethwe"]);
    wait_until("the owner objects", || {
        new.namespace.ip(&["address"]).contains("dadfailed")
    });
    assert_eq!(answers(&hosts[0]), before + 1);
}

/// The original's test 300, across hosts.
#[test]
fn an_address_that_is_used_again_is_reached_at_once() {
    let Some(lab) = Lab::plain() else { return };
    let (hosts, [a, mut owner]) = pair(&lab);
    wait_ping(&a.namespace, "10.32.0.2");
    for (number, host) in (3..).zip([&hosts[1], &hosts[0], &hosts[1]]) {
        let asker = newcomer(&lab, &hosts[0], number);
        owner.detach(&["10.32.0.2/24"]);
        owner = lab.attached(host, &format!("o{number}"), &["10.32.0.2/24"]);
        assert!(reaches(&asker, "10.32.0.2"), "{number}");
    }
}

#[test]
fn an_address_that_moves_without_a_word_is_found_by_who_asks_again() {
    let Some(lab) = Lab::plain() else { return };
    let (hosts, [a, b]) = pair(&lab);
    wait_ping(&a.namespace, "10.32.0.2");
    let (asker, heir) = (newcomer(&lab, &hosts[0], 3), newcomer(&lab, &hosts[1], 4));
    a.detach(&["10.32.0.1/24"]);
    b.detach(&["10.32.0.2/24"]);
    give(&heir, "10.32.0.2/24");
    assert!((0..2).any(|_| reaches(&asker, "10.32.0.2")));
}
