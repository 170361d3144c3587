//! Weft as the pod network of a real Kubernetes cluster with three nodes.
//!
//! Each test starts a cluster and runs a list of [`scenarios`] on it.

mod flannel;
mod flows;
mod getting_started;
mod guides;
mod health;
mod helm;
mod ipv6;
mod migration;
mod policy;
mod removal;
mod scenarios;
mod services;
mod updates;

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::sync::Once;
use std::time::Duration;

use lab::host::Host;
use lab::image::{BUSYBOX, WEFT};
use lab::kubernetes::{Cluster, Stack, require_bundles};
use lab::namespace::Namespace;
use lab::polling::{Stopwatch, holds_for, wait_for, wait_until};
use lab::steady::{self, Load};
use lab::traffic::wait_ping;
use lab::{Lab, say};
use serde_json::{Value, json};

use crate::endpoints::api::owners;
use guides::{Step, steps};
use scenarios::Scenario;
use services::Workload;

const GETTING_STARTED: &str = include_str!("../../../../docs/kubernetes.md");
const OPERATIONS: &str = include_str!("../../../../docs/kubernetes-operations.md");

const ROLLOUT: &str = "kubectl -n kube-system rollout status daemonset/weave-net --timeout 200s";

/// A cluster, and a machine beside it.
struct Site {
    /// Started by the first scenario that needs it.
    workload: OnceCell<Workload>,
    /// The server on node n2, which outlives a workload.
    node_server: Once,
    has_weft: Cell<bool>,
    /// What each node had before any network.
    inventories: Vec<String>,
    cluster: Cluster,
    nodes: [Rc<Host>; 3],
    outside: Rc<Host>,
    lab: Lab,
}

/// A running pod. Its processes end with this value.
struct Pod {
    namespace: Namespace,
    /// The IPv6 address, if it has one.
    address: String,
}

impl Site {
    fn new(lab: Lab) -> Option<Rc<Self>> {
        Self::with_stack(lab, Stack::Ipv4)
    }

    fn with_stack(lab: Lab, stack: Stack) -> Option<Rc<Self>> {
        let bundles = require_bundles()?;
        let names = ["n1", "n2", "n3", "control", "outside"];
        let hosts = match stack {
            Stack::Ipv6 => names.map(|name| lab.host(name)),
            Stack::Ipv4 | Stack::Dual => lab.hosts(names),
        };
        if stack != Stack::Ipv4 {
            lab.network("fd77::", &hosts.each_ref().map(AsRef::as_ref));
        }
        let [n1, n2, n3, control, outside] = hosts;
        let cluster = Cluster::start_with(stack, &bundles, &control, &[&n1, &n2, &n3])
            .expect("the cluster starts");
        for node in &cluster.nodes {
            // The machines come from one image.
            node.run("echo 0123456789abcdef0123456789abcdef >/etc/machine-id");
            // Weft must not depend on this, and kube-proxy does not set it.
            node.run("echo 0 | tee /proc/sys/net/bridge/bridge-nf-call-ip*tables");
        }
        Some(Rc::new(Self {
            workload: OnceCell::new(),
            node_server: Once::new(),
            has_weft: Cell::new(false),
            inventories: cluster.nodes.iter().map(removal::inventory).collect(),
            cluster,
            nodes: [n1, n2, n3],
            outside,
            lab,
        }))
    }

    /// Returns the first value in a cluster without IPv6, and otherwise the second.
    fn by_family<T>(&self, ipv4: T, ipv6: T) -> T {
        if self.cluster.stack == Stack::Ipv4 {
            ipv4
        } else {
            ipv6
        }
    }

    /// Installs Weft, unless an earlier scenario has. An encrypted lab follows the guide.
    fn install(&self) {
        if self.has_weft.replace(true) {
            return;
        }
        if self.nodes[0].password().is_some() {
            self.run("weft kube manifest --image $IMAGE --secret weft >weft.yaml");
            let [install] = steps(GETTING_STARTED, "Install");
            install.run(&self.cluster.control);
        } else {
            self.run(&format!(
                "weft kube manifest --image $IMAGE --no-encryption | kubectl apply -f -; {ROLLOUT}"
            ));
        }
    }

    /// Returns the pods and Services on Weft's network.
    fn workload(&self) -> &Workload {
        self.install();
        self.workload.get_or_init(|| Workload::start(self))
    }

    /// Runs the only block under a heading of the guide to operations.
    fn follow_guide(&self, heading: &str) {
        let [step] = steps(OPERATIONS, heading);
        step.run(&self.cluster.control);
    }

    /// Runs shell lines on the control plane.
    fn run(&self, lines: &str) -> String {
        self.cluster.control.run(&guides::script(lines))
    }

    fn create(&self, objects: &[Value]) {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        self.cluster
            .control
            .write("/run/objects.json", &list.to_string())
            .expect("it is written");
        self.run("kubectl create -f /run/objects.json");
    }

    /// Returns the object of an idle pod with the label `name`.
    fn pod_object(&self, name: &str, node: &str) -> Value {
        let container = json!({"name": "idle", "image": BUSYBOX, "imagePullPolicy": "Never", "env": [{"name": "POD", "value": self.mark("default", name)}],
            "command": ["sh", "-c", "echo started; exec sleep 1000000"]});
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"name": name}},
            "spec": {"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container]}})
    }

    /// Returns the value of the variable by which a pod's process is found.
    fn mark(&self, namespace: &str, pod: &str) -> String {
        format!("{}/{namespace}/{pod}", self.lab.directory().display())
    }

    /// Waits until a pod runs.
    fn pod(&self, name: &str) -> Pod {
        self.pod_in("default", name)
    }

    fn pod_in(&self, namespace: &str, name: &str) -> Pod {
        self.run(&format!(
            "kubectl -n {namespace} wait --for condition=Ready pod/{name} --timeout 200s"
        ));
        let pid = wait_for("the pod's process", || {
            find_process(&format!("POD={}\0", self.mark(namespace, name))).ok_or_else(String::new)
        });
        Pod {
            namespace: Namespace::of_process(&pid),
            address: self.run(&format!(
                "kubectl -n {namespace} get pod {name} -o jsonpath='{{.status.podIPs[-1].ip}}'"
            )),
        }
    }

    fn start_pods<const N: usize>(&self, pods: [(&str, &str); N]) -> [Pod; N] {
        self.create(&pods.map(|(name, node)| self.pod_object(name, node)));
        pods.map(|(name, _)| self.pod(name))
    }

    /// Returns the entries of the ConfigMap's list.
    fn listed(&self) -> Vec<Value> {
        let list = self.run(r"kubectl -n kube-system get configmap weave-net -o jsonpath='{.metadata.annotations.kube-peers\.weave\.works/peers}'");
        let list: Value = serde_json::from_str(&list).expect("JSON");
        list["Peers"].as_array().expect("a list").clone()
    }

    fn peer_name(&self, node: usize) -> String {
        wait_for("the daemon's name", || {
            self.nodes[node].try_weft(&["report", "-f", "{{.Router.Name}}"])
        })
        .trim()
        .to_owned()
    }

    /// Replaces every pod of Weft while a TCP connection between two nodes is in use.
    fn roll(&self) {
        let [from, to] = self.workload().pods_on_two_nodes();
        let seen = steady::during(
            &from.namespace,
            (&to.namespace, &to.address),
            Load::LIGHT,
            || {
                self.run(&format!(
                    "kubectl -n kube-system rollout restart daemonset/weave-net; {ROLLOUT}"
                ));
            },
        );
        say(&format!("rolling update: {seen:?}\n"));
        assert_eq!(
            self.run("kubectl -n kube-system get pods -o jsonpath={..restartCount}")
                .replace(['0', ' '], ""),
            ""
        );
    }
}

/// Returns the ID of a process whose environment contains the text.
pub(crate) fn find_process(variable: &str) -> Option<String> {
    let mut pids = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let found = pids.find(|process| {
        std::fs::read_to_string(process.path().join("environ"))
            .is_ok_and(|environment| environment.contains(variable))
    });
    found.map(|process| process.file_name().to_string_lossy().into_owned())
}

fn wait_summary(host: &Host, fact: impl Fn(&str) -> bool) {
    wait_for("the summary of weft status", || {
        let status = host.try_weft(&["status"])?;
        fact(&status).ok_or(status)
    });
}

fn change_the_passphrase(site: &Site) {
    let [from, to] = site.workload().pods_on_two_nodes();
    let control = &site.cluster.control;
    let [add, added, swap, swapped, remove] = steps(OPERATIONS, "Change the passphrase");
    // A kubelet reads a Secret again when its pod changes, and otherwise once a minute.
    let hurry =
        "kubectl -n kube-system annotate pods --all --overwrite lab=$(date +%s%N) >/dev/null";

    let seen = steady::during(
        &from.namespace,
        (&to.namespace, &to.address),
        Load::LIGHT,
        || {
            for (round, status) in [(&add, &added), (&swap, &swapped)] {
                round.run(control);
                status.with(hurry).wait(control);
            }
            remove.run(control);
            site.run(&format!("{hurry}; sleep 1; {hurry}"));
            for node in &site.nodes {
                wait_summary(node, |summary| !summary.contains("Passphrase:"));
                node.wait_established(2);
            }
        },
    );
    say(&format!("change of the passphrase: {seen:?}\n"));
    let log = site.run("kubectl -n kube-system logs -l name=weave-net --tail 1000");
    assert_eq!(
        log.matches("the passphrases have changed").count(),
        9,
        "{log}"
    );
    assert!(
        log.contains("no longer has the passphrase") && !log.contains("[passphrase-"),
        "{log}"
    );
    assert_eq!(
        site.run("kubectl -n kube-system get pods -o jsonpath={..restartCount}"),
        "0 0 0"
    );
}

fn check_by_the_guide(site: &Site) {
    site.workload();
    Workload::check_weave_command(site);
    getting_started::check(site);
}

fn upgrade_by_the_guide(site: &Site) {
    site.install();
    let refused = site
        .cluster
        .control
        .answer("kubectl -n kube-system exec daemonset/weave-net -- weft reset");
    assert!(refused.err.contains("weft/remove=true"), "{refused:?}");

    let [reconcile, replace] = steps(OPERATIONS, "Upgrade");
    reconcile.run(&site.cluster.control);
    replace.run(&site.cluster.control);
    assert!(
        site.run("kubectl -n kube-system get daemonset weave-net -o yaml")
            .contains("secretName: weft")
    );
}

fn lose_the_api_server(site: &Site) {
    site.workload();
    let (n1, control) = (&site.nodes[0], &site.cluster.control);
    control.run("pkill -STOP -x kube-apiserver");
    site.cluster.nodes[0].run("pkill -KILL -f '^weft kube'");
    wait_summary(n1, |status| status.contains("cannot watch the Nodes"));
    n1.wait_established(2);
    control.run("pkill -CONT -x kube-apiserver");
}

fn delete_a_node(site: &Site) {
    let ([from, _], [n1, _, n3]) = (site.workload().pods_on_two_nodes(), &site.nodes);
    assert_eq!(site.listed().len(), 3);
    let (name, last) = (site.peer_name(2), &site.cluster.nodes[2]);
    site.run("kubectl delete pod web3");
    wait_until("the pod's address is free", || {
        owners(n3) == ["weave:expose"]
    });
    last.run("pkill -KILL -x kubelet");
    let [delete, check] = steps(OPERATIONS, "Remove a node");
    delete.with("NODE=n3").run(&site.cluster.control);
    n1.wait_status("targets", |targets| targets.lines().count() == 1);
    assert!(
        site.listed().len() == 3 && n1.status("ipam").contains(&name),
        "a peer that runs was removed"
    );
    last.run("pkill -KILL -f '^weft kube'");
    let watch = Stopwatch::start();
    n1.wait_status("ipam", |ipam| {
        !ipam.contains(&name) && !ipam.contains("unreachable")
    });
    say(&format!(
        "the addresses of a deleted node were back after {watch}\n"
    ));
    wait_until("the peer is unlisted", || site.listed().len() == 2);
    check
        .ignore("327680 IPs (31.2% of total) (2 active)")
        .ignore("720896 IPs (68.8% of total)")
        .wait(&site.cluster.control);

    site.cluster
        .step(last, &format!("start_kubelet {}", n3.address(0)))
        .expect("the kubelet starts");
    last.wait("grep -r 'removing persisted data' /var/log/pods")
        .expect("the node starts afresh");
    let [returned] = site.start_pods([("returned", "n3")]);
    wait_ping(&from.namespace, &returned.address);
    wait_until("the peer is listed again", || site.listed().len() == 3);
    for node in &site.nodes {
        wait_summary(node, |status| {
            status.contains("Status: ready") && !status.contains("Trouble")
        });
    }
    site.run("kubectl delete pod returned");
}

#[test]
#[ignore = "needs root and Kubernetes"]
fn a_plain_cluster_passes_its_scenarios() {
    let scenarios: &[Scenario<Rc<Site>>] = &[
        ("reference_plugins", |site| {
            flannel::services_work_on_the_reference_plugins(site)
        }),
        ("from_flannel", |site| flannel::move_to_weft(site)),
        ("ring_repair", |site| {
            health::two_nodes_without_the_ring_wait_behind_a_firewall(site)
        }),
        ("cut_off_node", |site| {
            health::a_node_that_is_cut_off_is_marked(site)
        }),
        ("services", |site| site.workload().check_both_modes(site)),
        ("flows", |site| flows::observe_audit_and_enforce(site)),
        ("full_node", |site| updates::update_a_full_node(site)),
        ("missing_image", |site| updates::miss_the_image(site)),
        ("lost_api_server", |site| lose_the_api_server(site)),
        ("deleted_node", |site| delete_a_node(site)),
        ("turning_encryption_on", |site| {
            health::turn_encryption_on(site)
        }),
        ("removal_of_one_node", |site| {
            removal::reset_a_damaged_node(site)
        }),
        ("removal_by_variable", |site| {
            removal::remove_by_the_variable(site)
        }),
        ("removal_by_guide", |site| {
            removal::remove_by_the_guide(site)
        }),
    ];
    scenarios::run(|| Lab::plain().and_then(Site::new), scenarios);
}

#[test]
#[ignore = "needs root and Kubernetes"]
fn an_encrypted_cluster_passes_its_scenarios() {
    let start = || {
        let site = Lab::encrypted().and_then(Site::new)?;
        for node in &site.cluster.nodes {
            node.run("iptables -P FORWARD DROP");
        }
        Some(site)
    };
    let scenarios: &[Scenario<Rc<Site>>] = &[
        ("getting_started", |site| {
            getting_started::follow_the_page(site)
        }),
        ("wrong_surroundings", |site| {
            health::with_wrong_surroundings(site)
        }),
        ("services", |site| site.workload().check_both_modes(site)),
        ("guide_checks", |site| check_by_the_guide(site)),
        ("passphrase_change", |site| change_the_passphrase(site)),
        ("rolling_update", |site| site.roll()),
        ("mistaken_settings", |site| updates::make_mistakes(site)),
        ("confirmed_change", |site| updates::confirm_a_change(site)),
        ("mistakes_in_place", |site| {
            updates::make_mistakes_in_place(site)
        }),
        ("lost_secret", |site| updates::lose_the_secret(site)),
        ("failing_successor", |site| {
            updates::give_the_node_back(site)
        }),
        ("upgrade", |site| upgrade_by_the_guide(site)),
        (
            "policy_in_tunnels",
            policy::no_encrypted_tunnel_skips_the_policy,
        ),
    ];
    scenarios::run(start, scenarios);
}
