//! Kernel tests of what address allocation survives: daemons killed at any moment, and a damaged database.
//!
//! The invariant is always the same: an address that was acknowledged belongs to whom it was given to,
//! and to nobody else, until it is given back.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lab::Lab;
use lab::control::request;
use lab::namespace::{Namespace, signal};
use lab::polling::wait_for;
use lab::ring::{Member, Ring};
use rustix::process::Signal;

const RANGE: &str = "10.40.0.0/16";
/// Allocations of the test with the killer, all peers together.
const ALLOCATIONS: usize = 10_000;
/// Clients of each peer in that test.
const CLIENTS: usize = 8;
/// Between two kills.
const KILL_PAUSE: Duration = Duration::from_millis(250);
/// Most kills: each makes the pause before the next start longer, so that in the end nobody would be served.
const KILLS_MAX: usize = 30;

/// Asks until it gets an address, through restarts of the daemon; the ident is its own.
fn insist(ident: &str) -> String {
    wait_for(&format!("an address for {ident}"), || {
        let said = request("POST", &format!("/ip/{ident}?wait=true"))?;
        match said.status {
            200 if said.body.contains('/') => Ok(said.body),
            _ => Err(format!("{said:?}")),
        }
    })
}

/// All clients of one peer; who got what.
fn ask_for_many(space: &Namespace, member: usize, each: usize) -> Vec<(String, String)> {
    space.within(|| {
        std::thread::scope(|scope| {
            let client = move |number: usize| {
                let one = |index: usize| {
                    let ident = format!("c{member}-{number}-{index}");
                    let address = insist(&ident);
                    (ident, address)
                };
                (0..each).map(one).collect::<Vec<_>>()
            };
            let running: Vec<_> = (0..CLIENTS)
                .map(|number| scope.spawn(move || client(number)))
                .collect();
            let given = running.into_iter().map(|thread| thread.join());
            given.flat_map(|given| given.expect("no panic")).collect()
        })
    })
}

/// Who holds what by the word of a daemon.
fn holdings(member: &Member) -> BTreeMap<String, String> {
    let body = wait_for("the list of addresses", || {
        let said = member.ask("GET", "/ip")?;
        if said.status == 200 {
            Ok(said.body)
        } else {
            Err(format!("{said:?}"))
        }
    });
    let json: serde_json::Value = serde_json::from_str(&body).expect("JSON");
    let owned = json["owned"].as_array().cloned().unwrap_or_default();
    let pair = |entry: &serde_json::Value| {
        let word = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
        (word(&entry["containerid"]), word(&entry["addrs"][0]))
    };
    owned.iter().map(pair).collect()
}

#[test]
#[ignore = "needs root"]
fn daemons_killed_during_ten_thousand_allocations_lose_none_and_give_none_out_twice() {
    let Some(ring) = Ring::start("WWW", RANGE, &["consensus=3"; 3]) else {
        return;
    };
    ring.members[0].allocate("first");
    let each = ALLOCATIONS / ring.members.len() / CLIENTS + 1;
    let spaces: Vec<&Namespace> = ring.members.iter().map(|m| &m.host().namespace).collect();
    let done = AtomicBool::new(false);
    let (mut turns, mut kills) = (0, 0);
    let given: Vec<Vec<(String, String)>> = std::thread::scope(|scope| {
        let running: Vec<_> = spaces
            .iter()
            .enumerate()
            .map(|(number, &space)| scope.spawn(move || ask_for_many(space, number, each)))
            .collect();
        let done = &done;
        let waiter = scope.spawn(move || {
            let given: Vec<_> = running.into_iter().map(|thread| thread.join()).collect();
            done.store(true, Ordering::Release);
            given
        });
        while !done.load(Ordering::Acquire) {
            std::thread::sleep(KILL_PAUSE);
            let member = turns % ring.members.len();
            turns += 1;
            // Now and then it is not up again yet, and only its parent runs.
            let daemon = ring.members[member].host().daemon_pid();
            if let Some(daemon) = daemon.filter(|_| kills < KILLS_MAX) {
                signal(daemon, Signal::KILL);
                kills += 1;
            }
        }
        let given = waiter.join().expect("no panic");
        given
            .into_iter()
            .map(|given| given.expect("no panic"))
            .collect()
    });
    assert!(kills > 2, "the daemons were killed {kills} times only");
    lab::say(&format!("{ALLOCATIONS} allocations, {kills} kills\n"));
    let mut owners = BTreeMap::new();
    for (member, given) in ring.members.iter().zip(&given) {
        let holdings = holdings(member);
        for (ident, address) in given {
            assert_eq!(
                holdings.get(ident),
                Some(address),
                "{ident} after {kills} kills"
            );
            if let Some(other) = owners.insert(address, ident) {
                panic!("{address} was given to {other} and to {ident}");
            }
        }
    }
    ring.wait_connected();
    ring.wait_agreed();
    ring.assert_healthy();
}

#[test]
#[ignore = "needs root"]
fn a_damaged_database_is_named_with_advice_and_never_read_as_an_empty_ring() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let arguments = ["--ipalloc-range", RANGE, "--ipalloc-init", "consensus=1"];
    host.launch(&arguments);
    for number in 0..200 {
        host.namespace.within(|| insist(&format!("c{number}")));
    }
    host.weft(&["stop"]).ok();
    let file = host.path("state").join("weft.redb");
    let whole = std::fs::read(&file).expect("state");
    let garbage = |at: usize, length: usize| {
        let mut bytes = whole.clone();
        let end = (at + length).min(bytes.len());
        bytes[at..end].fill(0xa5);
        bytes
    };
    let cut = whole[..whole.len() / 2].to_vec();
    for damaged in [garbage(0, 512), cut, garbage(0, whole.len())] {
        std::fs::write(&file, damaged).expect("written");
        let answer = host.try_launch(&arguments);
        assert_ne!(answer.code, 0, "{answer:?}");
        assert!(answer.err.contains("weft.redb"), "{answer:?}");
        assert!(answer.err.contains("reset"), "{answer:?}");
        assert!(!answer.err.contains("panicked"), "{answer:?}");
    }
    // Damage inside may go unseen until it is read, but nothing may come up short.
    for at in (4096..whole.len()).step_by(whole.len() / 16) {
        std::fs::write(&file, garbage(at, 4096)).expect("written");
        let answer = host.try_launch(&arguments);
        assert!(!answer.err.contains("panicked"), "{answer:?}");
        if answer.code == 0 {
            let held = host.namespace.within(|| request("GET", "/ip/c7"));
            assert_eq!(
                held.expect("an answer").body,
                "10.40.0.8/16",
                "damage at {at}"
            );
            host.weft(&["stop"]).ok();
        }
    }
    std::fs::write(&file, whole).expect("written");
    host.launch(&arguments);
    assert_eq!(host.namespace.within(|| insist("c7")), "10.40.0.8/16");
}
