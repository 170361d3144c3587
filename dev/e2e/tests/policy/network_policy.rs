//! The compiled rules of network policy in a real kernel, without a daemon. `kubernetes/cluster/policy.rs` tests the daemon.

pub(crate) mod frames;
mod newer_nft;
pub(crate) mod tables;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use lab::Lab;
use lab::namespace::{Namespace, next_id};
use lab::polling::{during, wait_until};
use linux::diagnostics::capture::FrameSender;
use linux::netfilter::policy_tables::PolicyTables;
use policy::object::{PodObject, PolicyObject};
use policy::{Compiler, Interface, Labels, Ruleset, Settings};
use rustix::net::{AddressFamily, RecvFlags, SocketType, eth, recv, socket, sockopt};
use serde::Deserialize;
use serde_json::{Value, json};
use wire::ethernet::MacAddr;
use wire::{IpFamilies, Ipv6Prefix};

use frames::{IPV4, IPV6, frame, ipv6_packet, packet};

/// The number of ports, which is that of the pods in the largest state of the truth tables.
const PORTS: usize = 12;

/// A bridge whose ports all lead to one namespace, which sends and receives raw frames.
struct Switch {
    host: Namespace,
    _pods: Namespace,
    senders: Vec<FrameSender>,
    receiver: OwnedFd,
    tables: PolicyTables,
    /// With this, the packets carry the derived IPv6 addresses.
    prefix: Option<Ipv6Prefix>,
}

const fn mac(port: usize) -> MacAddr {
    MacAddr([2, 0, 0, 0, 1, port as u8])
}

impl Switch {
    fn new() -> Self {
        Self::with_prefix(None)
    }

    fn with_prefix(prefix: Option<Ipv6Prefix>) -> Self {
        let [host, pods] = [(); 2].map(|()| Namespace::new(&next_id()));
        host.ip(&[
            "link",
            "add",
            "weave",
            "up",
            "type",
            "bridge",
            "nf_call_iptables",
            "1",
            "nf_call_ip6tables",
            "1",
        ]);
        for port in 0..PORTS {
            let (name, mac) = (format!("port{port}"), mac(port));
            let add = format!(
                "ip link add {name} up master weave type veth peer {name} netns {}; bridge fdb add {mac} dev {name} master static",
                pods.name()
            );
            host.run("sh", &["-ec", &add]);
            pods.ip(&["link", "set", &name, "up"]);
        }
        wait_until("the ports to forward", || {
            host.run("bridge", &["link"])
                .matches("state forwarding")
                .count()
                == PORTS
        });
        let indexes = Vec::from_iter((0..PORTS).map(|port| pods.index(&format!("port{port}"))));
        let (senders, receiver) = pods.within(|| {
            let senders = indexes
                .iter()
                .map(|index| FrameSender::open(*index, IPV4).expect("a socket"));
            let receiver = socket(
                AddressFamily::PACKET,
                SocketType::DGRAM,
                Some(prefix.map_or(eth::IP, |_| eth::IPV6)),
            )
            .expect("a socket");
            sockopt::set_socket_recv_buffer_size_force(&receiver, 16 << 20).expect("a buffer");
            (senders.collect(), receiver)
        });
        let tables = host.within(PolicyTables::open).expect("a subscription");
        Self {
            host,
            _pods: pods,
            senders,
            receiver,
            tables,
            prefix,
        }
    }

    fn load(&mut self, ruleset: &Ruleset) {
        let tables = &mut self.tables;
        self.host
            .within(|| tables.load(ruleset))
            .expect("the kernel takes the rules");
    }

    fn send(&self, ports: [usize; 2], protocol: &str, from: SocketAddrV4, to: SocketAddrV4) {
        let ipv4 = packet(protocol, from, to);
        let ipv6 = self.prefix.map(|prefix| {
            let addresses = [from, to].map(|end| prefix.address(*end.ip()));
            (IPV6, ipv6_packet(addresses, &[], ipv4[9], &ipv4[20..]))
        });
        let (ethertype, packet) = ipv6.unwrap_or((IPV4, ipv4));
        let frame = frame(mac(ports[0]), mac(ports[1]), ethertype, &packet);
        self.senders[ports[0]].send(&frame).expect("it is sent");
    }

    /// Returns the source ports of the packets that have arrived.
    fn arrived(&self) -> BTreeSet<u16> {
        let mut packet = [0; 64];
        let next = || {
            recv(&self.receiver, &mut packet[..], RecvFlags::DONTWAIT).ok()?;
            let (protocol, port) = self.prefix.map_or((9, 20), |_| (6, 40));
            Some((
                packet[protocol],
                u16::from_be_bytes([packet[port], packet[port + 1]]),
            ))
        };
        // The bridge sends IGMP, and every interface ICMPv6, by itself.
        std::iter::from_fn(next)
            .filter(|seen| [6, 17, 132].contains(&seen.0))
            .map(|seen| seen.1)
            .collect()
    }
}

/// A node that has all pods of a cluster.
struct Node {
    compiler: Compiler,
    keys: Vec<String>,
    prefix: Option<Ipv6Prefix>,
}

impl Node {
    fn new() -> Self {
        Self::with_prefix(None)
    }

    fn with_prefix(prefix: Option<Ipv6Prefix>) -> Self {
        let settings = Settings {
            counts_flows: true,
            node: "own".to_owned(),
            bridge: "weave".to_owned(),
            range: "192.168.0.0/16".parse().expect("a range"),
            families: prefix.map_or(IpFamilies::Ipv4, IpFamilies::DualStack),
            allows_multicast: true,
            exemptions: Vec::new(),
        };
        Self {
            compiler: Compiler::new(settings),
            keys: Vec::new(),
            prefix,
        }
    }

    fn compile(&mut self, state: &tables::State) -> Ruleset {
        for key in self.keys.drain(..) {
            self.compiler.set_pod(&key, None);
            self.compiler.set_policy(&key, None);
        }
        for (name, labels) in &state.namespaces {
            self.compiler.set_namespace(name, Some(labels.clone()));
        }
        let mut interfaces = BTreeMap::new();
        for (port, pod) in state.pods.iter().enumerate() {
            let metadata = json!({"namespace": pod.namespace, "name": pod.name, "uid": pod.key(), "labels": pod.labels});
            let spec =
                json!({"nodeName": "own", "containers": [{"ports": tables::container_ports()}]});
            let derived = self
                .prefix
                .map(|prefix| json!({"ip": prefix.address(pod.ip)}));
            let ips = Vec::from_iter([json!({"ip": pod.ip})].into_iter().chain(derived));
            let object = PodObject::deserialize(
                json!({"metadata": metadata, "spec": spec, "status": {"podIP": pod.ip, "podIPs": ips}}),
            );
            self.compiler
                .set_pod(&pod.key(), object.expect("a pod").pod().map(Arc::new));
            self.keys.push(pod.key());
            let addresses = vec![format!("{}/16", pod.ip).parse().expect("an address")];
            interfaces.insert(
                pod.key(),
                Interface {
                    pod: None,
                    port: format!("port{port}"),
                    mac: Some(mac(port)),
                    addresses,
                },
            );
        }
        for policy in state.policies.iter().flatten() {
            let mut policy = policy.clone();
            self.prefix
                .inspect(|prefix| translate_blocks(&mut policy, *prefix));
            let object = PolicyObject::deserialize(policy).expect("a policy");
            let key = format!("{}/{}", object.metadata.namespace, object.metadata.name);
            self.compiler
                .set_policy(&key, Some(Arc::new(object.policy())));
            self.keys.push(key);
        }
        let compiled = self.compiler.compile(&interfaces, true);
        assert_eq!(compiled.problems, BTreeMap::new());
        compiled.ruleset
    }
}

/// Replaces every IPv4 range by the derived IPv6 range.
fn translate_blocks(value: &mut Value, prefix: Ipv6Prefix) {
    match value {
        Value::String(text) if text.contains('/') => {
            *text = text
                .parse()
                .map_or_else(|_| text.clone(), |cidr| prefix.cidr(cidr).to_string());
        }
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| translate_blocks(item, prefix)),
        Value::Object(fields) => fields
            .values_mut()
            .for_each(|field| translate_blocks(field, prefix)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Returns a cluster of two pods in which the second has one policy.
fn pair(spec: &Value) -> tables::State {
    let pod = |name: &str, host| tables::Pod {
        namespace: "x".to_owned(),
        name: name.to_owned(),
        labels: Labels::from([("pod".to_owned(), name.to_owned())]),
        ip: Ipv4Addr::new(192, 168, 1, host),
    };
    let mut policy = json!({"metadata": {"namespace": "x", "name": "p"}, "spec": spec});
    policy["spec"]["podSelector"] = json!({"matchLabels": {"pod": "b"}});
    tables::State {
        namespaces: [("x".to_owned(), Labels::new())].into(),
        pods: vec![pod("a", 1), pod("b", 2)],
        policies: Some(vec![policy]),
        ..tables::State::default()
    }
}

fn at(host: u8, port: u16) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::new(192, 168, 1, host), port)
}

#[test]
#[ignore = "needs root and the policy tables"]
fn the_kernel_gives_every_verdict_of_the_truth_tables() {
    check_truth_tables(None);
}

#[test]
#[ignore = "needs root and the policy tables"]
fn the_kernel_gives_every_verdict_of_the_truth_tables_over_ipv6() {
    check_truth_tables("fd32::/96".parse().ok());
}

fn check_truth_tables(prefix: Option<Ipv6Prefix>) {
    let Some((_lab, states)) = Lab::plain().zip(tables::read()) else {
        return;
    };
    let (mut switch, mut node, mut source, mut count) = (
        Switch::with_prefix(prefix),
        Node::with_prefix(prefix),
        0_u16,
        0,
    );
    for state in &states {
        switch.load(&node.compile(state));
        let (mut expected, mut seen) = (BTreeSet::new(), BTreeSet::new());
        for probe in state.probes() {
            // No packet is a reply to another, because no source port is a destination port.
            source = source.checked_add(1).unwrap_or(0).max(1024);
            let [from, to] = probe.ends.map(|end| state.pods[end].ip);
            switch.send(
                probe.ends,
                probe.protocol,
                SocketAddrV4::new(from, source),
                SocketAddrV4::new(to, probe.port),
            );
            expected.extend(probe.passes.then_some(source));
            count += 1;
        }
        wait_until(&state.description, || {
            seen.append(&mut switch.arrived());
            seen.is_superset(&expected)
        });
        assert_eq!(seen, expected, "{}", state.description);
    }
    lab::say(&format!("{count} verdicts in {} states", states.len()));
}

#[test]
#[ignore = "needs root"]
fn port_ranges_and_excepted_blocks_end_where_they_say() {
    let Some(_lab) = Lab::plain() else { return };
    let (mut switch, mut node) = (Switch::new(), Node::new());
    let ports = json!([{"port": 100, "endPort": 102, "protocol": "SCTP"}, {"port": "serve-80-udp", "protocol": "UDP"}]);
    let block = json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": ["192.168.1.8/30"]}});
    switch.load(&node.compile(&pair(
        &json!({"ingress": [{"from": [block], "ports": ports}]}),
    )));
    for (protocol, port) in
        (99..104)
            .map(|port| ("SCTP", port))
            .chain([("TCP", 100), ("UDP", 80), ("UDP", 81)])
    {
        switch.send(
            [0, 1],
            protocol,
            at(1, 2000 + port + u16::from(protocol == "TCP") * 50),
            at(2, port),
        );
    }
    // Port 5 has no pod, like the one that leads to other nodes.
    (7..13)
        .for_each(|host| switch.send([5, 1], "UDP", at(host, 3000 + u16::from(host)), at(2, 80)));
    let mut seen = BTreeSet::new();
    wait_until("the last packet", || {
        seen.append(&mut switch.arrived());
        seen.contains(&3012)
    });
    assert_eq!(seen, [2080, 2100, 2101, 2102, 3007, 3012].into());
}

#[test]
#[ignore = "needs root"]
fn no_packet_passes_while_the_tables_are_replaced() {
    let Some(_lab) = Lab::plain() else { return };
    let mut switch = Switch::new();
    let ruleset = Node::new().compile(&pair(&json!({})));
    switch.load(&ruleset);
    let flood = || (0..1000).for_each(|_| switch.send([0, 1], "UDP", at(1, 2000), at(2, 80)));
    let replace = || {
        PolicyTables::open()
            .expect("a subscription")
            .load(&ruleset)
            .expect("it is loaded")
    };
    during(flood, || {
        switch.host.within(|| (0..100).for_each(|_| replace()))
    });
    assert_eq!(switch.arrived(), BTreeSet::new());
    assert_eq!(
        switch
            .host
            .run("nft", &["list", "tables"])
            .matches("weft_policy")
            .count(),
        2
    );
}

#[test]
#[ignore = "needs root"]
fn only_changes_by_others_to_these_tables_count_as_damage() {
    let Some(_lab) = Lab::plain() else { return };
    let mut switch = Switch::new();
    let ruleset = Node::new().compile(&pair(&json!({})));
    let listing = |switch: &Switch| {
        let text = switch.host.run("nft", &["--stateless", "list", "ruleset"]);
        BTreeSet::from_iter(text.lines().map(str::to_owned))
    };
    switch.load(&ruleset);
    switch.host.run(
        "nft",
        &["add table inet other; add chain inet other weft_policy"],
    );
    assert!(switch.tables.is_intact());
    let whole = listing(&switch);
    for damage in [
        "delete table bridge weft_policy",
        "flush table inet weft_policy",
        "flush map inet weft_policy ingress",
        "insert rule inet weft_policy ingress_forward accept",
        "add table inet weft_policy { flags dormant; }",
    ] {
        switch.host.run("nft", &[damage]);
        assert!(!switch.tables.is_intact(), "{damage}");
        switch.load(&ruleset);
        assert!(
            switch.tables.is_intact() && listing(&switch) == whole,
            "{damage}"
        );
    }
}
