//! Random names and rules on three hosts: packets, `weft policy explain` and an independent reading of the rules must agree.

use std::collections::BTreeSet;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::time::Duration;

use lab::polling::wait_until;
use lab::seeded_random::Chance;
use rustix::net::{AddressFamily, SocketFlags, SocketType, connect, getpeername, socket_with};

use super::site::{Guest, Server, Site, is_allowed, sender_for, size};

const NAMES: [&str; 5] = ["web", "db", "a.shop", "b.shop", "c.eu.shop"];
const PORTS: [u16; 3] = [80, 81, 90];
const GUESTS: usize = 6;
const PROBES: usize = 10;

/// A rule: its text, the guests that its peer names by address, the names that it matches, and its protocol and ports.
struct Rule {
    text: String,
    guests: Vec<(usize, bool)>,
    names: Vec<&'static str>,
    ports: Option<(bool, u16, u16)>,
}

#[derive(Default)]
struct Model {
    names: BTreeSet<&'static str>,
    /// Egress and ingress.
    rules: [Option<Vec<Rule>>; 2],
}

#[derive(Debug, Clone, Copy)]
struct Probe {
    ends: [usize; 2],
    is_ipv6: bool,
    is_udp: bool,
    port: u16,
}

enum Sent {
    Tcp(OwnedFd),
    Udp(UdpSocket),
}

fn random_rule(chance: &mut Chance, guests: &[Guest]) -> Rule {
    let (guest, name) = (chance.index(GUESTS), NAMES[chance.index(NAMES.len())]);
    let all = |is_ipv6| (0..GUESTS).map(move |index| (index, is_ipv6));
    let (peer, guests, names) = match chance.below(10) {
        0 => (
            "any".to_owned(),
            all(false).chain(all(true)).collect(),
            vec![],
        ),
        1 => ("internet".to_owned(), vec![], vec![]),
        2 => ("10.32.0.0/12".to_owned(), all(false).collect(), vec![]),
        3 => (
            guests[guest].addresses[0].to_string(),
            vec![(guest, false)],
            vec![],
        ),
        4 => (
            format!("[{}]", guests[guest].addresses[1]),
            vec![(guest, true)],
            vec![],
        ),
        5 | 6 => ("*.shop.weave.local".to_owned(), vec![], NAMES[2..].to_vec()),
        _ if name.contains('.') => (format!("{name}.weave.local"), vec![], vec![name]),
        _ => (name.to_uppercase(), vec![], vec![name]),
    };
    let choices = [
        ("", None),
        ("", None),
        (":80", Some((false, 80, 80))),
        (":80-89", Some((false, 80, 89))),
        (":81-90/udp", Some((true, 81, 90))),
    ];
    let (suffix, ports) = choices[chance.index(choices.len())];
    Rule {
        text: peer + suffix,
        guests,
        names,
        ports,
    }
}

/// Gives a guest new rules in one direction, and adds or removes one of its names.
fn change(chance: &mut Chance, guests: &[Guest], models: &mut [Model]) {
    let (guest, direction) = (chance.index(GUESTS), chance.index(2));
    let rules = Vec::from_iter((0..chance.below(7)).map(|_| random_rule(chance, guests)));
    let text = Vec::from_iter(rules.iter().map(|rule| rule.text.as_str())).join(" ");
    let (container, model) = (&guests[guest].container, &mut models[guest]);
    container
        .weft(
            "attach",
            &[
                ["--egress", "--ingress"][direction],
                if text.is_empty() { "none" } else { &text },
            ],
        )
        .ok();
    model.rules[direction] = Some(rules);
    let name = NAMES[chance.index(NAMES.len())];
    let verb = if model.names.insert(name) || !model.names.remove(name) {
        "dns-add"
    } else {
        "dns-remove"
    };
    container
        .weft(verb, &["-h", &format!("{name}.weave.local")])
        .ok();
}

fn expected(probe: Probe, models: &[Model]) -> bool {
    (0..2).all(|end| {
        let other = probe.ends[1 - end];
        let allows = |rule: &Rule| {
            (rule.guests.contains(&(other, probe.is_ipv6))
                || rule
                    .names
                    .iter()
                    .any(|name| models[other].names.contains(name)))
                && rule.ports.is_none_or(|(is_udp, first, last)| {
                    is_udp == probe.is_udp && (first..=last).contains(&probe.port)
                })
        };
        models[probe.ends[end]].rules[end]
            .as_ref()
            .is_none_or(|rules| rules.iter().any(allows))
    })
}

fn send(probe: Probe, guests: &[Guest]) -> Sent {
    let to = SocketAddr::new(
        guests[probe.ends[1]].addresses[usize::from(probe.is_ipv6)],
        probe.port,
    );
    guests[probe.ends[0]].within(|| {
        if probe.is_udp {
            let socket = sender_for(to.ip());
            socket.send_to(b"probe", to).expect("it is sent");
            return Sent::Udp(socket);
        }
        let family = if probe.is_ipv6 {
            AddressFamily::INET6
        } else {
            AddressFamily::INET
        };
        let socket =
            socket_with(family, SocketType::STREAM, SocketFlags::NONBLOCK, None).expect("a socket");
        assert_eq!(connect(&socket, &to), Err(rustix::io::Errno::INPROGRESS));
        Sent::Tcp(socket)
    })
}

/// Sends all probes, waits for those that are `allowed`, and returns which have arrived a moment later.
fn arrivals(probes: &[Probe], allowed: &[bool], guests: &[Guest], servers: &[Server]) -> Vec<bool> {
    let sent = Vec::from_iter(probes.iter().map(|probe| send(*probe, guests)));
    let mut senders = BTreeSet::new();
    let mut look = || {
        for server in servers {
            senders.extend(server.senders());
            while server.tcp.accept().is_ok() {}
        }
        let has_arrived = |(probe, sent): (&Probe, &Sent)| match sent {
            Sent::Tcp(socket) => getpeername(socket).is_ok(),
            Sent::Udp(socket) => {
                let port = socket.local_addr().expect("it is bound").port();
                senders.contains(&SocketAddr::new(
                    guests[probe.ends[0]].addresses[usize::from(probe.is_ipv6)],
                    port,
                ))
            }
        };
        Vec::from_iter(probes.iter().zip(&sent).map(has_arrived))
    };
    wait_until(&format!("{allowed:?} of {probes:?}"), || {
        look().iter().zip(allowed).all(|(has, must)| has >= must)
    });
    std::thread::sleep(Duration::from_millis(30));
    look()
}

/// Waits until every host has the names of the model in its rules.
fn wait_for_names(site: &Site<3>, models: &[Model]) {
    let count = GUESTS + models.iter().map(|model| model.names.len()).sum::<usize>();
    wait_until("the names to arrive", || {
        let tables = site.hosts.each_ref().map(|host| host.status("dns"));
        tables.iter().all(|table| *table == tables[0]) && tables[0].matches(" 10.").count() == count
    });
    // The status is read after the rules are brought up to date.
    site.hosts
        .iter()
        .for_each(|host| drop(host.status("policy")));
}

#[test]
#[ignore = "needs root"]
fn packets_agree_with_explain() {
    let Some(site) = Site::new(["a", "b", "c"]) else {
        return;
    };
    let guests =
        Vec::from_iter((0..GUESTS).map(|index| site.guest(index % 3, &format!("g{index}"), &[])));
    let servers = Vec::from_iter(
        guests
            .iter()
            .flat_map(|guest| PORTS.map(|port| Server::new(guest, port))),
    );
    for (guest, other) in guests
        .iter()
        .flat_map(|guest| guests.iter().map(move |other| (guest, other)))
    {
        other
            .addresses
            .iter()
            .for_each(|address| lab::traffic::wait_ping(guest, &address.to_string()));
    }
    let mut models = Vec::from_iter((0..GUESTS).map(|_| Model::default()));
    let (mut chance, mut counts) = (Chance::new(92), [0; 2]);
    for round in 0..size("WEFT_POLICY_ROUNDS", 25) {
        (0..2).for_each(|_| change(&mut chance, &guests, &mut models));
        wait_for_names(&site, &models);
        let probes = Vec::from_iter((0..PROBES).map(|_| {
            let from = chance.index(GUESTS);
            let ends = [from, (from + 1 + chance.index(GUESTS - 1)) % GUESTS];
            Probe {
                ends,
                is_ipv6: chance.below(2) == 0,
                is_udp: chance.below(2) == 0,
                port: PORTS[chance.index(PORTS.len())],
            }
        }));
        let explained = Vec::from_iter(probes.iter().map(|probe| {
            let [from, to] = probe
                .ends
                .map(|index| guests[index].addresses[usize::from(probe.is_ipv6)].to_string());
            let port = format!(
                "{}/{}",
                probe.port,
                if probe.is_udp { "udp" } else { "tcp" }
            );
            is_allowed(&site.hosts[chance.index(3)], &[&from, &to, &port])
        }));
        assert_eq!(
            explained,
            Vec::from_iter(probes.iter().map(|probe| expected(*probe, &models))),
            "round {round}: {probes:?}"
        );
        assert_eq!(
            arrivals(&probes, &explained, &guests, &servers),
            explained,
            "round {round}: {probes:?}"
        );
        explained
            .iter()
            .for_each(|outcome| counts[usize::from(*outcome)] += 1);
    }
    eprintln!(
        "{} probes were blocked, and {} passed",
        counts[0], counts[1]
    );
    assert!(
        counts
            .iter()
            .all(|count| *count * 10 > counts[0] + counts[1]),
        "{counts:?}"
    );
}
