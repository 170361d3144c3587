//! What Helm renders from the chart without a cluster.

use std::process::Command;

use lab::bundle::{HELM, HELM_3};
use lab::cni::call;
use lab::host::{Answer, built_weft};
use serde_json::{Value, json};

pub(crate) const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/helm/weft");

/// Like [`template_exactly`], for a cluster without a passphrase unless the values say otherwise.
fn template(namespace: &str, values: &str) -> Option<Answer> {
    let flags = ["--set", "encryption.enabled=false"];
    let is_chosen = values.contains("encryption:");
    template_exactly(namespace, values, if is_chosen { &[] } else { &flags })
}

/// Runs `helm template` with values in YAML, and checks that Helm 3 and 4 agree. Without them, the test is skipped.
fn template_exactly(namespace: &str, values: &str, flags: &[&str]) -> Option<Answer> {
    let [older, newer] = [HELM_3.require()?, HELM.require()?].map(|directory| {
        let mut helm = Command::new(directory.join("bin/helm"));
        helm.env_clear()
            .args(["template", "weft", CHART, "-n", namespace, "-f", "-"])
            .args(flags);
        call(&mut helm, values).expect("helm starts")
    });

    assert_eq!(older.code, newer.code, "{values}: {older:?} {newer:?}");
    assert_eq!(objects(&older.out), objects(&newer.out), "{values}");
    Some(newer)
}

fn objects(yaml: &str) -> Vec<Value> {
    let mut objects: Vec<Value> = serde_saphyr::from_multiple(yaml).expect("it is YAML");
    objects.sort_by_key(|object| object["kind"].to_string());
    objects
}

fn read(file: &str) -> String {
    std::fs::read_to_string(format!("{CHART}/{file}")).expect("the chart has it")
}

fn of_kind<'a>(objects: &'a [Value], kind: &str) -> &'a Value {
    let found = objects.iter().find(|object| object["kind"] == kind);
    found.unwrap_or_else(|| panic!("there is no {kind}"))
}

#[test]
fn the_chart_has_the_version_of_the_workspace() {
    let chart = &objects(&read("Chart.yaml"))[0];
    assert_eq!(chart["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(chart["appVersion"], env!("CARGO_PKG_VERSION"));
}

#[test]
#[ignore = "needs Helm"]
fn the_chart_renders_the_objects_of_the_manifest() {
    let options = [
        (
            "--image a.test/b:1",
            "image: {repository: a.test/b, tag: 1}",
        ),
        ("--secret key", "encryption: {existingSecret: key}"),
        ("--ipalloc-range 10.42.0.0/16", "ipRange: 10.42.0.0/16"),
        ("--ipv6-prefix fd32::/96", "ipv6: {prefix: 'fd32::/96'}"),
        (
            "--ipv6-prefix fd32::/64 --ipv6-only",
            "ipv6: {prefix: 'fd32::/64', only: true}",
        ),
        ("--api-server [fd00::1]:6443", "apiServer: '[fd00::1]:6443'"),
        (
            "--cni-bin-dir /a --cni-conf-dir /b",
            "cni: {binDir: /a, confDir: /b}",
        ),
    ];
    let all = (
        options.map(|option| option.0).join(" "),
        options.map(|option| option.1).join("\n"),
    );
    for (flags, values) in options.into_iter().chain([("", ""), (&*all.0, &*all.1)]) {
        let Some(rendered) = template("kube-system", values) else {
            return;
        };
        let mut weft = Command::new(built_weft());
        weft.env_clear().args(["kube", "manifest"]);
        if !flags.contains("--secret") {
            weft.arg("--no-encryption");
        }
        let manifest = call(weft.args(flags.split_whitespace()), "").expect("weft starts");
        assert_eq!(objects(&rendered.ok()), objects(&manifest.ok()), "{flags}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn the_values_that_the_manifest_lacks_reach_their_objects() {
    let digest = format!("sha256:{}", "0".repeat(64));
    let values = json!({
        "namespaceOverride": "net", "image": {"tag": "1", "digest": digest}, "imagePullSecrets": [{"name": "pull"}],
        "mtu": 8900, "remove": true, "env": {"CONN_LIMIT": 1_000_000, "TEXT": "a: \"b\"\n{{c}}"}, "extraArgs": ["--log-level=debug"],
        "resources": {"limits": {"memory": "1Gi"}}, "tolerations": [{"key": "a"}], "nodeSelector": {"b": "c"},
        "podMonitor": {"enabled": true, "labels": {"release": "d"}}, "prometheusRule": {"enabled": true}, "dashboard": {"enabled": true},
    });
    let Some(rendered) = template("default", &values.to_string()) else {
        return;
    };
    let all = objects(&rendered.ok());
    let pod = &of_kind(&all, "DaemonSet")["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    assert_eq!(container["image"], format!("weft:1@{digest}"));
    assert_eq!(container["args"], values["extraArgs"]);
    assert_eq!(container["resources"]["limits"]["memory"], "1Gi");
    assert_eq!(pod["imagePullSecrets"], values["imagePullSecrets"]);
    assert_eq!(pod["tolerations"], values["tolerations"]);
    assert_eq!(pod["nodeSelector"]["b"], "c");
    let variables = container["env"].as_array().expect("a list");
    for (name, value) in [
        ("WEAVE_MTU", "8900"),
        ("WEFT_KUBE_REMOVE", "1"),
        ("CONN_LIMIT", "1000000"),
        ("TEXT", "a: \"b\"\n{{c}}"),
    ] {
        let variable = json!({"name": name, "value": value});
        assert!(variables.contains(&variable), "{variables:?}");
    }
    for object in &all {
        let expected = match object["kind"].as_str() {
            Some("ClusterRole" | "ClusterRoleBinding") => None,
            Some("Role" | "RoleBinding") => Some("kube-system"),
            _ => Some("net"),
        };
        assert_eq!(object["metadata"]["namespace"].as_str(), expected);
    }
    let file = |name: &str| objects(&read(&format!("monitoring/{name}"))).remove(0);
    let monitor = of_kind(&all, "PodMonitor");
    assert_eq!(monitor["spec"], file("podmonitor.yml")["spec"]);
    assert_eq!(monitor["metadata"]["labels"]["release"], "d");
    assert_eq!(of_kind(&all, "PrometheusRule")["spec"], file("alerts.yml"));
    assert_eq!(
        of_kind(&all, "ConfigMap")["data"]["weft.json"],
        read("monitoring/dashboard.json")
    );
}

#[test]
#[ignore = "needs Helm"]
fn the_chart_takes_the_usual_values() {
    let affinity = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": []}}});
    let values = json!({"affinity": affinity, "podLabels": {"team": "a"}, "podAnnotations": {"prometheus.io/scrape": true}});
    let Some(rendered) = template("net", &values.to_string()) else {
        return;
    };

    let all = objects(&rendered.ok());
    let pod = &of_kind(&all, "DaemonSet")["spec"]["template"];
    assert_eq!(pod["spec"]["affinity"], affinity);
    assert_eq!(
        pod["metadata"],
        json!({"labels": {"name": "weave-net", "team": "a"}, "annotations": {"prometheus.io/scrape": "true"}})
    );

    let turned_off = template("default", "enabled: false").expect("Helm is there");
    assert_eq!(turned_off.ok().trim(), "");
}

#[test]
#[ignore = "needs Helm"]
fn pods_overlap_unless_the_values_choose_otherwise_or_request_resources() {
    let rolling = |surge: Value, unavailable: Value| json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}});
    let overlapping = |count| rolling(count, json!(0));
    let in_place = |count| rolling(json!(0), count);

    for (values, expected) in [
        ("", overlapping(json!(2))),
        (
            "{updateStrategy: null, resources: null}",
            overlapping(json!(2)),
        ),
        ("resources: {limits: {memory: 1Gi}}", overlapping(json!(2))),
        ("resources: {requests: {cpu: 50m}}", in_place(json!(2))),
        (
            "resources: {requests: null, limits: {cpu: 1}}",
            in_place(json!(2)),
        ),
        (
            "updateStrategy: {type: OnDelete}",
            json!({"type": "OnDelete"}),
        ),
        (
            "updateStrategy: {rollingUpdate: {maxSurge: 0}}",
            in_place(json!(2)),
        ),
        (
            "updateStrategy: {rollingUpdate: {maxUnavailable: 10%}}",
            in_place(json!("10%")),
        ),
        (
            "{updateStrategy: {rollingUpdate: {maxSurge: 10%, maxUnavailable: null}}, resources: {requests: {cpu: 1}}}",
            overlapping(json!("10%")),
        ),
    ] {
        let Some(rendered) = template("net", values) else {
            return;
        };
        let all = objects(&rendered.ok());
        let strategy = &of_kind(&all, "DaemonSet")["spec"]["updateStrategy"];
        assert_eq!(*strategy, expected, "{values}");
    }
}

#[test]
#[ignore = "needs Helm"]
fn a_mistake_names_its_value_and_renders_nothing() {
    for (namespace, values, expected) in [
        ("default", "", "-n kube-system"),
        ("net", "iprange: 10.0.0.0/8", "iprange"),
        ("net", "encryption: {enable: true}", "enable"),
        ("net", "encryption: {enabled: 'false'}", "enabled"),
        ("net", "encryption: {enabled: true}", "existingSecret"),
        ("net", "encryption: {}", "encryption.enabled=false"),
        ("net", "ipRange: 10.0.0.0", "ipRange"),
        ("net", "ipRange: 10.256.0.0/16", "ipRange"),
        ("net", "ipRange: 10.33.0.0/12", "ipRange"),
        ("net", "podLabels: {name: a}", "podLabels"),
        (
            "net",
            "updateStrategy: {rollingUpdate: {maxSurge: many}}",
            "maxSurge",
        ),
        (
            "net",
            "updateStrategy: {rollingUpdate: {maxUnavailable: 0}}",
            "maxSurge above 0",
        ),
        ("net", "mtu: 575", "mtu"),
        ("net", "mtu: 65536", "mtu"),
        ("net", "ipv6: {prefix: 'fd32::/112'}", "prefix"),
        ("net", "ipv6: {only: true}", "ipv6.prefix"),
        ("net", "{ipv6: {prefix: 'fd32::/96'}, mtu: 1200}", "1280"),
        ("net", "apiServer: http://a:80", "apiServer"),
        ("net", "cni: {binDir: bin}", "binDir"),
        ("net", "env: {IPALLOC_RANGE: 10.0.0.0/8}", "ipRange"),
        ("net", "env: {WEAVE_PASSWORD: Hunter2}", "existingSecret"),
        (
            "net",
            "env: {EXTRA_ARGS: --password Hunter2}",
            "existingSecret",
        ),
        ("net", "extraArgs: [--password=Hunter2]", "existingSecret"),
        (
            "net",
            "{encryption: {existingSecret: a}, extraArgs: [--no-encryption]}",
            "on and off",
        ),
        (
            "net",
            "{ipRange: 10.0.0.0/16, extraArgs: [--ipalloc-range=10.1.0.0/16]}",
            "twice",
        ),
    ] {
        let Some(Answer { code, out, err }) = template(namespace, values) else {
            return;
        };
        assert!(code != 0 && out.is_empty(), "{values}");
        assert!(
            err.contains(expected) && !err.contains("Hunter2"),
            "{values}: {err}"
        );
    }
}
