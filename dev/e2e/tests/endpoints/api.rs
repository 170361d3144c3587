//! Kernel tests of `/v1/endpoints`, the API of container runtimes other than Docker.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;

use lab::Lab;
use lab::host::{Container, Host};
use lab::polling::{LONG, wait_until};
use lab::traffic::wait_ping;
use serde_json::{Value, json};

pub(crate) fn call(host: &Host, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let socket = api::client::Endpoint::Unix(host.path("run/weft.sock"));
    let body = body.to_string();
    let body = (method == "POST").then_some(("application/json", body.as_str()));
    let answer = socket
        .request(method, path, None, body)
        .expect("the daemon answers");
    (
        answer.status,
        serde_json::from_str(&answer.body).expect("JSON"),
    )
}

/// Calls `/v1/endpoints/<verb>`, which must succeed.
pub(crate) fn post(host: &Host, verb: &str, body: &Value) -> Value {
    let (status, answer) = call(host, "POST", &format!("/v1/endpoints/{verb}"), body);
    assert_eq!(status, 200, "{answer}");
    answer
}

/// Returns a request for the endpoint `container@runtime/network/interface`.
pub(crate) fn id(owner: &str) -> Value {
    let parts: Vec<&str> = owner.split(['@', '/']).collect();
    json!({"id": {"container": parts[0], "runtime": parts[1], "network": parts[2], "interface": parts[3]}})
}

pub(crate) fn in_sandbox(owner: &str, sandbox: &Container) -> Value {
    let mut request = id(owner);
    request["netns"] = format!("/run/netns/{}", sandbox.namespace.name()).into();
    request
}

/// Returns the owners of all allocated addresses, sorted.
pub(crate) fn owners(host: &Host) -> Vec<String> {
    let (_, all) = call(host, "GET", "/ip", &Value::Null);
    let all = all["owned"].as_array().into_iter().flatten();
    let mut owners: Vec<String> = all
        .filter_map(|entry| Some(entry["containerid"].as_str()?.to_owned()))
        .collect();
    owners.sort();
    owners
}

fn address(endpoint: &Value) -> &str {
    let cidr = endpoint["addresses"][0].as_str().expect("an address");
    cidr.split('/').next().expect("an address")
}

#[test]
#[ignore = "needs root"]
fn an_endpoint_has_its_address_interface_and_names_until_it_is_deleted() {
    let Some(lab) = Lab::plain() else { return };
    let [a] = lab.hosts(["a"]);
    a.launch(&[]);
    let (pod, other) = (lab.container(&a, "pod"), lab.container(&a, "other"));
    other.attach(&[]);
    let mut request = in_sandbox("pod@cni/weave/eth0", &pod);
    request["mac"] = "02:00:00:00:00:42".into();
    request["aliases"] = json!(["pod.weave.local"]);
    request["multicast"] = true.into();
    let added = post(&a, "add", &request);
    let interface = &added["interface"];
    assert_eq!(
        (&interface["name"], &interface["mac"]),
        (&json!("eth0"), &request["mac"])
    );
    assert_eq!(interface["mtu_bytes"], 1376);
    assert_eq!(interface["routes"], json!(["10.32.0.0/12", "224.0.0.0/4"]));
    assert_eq!(pod.namespace.mac("eth0"), "02:00:00:00:00:42");
    assert_eq!(
        post(&a, "add", &request),
        added,
        "a repeated request changes nothing"
    );
    wait_ping(&other.namespace, address(&added));

    for restart in [&["reload"], &["stop"]] {
        a.weft(restart).ok();
        if restart == &["stop"] {
            a.launch(&[]);
        }
        let checked = post(&a, "check", &id("pod@cni/weave/eth0"));
        assert_eq!(
            (&checked["endpoint"], &checked["problems"]),
            (&added, &json!([]))
        );
        assert!(a.status("dns").contains(address(&added)));
    }
    pod.namespace.ip(&["link", "set", "eth0", "down"]);
    let checked = post(&a, "check", &id("pod@cni/weave/eth0"));
    assert_eq!(checked["problems"], json!(["interface eth0 is down"]));

    assert_eq!(
        post(&a, "delete", &id("pod@cni/weave/eth0"))["addresses"],
        added["addresses"]
    );
    assert_eq!(pod.namespace.interfaces("eth0"), [""; 0]);
    assert_eq!((a.status("dns").trim(), owners(&a).len()), ("", 1));
    assert_eq!(
        post(&a, "delete", &id("pod@cni/weave/eth0"))["addresses"],
        json!([])
    );
    let checked = post(&a, "check", &id("pod@cni/weave/eth0"));
    assert_eq!(checked["problems"], json!(["the endpoint does not exist"]));
}

#[test]
#[ignore = "needs root"]
fn a_namespace_has_several_endpoints_and_garbage_collection_stays_in_its_network() {
    let Some(lab) = Lab::plain() else { return };
    let [a] = lab.hosts(["a"]);
    a.launch(&[]);
    let pod = lab.container(&a, "pod");
    let all = [
        "pod@cni/back/eth1",
        "pod@cni/weave/eth0",
        "pod@cni/weave/eth3",
        "pod@podman/weave/eth2",
    ];
    for owner in all {
        let mut request = in_sandbox(owner, &pod);
        request["multicast"] = true.into();
        post(&a, "add", &request);
    }
    post(&a, "add", &id("bare@cni/weave/eth0"));
    pod.attach(&[]);
    let (_, listed) = call(&a, "GET", "/v1/endpoints", &Value::Null);
    assert_eq!(listed.as_array().map(Vec::len), Some(6), "{listed}");

    let keep = json!([{"container": "pod", "interface": "eth0"}]);
    let collected = post(
        &a,
        "gc",
        &json!({"runtime": "cni", "network": "weave", "keep": keep}),
    );
    assert_eq!(
        collected,
        json!({"deleted": ["bare@cni/weave/eth0"], "spared": [{"container": "pod", "interface": "eth3"}], "errors": []})
    );
    let of_podman = json!({"runtime": "podman", "network": "weave", "keep": []});
    assert_eq!(post(&a, "gc", &of_podman)["deleted"], json!([all[3]]));
    let mut left = pod.namespace.interfaces("eth");
    left.sort();
    assert_eq!(left, ["eth0", "eth1", "eth3", "ethwe"]);
    assert_eq!(owners(&a)[1..], all[..3]);
}

#[test]
#[ignore = "needs root"]
fn an_address_from_weave_nets_route_is_listed_if_its_owner_has_the_id_of_an_endpoint() {
    let Some(lab) = Lab::plain() else { return };
    let [a] = lab.hosts(["a"]);
    a.launch(&[]);
    let socket = api::client::Endpoint::Unix(a.path("run/weft.sock"));
    let ask = |method, path| {
        socket
            .request(method, path, None, None)
            .expect("the daemon answers")
            .body
    };
    let cidr = ask("POST", "/ip/pod@cni%2Fweave%2Feth0");
    assert_eq!(ask("GET", "/ip/pod"), cidr);
    let (_, listed) = call(&a, "GET", "/v1/endpoints", &Value::Null);
    assert_eq!(listed[0]["addresses"], json!([cidr]));
}

#[test]
#[ignore = "needs root"]
fn a_bad_request_is_refused_and_leaves_nothing() {
    let Some(lab) = Lab::plain() else { return };
    let [a] = lab.hosts(["a"]);
    a.launch(&[]);
    let (pod, other) = (lab.container(&a, "pod"), lab.container(&a, "other"));
    let mut first = in_sandbox("pod@cni/weave/eth0", &pod);
    first["aliases"] = json!(["pod.weave.local"]);
    post(&a, "add", &first);
    let names = a.status("dns");
    first["mac"] = "02:00:00:00:00:01".into();
    let with = |key: &str, value: Value| {
        let mut request = in_sandbox("new@cni/weave/eth1", &pod);
        request[key] = value;
        request
    };
    for (mut request, why) in [
        (first, "another MAC address"),
        (
            in_sandbox("new@cni/weave/eth0", &pod),
            "already belongs to pod",
        ),
        (
            in_sandbox("pod@cni/weave/eth0", &other),
            "another namespace",
        ),
        (in_sandbox("new@docker/weave/eth1", &pod), "is reserved"),
        (in_sandbox("new@cni/weave/eth 1", &pod), "invalid interface"),
        (in_sandbox("new@cni/weave/lo", &pod), "is not attached"),
        (with("mac", "01:00:00:00:00:01".into()), "invalid mac"),
        (with("netns", "/nonexistent".into()), "/nonexistent"),
        (with("netns_inode", 1.into()), "cannot see"),
    ] {
        request["aliases"] = json!(["new.weave.local"]);
        let (status, answer) = call(&a, "POST", "/v1/endpoints/add", &request);
        assert!(
            status == 400 && answer.to_string().contains(why),
            "{status} {answer}"
        );
        assert_eq!(owners(&a), ["pod@cni/weave/eth0"]);
        assert_eq!(a.status("dns"), names, "{request}");
    }
}

#[test]
#[ignore = "needs root"]
fn the_stream_reports_additions_deletions_and_ended_namespaces() {
    let Some(lab) = Lab::plain() else { return };
    let [a] = lab.hosts(["a"]);
    a.launch(&[]);
    let mut stream = UnixStream::connect(a.path("run/weft.sock")).expect("the daemon listens");
    stream.set_read_timeout(Some(LONG)).expect("a socket");
    stream
        .write_all(b"GET /v1/endpoints/changes HTTP/1.0\r\n\r\n")
        .expect("sent");
    let mut lines = BufReader::new(stream)
        .lines()
        .map(|line| line.expect("a line"));
    assert!(lines.by_ref().any(|line| line.is_empty()), "the head ends");
    let mut next =
        || serde_json::from_str::<Value>(&lines.next().expect("a change")).expect("JSON");

    let (owner, pod) = ("pod@cni/weave/eth0", lab.container(&a, "pod"));
    for is_deleted in [true, false] {
        let added = post(&a, "add", &in_sandbox(owner, &pod));
        let addresses = [address(&added)];
        assert_eq!(
            next(),
            json!({"owner": owner, "added": addresses, "removed": []})
        );
        if is_deleted {
            post(&a, "delete", &id(owner));
        } else {
            a.shell(&format!("ip netns delete {}", pod.namespace.name()))
                .ok();
        }
        assert_eq!(
            next(),
            json!({"owner": owner, "added": [], "removed": addresses})
        );
    }
    wait_until("the address is released", || owners(&a).is_empty());
}
