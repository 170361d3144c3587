//! A sample of the truth tables, on three nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::UdpSocket;

use wire::Cidr;

use super::*;
use crate::policy::network_policy::tables::{self, State};

/// Replaces each `ipBlock` by one that has the same pods, whose addresses here are not those of the file.
fn translate(value: &mut Value, state: &State, pods: &[Pod]) {
    if let Some(block) = value.get_mut("ipBlock") {
        let has = |cidr: &Value, pod: &tables::Pod| {
            let cidr: Cidr = cidr
                .as_str()
                .and_then(|text| text.parse().ok())
                .expect("a CIDR");
            cidr.contains(pod.ip.into())
        };
        let is_excepted = |pod| {
            block["except"]
                .as_array()
                .into_iter()
                .flatten()
                .any(|exception| has(exception, pod))
        };
        let others = state
            .pods
            .iter()
            .zip(pods)
            .filter(|(pod, _)| !has(&block["cidr"], pod) || is_excepted(pod));
        let (range, bits) = if pods[0].address.contains(':') {
            ("fd32::a20:0/108", 128)
        } else {
            ("10.32.0.0/12", 32)
        };
        *block = json!({"cidr": range, "except": Vec::from_iter(others.map(|(_, pod)| format!("{}/{bits}", pod.address)))});
    } else if let Some(fields) = value.as_object_mut() {
        fields
            .values_mut()
            .for_each(|field| translate(field, state, pods));
    } else if let Some(items) = value.as_array_mut() {
        items
            .iter_mut()
            .for_each(|item| translate(item, state, pods));
    }
}

fn start_pods(site: &Site, state: &State) -> Vec<Pod> {
    for namespace in state.namespaces.keys() {
        site.run(&format!("kubectl create namespace {namespace}"));
        site.cluster
            .control
            .wait(&format!(
                "kubectl -n {namespace} get serviceaccount default"
            ))
            .expect("it is created");
    }
    let objects = state
        .pods
        .iter()
        .zip(["n1", "n2", "n3", "n2"].iter().cycle())
        .map(|(pod, node)| {
            let mut object = site.pod_object(&pod.name, node);
            object["metadata"]["namespace"] = pod.namespace.clone().into();
            let container = &mut object["spec"]["containers"][0];
            container["env"][0]["value"] = site.mark(&pod.namespace, &pod.name).into();
            container["ports"] = tables::container_ports();
            object
        });
    site.create(&Vec::from_iter(objects));
    state
        .pods
        .iter()
        .map(|pod| site.pod_in(&pod.namespace, &pod.name))
        .collect()
}

/// Returns the verdicts on UDP, and on TCP, that differ from the tables. Nothing listens to TCP, so a reset counts as a pass.
fn wrong_verdicts(
    state: &State,
    pods: &[Pod],
    listeners: &BTreeMap<(usize, u16), UdpSocket>,
) -> Vec<String> {
    let probes = Vec::from_iter(
        state
            .probes()
            .into_iter()
            .filter(|probe| probe.protocol != "SCTP"),
    );
    let sockets = Vec::from_iter(probes.iter().enumerate().map(|(number, probe)| {
        let kind = if probe.protocol == "TCP" {
            socket2::Type::STREAM
        } else {
            socket2::Type::DGRAM
        };
        let address = pods[probe.ends[1]].address.parse().expect("an address");
        let to = std::net::SocketAddr::new(address, probe.port);
        let open =
            || socket2::Socket::new(socket2::Domain::for_address(to), kind.nonblocking(), None);
        let socket = pods[probe.ends[0]]
            .namespace
            .within(open)
            .expect("a socket");
        let result = match probe.protocol {
            "TCP" => socket.connect(&to.into()),
            _ => socket.send_to(&number.to_be_bytes(), &to.into()).map(drop),
        };
        (
            socket,
            result.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused),
        )
    }));
    std::thread::sleep(Duration::from_millis(300));
    let (mut arrived, mut number) = (BTreeSet::new(), [0; 8]);
    for listener in listeners.values() {
        while listener.recv(&mut number).is_ok() {
            arrived.insert(usize::from_be_bytes(number));
        }
    }
    let is_wrong = |(number, (probe, (socket, is_refused))): &(
        usize,
        (&tables::Probe<'_>, &(socket2::Socket, bool)),
    )| {
        let is_reset = probe.protocol == "TCP"
            && (*is_refused || socket.take_error().is_ok_and(|error| error.is_some()));
        probe.passes != (is_reset || arrived.contains(number))
    };
    let wrong = probes.iter().zip(&sockets).enumerate().filter(is_wrong);
    wrong
        .map(|(_, (probe, _))| format!("{:?} {}/{}", probe.ends, probe.protocol, probe.port))
        .collect()
}

/// Returns the background commands that set a state's labels. `known` has those already set, which need no command.
fn patch_labels(state: &State, known: &mut BTreeMap<String, Value>) -> String {
    let namespaces = state.namespaces.iter();
    let namespaces = namespaces.map(|(name, labels)| (format!("namespace {name}"), labels));
    let pods = state.pods.iter();
    let pods = pods.map(|pod| {
        (
            format!("-n {} pod {}", pod.namespace, pod.name),
            &pod.labels,
        )
    });
    let mut commands = String::new();
    for (object, labels) in namespaces.chain(pods) {
        let patch = json!([{"op": "add", "path": "/metadata/labels", "value": labels}]);
        if known.get(&object) != Some(&patch) {
            commands += &format!("kubectl patch {object} --type json -p '{patch}' &\n");
            known.insert(object, patch);
        }
    }
    commands
}

/// Checks that the cluster gives the verdicts of one state in `step`. The policies of the namespace `default` stay.
pub(in super::super) fn check_sample(site: &Site, step: usize) {
    const DELETE: &str =
        "kubectl delete networkpolicies -A --field-selector metadata.namespace!=default";
    let Some(states) = tables::read() else { return };
    let pods = start_pods(site, &states[0]);
    let any = site.by_family("0.0.0.0", "::");
    let ports = (0..pods.len()).flat_map(|pod| [(pod, 80), (pod, 81)]);
    let listeners = BTreeMap::from_iter(ports.map(|(pod, port)| {
        let socket = pods[pod]
            .namespace
            .within(|| UdpSocket::bind((any, port)))
            .expect("the port is free");
        socket.set_nonblocking(true).expect("a socket");
        ((pod, port), socket)
    }));
    let mut labels = BTreeMap::new();
    let names = |state: &State| Vec::from_iter(state.pods.iter().map(tables::Pod::key));
    for state in states
        .iter()
        .filter(|state| names(state) == names(&states[0]))
        .step_by(step)
    {
        let patches = patch_labels(state, &mut labels);
        site.run(&format!("{patches}{DELETE}; wait"));
        let policies = Vec::from_iter(state.policies.iter().flatten().map(|object| {
            let (mut spec, name) = (object["spec"].clone(), |field: &str| {
                object["metadata"][field].as_str().expect("a name")
            });
            translate(&mut spec, state, &pods);
            policy(name("namespace"), name("name"), spec)
        }));
        if !policies.is_empty() {
            site.create(&policies);
        }
        // Isolated pods must also be able to find each other.
        pods.iter()
            .for_each(|pod| drop(pod.namespace.ip(&["-6", "neighbour", "flush", "all"])));
        wait_for(&state.description, || {
            match &wrong_verdicts(state, &pods, &listeners)[..] {
                [] => Ok(()),
                wrong => Err(wrong.join(", ")),
            }
        });
    }
    let namespaces = String::from_iter(
        states[0]
            .namespaces
            .keys()
            .map(|namespace| format!(" {namespace}")),
    );
    site.run(&format!(
        "{DELETE}; for name in{namespaces}; do kubectl -n $name delete pods --all; done"
    ));
}
