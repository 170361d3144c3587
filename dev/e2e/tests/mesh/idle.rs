//! Kernel tests of what a daemon costs while its containers are silent, and of a daemon that is starved of CPU time.

use std::time::Duration;

use lab::Lab;
use lab::host::Host;
use lab::namespace::signal;
use lab::polling::during;
use lab::traffic::{assert_pings, ping, wait_ping};
use rustix::process::Signal;

const MEBIBYTE: u64 = 1 << 20;

#[test]
#[ignore = "needs root"]
fn a_starved_daemon_does_not_blame_its_paths() {
    let Some(lab) = Lab::plain() else { return };
    let hosts = lab.hosts(["a", "b"]);
    hosts[0].launch(&[]);
    hosts[1].join(&[&hosts[0]]);
    hosts[0].wait_status("connections", |status| {
        status.contains(" reason=preferred ")
    });
    let [near, _far] = [(0, "10.32.0.1/24"), (1, "10.32.0.2/24")]
        .map(|(host, address)| lab.attached(&hosts[host], "c", &[address]));
    let near = &near.namespace;
    wait_ping(near, "10.32.0.2");
    let (daemon, logged) = (
        hosts[0].daemon_pid().expect("it runs"),
        hosts[0].log().len(),
    );
    // The peer's acknowledgements are held up too, as they are behind the backlog of a daemon that runs too rarely.
    let hold = "add table ip held { chain inward { type filter hook input priority 0; meta l4proto tcp iifname eth0 drop; }; }";
    let starve = || {
        signal(daemon, Signal::STOP);
        hosts[0].namespace.run("nft", &[hold]);
        for _ in 0..6 {
            std::thread::sleep(Duration::from_millis(1700));
            signal(daemon, Signal::CONT);
            std::thread::sleep(Duration::from_millis(50));
            signal(daemon, Signal::STOP);
        }
        hosts[0].namespace.run("nft", &["delete table ip held"]);
        let log = hosts[0].log();
        signal(daemon, Signal::CONT);
        log
    };
    let log = during(|| drop(ping(near, "10.32.0.2", 3, &[])), starve);
    let news = &log[logged..];
    assert!(
        !news.contains("is blocked") && !news.contains("overlay_switch "),
        "{news}"
    );
    wait_ping(near, "10.32.0.2");
    assert_pings(near, "10.32.0.2");
}

/// Returns the kernel memory of the BPF maps that a daemon holds.
fn map_bytes(host: &Host) -> u64 {
    let directory = format!("/proc/{}/fdinfo", host.daemon_pid().expect("it runs"));
    let files = std::fs::read_dir(directory).expect("it runs").flatten();
    let by_id = files.filter_map(|file| {
        let text = std::fs::read_to_string(file.path()).ok()?;
        let field = |name| {
            text.lines()
                .find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok())
        };
        field("map_id:").zip(field("memlock:"))
    });
    std::collections::BTreeMap::from_iter(by_id).values().sum()
}

#[test]
#[ignore = "needs root"]
fn the_mac_table_is_sized_by_a_setting_that_a_reload_applies() {
    let Some(lab) = Lab::plain() else { return };
    let hosts = lab.hosts(["a", "b"]);
    let refused = hosts[0].try_launch(&["--mac-table-size", "10"]);
    assert!(refused.err.contains("use 1024 to 1048576"), "{refused:?}");

    let settings = hosts[0].path("weft.toml");
    let set = |entries: u32| {
        std::fs::write(&settings, format!("mac-table-size = {entries}\n"))
            .expect("a directory of ours")
    };
    hosts[0].set_environment("WEFT_CONFIG", &settings.to_string_lossy());
    set(8192);
    hosts[0].launch(&["--no-encryption"]);
    hosts[1].join(&[&hosts[0]]);
    let [near, _far] = [(0, "10.32.0.1/24"), (1, "10.32.0.2/24")]
        .map(|(host, address)| lab.attached(&hosts[host], "c", &[address]));
    wait_ping(&near.namespace, "10.32.0.2");
    let small = map_bytes(&hosts[0]);
    assert!((MEBIBYTE..=4 * MEBIBYTE).contains(&small), "{small}");

    set(65_536);
    hosts[0].weft(&["reload"]).ok();
    assert_pings(&near.namespace, "10.32.0.2");
    let each = (map_bytes(&hosts[0]) - small) / (65_536 - 8192);
    assert!((200..280).contains(&each), "{each} bytes for each entry");
}
