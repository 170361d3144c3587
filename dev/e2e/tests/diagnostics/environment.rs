//! Kernel tests of the health conditions that come from outside Weft: address space, routes, sysctls and upstream resolvers.

use std::net::UdpSocket;

use api::doctor::Diagnosis;
use api::v1::Status;
use lab::Lab;
use lab::health_conditions::{wait_over, wait_trouble};
use lab::host::Host;
use lab::names::{Resolver, dig, write_list};
use lab::polling::wait_until;

/// Returns each condition as `[id] evidence`.
fn troubles(host: &Host) -> Vec<String> {
    let status: Status =
        serde_json::from_str(&host.weft(&["status", "--json"]).ok()).expect("JSON");
    Vec::from_iter(
        status
            .troubles
            .iter()
            .map(|finding| format!("[{}] {}", finding.id, finding.what)),
    )
}

fn assert_evidence(host: &Host, id: &str, words: &str) {
    let all = troubles(host);
    assert!(
        all.iter()
            .any(|finding| finding.contains(id) && finding.contains(words)),
        "{all:?}"
    );
}

/// Returns the severity of doctor's finding `route-overlap`.
fn overlap_severity(host: &Host) -> Option<String> {
    let diagnosis: Diagnosis =
        serde_json::from_str(&host.shell("weft doctor --json").out).expect("JSON");
    let mut findings = diagnosis
        .checks
        .into_iter()
        .flat_map(|check| check.findings);
    findings
        .find(|finding| finding.id == "route-overlap")?
        .severity
}

#[test]
#[ignore = "needs root"]
fn a_lack_of_addresses_is_named_with_its_cause_until_one_is_free() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b] = lab.hosts(["a", "b"]);
    let range = "--ipalloc-range=10.32.0.0/29";
    let halves = format!("--ipalloc-init=seed={},{}", a.peer_name(), b.peer_name());
    a.launch(&[range, &halves]);
    b.launch(&[range, &halves, &a.address(0)]);
    a.wait_established(1);
    let small = ["net:10.32.0.0/30"];
    let mut containers = Vec::from_iter(["c1", "c2"].map(|name| lab.attached(&a, name, &small)));
    assert_eq!(
        troubles(&a),
        [""; 0],
        "a small subnet may be full by design"
    );
    assert_ne!(lab.container(&a, "refused").weft("attach", &small).code, 0);
    wait_trouble(&a, "subnet-full");
    assert_evidence(&a, "subnet-full", "10.32.0.0/30");
    containers[0].detach(&small);
    wait_over(&a, "subnet-full");

    containers.extend(["c3", "c4"].map(|name| lab.attached(&a, name, &[])));
    b.weft(&["stop"]).ok();
    wait_trouble(&a, "free-addresses-unreachable");
    assert_evidence(&a, "free-addresses-unreachable", "(b) has up to 3");
    a.weft(&["rmpeer", "b"]).ok();
    wait_over(&a, "free-addresses-unreachable");

    containers.extend(["c5", "c6", "c7"].map(|name| lab.attached(&a, name, &[])));
    wait_trouble(&a, "range-full");
    assert_evidence(&a, "range-full", "10.32.0.0/29");
    containers[6].detach(&[]);
    wait_over(&a, "range-full");
}

#[test]
#[ignore = "needs root"]
fn faults_around_a_gateway_are_named_while_they_last() {
    let Some(lab) = Lab::plain() else { return };
    let [a, outside] = lab.hosts(["a", "outside"]);
    let (upstream, list) = (outside.address(0), a.path("resolv.conf"));
    write_list(&list, &[&upstream]);
    a.shell("echo 0 >/proc/sys/net/ipv4/ip_forward; ip link add vpn0 up type veth peer name vpn1; ip link set vpn1 up").ok();
    a.launch(&[&format!("--resolv-conf={}", list.display())]);
    a.weft(&["expose", "10.40.0.100/24"]).ok();
    let web = lab.attached(&a, "web", &["10.40.0.2/24"]);
    // Nobody has needed the resolver yet, and a route to the host itself needs no forwarding.
    web.namespace
        .ip(&["route", "add", &a.address(0), "via", "10.40.0.100"]);
    wait_until("the DNS server", || {
        dig(&web.namespace, "10.40.0.100", &["web"]).contains("NXDOMAIN")
    });
    assert_eq!(troubles(&a), [""; 0]);

    dig(&web.namespace, "10.40.0.100", &["www.example.test"]);
    web.namespace
        .ip(&["route", "add", "default", "via", "10.40.0.100"]);
    let _ = lab::traffic::try_ping(&web.namespace, &upstream);
    a.shell("ip route add default dev vpn0 table 52; ip rule add priority 5270 to 10.40.0.0/16 lookup 52").ok();
    wait_trouble(&a, "resolver-dead");
    wait_trouble(&a, "forwarding-off");
    wait_trouble(&a, "subnet-captured");
    assert_evidence(&a, "resolver-dead", &upstream);
    assert_evidence(
        &a,
        "forwarding-off",
        "net.ipv4.ip_forward is 0, but the container 10.40.0.2 routes 0.0.0.0/0",
    );
    assert_evidence(
        &a,
        "subnet-captured",
        "vpn0, on the route to 0.0.0.0/0 in table 52 (routing rule 5270)",
    );

    let _resolver = Resolver::start(&lab, &outside.namespace, &upstream, &[]);
    a.shell("echo 1 >/proc/sys/net/ipv4/ip_forward; ip rule add to 10.40.0.0/24 lookup main priority 100").ok();
    for id in ["resolver-dead", "forwarding-off", "subnet-captured"] {
        wait_over(&a, id);
    }
}

#[test]
#[ignore = "needs root"]
fn an_overlapping_route_breaks_a_host_only_if_it_stops_a_launch_or_traffic() {
    let Some(lab) = Lab::plain() else { return };
    let [a] = lab.hosts(["a"]);
    a.shell("ip route add 10.0.0.0/8 dev eth0").ok();
    assert_eq!(overlap_severity(&a).as_deref(), Some("critical"));
    let settings = a.path("weft.toml");
    std::fs::write(&settings, "ipalloc-range = \"10.32.0.0/12\"\n").expect("written");
    a.set_environment("WEFT_CONFIG", &settings.to_string_lossy());
    assert_eq!(overlap_severity(&a).as_deref(), Some("warning"));
    a.launch(&["--no-encryption"]);
    a.weft(&["expose"]).ok();
    assert_eq!(overlap_severity(&a).as_deref(), Some("warning"));
    a.shell("ip route replace 10.32.0.0/13 dev eth0; ip route del 10.0.0.0/8")
        .ok();
    wait_trouble(&a, "subnet-captured");
    assert_evidence(&a, "subnet-captured", "eth0, on the route to 10.32.0.0/13");
    assert_eq!(overlap_severity(&a).as_deref(), Some("critical"));
}

#[test]
#[ignore = "needs root"]
fn a_full_conntrack_table_is_named_until_its_limit_is_raised() {
    let Some(lab) = Lab::plain() else { return };
    let [a] = lab.hosts(["a"]);
    a.shell("nft 'table ip tracked { chain outward { type filter hook output priority 0; ct state new counter; }; }'").ok();
    // The real limit is that of the whole machine, so this daemon gets a file in its place.
    let limit = a.path("limit");
    std::fs::write(&limit, "50\n").expect("written");
    a.shell(&format!(
        "unshare -m sh -ec 'mount --bind {} /proc/sys/net/netfilter/nf_conntrack_max; weft launch --no-encryption'",
        limit.display()
    ))
    .ok();
    a.namespace.within(|| {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
        for port in 20_000..20_050 {
            socket.send_to(&[], ("127.0.0.1", port)).expect("sent");
        }
    });
    wait_trouble(&a, "conntrack-full");
    assert_evidence(&a, "conntrack-full", "of 50 entries");
    std::fs::write(&limit, "5000\n").expect("written");
    wait_over(&a, "conntrack-full");
}
