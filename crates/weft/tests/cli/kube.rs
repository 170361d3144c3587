//! Mistakes with `weft kube`, which need no cluster.

use std::process::Command;

use lab::cni::call;
use lab::host::Answer;

fn kube(arguments: &str, input: &str) -> Answer {
    let mut command = Command::new(env!("CARGO_BIN_EXE_weft"));
    command
        .env_clear()
        .arg("kube")
        .args(arguments.split_whitespace());
    call(&mut command, input).expect("weft starts")
}

fn daemon_set(variable: &str, value: &str) -> String {
    format!(
        "kind: DaemonSet\nmetadata: {{name: weave-net, namespace: kube-system}}\n\
         spec: {{template: {{spec: {{containers: [{{name: weave, env: [{{name: {variable}, value: '{value}'}}]}}]}}}}}}"
    )
}

#[test]
fn a_mistake_names_its_cause_and_prints_no_manifest() {
    for (arguments, input, expected) in [
        ("", String::new(), "use 'weft kube manifest'"),
        ("--image a", String::new(), "use 'weft kube manifest'"),
        ("manifst", String::new(), "manifest"),
        (
            "manifest --ipalloc-range 10.0.0.0",
            String::new(),
            "invalid --ipalloc-range",
        ),
        (
            "manifest --secret Hunter2!",
            String::new(),
            "not the passphrase",
        ),
        (
            "manifest --api-server http://a:80",
            String::new(),
            "https://HOST:PORT",
        ),
        (
            "manifest --replace",
            String::new(),
            "no DaemonSet kube-system/weave-net",
        ),
        (
            "manifest --undo",
            String::new(),
            "no DaemonSet kube-system/weave-net",
        ),
        (
            "manifest",
            "Error from server".to_owned(),
            "no DaemonSet kube-system/weave-net",
        ),
        (
            "manifest",
            daemon_set("EXTRA_ARGS", "--allow-mcast false"),
            "--FLAG=false",
        ),
        (
            "manifest",
            daemon_set("EXTRA_ARGS", "--policy"),
            "use NetworkPolicies",
        ),
        (
            "manifest",
            daemon_set("EXTRA_ARGS", "--no-such-flag"),
            "--no-such-flag",
        ),
        (
            "manifest",
            daemon_set("EXTRA_ARGS", "--password Hunter2!"),
            "put it in a Secret",
        ),
        (
            "manifest",
            daemon_set("IPALLOC_INIT", "vote"),
            "unknown mode: vote",
        ),
    ] {
        let Answer { code, out, err } = kube(arguments, &input);
        assert!(code != 0 && out.is_empty(), "{arguments} {input}");
        assert!(
            err.contains(expected) && !err.contains("Hunter2"),
            "{arguments} {input}: {err}"
        );
    }
}

#[test]
fn only_a_new_cluster_needs_a_choice_about_encryption() {
    let live = daemon_set("CONN_LIMIT", "5");
    for (arguments, input, expected) in [
        ("manifest", "", "add --secret weft"),
        ("manifest --secret a --no-encryption", "", "either"),
        ("manifest --no-encryption", &live, "only for a new cluster"),
    ] {
        let Answer { code, out, err } = kube(arguments, input);
        let is_refused = code == 1 && out.is_empty();
        assert!(is_refused && err.contains(expected), "{arguments}: {err}");
    }
}

#[test]
fn input_selects_between_a_new_cluster_and_a_replacement() {
    let kinds = |arguments, input: &str| {
        kube(arguments, input)
            .ok()
            .lines()
            .filter(|line| line.starts_with("kind:"))
            .count()
    };
    assert_eq!(kinds("manifest --secret weft", ""), 6);
    assert_eq!(kinds("manifest --no-encryption", ""), 6);
    assert_eq!(kinds("manifest", &daemon_set("CONN_LIMIT", "5")), 1);
}

#[test]
fn the_largest_input_needs_little_memory() {
    let zeros = |count: usize| "0,".repeat(count) + "0";
    let set = r#"{"kind":"DaemonSet","metadata":{"name":"weave-net","namespace":"kube-system"},
        "spec":{"template":{"spec":{"containers":[{"name":"weave"}]}}}}"#;
    let others = format!(r#"{{"data":[{}]}},"#, zeros(1000)).repeat(2000);
    for (input, expected) in [
        (format!("[{}]", zeros(8_000_000)), "too complex"),
        (format!("a: [{}]", zeros(8_000_000)), "too complex"),
        (format!(r#"{{"items":[{others}{set}]}}"#), "kind: DaemonSet"),
    ] {
        let mut command = Command::new("sh");
        // Limits the heap to 96 MiB.
        command.args(["-c", "ulimit -d 98304 && exec \"$0\" kube manifest"]);
        let answer = call(command.arg(env!("CARGO_BIN_EXE_weft")), &input).expect("weft starts");
        assert!(
            answer.out.contains(expected) || answer.err.contains(expected),
            "{answer:?}"
        );
    }
}
