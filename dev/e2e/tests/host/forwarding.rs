//! What a host routes for its neighbours: nothing between its networks, and to containers only for the sources that it names.

use lab::Lab;
use lab::host::Host;
use lab::namespace::Namespace;
use lab::polling::{wait_for, wait_until};
use lab::traffic::{try_ping, wait_ping};

use crate::addresses::ipv6::{PREFIX, add_by_cni};

const SYSCTLS: &str = "sysctl -n net.ipv4.ip_forward net.ipv6.conf.all.forwarding";
/// The addresses of the machine on the host's private network.
const PRIVATE: [&str; 2] = ["192.168.2.2", "fd02::2"];

/// Connects a neighbour to the host by both families, with the host as its gateway.
fn connect(lab: &Lab, host: &Host, neighbour: &Host, number: u8) {
    lab.network(&format!("192.168.{number}"), &[host, neighbour]);
    lab.network(&format!("fd0{number}::"), &[host, neighbour]);
    let routes = format!(
        "ip route add default via 192.168.{number}.1; ip route add default via fd0{number}::1"
    );
    neighbour.shell(&routes).ok();
}

#[test]
#[ignore = "needs root"]
fn neighbours_are_routed_only_after_the_operator_has_turned_forwarding_on() {
    let Some(lab) = Lab::plain() else { return };
    let [host, public, private] = ["host", "public", "private"].map(|name| lab.host(name));
    connect(&lab, &host, &public, 1);
    connect(&lab, &host, &private, 2);
    // A new namespace has this machine's value.
    host.shell("sysctl net.ipv4.ip_forward=0").ok();
    let is_routed = || PRIVATE.map(|address| try_ping(&public.namespace, address).is_ok());
    let start_container = |name| {
        let container = lab.container(&host, name);
        add_by_cni(&container);
        for address in PRIVATE {
            wait_ping(&container.namespace, address);
        }
        container
    };

    host.launch(&[PREFIX]);
    let _first = start_container("first");
    assert_eq!(is_routed(), [false, false]);
    host.weft(&["reload"]).ok();
    assert_eq!(is_routed(), [false, false]);
    host.weft(&["stop"]).ok();
    assert_eq!(is_routed(), [false, false]);
    host.weft(&["reset", "--force"]).ok();
    assert_eq!(host.shell(SYSCTLS).ok(), "0\n0\n");

    std::fs::remove_dir_all(host.path("cni")).expect("the plugins were linked there");
    host.launch(&[PREFIX]);
    let _second = start_container("second");
    host.shell("sysctl net.ipv6.conf.all.forwarding=1").ok();
    wait_until("IPv6 to be routed", || is_routed() == [false, true]);
    host.weft(&["reset", "--force"]).ok();
    assert_eq!(host.shell(SYSCTLS).ok(), "0\n1\n");
}

/// Returns whether a machine reaches the container 10.32.0.1, and whether the DNS server at 10.32.0.2 answers it over UDP and
/// TCP. Each of those is tried by IPv4 and by IPv6.
fn access_of(machine: &Namespace) -> [bool; 6] {
    let script = r#"
        dig="dig +time=1 +tries=1 weave.local"
        number=0
        for check in 'ping -c 1 -W 1 10.32.0.1' 'ping -c 1 -W 1 fd32::a20:1' \
            "$dig @10.32.0.2" "$dig @fd32::a20:2" "$dig +tcp @10.32.0.2" "$dig +tcp @fd32::a20:2"; do
            $check >/dev/null && echo $number &
            number=$((number + 1))
        done
        wait"#;
    let passed = machine.run("sh", &["-c", script]);
    std::array::from_fn(|number| passed.contains(&number.to_string()))
}

#[test]
#[ignore = "needs root"]
fn only_named_sources_reach_containers_and_the_dns_server_except_after_weave_expose() {
    const NONE: [bool; 6] = [false; 6];
    const DNS: [bool; 6] = [false, false, true, true, true, true];
    const ALL: [bool; 6] = [true; 6];

    let Some(lab) = Lab::plain() else { return };
    let [host, named, stranger] = ["host", "named", "stranger"].map(|name| lab.host(name));
    connect(&lab, &host, &named, 1);
    connect(&lab, &host, &stranger, 2);
    host.launch(&[PREFIX]);
    let container = lab.container(&host, "web");
    add_by_cni(&container);
    for address in PRIVATE {
        wait_ping(&container.namespace, address);
    }

    let expect = |of_named: [bool; 6], of_stranger: [bool; 6]| {
        wait_for(&format!("{of_named:?} and {of_stranger:?}"), || {
            let found = [&named, &stranger].map(|machine| access_of(&machine.namespace));
            (found == [of_named, of_stranger]).ok_or_else(|| format!("{found:?}"))
        });
    };

    // A gateway admits nobody, and neither does `weft expose` by itself.
    assert_eq!(access_of(&stranger.namespace), NONE);
    host.weft(&["expose"]).ok();
    assert_eq!(access_of(&stranger.namespace), NONE);
    assert_eq!(access_of(&host.namespace), ALL);
    assert_eq!(access_of(&container.namespace), ALL);

    let sources = "192.168.1.0/24,192.168.1.2/32,fd01::/64";
    host.weft(&["config", "set", "expose-to", sources]).ok();
    expect(ALL, NONE);
    host.weft(&["stop"]).ok();
    assert_eq!(access_of(&stranger.namespace), NONE);
    host.launch(&[PREFIX]);
    host.weft(&["hide"]).ok();
    expect(DNS, NONE);

    // `weave expose` admits everybody, unless sources are named.
    std::os::unix::fs::symlink(host.program(), host.path("weave")).expect("a link");
    host.shell(&format!("{} expose", host.path("weave").display()))
        .ok();
    expect(ALL, NONE);
    host.weft(&["config", "unset", "expose-to"]).ok();
    expect(ALL, ALL);
    host.weft(&["expose"]).ok();
    assert_eq!(access_of(&stranger.namespace), NONE);
}
