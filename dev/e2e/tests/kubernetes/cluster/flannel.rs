//! A stand-in for Flannel, which is the control for the other scenarios, and the move from it to Weft.
//!
//! It has the names, the VXLAN routes and the rules of Flannel 0.28. The reference plugin `bridge` is called directly, and not
//! through the plugin `flannel`.

use std::net::{SocketAddr, TcpStream};

use lab::image;

use super::*;

const RANGE: &str = "10.244.0.0/16";
const IMAGE: &str = "localhost/flannel:latest";
const HOST_PORT: u16 = 9191;
const SERVICE: &str = "10.96.2.1";

/// Does on each node what `flanneld` does.
fn set_up_nodes(site: &Site) {
    for (own, node) in site.cluster.nodes.iter().enumerate() {
        let (subnet, address) = (format!("10.244.{own}.0/24"), site.nodes[own].address(0));
        let masquerade = "iptables -t nat -A FLANNEL-POSTRTG";
        node.run(&format!(
            "echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables
            ip link add flannel.1 address 02:00:00:00:f1:0{own} up type vxlan id 1 local {address} dev eth0 dstport 8472 nolearning
            ip address add 10.244.{own}.0/32 dev flannel.1
            ! iptables -t nat -N FLANNEL-POSTRTG || iptables -t nat -A POSTROUTING -j FLANNEL-POSTRTG
            ! iptables -N FLANNEL-FWD || iptables -A FORWARD -j FLANNEL-FWD
            iptables -A FLANNEL-FWD -s {RANGE} -j ACCEPT; iptables -A FLANNEL-FWD -d {RANGE} -j ACCEPT
            {masquerade} -m mark --mark 0x4000/0x4000 -j RETURN
            {masquerade} -s {subnet} -d {RANGE} -j RETURN
            {masquerade} -s {RANGE} -d {subnet} -j RETURN
            {masquerade} ! -s {RANGE} -d {subnet} -j RETURN
            {masquerade} -s {RANGE} ! -d 224.0.0.0/4 -j MASQUERADE --random-fully
            {masquerade} ! -s {RANGE} -d {RANGE} -j MASQUERADE --random-fully"
        ));
        for (other, host) in site.nodes.iter().enumerate().filter(|node| node.0 != own) {
            node.run(&format!(
                "ip neighbour add 10.244.{other}.0 lladdr 02:00:00:00:f1:0{other} dev flannel.1
                bridge fdb add 02:00:00:00:f1:0{other} dev flannel.1 dst {}
                ip route add 10.244.{other}.0/24 via 10.244.{other}.0 dev flannel.1 onlink",
                host.address(0)
            ));
        }
        let plugins = json!([
            {"type": "bridge", "isDefaultGateway": true, "hairpinMode": true, "mtu": 1450, "ipam": {"type": "host-local", "subnet": subnet}},
            {"type": "portmap", "capabilities": {"portMappings": true}},
        ]);
        let conflist = json!({"cniVersion": "0.3.1", "name": "cbr0", "plugins": plugins});
        for path in [
            "/run/flannel/conflist",
            "/etc/cni/net.d/10-flannel.conflist",
        ] {
            node.write(path, &conflist.to_string())
                .expect("it is written");
        }
    }
}

/// Creates Flannel's DaemonSet, whose pods write its CNI configuration when they start. Its image has a shell and `iptables`.
fn create_daemon_set(site: &Site) {
    let root = site.lab.directory().join("flannel");
    let imported = image::fill_with_busybox(&root)
        .and_then(|()| image::add_firewall(&root))
        .and_then(|()| {
            let linked = std::os::unix::fs::symlink("busybox", root.join("bin/rm"));
            linked.map_err(|error| error.to_string())
        })
        .and_then(|()| image::pack(IMAGE, &root, r#""Cmd":["sleep","1000000"]"#))
        .and_then(|archive| site.cluster.import(&archive));
    imported.expect("the nodes have the image");
    let mounts = json!([{"name": "cni", "mountPath": "/etc/cni/net.d"}, {"name": "run", "mountPath": "/run/flannel"}]);
    let pod = json!({
        "hostNetwork": true,
        "terminationGracePeriodSeconds": 1,
        "tolerations": [{"operator": "Exists", "effect": "NoSchedule"}],
        "initContainers": [{"name": "install-cni", "image": IMAGE, "imagePullPolicy": "Never", "volumeMounts": mounts,
            "command": ["sh", "-c", "cat /run/flannel/conflist >/etc/cni/net.d/10-flannel.conflist"]}],
        "containers": [{"name": "kube-flannel", "image": IMAGE, "imagePullPolicy": "Never", "volumeMounts": [mounts[1]],
            "securityContext": {"capabilities": {"add": ["NET_ADMIN", "NET_RAW"]}}}],
        "volumes": [{"name": "cni", "hostPath": {"path": "/etc/cni/net.d"}}, {"name": "run", "hostPath": {"path": "/run/flannel"}}],
    });
    let mut set = daemon_set("kube-flannel-ds", &pod);
    set["metadata"]["namespace"] = "kube-flannel".into();
    // This only saves time.
    set["spec"]["updateStrategy"] = json!({"rollingUpdate": {"maxUnavailable": 3}});
    site.run("kubectl create namespace kube-flannel");
    site.create(&[set]);
}

fn daemon_set(name: &str, pod: &Value) -> Value {
    json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": name},
        "spec": {"selector": {"matchLabels": {"app": name}}, "template": {"metadata": {"labels": {"app": name}}, "spec": pod}}})
}

/// Starts a web server with a host port on each node. Like any DaemonSet's pod, it survives a drain and returns when it is deleted.
pub(super) fn start_servers(site: &Site) {
    let container = json!({"name": "web", "image": BUSYBOX, "imagePullPolicy": "Never", "command": ["httpd", "-f"],
        "ports": [{"containerPort": 80, "hostPort": HOST_PORT}],
        "env": [{"name": "NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}, {"name": "POD", "value": site.mark("default", "$(NAME)")}]});
    let pod = json!({"terminationGracePeriodSeconds": 1, "containers": [container]});
    site.create(&[daemon_set("web", &pod)]);
}

/// Waits for the web server of a node.
pub(super) fn server(site: &Site, node: &str) -> Pod {
    let find = format!(
        "kubectl get pods -l app=web --field-selector spec.nodeName={node} -o jsonpath={{.items[0].metadata.name}}"
    );
    site.pod(&site.cluster.control.wait(&find).expect("there is a pod"))
}

/// Checks that the servers reach each other directly and by their Service, and that their host ports work.
fn check_servers(site: &Site, pods: [&Pod; 3]) {
    let get = |from: &Namespace, to: &str, port: u16, times: usize| {
        let to = SocketAddr::new(to.parse().expect("an address"), port);
        let connect = || TcpStream::connect_timeout(&to, Duration::from_secs(2)).map(drop);
        wait_for(&format!("connections to {to}"), || {
            let connected = from.within(|| (0..times).try_for_each(|_| connect()));
            connected.map_err(|error| error.to_string())
        });
    };
    for (from, node) in pods.iter().zip(&site.nodes) {
        pods.iter()
            .for_each(|to| get(&from.namespace, &to.address, 80, 1));
        get(&from.namespace, SERVICE, 80, 30);
        get(&site.outside.namespace, &node.address(0), HOST_PORT, 1);
    }
}

/// Shows that the cluster and the checks are right. The stand-in stays for [`move_to_weft`].
pub(super) fn services_work_on_the_reference_plugins(site: &Site) {
    set_up_nodes(site);
    let workload = Workload::start(site);
    for mode in ["iptables", "nftables"] {
        for node in &site.cluster.nodes {
            let start = format!("start_proxy {mode} --cluster-cidr {RANGE}");
            site.cluster
                .step(node, &start)
                .expect("kube-proxy restarts");
        }
        workload.check(site, mode);
    }
    workload.remove(site);
}

/// Checks that traffic between two pods goes on during some work.
fn watch(what: &str, [from, to]: [&Pod; 2], work: impl FnOnce()) {
    let seen = steady::during(
        &from.namespace,
        (&to.namespace, &to.address),
        Load::LIGHT,
        work,
    );
    say(&format!("{what}: {seen:?}\n"));
    assert!(seen.lost * 100 <= seen.sent, "{what}: {seen:?}");
}

/// Follows the guide, while pods that stay where they are exchange traffic.
pub(super) fn move_to_weft(site: &Site) {
    const PAGE: &str = include_str!("../../../../../docs/migrating-from-flannel.md");
    let control = &site.cluster.control;
    if site.cluster.nodes[0]
        .try_run("ip link show flannel.1")
        .is_err()
    {
        set_up_nodes(site);
    }
    create_daemon_set(site);
    start_servers(site);
    site.run(&format!(
        "kubectl create service clusterip web --clusterip {SERVICE} --tcp 80"
    ));
    let [old2, old3] = ["n2", "n3"].map(|node| server(site, node));
    let [prepare, move_node, list_pods] = steps(PAGE, "Move the nodes");
    let [remove_flannel] = steps(PAGE, "Remove Flannel");
    let move_node = |node: &str| {
        move_node.with(&format!("NODE={node}")).run(control);
        let pod = server(site, node);
        assert!(!pod.address.starts_with("10.244."), "{}", pod.address);
        list_pods.with(&format!("NODE={node}")).run(control);
        pod
    };

    watch(
        "Flannel's pods during the installation",
        [&old2, &old3],
        || {
            site.cluster
                .set_proxy_mode("iptables")
                .expect("kube-proxy restarts");
            site.install();
            prepare.run(control);
        },
    );
    let new1 = move_node("n1");
    check_servers(site, [&new1, &old2, &old3]);
    let mut moved = Vec::new();
    watch(
        "from Weft to Flannel while another node moves",
        [&new1, &old3],
        || moved.push(move_node("n2")),
    );
    let new2 = moved.remove(0);
    watch("Weft's pods during the rest", [&new1, &new2], || {
        moved.push(move_node("n3"));
        remove_flannel.run(control);
    });
    check_servers(site, [&new1, &new2, &moved[0]]);
    assert_removed(site);
    site.run("kubectl delete daemonset,service web; kubectl delete pods --all");
}

/// Checks that the nodes have nothing of Flannel, and that Weft reports no trouble.
fn assert_removed(site: &Site) {
    for (node, host) in site.cluster.nodes.iter().zip(&site.nodes) {
        let left = node.run(
            "ip address; ip route; ls /etc/cni/net.d; iptables-save | grep -e '-A FLANNEL' || :",
        );
        assert!(
            !["flannel", "FLANNEL", "cni0", "10.244."]
                .iter()
                .any(|remnant| left.contains(remnant)),
            "{left}"
        );
        node.run("echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables");
        wait_summary(host, |status| !status.contains("Trouble"));
    }
}

/// Puts the stand-in on nodes from which Weft was removed, and sees the waiting servers start on it.
pub(super) fn return_to_it(site: &Site) {
    set_up_nodes(site);
    let [from, to] = ["n1", "n3"].map(|node| server(site, node));
    assert!(to.address.starts_with("10.244."), "{}", to.address);
    wait_ping(&from.namespace, &to.address);
}
