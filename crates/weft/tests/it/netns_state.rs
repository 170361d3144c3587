//! What a host has stored outlasts restarts, and is never lost in silence.

use lab::Lab;
use lab::host::Host;

/// Sends a request to the control API and returns the body of the response.
fn request(host: &Host, method: &str, path: &str) -> String {
    host.shell(&format!(
        "curl -sSf -X {method} 'http://127.0.0.1:6784{path}'"
    ))
    .ok()
}

#[test]
fn damage_to_the_last_commit_is_refused_after_a_stop_and_after_a_crash() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    let file = host.path("state/weft.redb");
    for (holder, is_killed) in [("stopped-holder", false), ("killed-holder", true)] {
        host.launch(&[]);
        request(&host, "POST", "/ip/earlier-holder");
        let address = request(&host, "POST", &format!("/ip/{holder}"));
        if is_killed {
            host.kill_everything();
        } else {
            host.weft(&["stop"]).ok();
        }
        let whole = std::fs::read(&file).expect("the state");
        let mut flipped = whole.clone();
        for at in (0..whole.len()).filter(|at| whole[*at..].starts_with(holder.as_bytes())) {
            flipped[at] ^= 1;
        }
        let (zeroed, cut) = (vec![0; whole.len()], &whole[..whole.len() / 2]);
        for (damage, bytes) in [
            ("flipped", &flipped[..]),
            ("zeroed", &zeroed),
            ("cut", cut),
            ("empty", &[]),
        ] {
            std::fs::write(&file, bytes).expect("written");
            // A first attempt must not turn it into a file that the second one accepts.
            for _ in 0..2 {
                let answer = host.try_launch(&[]);
                let is_named = answer.err.contains("weft.redb cannot be opened");
                assert!(
                    answer.code == 1 && is_named,
                    "{holder}, {damage}: {answer:?}"
                );
            }
        }
        std::fs::write(&file, whole).expect("written");
        host.launch(&[]);
        assert_eq!(request(&host, "GET", &format!("/ip/{holder}")), address);
        host.weft(&["stop"]).ok();
    }
}
