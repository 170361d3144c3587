//! Tests of the manifest. `dev/e2e/tests/kubernetes/cluster.rs` gives it to a real API server.

use serde_json::json;

use super::objects::names;
use super::*;

/// A DaemonSet of Weave Net with an operator's changes.
fn weave() -> Value {
    json!({
        "kind": "DaemonSet",
        "metadata": {"name": "weave-net", "namespace": "kube-system", "resourceVersion": "9"},
        "spec": {"template": {"spec": {
            "tolerations": [{"key": "own"}],
            "initContainers": [{"name": "weave-init", "volumeMounts": [{"name": "cni-conf"}]}],
            "containers": [
                {
                    "name": "weave",
                    "command": ["/weave/launch.sh"],
                    "args": ["--no-discovery"],
                    "env": [
                        {"name": "IPALLOC_RANGE", "value": "10.40.0.0/16"},
                        {"name": "WEAVE_PASSWORD", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}},
                    ],
                    "volumeMounts": [
                        {"name": "weavedb", "mountPath": "/weavedb"},
                        {"name": "cni-machine-id", "mountPath": "/host/etc/machine-id"},
                    ],
                },
                {"name": "weave-npc"},
                {"name": "exporter"},
            ],
            "volumes": [{"name": "weavedb"}, {"name": "cni-conf"}, {"name": "cni-machine-id"}],
        }}},
    })
}

fn options() -> Options {
    Options {
        image: Some("weft:1".to_owned()),
        ..Options::default()
    }
}

fn live(objects: &[Value]) -> Live {
    Live::parse(&to_yaml(objects).unwrap()).unwrap()
}

#[test]
fn a_replacement_keeps_the_operators_settings_and_drops_weave_nets_containers() {
    let set = replacement(&live(&[weave()]), &options()).unwrap();
    let (pod, before) = (
        &set["spec"]["template"]["spec"],
        &weave()["spec"]["template"]["spec"],
    );
    assert_eq!(
        Vec::from_iter(names(&pod["containers"]).chain(names(&pod["initContainers"]))),
        ["weave", "exporter"]
    );
    for kept in ["/tolerations", "/containers/0/env/0", "/containers/0/env/1"] {
        assert_eq!(pod.pointer(kept), before.pointer(kept), "{kept}");
    }
    assert_eq!(
        pod["containers"][0]["args"],
        json!(["--allow-mcast", "--no-discovery"])
    );
    assert_eq!(
        Vec::from_iter(names(&pod["volumes"]).filter(|name| !name.starts_with("weft-"))),
        ["weavedb", "xtables-lock"]
    );
    assert!(set["metadata"]["resourceVersion"].is_null());
}

#[test]
fn a_replacement_keeps_the_flags_of_the_policy_controller() {
    let mut set = weave();
    set["spec"]["template"]["spec"]["containers"][1]["args"] = json!([
        "--log-level=info",
        "--allow-mcast=false",
        "--metrics-addr",
        ":9000"
    ]);
    let set = replacement(&live(&[set]), &options()).unwrap();
    assert_eq!(
        set["spec"]["template"]["spec"]["containers"][0]["args"],
        json!([
            "--allow-mcast=false",
            "--npc-metrics-addr=:9000",
            "--no-discovery"
        ])
    );
}

#[test]
fn a_migration_installs_the_plugin_where_weave_net_did() {
    let mut set = weave();
    let pod = &mut set["spec"]["template"]["spec"];
    pod["initContainers"][0]["volumeMounts"] = json!([
        {"name": "opt", "mountPath": "/host/opt"},
        {"name": "etc", "mountPath": "/host/etc"},
        {"name": "args", "mountPath": "/host/etc/cni/net.d/", "subPath": "cni-network"},
    ]);
    pod["volumes"] = ["opt", "etc", "args"]
        .map(|name| json!({"name": name, "hostPath": {"path": format!("/snap/{name}")}}))
        .into();
    let directories = |set: Value| {
        let volumes = set["spec"]["template"]["spec"]["volumes"]
            .as_array()
            .unwrap();
        ["weft-cni-bin", "weft-cni-conf"].map(|name| {
            volumes
                .iter()
                .find(|volume| volume["name"] == name)
                .unwrap()["hostPath"]["path"]
                .clone()
        })
    };
    for change in [replacement, undo] {
        assert_eq!(
            directories(change(&live(&[set.clone()]), &options()).unwrap()),
            ["/snap/opt/cni/bin", "/snap/args/cni-network"]
        );
    }
    assert_eq!(
        directories(replacement(&live(&[weave()]), &options()).unwrap()),
        ["/opt/cni/bin", "/etc/cni/net.d"]
    );
}

/// Returns Weft's DaemonSet on three updated nodes, with these requests and limits of a rolling update.
fn installed(requests: &Value, limits: &Value) -> Value {
    let mut set = fresh(&options()).remove(5);
    set["spec"]["updateStrategy"]["rollingUpdate"] = limits.clone();
    set["spec"]["template"]["spec"]["containers"][0]["resources"]["requests"] = requests.clone();
    set["metadata"]["generation"] = 2.into();
    set["status"] =
        json!({"observedGeneration": 2, "desiredNumberScheduled": 3, "updatedNumberScheduled": 3});
    set
}

fn upgraded_spec(set: &Value) -> Value {
    let next = replacement(&live(std::slice::from_ref(set)), &options()).unwrap();
    next["spec"].clone()
}

fn in_place(count: impl Into<Value>) -> Value {
    json!({"maxSurge": 0, "maxUnavailable": count.into()})
}

#[test]
fn an_upgrade_replaces_former_defaults_so_that_pods_overlap() {
    let wefts = json!({"cpu": "50m", "memory": "64Mi"});
    let weave_nets = json!({"cpu": "50m"});

    for mut set in [
        installed(&wefts, &json!({"maxSurge": 1, "maxUnavailable": 0})),
        installed(&wefts, &in_place(2)),
        installed(&weave_nets, &in_place(1)),
    ] {
        set["spec"]["minReadySeconds"] = 5.into();
        let spec = upgraded_spec(&set);
        assert_eq!(spec["minReadySeconds"], 0);
        assert_eq!(spec["updateStrategy"]["rollingUpdate"]["maxUnavailable"], 0);
        assert_eq!(spec, fresh(&options())[5]["spec"]);
    }
}

#[test]
fn an_upgrade_keeps_chosen_requests_and_a_chosen_strategy() {
    let former = json!({"cpu": "50m", "memory": "64Mi"});
    let mut with_sidecar = installed(&former, &in_place(2));
    let containers = &mut with_sidecar["spec"]["template"]["spec"]["containers"];
    objects::put(containers, json!({"name": "exporter"}));
    let mut with_delay = installed(&former, &in_place(2));
    with_delay["spec"]["minReadySeconds"] = 30.into();

    for set in [
        installed(&former, &in_place("10%")),
        installed(&former, &json!({"maxSurge": "10%", "maxUnavailable": 0})),
        installed(&json!({"cpu": "1"}), &in_place(2)),
        installed(&objects::no_requests(), &in_place(2)),
        with_sidecar,
        with_delay,
    ] {
        assert_eq!(upgraded_spec(&set), set["spec"]);
    }
}

#[test]
fn pods_do_not_overlap_while_a_node_may_still_run_weave_net() {
    for field in ["updatedNumberScheduled", "observedGeneration"] {
        let mut set = installed(&json!({"cpu": "50m"}), &in_place(1));
        set["status"][field] = 1.into();
        assert_eq!(upgraded_spec(&set), set["spec"], "{field}");
    }
}

#[test]
fn an_upgrade_keeps_the_secret_and_the_directories() {
    let chosen = Options {
        secret: Some("s".to_owned()),
        cni_bin_dir: Some("/bin/cni".to_owned()),
        ..options()
    };
    let first = fresh(&chosen);
    for options in [Options::default(), chosen] {
        assert_eq!(
            replacement(&live(&first), &options).unwrap()["spec"],
            first[5]["spec"]
        );
    }
}

#[test]
fn a_migration_that_would_lose_something_is_refused() {
    let mut scripted = weave();
    scripted["spec"]["template"]["spec"]["containers"][0]["command"] =
        json!(["sh", "-c", "MTU=9 /launch.sh"]);
    for (input, range, expected) in [
        (scripted, None, "a command of its own"),
        (
            weave(),
            Some("10.0.0.0/8".to_owned()),
            "keeps the address range",
        ),
    ] {
        let error = replacement(&live(&[input]), &Options { range, ..options() }).unwrap_err();
        assert!(error.0.contains(expected), "{error}");
    }
}

#[test]
fn the_way_back_adds_containers_that_the_next_migration_removes() {
    let set = undo(&live(&[weave()]), &options()).unwrap();
    let pod = &set["spec"]["template"]["spec"];
    assert_eq!(
        Vec::from_iter(names(&pod["initContainers"])),
        ["weft-undo", "weave-init"]
    );
    let containers = pod["containers"].as_array().unwrap();
    assert_eq!(
        (json!(containers[..3]), &containers[3]["name"]),
        (
            weave()["spec"]["template"]["spec"]["containers"].take(),
            &json!("weft-release-policy")
        )
    );
    let again = replacement(&live(&[set]), &options()).unwrap();
    assert_eq!(
        Vec::from_iter(names(&again["spec"]["template"]["spec"]["containers"])),
        ["weave", "exporter"]
    );
    assert!(undo(&live(&fresh(&options())), &options()).is_err());
}

#[test]
fn text_that_kubernetes_would_read_as_another_type_is_quoted() {
    for text in [
        "0", "yes", "off", "n", "1e3", "0x10", "010", "1_000", "null", "~", "a: b", "# c", "",
    ] {
        let yaml = to_yaml(&[json!({"value": text})]).unwrap();
        assert!(
            yaml.starts_with("value: \"") || yaml.starts_with("value: '"),
            "{yaml}"
        );
    }
}

#[test]
fn bad_input_is_an_error_that_does_not_quote_it() {
    let mut bomb =
        "a0: &a0 [secret, secret, secret, secret, secret, secret, secret, secret]\n".to_owned();
    for level in 1..20 {
        bomb += &format!(
            "a{level}: &a{level} [{}]\n",
            format!("*a{}, ", level - 1).repeat(8)
        );
    }
    let odd = r#"{"kind":"DaemonSet","metadata":{"name":"weave-net","namespace":"kube-system"},"spec":"secret"}"#;
    for text in ["", "secret", "a: [secret", &"[".repeat(100_000), &bomb, odd] {
        assert!(!Live::parse(text).unwrap_err().0.contains("secret"));
    }
}

/// Returns [`weave`] with one more field in its main container.
fn weave_with(field: &str, value: Value) -> Live {
    let mut set = weave();
    set["spec"]["template"]["spec"]["containers"][0][field] = value;
    live(&[set])
}

#[test]
fn a_shell_around_the_launcher_is_accepted_only_if_it_changes_no_setting() {
    for (script, is_accepted) in [
        ("exec /weave/launch.sh", true),
        (
            "sed '/ipset destroy x$/ i sleep 1' /weave/launch.sh | /bin/sh",
            true,
        ),
        (
            "sed '/^set -e/ i WEAVE_MTU=1300' /weave/launch.sh | /bin/sh",
            false,
        ),
        (
            "sed 's/6783/7000/;/x/ i sleep 1' /weave/launch.sh | sh",
            false,
        ),
        ("WEAVE_MTU=1300 /weave/launch.sh", false),
        ("/weave/launch.sh --no-discovery", false),
    ] {
        let live = weave_with("command", json!(["/bin/sh", "-c", script]));
        assert_eq!(
            replacement(&live, &options()).is_ok(),
            is_accepted,
            "{script}"
        );
    }
}

#[test]
fn commands_that_need_weave_nets_image_are_removed_and_named() {
    let probe = json!({"exec": {"command": ["sh", "-c", "iptables-save | grep WEAVE"]}});
    for (field, value, named) in [
        ("livenessProbe", probe.clone(), "livenessProbe"),
        ("startupProbe", probe.clone(), "startupProbe"),
        ("lifecycle", json!({"preStop": probe}), "preStop"),
    ] {
        let live = weave_with(field, value);
        let set = replacement(&live, &options()).unwrap();
        assert!(!set.to_string().contains("iptables-save"), "{set}");
        assert!(notices(&live).unwrap()[0].starts_with(named));
    }

    let by_http = json!({"httpGet": {"path": "/status", "port": 6784}});
    let set = replacement(&weave_with("livenessProbe", by_http.clone()), &options()).unwrap();
    assert_eq!(
        set["spec"]["template"]["spec"]["containers"][0]["livenessProbe"],
        by_http
    );
}

#[test]
fn a_sidecar_and_a_secret_are_named_before_a_migration_only() {
    let before = live(&[weave()]);
    let messages = notices(&before).unwrap();
    assert!(
        messages[0].contains("container exporter") && messages[1].contains("key k of the Secret s"),
        "{messages:?}"
    );

    let after = live(&[replacement(&before, &options()).unwrap()]);
    assert_eq!(notices(&after).unwrap(), [""; 0]);
}
