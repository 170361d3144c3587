//! Kernel tests of `weft explain` with gateways and names. It runs on b, and the source is on a.
//!
//! ```text
//!   web ─ a ── b ─ db        b is exposed as 10.32.0.100; lan is a machine without Weft
//!         └─ lan ─┘
//! ```

use std::process::Child;

use api::v1::explain::Verdict::{Passed, Stopped, Unknown};
use api::v1::explain::{Explanation, Verdict};
use lab::Lab;
use lab::host::{Container, Host};
use lab::names::{Resolver, resolving, write_list};
use lab::polling::wait_for;
use lab::traffic::wait_ping;

const WEB: &str = "10.32.0.1";
const LAN: &str = "192.168.77.3";

/// Waits until the explanation has this result, and a step of this kind with that result and these words.
fn expect(
    host: &Host,
    ends: [&str; 2],
    result: Verdict,
    (kind, verdict, words): (&str, Verdict, &str),
) -> Explanation {
    wait_for(&format!("{kind}: {words}"), || {
        let answer = host.weft(&["explain", "--json", ends[0], ends[1]]);
        let said: Explanation =
            serde_json::from_str(&answer.out).map_err(|_| format!("{answer:?}"))?;
        let text = report::explain::text(&said);
        assert_eq!(answer.code, i32::from(said.result != Passed));
        assert!(!text.contains("container has stopped"), "{text}");
        let mut steps = said.steps.iter();
        let has_step = steps
            .any(|step| step.kind == kind && step.result == verdict && step.detail.contains(words));
        (has_step && said.result == result)
            .then_some(said)
            .ok_or(text)
    })
}

/// A process in a container that has its own `resolv.conf`.
struct Resident(Child);

impl Resident {
    fn start(lab: &Lab, container: &Container, resolv_conf: &str) -> Self {
        let mut command = resolving(lab, &container.namespace, resolv_conf, "sleep");
        Self(command.arg("600").spawn().expect("it starts"))
    }
}

impl Drop for Resident {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn gateways(a: &Host, b: &Host, web: &Container) {
    let route = |via| {
        web.namespace
            .ip(&["route", "replace", "default", "via", via])
    };
    expect(b, [WEB, LAN], Stopped, ("subnet", Stopped, "no route to"));
    expect(b, [LAN, WEB], Unknown, ("subnet", Unknown, "no route to"));
    expect(
        b,
        [LAN, "192.168.77.9"],
        Unknown,
        ("interface", Unknown, "not a container"),
    );
    route("10.32.0.99");
    expect(
        b,
        [WEB, LAN],
        Stopped,
        ("gateway", Stopped, "no connected host has this gateway"),
    );
    route("10.32.0.100");
    b.shell("echo 0 >/proc/sys/net/ipv4/ip_forward").ok();
    expect(
        a,
        [WEB, LAN],
        Stopped,
        ("gateway", Stopped, "on b does not forward"),
    );
    expect(
        a,
        [WEB, &b.address(0)],
        Unknown,
        ("gateway", Passed, "own addresses"),
    );
    b.shell("echo 1 >/proc/sys/net/ipv4/ip_forward").ok();
    expect(
        a,
        [WEB, "192.0.2.7"],
        Stopped,
        ("gateway", Stopped, "has no route"),
    );
    // A gateway need not answer echoes.
    b.shell("nft 'table ip quiet { chain inward { type filter hook input priority 0; icmp type echo-request drop; }; }'").ok();
    wait_ping(&web.namespace, LAN);
    let said = expect(
        a,
        [WEB, LAN],
        Unknown,
        ("gateway", Passed, "directly through eth0"),
    );
    assert!(
        said.steps
            .iter()
            .any(|step| step.kind == "tunnel" && step.result == Passed),
        "{said:#?}"
    );
    expect(a, [LAN, WEB], Unknown, ("gateway", Passed, "on b"));
}

/// The default route leaves by a second interface, as in a Docker container.
fn gateway_behind_another_interface(a: &Host, b: &Host, web: &Container) {
    let route = |via| {
        web.namespace
            .ip(&["route", "replace", "default", "via", via])
    };
    let name = web.namespace.name();
    a.shell(&format!(
        "ip link add side0 up type veth peer name eth0 netns {name}; ip address add 172.30.0.1/24 dev side0
        ip -n {name} address add 172.30.0.2/24 dev eth0; ip -n {name} link set eth0 up; echo 1 >/proc/sys/net/ipv4/ip_forward"
    ))
    .ok();
    route("172.30.0.1");
    expect(
        b,
        [WEB, LAN],
        Unknown,
        ("subnet", Passed, "through eth0 to the gateway 172.30.0.1"),
    );
    expect(
        b,
        [WEB, LAN],
        Unknown,
        ("gateway", Passed, "on a, which forwards"),
    );
    route("172.30.0.9");
    expect(
        b,
        [WEB, LAN],
        Unknown,
        ("gateway", Unknown, "cannot examine"),
    );
    route("10.32.0.100");
}

fn names(lab: &Lab, [a, b, lan]: [&Host; 3], web: &Container) {
    let external = [WEB, "www.example.test"];
    expect(
        b,
        [WEB, "db"],
        Passed,
        ("dns", Unknown, "resolver is not known"),
    );
    expect(
        b,
        external,
        Unknown,
        ("dns", Unknown, "resolver is not known"),
    );
    a.weft(&["expose", "10.32.0.101/24"]).ok();
    expect(
        b,
        [WEB, "db"],
        Passed,
        ("dns", Passed, "Weft's DNS server 10.32.0.101 (the"),
    );
    let said = expect(b, [WEB, "10.32.0.2"], Passed, ("mtu", Passed, ""));
    assert!(said.steps.iter().all(|step| step.kind != "dns"));

    let records = [
        "--address=/example.test/192.168.77.3",
        "--address=/db.other.test/192.0.2.9",
        "--local=/local/",
    ];
    let resolver = Resolver::start(lab, &lan.namespace, LAN, &records);
    let resident = Resident::start(lab, web, &format!("nameserver {LAN}\nsearch other.test\n"));
    let said = expect(
        b,
        [WEB, "db.weave.local."],
        Stopped,
        ("dns", Stopped, "its resolver 192.168.77.3 has no"),
    );
    assert!(
        said.summary.contains("packets pass, but the name"),
        "{said:#?}"
    );
    expect(
        b,
        [WEB, "db"],
        Stopped,
        (
            "dns",
            Stopped,
            "gives 192.0.2.9 for db, but Weft has 10.32.0.2",
        ),
    );
    drop(resident);

    let _resident = Resident::start(lab, web, "nameserver 127.0.0.1\nnameserver 10.32.0.101\n");
    expect(
        b,
        [WEB, "db"],
        Passed,
        ("dns", Passed, "10.32.0.101 gives 10.32.0.2"),
    );
    let said = expect(b, external, Unknown, ("gateway", Passed, "on b"));
    assert_eq!((&*said.to, said.steps[0].result), (LAN, Passed));
    drop(resolver);
    expect(
        b,
        external,
        Stopped,
        ("dns", Stopped, "its upstream resolver 192.168.77.3"),
    );
}

#[test]
#[ignore = "needs root"]
fn gateways_are_followed_and_names_are_looked_up_from_the_source() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b, lan] = lab.hosts(["a", "b", "lan"]);
    let list = a.path("resolv.conf");
    write_list(&list, &[LAN]);
    let flag = format!("--resolv-conf={}", list.display());
    a.launch(&[&flag]);
    b.launch(&[&flag, &a.address(0)]);
    b.weft(&["expose", "10.32.0.100/24"]).ok();
    let (web, db) = (
        lab.attached(&a, "web", &["10.32.0.1/24"]),
        lab.attached(&b, "db", &["10.32.0.2/24"]),
    );
    lab::names::name(&db, "db.weave.local");
    wait_ping(&web.namespace, "10.32.0.2");
    gateways(&a, &b, &web);
    gateway_behind_another_interface(&a, &b, &web);
    names(&lab, [&a, &b, &lan], &web);
}
