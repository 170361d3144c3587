//! Kernel tests of how operators name peers: by names that resolvers know, or cannot tell, and by addresses that need an
//! interface.

use std::net::UdpSocket;
use std::time::Duration;

use lab::Lab;
use lab::host::{Answer, Host};
use lab::names::{Resolver, resolving};
use lab::namespace::{Namespace, run};
use lab::polling::wait_for;
use lab::service::Service;
use lab::traffic::assert_pings;

/// The only resolver, which may be none.
const LIST: &str = "nameserver 127.0.0.1\noptions timeout:1 attempts:1\n";
/// How often a resolver looks whether it is to end.
const LOOK: Duration = Duration::from_millis(100);

/// What comes of every question.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reply {
    /// The port is closed.
    Closed,
    /// Nothing.
    Silence,
    /// This code (RFC 1035 4.1.1) and no answer.
    Code(u8),
}

const SERVER_FAILURE: Reply = Reply::Code(2);
const NO_SUCH_NAME: Reply = Reply::Code(3);
const REFUSED: Reply = Reply::Code(5);
/// The name is there, for other things than addresses.
const NO_ADDRESS: Reply = Reply::Code(0);

/// A resolver that has one reply for everybody; `None` if that is to be none.
fn resolver(at: &Namespace, reply: Reply) -> Option<Service> {
    if reply == Reply::Closed {
        return None;
    }
    let bind = || UdpSocket::bind("127.0.0.1:53").expect("the port is free");
    let socket = at.within(bind);
    socket.set_read_timeout(Some(LOOK)).expect("a valid time");
    let mut message = [0; 512];
    Some(Service::start(move || {
        if let Ok((length, from)) = socket.recv_from(&mut message)
            && let Reply::Code(code) = reply
        {
            // The question, called an answer.
            message[2] |= 0x80;
            message[3] = 0x80 | code;
            // Whoever asked may have given up.
            let _ = socket.send_to(&message[..length], from);
        }
    }))
}

/// Only a resolver that knows better refuses a launch, and only one that would be alone.
#[test]
#[ignore = "needs root"]
fn launch_is_refused_only_if_its_single_peer_name_does_not_exist_in_dns() {
    std::thread::scope(|scope| {
        let replies = [Reply::Closed, Reply::Silence, SERVER_FAILURE, REFUSED];
        for reply in replies.into_iter().chain([NO_SUCH_NAME, NO_ADDRESS]) {
            scope.spawn(move || {
                for peers in [
                    &["one.example"][..],
                    &["one.example", "two.example"],
                    &["one.example", "192.168.77.99"],
                ] {
                    launch_with(reply, peers);
                }
            });
        }
    });
}

fn launch_with(reply: Reply, peers: &[&str]) {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let _resolver = resolver(&host.namespace, reply);
    let answer = launch_resolving(&lab, &host, LIST, peers);
    let is_refused = [NO_SUCH_NAME, NO_ADDRESS].contains(&reply) && peers.len() == 1;
    assert_eq!(
        answer.code != 0,
        is_refused,
        "{reply:?} {peers:?}: {answer:?}"
    );
    if is_refused {
        let said = format!("{}{}", answer.err, answer.out);
        assert!(said.contains("lookup one.example: no such host"), "{said}");
    } else {
        let targets = host.status("targets");
        let mut targets: Vec<&str> = targets.lines().collect();
        targets.sort_unstable_by_key(|target| peers.iter().position(|peer| peer == target));
        assert_eq!(targets, peers, "{reply:?}");
    }
}

/// Hosts of one Ethernet need no other address.
#[test]
#[ignore = "needs root"]
fn hosts_connect_by_ipv6_link_local_address() {
    let Some(lab) = Lab::encrypted() else { return };
    let hosts = ["a", "b"].map(|name| lab.host(name));
    lab.network("fd77::", &[&hosts[0], &hosts[1]]);
    let own = wait_for("an address of the link itself", || {
        let said = hosts[0]
            .namespace
            .ip(&["-6", "-o", "address", "show", "dev", "eth0"]);
        let is_ready = |line: &&str| line.contains(" fe80:") && !line.contains("tentative");
        let line = said.lines().find(is_ready);
        let address = line.and_then(|line| line.split_whitespace().nth(3)?.split('/').next());
        address.map(str::to_owned).ok_or_else(|| said.clone())
    });
    hosts[0].launch(&[]);
    let target = format!("{own}%eth0");
    hosts[1].launch(&[&target]);
    hosts.iter().for_each(|host| host.wait_established(1));
    assert_eq!(hosts[1].status("targets").trim(), target);
    let one = lab.attached(&hosts[0], "c", &["10.32.0.1/24"]);
    let _two = lab.attached(&hosts[1], "c", &["10.32.0.2/24"]);
    assert_pings(&one.namespace, "10.32.0.2");
}

/// `weft launch` that asks the resolvers of this list.
fn launch_resolving(lab: &Lab, host: &Host, list: &str, arguments: &[&str]) -> Answer {
    let like = host.launcher();
    let mut command = resolving(lab, &host.namespace, list, &lab::host::built_weft_path());
    let environment = like.get_envs();
    command.envs(environment.filter_map(|(name, value)| Some((name, value?))));
    command.arg("launch").args(host.encryption_flag(arguments));
    Answer::new(&run(command.args(arguments)))
}

#[test]
#[ignore = "needs root"]
fn unresolvable_peer_names_are_remembered() {
    let Some(lab) = Lab::plain() else { return };
    let host = lab.host("a");
    let launch = |arguments: &[&str]| launch_resolving(&lab, &host, LIST, arguments);
    let names = ["one.example", "two.example"];
    launch(&names).ok();
    let targets = || host.weft(&["status", "targets"]).out;
    assert_eq!(targets(), "one.example\ntwo.example\n");
    host.weft(&["stop"]).ok();
    launch(&["--resume"]).ok();
    assert_eq!(targets(), "one.example\ntwo.example\n", "after a restart");
}

#[test]
#[ignore = "needs root"]
fn a_peer_whose_name_gets_other_addresses_is_found_again() {
    let Some(lab) = Lab::plain() else { return };
    let hosts = lab.hosts(["a", "b"]);
    let ipv6 = ["address", "add", "fd77::2/64", "dev", "eth0", "nodad"];
    hosts[1].namespace.ip(&ipv6);
    let names = |addresses: &[&str]| {
        let answers = addresses
            .iter()
            .map(|ip| format!("--address=/hub.example/{ip}"));
        let answers: Vec<String> = answers.collect();
        let answers: Vec<&str> = answers.iter().map(String::as_str).collect();
        Resolver::start(&lab, &hosts[1].namespace, "127.0.0.9", &answers)
    };
    hosts[0].launch(&[]);
    // There is no resolver yet.
    let list = LIST.replace("127.0.0.1", "127.0.0.9");
    launch_resolving(&lab, &hosts[1], &list, &["hub.example"]).ok();
    let first = names(&["192.168.77.1"]);
    hosts[1].wait_established(1);
    drop(first);
    // One of several that nobody has; then one of the other family.
    for (own, known) in [
        ("192.168.77.51/24", &["192.168.77.50", "192.168.77.51"][..]),
        ("fd77::51/64", &["fd77::51"]),
    ] {
        hosts[0].weft(&["stop"]).ok();
        hosts[0].namespace.ip(&["address", "flush", "dev", "eth0"]);
        let add = ["address", "add", own, "dev", "eth0"];
        let nodad = if own.contains(':') {
            &["nodad"][..]
        } else {
            &[]
        };
        hosts[0].namespace.ip(&[&add, nodad].concat());
        let _names = names(known);
        hosts[0].launch(&[]);
        hosts[1].wait_established(1);
    }
}
