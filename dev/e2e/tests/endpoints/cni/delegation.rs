//! Weft's plugins together with the reference plugins.

use std::net::UdpSocket;

use lab::docker::Engine;
use lab::host::Host;
use lab::polling::{holds_for, wait_until};
use lab::traffic::wait_ping;
use serde_json::json;

use super::{Sandbox, Site, address, config, with};

#[test]
#[ignore = "needs root and containerd"]
fn weave_net_takes_its_addresses_from_host_local_and_gives_them_back() {
    let Some(site) = Site::with_reference_plugins(&[]) else {
        return;
    };
    let leases = site.host.path("leases");
    let ipam = json!({"type": "host-local", "subnet": "10.77.0.0/24", "dataDir": leases});
    let config = config(&json!({"ipam": ipam}));
    let is_leased = |last: u8| leases.join(format!("weave/10.77.0.{last}")).exists();
    let [a, b, c] = ["a", "b", "c"].map(|name| site.sandbox(name));
    let added = site.call("ADD", &a, &config);
    assert_eq!(
        added["routes"],
        json!([{"dst": "0.0.0.0/0", "gw": "10.77.0.1"}])
    );
    assert_eq!(
        site.call("ADD", &a, &config),
        added,
        "host-local would refuse a repeat"
    );
    assert_eq!(site.check(&a, &config, &added), "");
    let old = site.call("ADD", &b, &with(&config, &json!({"cniVersion": "0.2.0"})));
    wait_ping(&a.namespace, address(&old));
    site.try_call("STATUS", None, &config).unwrap();

    site.try_call("ADD", Some(&c), &with(&config, &json!({"bridge": "other"})))
        .unwrap_err();
    assert_eq!(
        [2, 3, 4].map(is_leased),
        [true, true, false],
        "a failed ADD frees its lease"
    );
    std::fs::remove_file(leases.join("weave/10.77.0.2")).unwrap();
    assert!(site.check(&a, &config, &added).contains("host-local"));
    site.call("DEL", &b, &config);
    assert!(!is_leased(3) && site.ports().len() == 1);
}

#[test]
#[ignore = "needs root"]
fn gc_tells_another_ipam_plugin_to_keep_the_addresses_of_running_containers() {
    let Some(site) = Site::new(&[]) else { return };
    // No reference plugin implements GC, so this one records its input.
    let (plugin, input) = (site.host.path("recorder"), site.host.path("input"));
    let result = json!({"cniVersion": "1.1.0", "ips": [{"address": "10.77.0.2/24"}]});
    let script = format!("#!/bin/sh\n/bin/cat >{input:?}\necho '{result}'\n");
    std::fs::write(&plugin, script).expect("it is written");
    site.host.shell(&format!("chmod +x {plugin:?}")).ok();
    let keys = json!({"ipam": {"type": "recorder"}, "cni.dev/valid-attachments": null});
    let (config, running) = (config(&keys), site.sandbox("running"));
    for (operation, sandbox) in [("ADD", Some(&running)), ("GC", None)] {
        let mut command = site.command(operation, sandbox, &config);
        command.env("CNI_PATH", plugin.with_file_name(""));
        super::call(&mut command, &config.to_string()).expect("it succeeds");
    }
    let input = std::fs::read(input).expect("the plugin has run");
    let input: serde_json::Value = serde_json::from_slice(&input).expect("JSON");
    assert_eq!(
        input["cni.dev/valid-attachments"],
        json!([{"containerID": "running", "ifname": "eth0"}])
    );
}

#[test]
#[ignore = "needs root, Docker and containerd"]
fn an_address_of_weave_ipam_lasts_as_long_as_its_namespace_even_beside_docker() {
    let Some(site) = Site::with_reference_plugins(&[]) else {
        return;
    };
    let _engine = Engine::start(&site.host, 1);
    let ipam = json!({"type": "weave-ipam"});
    let config = config(
        &json!({"type": "bridge", "bridge": "cni0", "isGateway": true, "ipam": with(&ipam, &json!({"subnet": "10.32.5.0/24"}))}),
    );
    let [living, deleted, ended] = ["1", "2", "3"].map(|digit| site.sandbox(&digit.repeat(64)));
    let added = site.call("ADD", &living, &config);
    assert_eq!(
        (address(&added), &added["ips"][0]["gateway"]),
        ("10.32.5.2", &json!("10.32.5.1"))
    );
    wait_ping(&living.namespace, "10.32.5.1");
    site.call("ADD", &deleted, &config);
    site.call("ADD", &ended, &config);
    assert_eq!(site.check(&living, &config, &added), "");
    site.call("DEL", &deleted, &config);

    site.host.weft(&["stop"]).ok();
    site.host.launch(&["--ipalloc-range", "10.32.0.0/12"]);
    assert_eq!(site.containers().len(), 2);
    // The next namespace gets the host's number of the one that has ended.
    drop(ended);
    wait_until("the kernel removes the veth pair", || {
        site.host
            .namespace
            .ip(&["link", "show", "master", "cni0"])
            .matches("veth")
            .count()
            == 1
    });
    let _successors = ["x", "y"].map(|name| site.lab.attached(&site.host, name, &[]));
    let only_living = || {
        let mut all = site.containers();
        all.retain(|owner| owner.contains("@cni"));
        all == [format!("{}@cni/weave/eth0", living.attachment.container)]
    };
    wait_until(
        "the address of the ended namespace is released",
        only_living,
    );
    // Longer than the grace period of a container that Docker reports as gone.
    holds_for(ipam::GRACE * 4 / 3, "the other one stays", only_living);
}

#[test]
#[ignore = "needs root and containerd"]
fn chained_plugins_work_and_a_released_address_loses_its_connections() {
    let Some(site) = Site::with_reference_plugins(&[]) else {
        return;
    };
    let outside = site.lab.host("outside");
    site.lab.network("192.168.78", &[&site.host, &outside]);
    let (sandbox, other) = (site.sandbox("web"), site.sandbox("other"));
    let ports =
        json!({"portMappings": [{"hostPort": 5353, "containerPort": 53, "protocol": "udp"}]});
    let chain = [
        json!({"type": "loopback"}),
        json!({}),
        json!({"type": "tuning", "mac": "02:00:00:00:00:08", "mtu": 1300, "dataDir": site.host.path("tuning")}),
        json!({"type": "portmap", "runtimeConfig": ports}),
    ];
    let added = chain.iter().fold(json!(null), |previous, keys| {
        let added = site.call(
            "ADD",
            &sandbox,
            &with(&config(keys), &json!({"prevResult": previous})),
        );
        // portmap would take the loopback address for the container's.
        if keys["type"] == "loopback" {
            with(&added, &json!({"ips": []}))
        } else {
            added
        }
    });
    assert_eq!(added["interfaces"][0]["name"], "lo");
    assert_eq!(site.check(&sandbox, &config(&json!({})), &added), "");
    let kept = site.call("ADD", &other, &config(&json!({})));

    exchange_datagrams(&outside, &sandbox, &other);
    let entries = |address: &str| {
        let listed = site.host.namespace.run("conntrack", &["-L", "-p", "udp"]);
        listed
            .lines()
            .filter(|line| line.contains(&format!("src={address} ")))
            .count()
    };
    assert_eq!([entries(address(&added)), entries(address(&kept))], [2, 1]);
    site.call("DEL", &sandbox, &config(&json!({})));
    assert_eq!([entries(address(&added)), entries(address(&kept))], [0, 1]);
}

/// Sends a datagram to the published port of `sandbox`, and one from each container to the outside.
fn exchange_datagrams(outside: &Host, sandbox: &Sandbox, other: &Sandbox) {
    let server = sandbox
        .namespace
        .within(|| UdpSocket::bind("0.0.0.0:53"))
        .expect("a datagram passes");
    server
        .set_read_timeout(Some(lab::polling::LONG))
        .expect("a datagram passes");
    let client = outside
        .namespace
        .within(|| UdpSocket::bind("0.0.0.0:0"))
        .expect("a datagram passes");
    client
        .send_to(b"query", "192.168.78.1:5353")
        .expect("a datagram passes");
    server.recv(&mut [0; 8]).expect("a datagram passes");
    for from in [sandbox, other] {
        let socket = from
            .namespace
            .within(|| UdpSocket::bind("0.0.0.0:0"))
            .expect("a datagram passes");
        socket
            .send_to(
                b"query",
                client
                    .local_addr()
                    .map(|local| ("192.168.78.2", local.port()))
                    .expect("a datagram passes"),
            )
            .expect("a datagram passes");
        client
            .set_read_timeout(Some(lab::polling::LONG))
            .expect("a datagram passes");
        let (_, source) = client.recv_from(&mut [0; 8]).expect("a datagram passes");
        assert_eq!(
            source.ip().to_string(),
            "192.168.78.1",
            "the host masquerades"
        );
    }
}
