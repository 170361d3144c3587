//! Which client address a container sees when a host forwards a connection to it by DNAT, as kube-proxy does.

use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use lab::Lab;
use lab::polling::wait_until;

#[test]
#[ignore = "needs root"]
fn a_client_keeps_its_address_for_a_local_container_and_also_reaches_one_elsewhere() {
    let Some(lab) = Lab::plain() else { return };
    let [a, b, outside] = lab.hosts(["a", "b", "outside"]);
    a.launch(&["--no-masq-local"]);
    b.join(&[&a]);
    let gateway = a.weft(&["expose"]).ok();
    a.shell("echo 1 >/proc/sys/net/ipv4/ip_forward").ok();
    a.shell("nft 'table ip proxy { chain services { type nat hook prerouting priority -100; }; }'")
        .ok();
    for (host, port, client) in [(&a, 81, &*outside.address(0)), (&b, 82, gateway.trim())] {
        let container = lab.container(host, &format!("web{port}")).namespace;
        let address = host.weft(&["attach", "--netns", container.name()]).ok();
        if port == 81 {
            container.ip(&["route", "replace", "default", "via", gateway.trim()]);
        }
        let listener = container.within(|| TcpListener::bind("0.0.0.0:80"));
        let listener = listener.expect("the port is free");
        let rule = format!("tcp dport {port} dnat to {}:80", address.trim());
        a.shell(&format!("nft add rule ip proxy services {rule}"))
            .ok();
        let service = format!("{}:{port}", a.address(0));
        let service = service.parse().expect("an address");
        let connect = || TcpStream::connect_timeout(&service, Duration::from_secs(1));
        wait_until(&format!("{rule} to come from {client}"), || {
            outside.namespace.within(connect).is_ok()
                && listener.accept().expect("it came").1.ip().to_string() == client
        });
    }
}
