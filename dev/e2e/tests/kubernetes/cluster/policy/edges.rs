//! Addresses that the API does not list with a pod: those of starting pods, of nodes, and of second interfaces.

use super::*;

impl Shop {
    /// The hook of a pod that the policy admits ends only when it has reached the database on another node.
    pub(super) fn check_start_hook(&self) {
        let (site, db) = (&self.site, &self.db);
        let listener = db
            .namespace
            .within(|| std::net::TcpListener::bind(("0.0.0.0", OPEN)));
        let listener = listener.expect("the port is free");
        listener.set_nonblocking(true).expect("a socket");
        let mut pod = site.pod_object("hooked", "n3");
        pod["metadata"]["labels"]["name"] = "web".into();
        let hook = format!(
            "until nc -w 3 {} {OPEN} </dev/null; do sleep 1; done",
            db.address
        );
        pod["spec"]["containers"][0]["lifecycle"] =
            json!({"postStart": {"exec": {"command": ["sh", "-c", hook]}}});
        site.create(&[pod]);
        wait_until("the hook's connection", || listener.accept().is_ok());
        site.run("kubectl delete pod hooked --wait=false");
    }

    pub(super) fn check_block_of_nodes(&self) {
        let (site, db) = (&self.site, &self.db);
        let addresses =
            site.run("kubectl get nodes -o 'jsonpath={.items[*].status.addresses[0].address}'");
        let addresses = Vec::from_iter(addresses.split_whitespace());
        let rule = json!({"from": [{"ipBlock": {"cidr": format!("{}/32", addresses[1])}}]});
        let spec = json!({"podSelector": {"matchLabels": {"name": "db"}}, "ingress": [rule]});
        site.create(&[policy("default", "nodes", spec)]);
        let listener = Listener::new(&db.namespace, SHUT);
        listener.wait_for(&site.nodes[1].namespace, &db.address);
        assert!(!listener.hears(&self.strangers[1].namespace, &db.address));
        for (index, expected) in [true, true, false].into_iter().enumerate() {
            assert_eq!(
                listener.hears(&site.nodes[index].namespace, &db.address),
                expected
            );
            let told = site.nodes[0]
                .weft(&["policy", "explain", addresses[index], "db", "5433/udp"])
                .ok();
            assert_eq!(told.contains("5433/UDP: allowed"), expected, "{told}");
        }
        site.run("kubectl delete networkpolicy nodes");
    }

    /// The database gets a second interface, as from Multus. Its routes send everything through the first.
    pub(super) fn check_second_interface(&self) {
        let (site, db, web) = (&self.site, &self.db, &self.web);
        let uid = site.run("kubectl get pod db -o 'jsonpath={.metadata.uid}'");
        let plugin = |command: &str| {
            site.cluster.nodes[0].run(&format!(
                r#"for space in /run/netns/cni-*; do nsenter --net=$space ip address | grep -q ' {}/' && break; done
                echo '{{"cniVersion": "0.3.1", "name": "second", "type": "weave-net"}}' |
                CNI_COMMAND={command} CNI_CONTAINERID=second CNI_NETNS=$space CNI_IFNAME=net1 CNI_PATH=/opt/cni/bin \
                CNI_ARGS='K8S_POD_NAMESPACE=default;K8S_POD_NAME=db;K8S_POD_UID={uid}' /opt/cni/bin/weave-net"#,
                db.address
            ))
        };
        let result: Value = serde_json::from_str(&plugin("ADD")).expect("a result");
        let second = result["ips"][0]["address"]
            .as_str()
            .and_then(|cidr| cidr.split('/').next());
        let second = second.expect("an address");
        db.namespace
            .run("sysctl", &["-q", "net.ipv4.conf.all.rp_filter=2"]);
        wait_connection(&web.namespace, &db.namespace, second);
        let listener = Listener::new(&db.namespace, OPEN);
        for stranger in &self.strangers {
            assert!(!listener.hears(&stranger.namespace, second));
        }
        plugin("DEL");
        // ARP may have told others to reach the first address by the second interface.
        for pod in self.strangers.iter().chain([web]) {
            pod.namespace.ip(&["neighbour", "flush", "all"]);
        }
    }
}

/// Waits until a TCP connection to the open port is established, which takes packets in both directions.
fn wait_connection(from: &Namespace, to: &Namespace, address: &str) {
    let listener = to.within(|| std::net::TcpListener::bind(("0.0.0.0", OPEN)));
    let _listener = listener.expect("the port is free");
    let address = format!("{address}:{OPEN}").parse().expect("an address");
    let connect = || std::net::TcpStream::connect_timeout(&address, Duration::from_secs(1));
    wait_until("a connection", || from.within(connect).is_ok());
}
