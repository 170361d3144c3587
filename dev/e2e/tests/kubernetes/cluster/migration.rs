//! From Weave Net to Weft and back, by the guide's commands.
//!
//! Weave Net's image cannot be had, so its DaemonSet and CNI plugin are scripts that leave the same state. The router is
//! the real one if its path is given. Otherwise the nodes get the databases that it wrote in such a run.

use std::path::Path;

use lab::image;
use wire::ipam::stored::Database;

use super::policy::policy;
use super::policy::probe::Listener;
use super::*;

const WEAVE: &str = "localhost/weave:latest";
const RANGE: &str = "10.40.0.0/16";
const DATABASE: &str = "/var/lib/weave/weave-netdata.db";
const PAGE: &str = include_str!("../../../../../docs/migrating-from-weave-kubernetes.md");
const RECORDED: [&[u8]; 3] = [
    include_bytes!("../../../testdata/kubernetes/n1.db"),
    include_bytes!("../../../testdata/kubernetes/n2.db"),
    include_bytes!("../../../testdata/kubernetes/n3.db"),
];

const LAUNCHER: &str = r#"#!/bin/sh
[ -e /weaver ] || exec sleep 1000000
api=http://127.0.0.1:6784
(until address=$(wget -qO- --post-data= $api/ip/weave:expose); do sleep 0.2; done; wget -qO- --post-data= $api/expose/$address) &
exec /weaver --no-fastdp --mtu $WEAVE_MTU --docker-api= --no-dns --http-addr 127.0.0.1:6784 --db-prefix /weavedb/weave-net \
    --name 02:00:00:00:00:0${HOSTNAME#n} --nickname $HOSTNAME --ipalloc-range $IPALLOC_RANGE --ipalloc-init consensus=3 \
    192.168.77.1 192.168.77.2 192.168.77.3
"#;

/// `/run/next-address` stands in for the router.
const PLUGIN: &str = r#"#!/bin/sh -e
[ $CNI_COMMAND != VERSION ] || exec echo '{"supportedVersions":["0.3.0"]}'
[ $CNI_COMMAND = ADD ] || exit 0
address=$(cat /run/next-address 2>/dev/null || curl -sf --noproxy '*' -X POST 127.0.0.1:6784/ip/$CNI_CONTAINERID)
port=vethwepl$(echo $CNI_CONTAINERID | cut -c 1-7)
ip link add $port mtu 1376 type veth peer name eth0 mtu 1376 netns ${CNI_NETNS##*/}
ip link set $port master weave up
nsenter --net=$CNI_NETNS sh -ec "ethtool -K eth0 tx off; ip address add $address dev eth0; ip link set eth0 up" >&2
echo $CNI_CONTAINERID >/run/last-container
printf '{"cniVersion":"0.3.0","interfaces":[{"name":"eth0","sandbox":"%s"}],"ips":[{"version":"4","interface":0,"address":"%s"}]}' $CNI_NETNS $address
"#;

/// The chains of `weave-npc` for a node on which no pod may be reached.
const NPC_RULES: &str = "
iptables -N WEAVE-NPC; iptables -N WEAVE-NPC-INGRESS
iptables -A WEAVE-NPC -m state --state RELATED,ESTABLISHED -j ACCEPT
iptables -A WEAVE-NPC -m state --state NEW -j WEAVE-NPC-INGRESS
iptables -I FORWARD -o weave -j DROP; iptables -I FORWARD -o weave -j WEAVE-NPC";

fn daemon_set() -> Value {
    let container = |name: &str| json!({"name": name, "image": WEAVE, "imagePullPolicy": "Never", "command": ["sleep", "1000000"]});
    let mut main = container("weave");
    main["command"] = json!(["/launch.sh"]);
    main["securityContext"] = json!({"privileged": true});
    main["volumeMounts"] = json!([{"name": "weavedb", "mountPath": "/weavedb"}]);
    main["env"] = json!([
        {"name": "HOSTNAME", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
        {"name": "IPALLOC_RANGE", "value": RANGE},
        {"name": "WEAVE_MTU", "value": "1376"},
        {"name": "CHECKPOINT_DISABLE", "value": "1"},
        {"name": "WEAVE_PASSWORD", "value": lab::PASSWORD},
    ]);
    let pod = json!({"containers": [main, container("weave-npc")], "hostNetwork": true, "serviceAccountName": "weave-net",
        "terminationGracePeriodSeconds": 1, "tolerations": [{"operator": "Exists"}],
        "volumes": [{"name": "weavedb", "hostPath": {"path": "/var/lib/weave", "type": "DirectoryOrCreate"}}]});
    json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "weave-net", "namespace": "kube-system"},
        "spec": {"selector": {"matchLabels": {"name": "weave-net"}}, "minReadySeconds": 3,
        "template": {"metadata": {"labels": {"name": "weave-net"}}, "spec": pod}}})
}

impl Site {
    fn install_weave(&self, router: Option<&Path>) {
        let root = self.lab.directory().join("weave-image");
        image::fill_with_busybox(&root)
            .and_then(|()| image::add_firewall(&root))
            .expect("an image is made");
        if let Some(router) = router {
            std::fs::copy(router, root.join("weaver")).expect("the router is copied");
            image::add_libraries(router, &root).expect("so are its libraries");
        }
        std::fs::write(root.join("launch.sh"), LAUNCHER).expect("it is written");
        self.run(&format!("chmod +x {root:?}/launch.sh"));
        let archive = image::pack(WEAVE, &root, r#""Cmd":["sh"]"#);
        archive
            .and_then(|archive| self.cluster.import(&archive))
            .expect("the nodes get it");
        let entries = [1, 2, 3].map(
            |number| json!({"PeerName": format!("02:00:00:00:00:0{number}"), "NodeName": format!("n{number}")}),
        );
        let annotations =
            json!({"kube-peers.weave.works/peers": json!({"Peers": entries}).to_string()});
        self.run(
            "weft kube manifest --no-encryption | kubectl create -f -; kubectl -n kube-system delete daemonset weave-net",
        );
        let metadata =
            json!({"name": "weave-net", "namespace": "kube-system", "annotations": annotations});
        self.create(&[
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}),
            daemon_set(),
        ]);
        self.run(ROLLOUT);
        for node in &self.cluster.nodes {
            node.write("/opt/cni/bin/weave-net", PLUGIN)
                .expect("it is written");
            node.run("chmod +x /opt/cni/bin/weave-net");
            let conflist = json!({"cniVersion": "0.3.0", "name": "weave", "plugins": [{"type": "weave-net", "hairpinMode": true}]});
            node.write("/etc/cni/net.d/10-weave.conflist", &conflist.to_string())
                .expect("it is written");
        }
    }

    fn database(&self, node: usize) -> Database {
        let bytes =
            lab::namespace::run(&mut self.cluster.nodes[node].command(&format!("cat {DATABASE}")))
                .stdout;
        Database::decode(&bytes).expect("a database")
    }

    /// Gives each node the bridge, the pod and the database of the recording.
    fn replay(&self) -> [Pod; 3] {
        let databases = RECORDED.map(|bytes| Database::decode(bytes).expect("a database"));
        for (node, database) in self.cluster.nodes.iter().zip(&databases) {
            let [(_, pod), (_, exposed)] = <[_; 2]>::try_from(Vec::from_iter(addresses(database)))
                .expect("a pod and the host");
            let (name, _) = database.ring.as_ref().expect("a ring");
            node.run(&format!(
                "ip link add weave address {name} mtu 1376 type bridge; ip link set weave up; ip address add {exposed}/16 dev weave
                ip link add vethwe-bridge master weave mtu 1376 type veth peer vethwe-pcap; echo {pod}/16 >/run/next-address"
            ));
        }
        let pods = self.start_pods([("p1", "n1"), ("p2", "n2"), ("p3", "n3")]);
        for (node, mut database) in self.cluster.nodes.iter().zip(databases) {
            let (_, held) = database.owned.pop_first().expect("the pod");
            database
                .owned
                .insert(node.run("cat /run/last-container").trim().to_owned(), held);
            let file = self.lab.directory().join("replayed.db");
            std::fs::write(&file, database.encode()).expect("it is written");
            node.run(&format!("cp {file:?} {DATABASE}"));
        }
        pods
    }

    /// Migrates, and replaces the first pod by another.
    fn migrate(&self, pods: &[Pod; 3]) -> Pod {
        for heading in ["Convert the DaemonSet", "Replace the DaemonSet", "Check"] {
            let [step] = steps(PAGE, heading);
            step.run(&self.cluster.control);
        }
        assert_eq!(
            self.run(
                "kubectl -n kube-system get daemonset weave-net -o jsonpath={..containers[*].name}"
            ),
            "weave"
        );
        let [added] = self.start_pods([("added", "n1")]);
        for (index, pod) in pods.iter().enumerate() {
            assert_eq!(
                self.peer_name(index),
                format!("02:00:00:00:00:0{}", index + 1)
            );
            assert!(added.address.starts_with("10.40.") && added.address != pod.address);
            assert!(
                self.nodes[index]
                    .weft(&["ps"])
                    .ok()
                    .contains(&format!("{}/16", pod.address))
            );
            wait_ping(&added.namespace, &pod.address);
        }
        assert_eq!(
            self.run("kubectl get pods -o jsonpath={..restartCount}"),
            "0 0 0 0"
        );
        self.run("kubectl delete pod p1");
        wait_until("the deleted pod's address is free", || {
            owners(&self.nodes[0]).len() == 2
        });
        added
    }

    fn go_back(&self, added: &Pod) {
        let [undo] = steps(PAGE, "Return to Weave Net");
        undo.run(&self.cluster.control);
        let held = Vec::from_iter(addresses(&self.database(0)));
        assert!(
            held.len() == 2 && held[0].0.len() == 64 && held[0].1 == added.address,
            "{held:?}"
        );
        assert!(
            self.cluster.nodes[0]
                .answer("nft list table inet weft")
                .code
                != 0
        );
    }
}

/// Returns each owner with its address, the host last.
fn addresses(database: &Database) -> impl Iterator<Item = (String, String)> {
    let address = |bits| std::net::Ipv4Addr::from_bits(bits).to_string();
    database
        .owned
        .iter()
        .map(move |(owner, held)| (owner.clone(), address(held.cidrs[0].0)))
}

#[test]
#[ignore = "needs root and Kubernetes"]
fn recorded_state_of_weave_net_is_taken_over_and_given_back() {
    let Some(site) = Lab::encrypted().and_then(Site::new) else {
        return;
    };
    site.install_weave(None);
    let pods = site.replay();
    let (isolated, outside, node) = (&pods[1], &site.outside.namespace, &site.cluster.nodes[1]);
    outside.ip(&["route", "add", RANGE, "via", &site.nodes[1].address(0)]);
    node.run("sysctl -q net.ipv4.ip_forward=1");
    isolated
        .namespace
        .ip(&["route", "add", "default", "dev", "eth0"]);
    let listener = Listener::new(&isolated.namespace, 80);
    listener.wait_for(outside, &isolated.address);
    let rule = json!({"from": [{"podSelector": {"matchLabels": {"name": "added"}}}]});
    site.create(&[policy(
        "default",
        "own",
        json!({"podSelector": {"matchLabels": {"name": "p2"}}, "ingress": [rule]}),
    )]);
    node.run(NPC_RULES);
    listener.assert_deaf(outside, &isolated.address, || {
        let added = site.migrate(&pods);
        assert!(!node.run("iptables -S").contains("WEAVE"));
        site.go_back(&added);
        node.run(&format!("nft list table inet weft_policy; {NPC_RULES}"));
        node.wait("! nft list tables | grep weft_policy").unwrap();
    });
}

/// With `WEFT_TEST_KEEP`, each node's directory keeps the `recorded.db` that `testdata/kubernetes` has.
#[test]
#[ignore = "needs root, Kubernetes and Weave Net"]
fn a_connection_survives_the_migration_from_a_live_router_and_the_way_back() {
    let Some(router) = lab::weave::find_weaver() else {
        return;
    };
    let Some(site) = Lab::encrypted().and_then(Site::new) else {
        return;
    };
    site.install_weave(Some(&router));
    let pods = site.start_pods([("p1", "n1"), ("p2", "n2"), ("p3", "n3")]);
    wait_ping(&pods[1].namespace, &pods[2].address);
    for node in &site.cluster.nodes {
        node.run(&format!("cp {DATABASE} ~/recorded.db"));
    }
    let seen = steady::during(
        &pods[1].namespace,
        (&pods[2].namespace, &pods[2].address),
        Load::LIGHT,
        || {
            let added = site.migrate(&pods);
            site.go_back(&added);
            wait_ping(&added.namespace, &pods[2].address);
        },
    );
    say(&format!("migration and way back: {seen:?}"));
}
