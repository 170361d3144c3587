//! Kernel tests of a peer's name: what it stays over, when it is another one, and what the bridge and
//! its port are called and addressed by it.
//!
//! A host of the lab has no machine identity. Where a test is about that, its daemons run in a process
//! namespace whose first process is on the host, which makes it a machine of its own:
//!
//! ```text
//!   machine: process 1 ── weft launch --host-root DIR       DIR/etc/machine-id says which one
//! ```

use std::collections::BTreeMap;

use lab::Lab;
use lab::host::Host;
use lab::polling::wait_until;

/// Its name, while it runs.
fn name(host: &Host) -> String {
    host.weft(&["report", "-f", "{{.Router.Name}}"]).ok()
}

fn bridge_mac(host: &Host) -> String {
    let shown = host.namespace.ip(&["-o", "link", "show", "dev", "weave"]);
    let mac = shown.split("link/ether ").nth(1).expect("an address");
    mac.split(' ').next().expect("split gives one").to_owned()
}

fn log(host: &Host) -> String {
    std::fs::read_to_string(host.path("run/weft.log")).unwrap_or_default()
}

/// What Weave Net leaves when it is stopped.
fn leave_weave_net_bridge(host: &Host, mac: &str) {
    let ip = |words: &str| host.namespace.ip(&words.split(' ').collect::<Vec<_>>());
    ip(&format!("link add weave address {mac} type bridge"));
    ip("link add vethwe-bridge type veth peer name vethwe-pcap");
    ip("link set vethwe-bridge master weave up");
}

#[test]
#[ignore = "needs root"]
fn the_name_stays_when_the_bridge_is_made_anew_or_gets_another_address() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.weft(&["launch", "--no-encryption"]).ok();
    let first = name(&host);
    let printed = || host.weft(&["daemon", "--print-peer-name"]).ok();
    assert_eq!(printed().trim_end(), first);
    host.weft(&["stop"]).ok();
    host.namespace.ip(&["link", "del", "weave"]);
    host.namespace
        .ip(&["link", "add", "weave", "type", "bridge"]);
    assert_ne!(bridge_mac(&host), first);
    assert_eq!(printed().trim_end(), first);
    host.weft(&["launch"]).ok();
    assert_eq!(
        (name(&host), bridge_mac(&host)),
        (first.clone(), first.clone())
    );

    let other = "02:de:ad:be:ef:01";
    host.namespace
        .ip(&["link", "set", "weave", "address", other]);
    let killed = host.kill_daemon();
    wait_until("another daemon", || {
        host.daemon_pid().is_some_and(|pid| pid != killed) && host.weft(&["status"]).code == 0
    });
    assert_eq!((name(&host), bridge_mac(&host)), (first.clone(), first));
}

#[test]
#[ignore = "needs root"]
fn a_first_start_takes_its_name_from_the_mac_of_any_link_called_weave() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let mac = "02:00:00:00:00:77";
    for kind in [
        &["bridge"][..],
        &["veth"],
        &["vxlan", "id", "7", "dstport", "4789"],
    ] {
        let link = ["link", "add", "weave", "address", mac, "type"];
        host.namespace.ip(&[&link, kind].concat());
        let printed = host.weft(&["daemon", "--print-peer-name"]).ok();
        assert_eq!(printed.trim_end(), mac, "{kind:?}");
        host.namespace.ip(&["link", "del", "weave"]);
    }
}

/// Runs a script on a host that is a machine, and returns the words it printed as `key=word`.
fn on_machine(host: &Host, script: &str) -> BTreeMap<String, String> {
    let prelude = r#"
        set -e
        machine() { mkdir -p "$ROOT/etc"; echo "$1" > "$ROOT/etc/machine-id"; }
        up() { "$WEFT" launch --no-encryption --host-root "$ROOT" "$@"; "$WEFT" report -f '{{.Router.Name}}'; }
        predict() { "$WEFT" daemon --host-root "$ROOT" --print-peer-name "$@"; }
        down() { "$WEFT" stop; ip link del weave; }
    "#;
    let mut command = host.namespace.command("unshare");
    command
        .args([
            "--pid",
            "--fork",
            "--mount-proc",
            "--kill-child",
            "sh",
            "-c",
        ])
        .arg(format!("{prelude}{script}"))
        .env("WEFT", lab::host::built_weft())
        .env("ROOT", host.path("root"))
        .env("WEFT_STATE_DIR", host.path("state"))
        .env("WEFT_RUN_DIR", host.path("run"))
        .env("DOCKER_HOST", "");
    let output = lab::namespace::run(&mut command);
    let said = String::from_utf8_lossy(&output.stdout);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}{error}{}", log(host));
    let words = said.lines().filter_map(|line| line.split_once('='));
    words
        .map(|(key, word)| (key.to_owned(), word.to_owned()))
        .collect()
}

/// T390.
#[test]
#[ignore = "needs root"]
fn the_name_is_kept_until_a_reset_and_then_derived_from_the_machine() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let names = on_machine(
        &host,
        r#"
        machine one; echo one=$(predict); echo first=$(up --name ::5); down
        echo kept=$(up); "$WEFT" stop
        machine two; echo renewed=$(up); "$WEFT" reset
        echo reset=$(up); down
        machine one; echo back=$(up); "$WEFT" stop
        "#,
    );
    let given = "00:00:00:00:00:05";
    for same in ["first", "kept", "renewed"] {
        assert_eq!(names[same], given, "{same}: {names:?}");
    }
    assert_ne!(names["reset"], given, "{names:?}");
    assert_ne!(names["reset"], names["one"], "{names:?}");
    assert_eq!(names["back"], names["one"], "{names:?}");
}

#[test]
#[ignore = "needs root"]
fn a_copied_disk_makes_another_peer_and_loses_nothing() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let names = on_machine(
        &host,
        r#"
        machine one; echo original=$(up); "$WEFT" expose 10.32.0.9/12 >/dev/null; down
        machine two; echo predicted=$(predict); echo copy=$(up); down
        echo again=$(up); down
        echo adopted=$(up --name $(machine one; predict; machine two)); echo exposed=$("$WEFT" ps weave:expose)
        down
        echo stays=$(up); "$WEFT" stop
        "#,
    );
    assert_ne!(names["copy"], names["original"], "{names:?}");
    assert_eq!(names["copy"], names["predicted"], "{names:?}");
    assert_eq!(names["copy"], names["again"], "{names:?}");
    assert_eq!(names["adopted"], names["original"], "{names:?}");
    assert!(names["exposed"].ends_with(" 10.32.0.9/12"), "{names:?}");
    assert_eq!(names["stays"], names["original"], "{names:?}");
    let log = log(&host);
    let loud = log.lines().find(|line| line.starts_with("ERRO: "));
    let loud = loud.expect("a loud line");
    for name in ["original", "copy"] {
        assert!(loud.contains(&names[name]), "{loud}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_copy_with_the_same_identity_harms_nobody_and_has_its_own_name_after_a_reset() {
    let Some(lab) = Lab::plain() else { return };
    let [peer, original, copy] = lab.hosts(["peer", "original", "copy"]);
    let taken = on_machine(&copy, "machine one; echo name=$(predict)")
        .remove("name")
        .unwrap();
    peer.launch(&[]);
    original
        .weft(&[
            "launch",
            "--no-encryption",
            "--name",
            &taken,
            &peer.address(0),
        ])
        .ok();
    peer.wait_established(1);
    original.weft(&["expose"]).ok();
    original
        .weft(&["dns-add", "10.32.9.9", "-h", "kept.weave.local"])
        .ok();
    let script = r#"
        echo first=$(up --ipalloc-init consensus=1 PEER)
        for n in $(seq 100); do "$WEFT" status | grep -q name-clash && break; sleep 0.1; done
        "$WEFT" reload >/dev/null
        echo refusal=$("$WEFT" expose 2>&1)
        echo reset=$("$WEFT" reset 2>&1); "$WEFT" reset
        echo predicted=$(predict); echo second=$(up PEER); echo address=$("$WEFT" expose)
        "$WEFT" reset; echo later=$(predict)
        machine two; echo other=$(predict)
        "#;
    let said = on_machine(&copy, &script.replace("PEER", &peer.address(0)));
    assert_eq!(said["first"], taken, "{said:?}");
    assert!(said["refusal"].contains("run 'weft reset'"), "{said:?}");
    assert!(said["reset"].contains("takes a new peer name"), "{said:?}");
    assert!(!said["reset"].contains("rmpeer"), "{said:?}");
    assert!(said["address"].starts_with("10."), "{said:?}");
    assert_ne!(said["second"], taken, "{said:?}");
    assert_ne!(said["second"], said["other"], "{said:?}");
    for same in ["predicted", "later"] {
        assert_eq!(said[same], said["second"], "{same}: {said:?}");
    }
    let lost = format!("|{}(peer)] connection deleted", peer.peer_name());
    assert!(
        log(&peer).contains("already has its peer name"),
        "{}",
        log(&peer)
    );
    assert!(!log(&original).contains(&lost), "{}", log(&original));
    assert!(!original.weft(&["status"]).ok().contains("name-clash"));
    assert!(peer.weft(&["status", "ipam"]).ok().contains(&taken));
    assert!(peer.weft(&["status", "dns"]).ok().contains("kept"));
}

#[test]
#[ignore = "needs root"]
fn the_reset_of_a_copy_that_was_accepted_first_does_not_give_the_addresses_away() {
    let Some(lab) = Lab::plain() else { return };
    let [peer, original, copy] = lab.hosts(["peer", "original", "copy"]);
    let launch = [
        "launch",
        "--no-encryption",
        "--name",
        "02:00:00:00:00:77",
        &peer.address(0),
    ];
    peer.launch(&[]);
    copy.weft(&launch).ok();
    copy.weft(&["expose"]).ok();
    original.weft(&launch).ok();
    lab::health_conditions::wait_trouble(&original, "name-clash");
    let reset = copy.weft(&["reset"]);
    assert!(reset.err.contains("takes a new peer name"), "{reset:?}");
    assert!(peer.status("ipam").contains(launch[3]));

    original.weft(&["stop"]).ok();
    original.weft(&launch).ok();
    original.wait_established(1);
}

#[test]
#[ignore = "needs root"]
fn the_bridge_of_another_weave_net_peer_is_not_taken_over() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let (theirs, ours) = ("02:00:00:00:00:77", host.peer_name());
    leave_weave_net_bridge(&host, theirs);
    let answer = host.try_launch(&[]);
    assert_eq!(answer.code, 1, "{answer:?}");
    for word in [theirs, &ours, "--name", "reset"] {
        assert!(answer.err.contains(word), "{word}: {answer:?}");
    }
    assert_eq!(bridge_mac(&host), theirs);
}

#[test]
#[ignore = "needs root"]
fn the_port_has_weave_nets_name_unless_that_is_taken() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let links = host.namespace.interfaces("");
    leave_weave_net_bridge(&host, &host.peer_name());
    let answer = host.try_launch(&[]);
    assert_eq!(answer.code, 0, "{answer:?}");
    assert!(answer.err.contains("named weft-tap"), "{answer:?}");
    assert_eq!(host.namespace.interfaces("weft-tap").len(), 1);
    host.weft(&["reset"]).ok();
    assert_eq!(host.namespace.interfaces(""), links);

    // An older Weft's, which some program kept.
    host.namespace
        .ip(&["tuntap", "add", "dev", "weft-tap", "mode", "tap"]);
    let answer = host.try_launch(&[]);
    assert_eq!(answer.code, 0, "{answer:?}");
    assert!(!answer.err.contains("WARNING"), "{answer:?}");
    let port = host
        .namespace
        .ip(&["-o", "link", "show", "master", "weave"]);
    assert!(port.contains(" vethwe-bridge: "), "{port}");
    host.weft(&["reset"]).ok();
    assert_eq!(host.namespace.interfaces(""), links);
}

/// T705.
#[test]
#[ignore = "needs root"]
fn hairpin_mode_of_the_port_is_logged() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    host.launch(&[]);
    let says = "Hairpin mode enabled on \"vethwe-bridge\"";
    assert!(!log(&host).contains(says), "{}", log(&host));
    let set = ["link", "set", "vethwe-bridge", "type", "bridge_slave"];
    host.namespace.ip(&[&set[..], &["hairpin", "on"]].concat());
    wait_until("a word about it", || log(&host).contains(says));
}
