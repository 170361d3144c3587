//! Containers of three hosts, each with an engine of its own, that join by themselves.

use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use lab::Lab;
use lab::docker::{Engine, IMAGE};
use lab::host::Host;
use lab::namespace::text;
use lab::polling::{holds_for, wait_for};

/// Engines on all hosts.
fn engines(hosts: &[Rc<Host>], first: u8) -> Vec<Engine> {
    let numbered = (first..).zip(hosts);
    numbered
        .map(|(number, host)| Engine::start(host, number))
        .collect()
}

/// The outer two hosts know each other by the middle one.
#[test]
#[ignore = "needs root and Docker"]
fn containers_on_three_hosts_find_and_reach_each_other() {
    let Some(lab) = Lab::encrypted() else { return };
    let hosts = lab.hosts(["a", "b", "c"]);
    let engines = engines(&hosts, 80);
    hosts[1].launch(&[]);
    hosts[0].join(&[&hosts[1]]);
    hosts[2].join(&[&hosts[1]]);
    hosts.iter().for_each(|host| host.wait_established(2));
    let web = |host: &Host| format!("web-{}", host.name());
    for (engine, host) in engines.iter().zip(&hosts) {
        engine.idle_through(&web(host), &[]);
    }
    for engine in &engines {
        for host in &hosts {
            let name = web(host);
            let ping = ["ping", "-c", "1", "-W", "5", &name];
            wait_for("a name of another host", || {
                let said = engine.try_through(&[&["run", "--rm", IMAGE], &ping[..]].concat());
                if said.code == 0 {
                    Ok(())
                } else {
                    Err(format!("{said:?}"))
                }
            });
        }
    }
    let addresses = hosts[0].weft(&["dns-lookup", "web-c"]).ok();
    engines[0].wait_ping("web-a", addresses.trim_end());
}

/// T320, as far as the proxy goes: who waits for an address is not forgotten, whatever its limit.
#[test]
#[ignore = "needs root and Docker"]
fn a_container_waits_for_its_address_until_another_host_returns() {
    let Some(lab) = Lab::plain() else { return };
    let hosts = lab.hosts(["a", "b"]);
    let engines = engines(&hosts[..1], 83);
    let flags = ["--ipalloc-init", "consensus=2"];
    hosts[0].launch(&flags);
    let words = [
        "run",
        "--rm",
        "-e",
        "WEAVE_WAIT_SECS=4",
        IMAGE,
        "hostname",
        "-i",
    ];
    let mut client = engines[0].proxied(&words);
    let client = client.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut client = client.spawn().expect("docker runs");
    holds_for(Duration::from_secs(10), "it waits", || {
        matches!(client.try_wait(), Ok(None))
    });
    hosts[1].launch(&[&flags[..], &[&hosts[0].address(0)]].concat());
    let output = client.wait_with_output().expect("a child of ours");
    let said = text(&output.stdout);
    assert!(
        said.starts_with("10.32.") || said.starts_with("10.4"),
        "{output:?}"
    );
}
