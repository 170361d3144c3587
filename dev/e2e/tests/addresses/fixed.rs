//! Fixed addresses inside the allocation range are never in use twice without a word.

use lab::Lab;
use lab::control::request;
use lab::health_conditions::{wait_over, wait_trouble};

const USED: &str = "10.32.128.4/12";

#[test]
#[ignore = "needs root"]
fn a_fixed_address_waits_for_the_ring_unless_it_is_outside_the_range() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    a.launch(&[]);
    let _first = lab.attached(&a, "c", &[USED]);
    a.weft(&["stop"]).ok();
    b.join(&[&a]);
    let second = lab.container(&b, "c");
    for answer in [second.weft("attach", &[USED]), b.weft(&["expose", USED])] {
        assert!(
            answer.code != 0 && answer.err.contains("no majority"),
            "{answer:?}"
        );
    }
    assert_eq!(second.namespace.interfaces("ethwe"), [""; 0]);
    second.attach(&["10.3.0.1/24"]);

    a.join(&[&b]);
    assert_eq!(
        second.attach(&["--wait", "10.32.128.5/12"]).trim(),
        "10.32.128.5"
    );
    let answer = second.weft("attach", &[USED]);
    assert!(answer.err.contains("is owned by other peer"), "{answer:?}");
    // That refusal is about one address only.
    lab.attached(&b, "any", &[]);
}

#[test]
#[ignore = "needs root"]
fn an_address_found_at_the_start_does_not_wait_and_its_conflict_is_in_the_status() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    let containers = [&a, &b].map(|host| {
        host.launch(&[]);
        let container = lab.attached(host, "c", &[USED]);
        host.weft(&["stop"]).ok();
        container
    });
    std::fs::remove_file(b.path("state/weft.redb")).expect("removed");
    b.join(&[&a]);
    containers[1].attach(&[USED]);
    a.join(&[&b]);
    let status = wait_trouble(&b, "addresses-contested");
    assert!(status.contains(USED), "{status}");

    b.weft(&["stop"]).ok();
    a.weft(&["stop"]).ok();
    b.launch(&[]);
    let status = wait_trouble(&b, "address-owned-elsewhere");
    assert!(
        status.contains(&format!("belongs to peer {}", a.peer_name())),
        "{status}"
    );
    containers[1].detach(&[USED]);
    wait_over(&b, "address-owned-elsewhere");
}

#[test]
#[ignore = "needs root"]
fn a_claim_that_the_api_granted_before_the_ring_shows_its_conflict() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    a.launch(&[]);
    let _first = lab.attached(&a, "c", &[USED]);
    a.weft(&["stop"]).ok();
    b.join(&[&a]);
    let ask = |method, path: &str| {
        b.namespace
            .within(|| request(method, path))
            .expect("an answer")
    };
    assert_eq!(
        ask("PUT", &format!("/ip/early/{USED}?noErrorOnUnknown=true")).status,
        204
    );
    a.join(&[&b]);
    wait_trouble(&b, "addresses-contested");
    assert_eq!(ask("DELETE", "/ip/early").status, 204);
    wait_over(&b, "addresses-contested");
}
