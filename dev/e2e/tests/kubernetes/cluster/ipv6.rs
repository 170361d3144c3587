//! Services and policies over IPv6: in a dual-stack cluster by the manifest, and in an IPv6-only cluster by the chart.

use lab::bundle::HELM;
use lab::guide::Guide;
use lab::kubernetes::IPV6_PREFIX;

use super::*;

/// Starts a cluster, and runs the commands under a heading of the guide to IPv6.
fn start(stack: Stack, heading: &str) -> Option<Rc<Site>> {
    let helm = HELM.require()?;
    let site = Site::with_stack(Lab::plain()?, stack)?;
    let control = &site.cluster.control;
    control
        .link(&[helm.join("bin/helm")])
        .expect("it is linked");
    for node in &site.cluster.nodes {
        node.run(&format!("ip6tables -P FORWARD DROP; ctr -n k8s.io images tag {WEFT} docker.io/library/weft:1.0.0"));
    }
    let chart = crate::kubernetes::chart::CHART;
    let guide = Guide::new(include_str!("../../../../../docs/ipv6.md"));
    let commands = guide.only(|title| title == heading).take(heading);
    // The IPv6-only cluster has a passphrase, so the other one tests the fast datapath.
    let commands = commands.replace("--secret weft", "--no-encryption");
    site.run(&format!(
        "helm package {chart} --version 1.0.0 --app-version 1.0.0; CHART=weft-1.0.0.tgz PREFIX={IPV6_PREFIX}\n{commands}\n{ROLLOUT}"
    ));
    site.has_weft.set(true);
    Some(site)
}

/// Returns the addresses that Kubernetes lists for a pod, after checking that its interface has exactly those.
fn addresses(site: &Site) -> Vec<String> {
    let [pod, _] = site.workload().pods_on_two_nodes();
    let listed = site.run("kubectl get pod a1 -o jsonpath='{.status.podIPs[*].ip}'");
    let found = pod.namespace.ip(&[
        "-brief", "address", "show", "dev", "eth0", "scope", "global",
    ]);
    let found = found
        .split_whitespace()
        .filter_map(|cidr| Some(cidr.split_once('/')?.0.to_owned()));
    let found = Vec::from_iter(found);
    assert_eq!(found.join(" "), listed);
    found
}

const SCENARIOS: &[Scenario<Rc<Site>>] = &[
    ("services", |site| site.workload().check_both_modes(site)),
    ("addresses", |site| {
        let expected = if site.cluster.stack == Stack::Dual {
            2
        } else {
            1
        };
        assert_eq!(addresses(site).len(), expected);
    }),
    ("metrics", |site| {
        let node = site.cluster.stack.address(&site.nodes[0]);
        for port in [6781, 6782] {
            let metrics = site.run(&format!("busybox wget -qO- http://[{node}]:{port}/metrics"));
            assert!(metrics.contains("weave"), "{metrics}");
        }
    }),
    ("evasions", policy::no_pod_evades_the_policy_over_ipv6),
    // The kernel test in `policy/network_policy.rs` checks every state.
    ("truth_tables", |site| {
        policy::replay::check_sample(site, 48)
    }),
];

#[test]
#[ignore = "needs root, Kubernetes and Helm"]
fn a_dual_stack_cluster_passes_its_scenarios() {
    let lose_prefix: Scenario<Rc<Site>> = ("lost_prefix", |site| {
        updates::hold_back(site, "WEFT_IPV6_PREFIX-", "have IPv6 addresses");
        updates::undo(site);
    });
    scenarios::run(
        || start(Stack::Dual, "Dual stack"),
        &[SCENARIOS, &[lose_prefix]].concat(),
    );
}

#[test]
#[ignore = "needs root, Kubernetes and Helm"]
fn an_ipv6_only_cluster_passes_its_scenarios() {
    // The next daemon finds a pod's IPv4 number only in its IPv6 address.
    let update: Scenario<Rc<Site>> = ("rolling_update", |site| {
        let before = (addresses(site), owners(&site.nodes[0]));
        let refused = site.cluster.control.answer(
            "cd; helm upgrade weft weft-1.0.0.tgz -n kube-system --set encryption.enabled=true",
        );
        assert!(refused.err.contains("would lose their IPv6"), "{refused:?}");
        site.roll();
        assert_eq!((addresses(site), owners(&site.nodes[0])), before);
    });
    scenarios::run(
        || start(Stack::Ipv6, "IPv6 only"),
        &[&[update], SCENARIOS].concat(),
    );
}
