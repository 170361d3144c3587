//! The property test: after each random change of a cluster, two nodes together give the verdicts of the naive evaluator.

use std::net::Ipv4Addr;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::kernel::{Kernel, Packet};
use super::oracle::Cluster;
use super::{Node, key, text};

const NODES: [&str; 2] = ["n1", "n2"];
const NAMESPACES: [&str; 3] = ["x", "x-y", "z"];
const PROTOCOLS: [&str; 3] = ["TCP", "UDP", "SCTP"];
const POD_COUNT: u8 = 8;

struct Dice(StdRng);

impl Dice {
    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.0.random_range(0..all.len())]
    }

    fn some(&mut self, most: usize, mut make: impl FnMut(&mut Self) -> Value) -> Value {
        Value::from_iter((0..self.0.random_range(0..=most)).map(|_| make(self)))
    }

    /// Returns an object without some of its fields.
    fn thinned(&mut self, mut object: Value, kept: f64) -> Value {
        object
            .as_object_mut()
            .unwrap()
            .retain(|_, _| self.0.random_bool(kept));
        object
    }

    fn labels(&mut self, kept: f64) -> Value {
        let labels = json!({"a": self.pick(&["1", "2", ""]), "b": self.pick(&["1", "2"])});
        self.thinned(labels, kept)
    }

    fn selector(&mut self) -> Value {
        let expressions = self.some(2, |dice| {
            let operator = dice.pick(&["In", "NotIn", "Exists", "DoesNotExist"]);
            let values = operator
                .ends_with("In")
                .then(|| dice.pick(&[&["1"][..], &["1", "2"], &[""]]));
            json!({"key": dice.pick(&["a", "b"]), "operator": operator, "values": values})
        });
        let selector = json!({"matchLabels": self.labels(0.4), "matchExpressions": expressions});
        self.thinned(selector, 0.5)
    }

    fn cidr(&mut self) -> Value {
        let near = format!(
            "10.0.0.{}/{}",
            self.0.random_range(0..=POD_COUNT),
            self.0.random_range(28..=32)
        );
        self.pick(&[
            &near,
            &near,
            &near,
            "0.0.0.0/0",
            "128.0.0.0/1",
            "0.0.0.0/5",
            "::/0",
        ])
        .into()
    }

    fn peer(&mut self) -> Value {
        match self.0.random_range(0..4) {
            0 => json!({"podSelector": self.selector()}),
            1 => json!({"namespaceSelector": self.selector()}),
            2 => json!({"podSelector": self.selector(), "namespaceSelector": self.selector()}),
            _ => json!({"ipBlock": {"cidr": self.cidr(), "except": self.some(3, Self::cidr)}}),
        }
    }

    fn port(&mut self) -> Value {
        let number = self.0.random_range(80..83);
        let mut port = match self.0.random_range(0..5) {
            0 => json!({}),
            1 => json!({"port": number}),
            2 => json!({"port": number, "endPort": number + self.0.random_range(0..2)}),
            _ => json!({"port": self.pick(&["web", "dns"])}),
        };
        if self.0.random_bool(0.6) {
            port["protocol"] = self.pick(&PROTOCOLS).into();
        }
        port
    }

    fn spec(&mut self) -> Value {
        let [ingress, egress] = ["from", "to"].map(|peers| {
            self.some(2, |dice| {
                let rule =
                    json!({peers: dice.some(3, Self::peer), "ports": dice.some(2, Self::port)});
                dice.thinned(rule, 0.8)
            })
        });
        let types = self.pick(&[&["Ingress"][..], &["Egress"], &["Egress", "Ingress"]]);
        let spec = json!({"podSelector": self.selector(), "ingress": ingress, "egress": egress, "policyTypes": types});
        self.thinned(spec, 0.7)
    }

    fn pod(&mut self, host: u8) -> Value {
        let containers = self.some(2, |dice| {
            let port = |dice: &mut Self| {
                let (name, protocol) = (dice.pick(&["web", "dns"]), dice.pick(&[None, Some("TCP"), Some("UDP"), Some("SCTP")]));
                json!({"name": name, "protocol": protocol, "containerPort": dice.0.random_range(80..83)})
            };
            json!({"ports": dice.some(3, port)})
        });
        let uid = self.0.random::<u32>().to_string();
        json!({
            "metadata": {"namespace": self.pick(&NAMESPACES), "name": format!("p{host}"), "uid": uid, "labels": self.labels(0.7)},
            "spec": {"nodeName": self.pick(&NODES), "hostNetwork": self.0.random_bool(0.05), "containers": containers},
            "status": {"phase": if self.0.random_bool(0.1) { "Failed" } else { "Running" }, "podIP": format!("10.0.0.{host}")},
        })
    }
}

struct World {
    dice: Dice,
    cluster: Cluster,
    nodes: [Node; 2],
}

impl World {
    fn relabel(&mut self, namespace: &str) {
        let labels = self.dice.labels(0.7);
        for node in &mut self.nodes {
            node.compiler
                .set_namespace(namespace, serde_json::from_value(labels.clone()).ok());
        }
        self.cluster.namespaces.insert(namespace.to_owned(), labels);
    }

    /// Gives an address to another pod, or to none.
    fn replace_pod(&mut self, host: u8) {
        let (address, pod) = (format!("10.0.0.{host}"), self.dice.pod(host));
        let (old, is_added) = (
            self.cluster.pods.remove(&address),
            self.dice.0.random_bool(0.9),
        );
        self.cluster
            .pods
            .extend(is_added.then(|| (address.clone(), pod.clone())));
        let is_running = self.cluster.pod_at(Ipv4Addr::new(10, 0, 0, host)).is_some();
        for (node, name) in self.nodes.iter_mut().zip(NODES) {
            old.iter()
                .for_each(|old| node.compiler.set_pod(&key(old), None));
            node.interfaces.remove(&address);
            if is_added {
                node.set_pod(&pod);
            }
            if is_running && pod["spec"]["nodeName"] == name {
                node.attach(&pod);
            }
        }
    }

    fn replace_policy(&mut self) {
        let metadata = json!({"namespace": self.dice.pick(&NAMESPACES), "name": self.dice.pick(&["one", "two"])});
        let policy = json!({"metadata": metadata, "spec": self.dice.spec()});
        if self.dice.0.random_bool(0.25) {
            self.cluster.policies.remove(&key(&policy));
            self.nodes
                .iter_mut()
                .for_each(|node| node.compiler.set_policy(&key(&policy), None));
            return;
        }
        for node in &mut self.nodes {
            node.set_policy(
                text(&metadata["namespace"]),
                text(&metadata["name"]),
                &policy["spec"],
            );
        }
        self.cluster.policies.insert(key(&policy), policy);
    }

    fn change(&mut self) {
        let (namespace, host) = (
            self.dice.pick(&NAMESPACES),
            self.dice.0.random_range(1..=POD_COUNT),
        );
        match self.dice.0.random_range(0..5) {
            0 => self.relabel(namespace),
            1 | 2 => self.replace_pod(host),
            _ => self.replace_policy(),
        }
    }

    /// Returns whether a random packet passes, after checking that all agree on it.
    fn probe(&mut self) -> Result<bool, String> {
        let [from, to] = [(); 2].map(|()| match self.dice.0.random_range(0..=POD_COUNT) {
            0 => Ipv4Addr::new(self.dice.pick(&[1, 9, 200]), 1, 1, 1),
            host => Ipv4Addr::new(10, 0, 0, host),
        });
        let (protocol, port) = (
            self.dice.pick(&["tcp", "tcp", "udp", "sctp", "icmp"]),
            self.dice.0.random_range(79..84),
        );
        let packet = Packet {
            from,
            to,
            protocol,
            port,
        };
        let expected = self.cluster.allows(&packet);
        let explain = |port: Option<&str>| {
            let explanation =
                self.nodes[0]
                    .compiler
                    .explain(&from.to_string(), &to.to_string(), port);
            explanation.unwrap().is_allowed
        };
        let is_right = self.nodes.iter().all(|node| node.kernel.passes(&packet)) == expected
            && (protocol == "icmp" || explain(Some(&format!("{port}/{protocol}"))) == expected)
            && (explain(None) || !expected);
        is_right
            .then_some(expected)
            .ok_or_else(|| format!("{packet:?} should pass: {expected}\n{:?}", self.cluster))
    }
}

#[test]
fn the_rules_and_the_explanations_agree_with_a_naive_evaluator() {
    let mut verdicts = [0; 2];
    for seed in 0..60 {
        let mut world = World {
            dice: Dice(StdRng::seed_from_u64(seed)),
            cluster: Cluster::default(),
            nodes: NODES.map(Node::new),
        };
        NAMESPACES
            .iter()
            .for_each(|namespace| world.relabel(namespace));
        (1..=POD_COUNT).for_each(|host| world.replace_pod(host));
        for _ in 0..30 {
            (0..world.dice.0.random_range(1..4)).for_each(|_| world.change());
            for node in &mut world.nodes {
                node.load();
                let mut fresh = Kernel::default();
                fresh.run(
                    &node
                        .compiled
                        .ruleset
                        .changes_from(&crate::Ruleset::default()),
                );
                assert!(
                    fresh == node.kernel && node.compiled.problems.is_empty(),
                    "seed {seed}"
                );
            }
            for _ in 0..150 {
                let passes = world
                    .probe()
                    .unwrap_or_else(|why| panic!("seed {seed}: {why}"));
                verdicts[usize::from(passes)] += 1;
            }
        }
    }
    assert!(verdicts.iter().all(|count| *count > 30_000), "{verdicts:?}");
}
