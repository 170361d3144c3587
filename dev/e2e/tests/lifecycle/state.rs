//! What a host has stored outlasts restarts, and is never lost in silence.

use std::process::Stdio;

use lab::Lab;
use lab::host::{Answer, Host};
use lab::namespace::signal;
use lab::polling::wait_until;
use rustix::process::Signal;

/// Sends a request to the control API and returns the body of the response.
fn request(host: &Host, method: &str, path: &str) -> String {
    host.shell(&format!(
        "curl -sSf -X {method} 'http://127.0.0.1:6784{path}'"
    ))
    .ok()
}

#[test]
#[ignore = "needs root"]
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

/// The last numbers of the addresses of the peers that a host connects to, and whether it has the name `db`.
fn peers_and_name(host: &Host) -> (Vec<u8>, bool) {
    let targets = host.weft(&["status", "targets"]).ok();
    let last = |line: &str| line.strip_prefix("192.168.77.")?.parse().ok();
    let mut peers: Vec<u8> = targets.lines().filter_map(last).collect();
    peers.sort_unstable();
    (
        peers,
        host.weft(&["status", "dns"]).ok().contains("10.32.7.7"),
    )
}

#[test]
#[ignore = "needs root"]
fn only_weave_stop_discards_the_effect_of_connect_forget_and_dns_add() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    let configured = ["192.168.77.2", "192.168.77.3", "192.168.77.4"];
    host.launch(&configured);
    host.weft(&["forget", "192.168.77.2"]).ok();
    host.weft(&["connect", "192.168.77.9"]).ok();
    host.weft(&["dns-add", "10.32.7.7", "-h", "db.weave.local"])
        .ok();

    let first = host.daemon_pid().expect("it runs");
    signal(first, Signal::TERM);
    wait_until("the supervisor has started another daemon", || {
        host.daemon_pid().is_some_and(|pid| pid != first) && host.weft(&["status"]).code == 0
    });
    assert_eq!(peers_and_name(&host), (vec![3, 4, 9], true));

    // A reboot ends all processes and empties the run directory. Meanwhile peer 4 is replaced by peer 5.
    signal(host.supervisor_pid().expect("it runs"), Signal::TERM);
    wait_until("all processes have ended", || host.processes().is_empty());
    std::fs::remove_dir_all(host.path("run")).expect("removed");
    host.launch(&["192.168.77.2", "192.168.77.3", "192.168.77.5"]);
    assert_eq!(peers_and_name(&host), (vec![3, 5, 9], true));

    // A stop keeps them too. The next launch still checks its own peers, and applies changes to them.
    host.weft(&["stop"]).ok();
    let typo = host.try_launch(&["192.168.77.2,192.168.77.3"]);
    assert!(typo.code == 1 && typo.err.contains("comma"), "{typo:?}");
    host.launch(&["192.168.77.2", "192.168.77.3", "192.168.77.5"]);
    assert_eq!(peers_and_name(&host), (vec![3, 5, 9], true));
    host.weft(&["stop"]).ok();
    host.launch(&["192.168.77.6"]);
    assert_eq!(peers_and_name(&host), (vec![6, 9], true));

    // Weave Net's command discards them, also when the daemon has already died.
    let weave = host.path("weave");
    std::os::unix::fs::symlink(host.program(), &weave).expect("a link");
    let weave_stop = || host.shell(&format!("{} stop", weave.display())).ok();
    host.kill_everything();
    weave_stop();
    host.launch(&configured);
    assert_eq!(peers_and_name(&host), (vec![2, 3, 4], false));

    // That stop does not count a second time.
    host.weft(&["connect", "192.168.77.8"]).ok();
    host.kill_everything();
    host.launch(&configured);
    assert_eq!(peers_and_name(&host), (vec![2, 3, 4, 8], false));

    // An empty list replaces the stored one like any other.
    weave_stop();
    host.launch(&[]);
    host.kill_everything();
    host.launch(&[]);
    assert_eq!(peers_and_name(&host), (vec![], false));
}

#[test]
#[ignore = "needs root"]
fn an_upgrade_and_a_start_after_a_crash_restore_names_without_writing() {
    let Some(lab) = Lab::plain() else { return };
    let [host] = lab.hosts(["a"]);
    host.launch(&[]);
    request(
        &host,
        "PUT",
        "/name/weave:extern/10.33.[0-1].[1-150]?fqdn=pool.weave.local",
    );
    let names_and_commits = || {
        let metrics = request(&host, "GET", "/metrics");
        let commits = metrics
            .lines()
            .find_map(|line| line.strip_prefix("weft_state_commits_total "));
        (
            host.status("dns").lines().count(),
            commits.expect("a metric").to_owned(),
        )
    };
    host.weft(&["upgrade"]).ok();
    assert_eq!(names_and_commits(), (300, "0".to_owned()));
    host.kill_everything();
    host.launch(&[]);
    assert_eq!(names_and_commits(), (300, "0".to_owned()));
}

#[test]
#[ignore = "needs root"]
fn a_command_that_is_under_way_during_an_upgrade_finishes() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    // Without its peer, the first host cannot give out an address.
    a.join(&[&b]);
    let container = lab.container(&a, "c");
    let mut attach = a.command();
    attach.args(["attach", "--wait", "--netns", container.namespace.name()]);
    let attach = attach
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    wait_until("the request waits", || {
        a.weft(&["status"]).ok().contains("awaiting consensus")
    });
    a.weft(&["upgrade"]).ok();
    b.join(&[&a]);
    let address = Answer::new(&attach.wait_with_output().expect("it ends")).ok();
    let listed = a.weft(&["ps"]).ok();
    assert!(
        listed.contains(&format!(" {}/", address.trim())),
        "{address}: {listed}"
    );
}
