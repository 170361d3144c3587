//! A host that turns IP forwarding on for its containers does not become a router for its neighbours.

use lab::Lab;
use lab::host::Host;
use lab::polling::wait_until;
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
