//! What every pod network owes a cluster: who reaches whom, and which client address the server sees.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use lab::capture::MARKER;

use super::*;

/// Each pod with its node. A pod's Service has the pod's position here in its address and in its node port.
const PODS: [(&str, &str); 4] = [("a1", "n1"), ("b1", "n1"), ("a2", "n2"), ("web3", "n3")];
const PORT: u16 = 8080;
const TIMEOUT: Duration = Duration::from_secs(2);

/// Each line has the client, the address that it asks, the server, and the client's address as the server sees it, or `*` if
/// that may be translated. A name stands for the address of a pod or machine.
const CHECKS: &str = "
    a1       b1:8080       b1  a1       pod to pod, one node
    a1       a2:8080       a2  a1       pod to pod, two nodes
    n1       b1:8080       b1  *        node to its pod
    n1       a2:8080       a2  *        node to a pod elsewhere
    a1       10.96.1.2:80  b1  a1       pod to Service, one node
    a1       10.96.1.3:80  a2  a1       pod to Service, two nodes
    a1       10.96.1.1:80  a1  *        pod to itself by Service
    n1       10.96.1.2:80  b1  *        node to Service, its pod
    n1       10.96.1.3:80  a2  *        node to Service, pod elsewhere
    outside  n1:30002      b1  *        node port, pod there
    outside  n2:30002      b1  *        node port, pod elsewhere
    a1       n2:30002      b1  *        pod to another node's node port
    outside  n1:30009      b1  outside  Local node port
    a1       n2:8080       n2  n1       pod to another node
    outside  n1:9090       b1  outside  host port
    a1       n1:9090       b1  *        pod to host port";

/// Pods and Services. Servers in the pods and on node n2 answer with their name and the client's address.
pub(super) struct Workload {
    pods: BTreeMap<&'static str, Pod>,
}

/// Returns the address of a Service in the family that the cluster's checks use, from the way IPv4 writes it.
fn service_address(site: &Site, ipv4: &str) -> String {
    site.by_family(ipv4.to_owned(), ipv4.replace("10.96.1.", "fd96::1:"))
}

fn service(site: &Site, name: &str, number: usize, selector: &Value, policy: &str) -> Value {
    let port = |protocol: &str| json!({"name": protocol.to_lowercase(), "protocol": protocol, "port": 80, "targetPort": PORT, "nodePort": 30000 + number});
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": {"type": "NodePort", "selector": selector,
        "clusterIP": service_address(site, &format!("10.96.1.{number}")), "ipFamilies": [site.by_family("IPv4", "IPv6")],
         "externalTrafficPolicy": policy, "ports": [port("TCP"), port("UDP")]}})
}

fn serve(name: &'static str, namespace: &Namespace) {
    let bind = || {
        io::Result::Ok((
            TcpListener::bind(("::", PORT))?,
            UdpSocket::bind(("::", PORT))?,
        ))
    };
    let (listener, socket) = namespace.within(bind).expect("the port is free");
    let answer = move |client: SocketAddr| format!("{name} {}", client.ip().to_canonical());
    thread::spawn(move || {
        while let Ok((mut stream, client)) = listener.accept() {
            let _ = stream.write_all(answer(client).as_bytes());
        }
    });
    thread::spawn(move || {
        while let Ok((_, client)) = socket.recv_from(&mut [0; 64]) {
            let _ = socket.send_to(answer(client).as_bytes(), client);
        }
    });
}

pub(super) fn ask(
    from: &Namespace,
    protocol: &str,
    (address, port): (&str, u16),
    payload: &[u8],
) -> Result<String, String> {
    let to = SocketAddr::new(address.parse::<IpAddr>().expect("an address"), port);
    let exchange = || {
        let mut answer = [0; 64];
        let length = if protocol == "tcp" {
            let mut stream = TcpStream::connect_timeout(&to, TIMEOUT)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.read(&mut answer)?
        } else {
            let socket = UdpSocket::bind("[::]:0")?;
            socket.connect(to)?;
            socket.set_read_timeout(Some(TIMEOUT))?;
            socket.send(payload)?;
            socket.recv(&mut answer)?
        };
        io::Result::Ok(String::from_utf8_lossy(&answer[..length]).into_owned())
    };
    from.within(exchange).map_err(|error| error.to_string())
}

impl Workload {
    pub(super) fn start(site: &Site) -> Self {
        site.run("kubectl wait --for condition=Ready nodes --all --timeout 200s");
        let mut objects = vec![
            service(site, "local", 9, &json!({"name": "b1"}), "Local"),
            service(site, "all", 8, &json!({"app": "all"}), "Cluster"),
        ];
        for (number, (name, node)) in (1..).zip(PODS) {
            let mut pod = site.pod_object(name, node);
            pod["metadata"]["labels"]["app"] = "all".into();
            if name == "b1" {
                pod["spec"]["containers"][0]["ports"] =
                    json!([{"containerPort": PORT, "hostPort": 9090}]);
            }
            objects.extend([
                pod,
                service(site, name, number, &json!({"name": name}), "Cluster"),
            ]);
        }
        site.create(&objects);
        let pods = BTreeMap::from(PODS.map(|(name, _)| (name, site.pod(name))));
        pods.iter()
            .for_each(|(name, pod)| serve(name, &pod.namespace));
        site.node_server
            .call_once(|| serve("n2", &site.nodes[1].namespace));
        Self { pods }
    }

    /// Deletes the pods and Services, so that another workload can take their names.
    pub(super) fn remove(self, site: &Site) {
        site.run("kubectl delete pods --all; kubectl delete services --field-selector metadata.name!=kubernetes");
        let variable = format!("POD={}", site.mark("default", ""));
        wait_until("the pods to end", || find_process(&variable).is_none());
    }

    pub(super) fn pods_on_two_nodes(&self) -> [&Pod; 2] {
        [&self.pods["a1"], &self.pods["a2"]]
    }

    /// Runs Weave Net's command in Weft's pod, as runbooks do.
    pub(super) fn check_weave_command(site: &Site) {
        for weave in ["weave", "/home/weave/weave"] {
            let exec = "kubectl -n kube-system exec daemonset/weave-net -c weave";
            let status = site.run(&format!("{exec} -- {weave} --local status"));
            assert!(status.contains("Service: router"), "{status}");
        }
    }

    pub(super) fn check_both_modes(&self, site: &Site) {
        self.check(site, "iptables");
        site.cluster
            .set_proxy_mode("nftables")
            .expect("kube-proxy restarts");
        self.check(site, "nftables");

        let outside = &site.outside.namespace;
        let range = site.by_family("10.32.0.0/12", "fd32::a20:0/108");
        let node = site.cluster.stack.address(&site.nodes[0]);
        outside.ip(&["route", "replace", range, "via", &node]);
        for pod in self.pods_on_two_nodes() {
            let routed = ask(outside, "tcp", (&pod.address, PORT), b"");
            assert!(routed.is_err(), "a node routes to {}", pod.address);
        }
    }

    /// Returns the namespace and the address of a pod or machine.
    pub(super) fn find<'a>(
        &'a self,
        site: &'a Site,
        name: &str,
    ) -> Option<(&'a Namespace, String)> {
        let mut hosts = site.nodes.iter().chain([&site.outside]);
        let host = hosts
            .find(|host| host.name() == name)
            .map(|host| (&host.namespace, site.cluster.stack.address(host)));
        host.or_else(|| {
            self.pods
                .get(name)
                .map(|pod| (&pod.namespace, pod.address.clone()))
        })
    }

    pub(super) fn check(&self, site: &Site, mode: &str) {
        let (pod, outside) = (&self.pods["a1"].namespace, &site.outside.namespace);
        let address = |name: &str| {
            self.find(site, name)
                .map_or_else(|| service_address(site, name), |found| found.1)
        };
        for line in CHECKS.lines().skip(1) {
            let mut words = line.split([' ', ':']).filter(|word| !word.is_empty());
            let [from, host, port, server, client] =
                [(); 5].map(|()| words.next().expect("a column"));
            let (from, to) = (
                self.find(site, from).expect("a client").0,
                (&*address(host), port.parse().expect("a port")),
            );
            // Only traffic that stays within the pod network is encrypted.
            let payload: &[u8] = if client == "a1" { MARKER } else { b"?" };
            for protocol in ["tcp", "udp"]
                .into_iter()
                .filter(|protocol| *protocol == "tcp" || port != "9090")
            {
                let what = format!("{line}, {protocol}, {mode}");
                let answer = wait_for(&what, || ask(from, protocol, to, payload));
                let (name, seen) = answer.split_once(' ').expect("two words");
                assert!(
                    name == server && (client == "*" || seen == address(client)),
                    "{what}: {answer}"
                );
            }
        }
        let without_pod = ask(outside, "tcp", (&address("n2"), 30009), b"");
        assert!(
            without_pod.is_err(),
            "a Local node port answers without a pod"
        );
        let mut replicas = BTreeSet::new();
        wait_until("every replica answers", || {
            replicas.extend(
                ask(pod, "tcp", (&address("10.96.1.8"), 80), b"")
                    .map(|reply| reply[..2].to_owned()),
            );
            replicas.len() == PODS.len()
        });
        assert_eq!(site.run("kubectl logs a2"), "started\n");
        let api = match site.cluster.stack {
            Stack::Ipv6 => "https://[fd96::1]/livez",
            Stack::Ipv4 | Stack::Dual => "https://10.96.0.1/livez",
        };
        assert_eq!(pod.run("curl", &["-skm10", "--noproxy", "*", api]), "ok");
    }
}
