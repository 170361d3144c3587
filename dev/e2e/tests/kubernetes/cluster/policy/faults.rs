//! What may happen to the daemon, its rules and its API server.

use super::*;

const KILL: &str = "pkill -KILL -f '^weft kube'";
const FLUSH: &str = "nft 'delete table inet weft_policy; delete table bridge weft_policy'";

impl Shop {
    /// A connection that began while the rules were gone is cut off afterwards, unless they allow it.
    fn check_connections_after_flush(&self, shut: &Listener) {
        let node = &self.site.cluster.nodes[0];
        let open = Listener::new(&self.db.namespace, OPEN);
        let establish = |client: &Pod, listener: &Listener, port: u16| {
            let socket = client
                .namespace
                .within(|| UdpSocket::bind("0.0.0.0:0"))
                .expect("a port");
            socket
                .connect((self.db.address.as_str(), port))
                .expect("a route");
            wait_until("the datagram", || {
                listener.hears_after(|| drop(socket.send(b"?")))
            });
            listener.answer((
                &client.address,
                socket.local_addr().expect("it is bound").port(),
            ));
            socket
        };

        let allowed = establish(&self.web, &open, OPEN);
        node.run(&format!("pkill -STOP -f '^weft kube'; {FLUSH}"));
        let forbidden = establish(&self.strangers[0], shut, SHUT + 1);
        node.run("pkill -CONT -f '^weft kube'");

        wait_until("the connection to be cut off", || {
            !shut.hears_after(|| drop(forbidden.send(b"?")))
        });
        assert!(open.hears_after(|| drop(allowed.send(b"?"))));
    }

    pub(super) fn check_faults(&self) {
        let (site, db, near) = (&self.site, &self.db, &self.strangers[0]);
        let (node, n1, control) = (
            &site.cluster.nodes[0],
            &site.nodes[0],
            &site.cluster.control,
        );
        node.run("nft 'add table inet other; add chain inet other own'");
        let shut = Listener::new(&db.namespace, SHUT + 1);
        shut.assert_deaf(&near.namespace, &db.address, || {
            site.set_flags("--no-fastdp --mtu=1376");
            n1.wait_status("connections", |status| {
                status.matches(" sleeve ").count() == 2
            });
            self.check();
            self.check_without_bridge_netfilter();
            control.run("pkill -STOP -x kube-apiserver");
            node.run(KILL);
            wait_summary(n1, |status| {
                status.contains("cannot watch the NetworkPolicies")
            });
            self.check();
        });

        // Without the API server, a daemon that has just started knows only which pods are isolated.
        node.run(FLUSH);
        node.wait("nft list table bridge weft_policy")
            .expect("the rules return");
        assert!(!shut.hears(&near.namespace, &db.address));
        assert!(!Listener::new(&db.namespace, OPEN).hears(&self.web.namespace, &db.address));
        wait_ping(&near.namespace, &self.web.address);
        assert!(n1.status("policy").contains("waiting for the API server"));
        control.run("pkill -CONT -x kube-apiserver");
        n1.wait_status("policy", |status| status.contains("Status: enforcing\n"));
        self.check();

        // The periodic check alone could not be in time on each occasion.
        for _ in 0..3 {
            node.run(&format!(
                "{FLUSH}; sleep 1; nft list table inet weft_policy"
            ));
            assert!(!shut.hears(&near.namespace, &db.address));
        }
        self.check_connections_after_flush(&shut);
        assert!(node.run("nft list table inet other").contains("own"));
    }

    /// Hides the module's directory from the daemon, because unloading it would affect the whole machine.
    fn check_without_bridge_netfilter(&self) {
        let (site, db) = (&self.site, &self.db);
        let (node, n1) = (&site.cluster.nodes[0], &site.nodes[0]);
        node.wait("test $(pgrep -cf '^weft kube') = 1")
            .expect("the old pod ends");
        site.follow_log();
        let namespace = "--namespace $(pgrep -of '^weft kube')";
        node.run(&format!(
            "mount {namespace} -t tmpfs none /proc/sys/net/bridge"
        ));
        assert!(wait_trouble(n1, "policy-rules-failed").contains("br_netfilter"));
        assert!(!Listener::new(&db.namespace, OPEN).hears(&self.web.namespace, &db.address));
        let mut replica = site.pod_object("replica", "n1");
        replica["metadata"]["labels"]["name"] = "db".into();
        site.create(&[replica]);
        site.start_pods([("open", "n1")]);
        let events = "kubectl get events --field-selector involvedObject.name=replica | grep 'NetworkPolicies of the pod.*br_netfilter'";
        site.cluster
            .control
            .wait(events)
            .expect("the pod is refused");
        node.run(&format!("umount {namespace} /proc/sys/net/bridge"));
        wait_over(n1, "policy-rules-failed");
        site.pod("replica");
    }
}
