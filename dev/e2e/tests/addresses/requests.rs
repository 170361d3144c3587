//! Kernel tests of the daemon around the allocator: how often it waits for its disk, callers that
//! hang up, two machines of one name, and what the routes of a host say about the range.

use std::io::Write;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use lab::Lab;
use lab::polling::wait_for;
use lab::ring::{Member, Ring, allocate_everywhere};

const RANGE: &str = "10.40.0.0/16";

/// The value of a metric without labels.
fn metric(member: &Member, name: &str) -> u64 {
    let text = member
        .ask("GET", "/metrics")
        .expect("the daemon answers")
        .ok();
    let line = text
        .lines()
        .find(|line| line.starts_with(&format!("{name} ")));
    let value = line.and_then(|line| line.rsplit(' ').next()?.parse().ok());
    value.unwrap_or_else(|| panic!("no {name} in {text}"))
}

#[test]
#[ignore = "needs root and an idle machine"]
fn many_clients_share_the_wait_for_the_disk() {
    let Some(ring) = Ring::start("W", RANGE, &["consensus=1"]) else {
        return;
    };
    let member = &ring.members[0];
    member.allocate("first");
    let commits = || metric(member, "weft_state_commits_total");
    let before = commits();
    for n in 0..50 {
        member.allocate(&format!("alone{n}"));
    }
    let alone = commits() - before;
    assert!((50..=55).contains(&alone), "{alone} waits for 50 addresses");
    let before = commits();
    let given = allocate_everywhere(&ring.members, 32, 20);
    assert_eq!(given.len(), 640);
    let together = commits() - before;
    lab::say(&format!(
        "640 addresses for 32 clients: {together} waits for the disk"
    ));
    assert!(together < 320, "{together} waits for 640 addresses");
}

#[test]
#[ignore = "needs root"]
fn a_refusal_has_a_machine_readable_code() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.launch(&["--ipalloc-range", RANGE, "--ipalloc-init=consensus=1"]);
    host.weft(&["expose"]).ok();
    let ask = |request: &str, body: &str| {
        let head = "Host: localhost\r\nConnection: close\r\nContent-Type: application/json";
        let length = body.len();
        let request =
            format!("{request} HTTP/1.1\r\n{head}\r\nContent-Length: {length}\r\n\r\n{body}");
        let mut stream =
            UnixStream::connect(host.path("run/weft.sock")).expect("the daemon listens");
        stream.write_all(request.as_bytes()).expect("a request");
        std::io::read_to_string(stream).expect("an answer")
    };
    let answer = ask("PUT /ip/x/10.40.0.1/16", "");
    assert!(
        answer.contains("\r\nweft-refusal: owned-here\r\n"),
        "{answer}"
    );
    let text = "Unable to claim: address 10.40.0.1/16 is already owned by weave:expose\n";
    assert!(answer.ends_with(&format!("\r\n\r\n{text}")), "{answer}");
    let elsewhere = r#"{"addresses":["net:10.41.0.0/24"],"masquerade":true}"#;
    let answer = ask("POST /v1/expose", elsewhere);
    assert!(answer.starts_with("HTTP/1.1 400 "), "{answer}");
    assert!(answer.contains(r#""code":"out-of-range""#), "{answer}");
}

#[test]
#[ignore = "needs root"]
fn closing_the_connection_cancels_a_pending_request() {
    let Some(ring) = Ring::start("W", RANGE, &["consensus=3"]) else {
        return;
    };
    let member = &ring.members[0];
    let pending = || metric(member, "weave_ipam_pending_allocates");
    let caller = member.host().namespace.within(|| {
        let mut stream = TcpStream::connect("127.0.0.1:6784").expect("the daemon listens");
        let request = "POST /ip/impatient?wait=true HTTP/1.1\r\nHost: localhost\r\n\
                       Content-Length: 0\r\n\r\n";
        stream.write_all(request.as_bytes()).expect("it reads");
        stream
    });
    wait_for("the request to wait", || match pending() {
        1 => Ok(()),
        other => Err(other.to_string()),
    });
    drop(caller);
    wait_for("the request to be gone", || match pending() {
        0 => Ok(()),
        other => Err(other.to_string()),
    });
    ring.assert_healthy();
}

#[test]
#[ignore = "needs root"]
fn of_two_machines_with_one_name_only_the_first_allocates() {
    let Some(lab) = Lab::plain() else {
        return;
    };
    let [first, copy] = lab.hosts(["first", "copy"]);
    let name = first.peer_name();
    first.launch(&["--ipalloc-range", RANGE, "--ipalloc-init=consensus=1"]);
    first.weft(&["expose"]).ok();
    copy.launch(&[
        "--name",
        &name,
        "--ipalloc-range",
        RANGE,
        "--ipalloc-init=consensus=1",
        &first.address(0),
    ]);
    copy.wait_status("ipam", |status| {
        status.contains("another machine has our peer name") && status.contains("first")
    });
    let answer = copy.weft(&["expose", "net:10.40.9.0/24"]);
    assert_ne!(answer.code, 0, "{answer:?}");
    assert!(answer.err.contains("peer name"), "{answer:?}");
    assert!(copy.story().contains("another machine has our peer name"));
    first.weft(&["expose", "net:10.40.9.0/24"]).ok();
    assert!(first.story().contains("tried to join and was refused"));
    copy.wait_status("connections", |status| {
        status.contains("peer names collision")
    });
}

#[test]
#[ignore = "needs root"]
fn a_range_that_overlaps_a_host_route_is_refused_unless_given_explicitly() {
    let Some(lab) = Lab::plain() else {
        return;
    };
    let [host] = lab.hosts(["host"]);
    host.namespace
        .ip(&["route", "add", "10.44.0.0/16", "via", "192.168.77.200"]);
    let answer = host.try_launch(&[]);
    assert_eq!(answer.code, 1, "{answer:?}");
    for expected in [
        "ERROR: Default --ipalloc-range 10.32.0.0/12 overlaps with existing route on host.",
        "10.44.0.0/16 on eth0",
        "--ipalloc-range=10.48.0.0/12, which is free here",
    ] {
        assert!(answer.err.contains(expected), "{answer:?}");
    }
    let links = host.namespace.ip(&["link", "show"]);
    assert!(!links.contains("weave"), "nothing was changed: {links}");
    let answer = host.try_launch(&["--ipalloc-range=10.32.0.0/12"]);
    assert_eq!(answer.code, 0, "{answer:?}");
    assert!(answer.err.contains("WARNING: "), "{answer:?}");
    assert!(answer.err.contains("10.44.0.0/16 on eth0"), "{answer:?}");
}
