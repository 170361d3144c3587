//! Kernel tests of the CNI plugins, called as a runtime calls them.

mod chaos;
mod clients;
mod delegation;
mod gateway;
mod setup;
mod waiting;

use std::process::Command;
use std::rc::Rc;

use lab::bundle::{CNI_PLUGINS, CONTAINERD};
use lab::cni::{self, Attachment, Plugins};
use lab::host::{Answer, Host};
use lab::namespace::Namespace;
use lab::polling::wait_until;
use lab::traffic::wait_ping;
use lab::{Lab, names};
use serde_json::{Value, json};

use crate::endpoints::api::{id, owners, post};

/// One host with a daemon and the plugins.
struct Site {
    plugins: Plugins,
    host: Rc<Host>,
    lab: Lab,
}

/// A container as a runtime has it.
struct Sandbox {
    attachment: Attachment,
    namespace: Namespace,
}

impl Site {
    fn new(flags: &[&str]) -> Option<Self> {
        Some(Self::with(Lab::plain()?, None, flags))
    }

    fn with_reference_plugins(flags: &[&str]) -> Option<Self> {
        let lab = Lab::plain()?;
        Some(Self::with(
            lab,
            Some(CONTAINERD.require()?.join(CNI_PLUGINS)),
            flags,
        ))
    }

    fn with(lab: Lab, others: Option<std::path::PathBuf>, flags: &[&str]) -> Self {
        let [host] = lab.hosts(["a"]);
        host.launch(flags);
        let plugins = Plugins::new(&host, others).expect("the links are made");
        Self { plugins, host, lab }
    }

    fn sandbox(&self, container: &str) -> Sandbox {
        let namespace = self.lab.container(&self.host, container).namespace;
        let attachment = Attachment {
            container: container.to_owned(),
            netns: lab::netns::path(namespace.name()),
        };
        Sandbox {
            attachment,
            namespace,
        }
    }

    /// Returns the command that runs the plugin of a configuration.
    fn command(&self, operation: &str, sandbox: Option<&Sandbox>, config: &Value) -> Command {
        let plugin = config["type"].as_str().expect("a plugin");
        self.plugins.command(
            plugin,
            operation,
            sandbox.map(|sandbox| &sandbox.attachment),
        )
    }

    fn try_call(
        &self,
        operation: &str,
        sandbox: Option<&Sandbox>,
        config: &Value,
    ) -> Result<Value, Value> {
        call(
            &mut self.command(operation, sandbox, config),
            &config.to_string(),
        )
    }

    #[track_caller]
    fn call(&self, operation: &str, sandbox: &Sandbox, config: &Value) -> Value {
        let answer = self.try_call(operation, Some(sandbox), config);
        answer.unwrap_or_else(|error| panic!("{operation} {config}: {error}"))
    }

    /// Runs CHECK with the result of ADD, and returns the message of its error.
    fn check(&self, sandbox: &Sandbox, config: &Value, added: &Value) -> String {
        let config = with(config, &json!({"prevResult": added}));
        let checked = self.try_call("CHECK", Some(sandbox), &config);
        checked
            .err()
            .map_or_default(|error| error["msg"].to_string())
    }

    /// Returns the owners of addresses, other than the host.
    fn containers(&self) -> Vec<String> {
        let mut all = owners(&self.host);
        all.retain(|owner| owner != "weave:expose");
        all
    }

    fn ports(&self) -> Vec<String> {
        self.host.namespace.interfaces("vethwepl")
    }

    fn has_hairpin(&self, port: &str) -> bool {
        self.host
            .namespace
            .ip(&["-d", "link", "show", port])
            .contains("hairpin on")
    }
}

/// Returns the result, or the error object.
fn call(command: &mut Command, input: &str) -> Result<Value, Value> {
    let Answer { code, out, err } = cni::call(command, input).expect("the plugin starts");
    let printed = if out.is_empty() {
        Ok(Value::Null)
    } else {
        serde_json::from_str(&out)
    };
    let printed = printed.unwrap_or_else(|_| panic!("not JSON: {out}{err}"));
    if code == 0 { Ok(printed) } else { Err(printed) }
}

fn with(config: &Value, keys: &Value) -> Value {
    let mut config = config.clone();
    let keys = keys.as_object().expect("an object").clone();
    config.as_object_mut().expect("an object").extend(keys);
    config
}

/// Returns the usual configuration, with these keys.
fn config(keys: &Value) -> Value {
    with(
        &json!({"cniVersion": "1.1.0", "name": "weave", "type": "weave-net"}),
        keys,
    )
}

fn address(result: &Value) -> &str {
    let cidr = result["ips"][0]["address"]
        .as_str()
        .or_else(|| result["ip4"]["ip"].as_str());
    cidr.and_then(|cidr| cidr.split('/').next())
        .expect("an address")
}

#[test]
#[ignore = "needs root"]
fn every_version_gets_a_working_interface_and_loses_it_without_a_trace() {
    let Some(site) = Site::new(&[]) else { return };
    let report = site.try_call("VERSION", None, &config(&json!({}))).unwrap();
    let versions = report["supportedVersions"].as_array().unwrap();
    assert_eq!(versions.len(), 7);
    let sandbox = site.sandbox("web");
    for (version, plugin) in versions
        .iter()
        .zip(["weave-net", "weft-cni"].into_iter().cycle())
    {
        let config = config(&json!({"cniVersion": version, "type": plugin}));
        let added = site.call("ADD", &sandbox, &config);
        assert_eq!(added["cniVersion"], *version);
        assert_eq!(
            site.call("ADD", &sandbox, &config),
            added,
            "a repeat is harmless"
        );
        let server = added["dns"]["nameservers"][0]
            .as_str()
            .expect("a DNS server");
        assert_eq!(
            names::short(&sandbox.namespace, server, &["web.weave.local"]),
            [address(&added)]
        );
        wait_ping(&sandbox.namespace, &site.host.address(0));
        if let Some(interfaces) = added["interfaces"].as_array() {
            assert_eq!(
                interfaces[0]["mac"],
                site.host.namespace.mac(&site.ports()[0])
            );
            assert_eq!(interfaces[1]["mac"], sandbox.namespace.mac("eth0"));
        }
        for _ in 0..2 {
            assert_eq!(site.call("DEL", &sandbox, &config), Value::Null);
        }
        let left = [
            site.containers(),
            site.ports(),
            sandbox.namespace.interfaces("eth"),
        ]
        .concat();
        assert_eq!(left, [""; 0]);
        assert_eq!(site.host.status("dns").trim(), "");
        assert_eq!(sandbox.namespace.run("nft", &["list", "tables"]), "");
    }
}

#[test]
#[ignore = "needs root"]
fn the_options_of_an_interface_survive_a_restart_and_a_repair() {
    let Some(site) = Site::new(&[]) else { return };
    let sandbox = site.sandbox("0123456789abcdef");
    let routes = json!([{"dst": "10.9.0.0/16", "priority": 7, "mtu": 1200}, {"dst": "10.8.0.0/16", "gw": "192.0.2.1", "table": 1000}]);
    let config = config(&json!({
        "hairpinMode": false, "mtu": 1300, "runtimeConfig": {"mac": "02:00:00:00:00:07", "aliases": ["db"]},
        "ipam": {"subnet": "10.32.7.0/24", "gateway": "10.32.7.1", "routes": routes},
    }));
    let mut add = site.command("ADD", Some(&sandbox), &config);
    add.env(
        "CNI_ARGS",
        "IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME=db-0;K8S_POD_UID=42",
    );
    let added = call(&mut add, &config.to_string()).unwrap();
    assert_eq!(address(&added), "10.32.7.2", "the gateway is not allocated");
    let state = || {
        let routes = sandbox
            .namespace
            .ip(&["-4", "route", "show", "table", "all"]);
        let mtu = sandbox
            .namespace
            .ip(&["link", "show", "eth0"])
            .contains("mtu 1300");
        (
            routes,
            mtu,
            sandbox.namespace.mac("eth0"),
            site.has_hairpin("vethwepl0123456"),
        )
    };
    let before = state();
    assert!(
        before
            .0
            .contains("10.9.0.0/16 via 10.32.7.1 dev eth0 metric 7 mtu 1200"),
        "{before:?}"
    );
    assert!(
        before
            .0
            .contains("10.8.0.0/16 via 192.0.2.1 dev eth0 table 1000"),
        "{before:?}"
    );
    assert_eq!(
        (before.1, &*before.2, before.3),
        (true, "02:00:00:00:00:07", false)
    );

    site.host.weft(&["stop"]).ok();
    site.host.launch(&[]);
    assert_eq!(state(), before);
    site.host
        .namespace
        .ip(&["link", "delete", "vethwepl0123456"]);
    wait_until("the interface is restored", || {
        site.check(&sandbox, &config, &added).is_empty()
    });
    assert_eq!(state(), before);
    let checked = post(&site.host, "check", &id("0123456789abcdef@cni/weave/eth0"));
    assert_eq!(
        checked["endpoint"]["pod"],
        json!({"namespace": "shop", "name": "db-0", "uid": "42"})
    );
    assert_eq!(
        site.host.weft(&["dns-lookup", "db"]).ok().trim(),
        "10.32.7.2"
    );
    assert!(site.host.weft(&["ps"]).ok().contains("shop/db-0"));
}

#[test]
#[ignore = "needs root"]
fn check_needs_no_daemon() {
    let Some(site) = Site::new(&[]) else { return };
    let (config, sandbox) = (config(&json!({})), site.sandbox("web"));
    let added = site.call("ADD", &sandbox, &config);
    site.host.weft(&["stop"]).ok();

    assert_eq!(site.check(&sandbox, &config, &added), "");
    for (change, said) in [
        ("route del default", "the route to 0.0.0.0/0"),
        ("address flush dev eth0", "lacks the address"),
        ("link set eth0 down", "eth0 is down"),
        ("link delete eth0", "eth0 is missing"),
    ] {
        sandbox.namespace.ip(&Vec::from_iter(change.split(' ')));
        let message = site.check(&sandbox, &config, &added);
        assert!(message.contains(said), "{message}");
    }
}

#[test]
#[ignore = "needs root"]
fn check_says_what_differs() {
    let Some(site) = Site::new(&[]) else { return };
    let config = config(&json!({}));
    let (sandbox, other) = (site.sandbox("web"), site.sandbox("other"));
    let added = site.call("ADD", &sandbox, &config);
    assert_eq!(site.check(&sandbox, &config, &added), "");
    let mut wrong = added.clone();
    wrong["ips"][0]["address"] = "10.32.9.9/12".into();
    assert!(
        site.check(&sandbox, &config, &wrong)
            .contains("lacks the address 10.32.9.9/12")
    );
    assert!(
        site.check(&other, &config, &added)
            .contains("does not exist")
    );

    // The container's gateway remains unless it is named, even after `expose` has given out the same address.
    assert_eq!(site.host.weft(&["expose"]).ok().trim_end(), "10.32.0.2");
    assert_eq!(site.host.weft(&["hide"]).ok().trim_end(), "");
    assert_eq!(site.check(&sandbox, &config, &added), "");
    site.host.weft(&["hide", "10.32.0.2/12"]).ok();
    assert!(
        site.check(&sandbox, &config, &added)
            .contains("the gateway is missing")
    );
    for (change, said) in [
        (
            "route del default",
            "the route to 0.0.0.0/0 via 10.32.0.2 is missing",
        ),
        (
            "link set eth0 address 02:00:00:00:00:09",
            "MAC address 02:00:00:00:00:09 instead of",
        ),
        ("link set eth0 down", "eth0 is down"),
    ] {
        sandbox.namespace.ip(&Vec::from_iter(change.split(' ')));
        let message = site.check(&sandbox, &config, &added);
        assert!(message.contains(said), "{message}");
    }
}

#[test]
#[ignore = "needs root"]
fn bad_input_gets_an_error_object_and_leaves_nothing() {
    let Some(site) = Site::new(&[]) else { return };
    let sandbox = site.sandbox("web");
    sandbox
        .namespace
        .ip(&["link", "add", "taken", "type", "bridge"]);
    let refused = |variable: (&str, &str), input: &str, code: u32, said: &str| {
        let mut command = site.command("ADD", Some(&sandbox), &config(&json!({})));
        let error = call(command.env(variable.0, variable.1), input).unwrap_err();
        assert!(
            error["code"] == code && error["msg"].to_string().contains(said),
            "{error}"
        );
        assert!(error["cniVersion"].is_string());
        assert_eq!(
            [site.containers(), site.ports()].concat(),
            [""; 0],
            "{error}"
        );
    };
    let host_namespace = lab::netns::path(site.host.namespace.name());
    for (variable, code, said) in [
        (("CNI_COMMAND", "FROB"), 4, "FROB"),
        (("CNI_NETNS", "/nonexistent"), 4, "CNI_NETNS"),
        (("CNI_NETNS", "/dev/null"), 4, "not a network namespace"),
        (("CNI_NETNS", &host_namespace), 4, "host network namespace"),
        (("CNI_IFNAME", "taken"), 7, "taken exists"),
        (("CNI_ARGS", "MAC=ff:ff:ff:ff:ff:ff"), 7, "invalid mac"),
    ] {
        refused(variable, &config(&json!({})).to_string(), code, said);
    }
    let none = ("CNI_ARGS", "");
    refused(none, "{", 6, "cannot decode");
    refused(none, &" ".repeat(2 << 20), 7, "larger than");
    // The kernel refuses this route after the address and the interface exist.
    let route = json!({"dst": "10.9.0.0/16", "gw": "10.32.9.9", "scope": 254});
    for (keys, code, said) in [
        (json!({"cniVersion": "9.9.9"}), 1, "incompatible"),
        (json!({"bridge": "other"}), 7, "bridge is weave"),
        (json!({"ipam": {"subnet": "10.99.0.0/24"}}), 7, "10.99."),
        (json!({"ipam": {"Subnet": "10.32.1.0/24"}}), 2, "Subnet"),
        (json!({"ipam": {"type": "absent"}}), 7, "install it"),
        (json!({"ipam": {"routes": [route]}}), 100, "route"),
    ] {
        refused(none, &config(&keys).to_string(), code, said);
    }
}

#[test]
#[ignore = "needs root"]
fn an_exhausted_range_fails_add_but_not_status_and_a_freed_address_is_reused_last() {
    let flags = ["--ipalloc-range", "10.32.0.0/29"];
    let Some(site) = Site::new(&flags) else {
        return;
    };
    let config = config(&json!({}));
    let all = ["a", "b", "c", "d", "e", "f"].map(|name| site.sandbox(name));
    let add = |nth: usize| address(&site.call("ADD", &all[nth], &config)).to_owned();
    assert_eq!(add(0), "10.32.0.1");
    site.call("DEL", &all[0], &config);
    assert_eq!(
        [0, 1, 2, 3, 4].map(add),
        [3, 4, 5, 6, 1].map(|last| format!("10.32.0.{last}"))
    );
    let error = site.try_call("ADD", Some(&all[5]), &config).unwrap_err();
    assert_eq!(error["code"], 11, "{error}");
    assert_eq!(site.ports().len(), 5);
    assert_eq!(site.try_call("STATUS", None, &config), Ok(Value::Null));

    for nth in [2, 4, 0] {
        site.call("DEL", &all[nth], &config);
    }
    site.host.weft(&["stop"]).ok();
    assert_eq!(
        site.try_call("STATUS", None, &config).unwrap_err()["code"],
        50
    );
    assert_eq!(
        site.try_call("ADD", Some(&all[0]), &config).unwrap_err()["code"],
        11
    );
    site.call("DEL", &all[1], &config);
    assert_eq!(site.ports().len(), 1, "DEL needs no daemon");
    site.host.launch(&flags);
    assert_eq!(
        [0, 1, 2, 4].map(add),
        [5, 1, 3, 4].map(|last| format!("10.32.0.{last}"))
    );
}

#[test]
#[ignore = "needs root"]
fn gc_frees_what_ended_containers_left_and_spares_those_that_may_run() {
    let Some(site) = Site::new(&[]) else { return };
    let [listed, unlisted, bare, ended] =
        ["listed", "unlisted", "bare", "ended"].map(|name| site.sandbox(name));
    let (usual, ipam) = (config(&json!({})), config(&json!({"type": "weave-ipam"})));
    let server = site.call("ADD", &listed, &usual);
    site.call("ADD", &unlisted, &usual);
    site.call("ADD", &bare, &ipam);
    site.call("ADD", &ended, &ipam);
    for owner in ["vm@cni/weave", "vm@cni/other", "vm@podman/weave"] {
        post(&site.host, "add", &id(&format!("{owner}/eth0")));
    }
    let before = site.containers();
    let deleted_by = |keys: Value| {
        assert_eq!(site.try_call("GC", None, &config(&keys)), Ok(Value::Null));
        let after = site.containers();
        Vec::from_iter(
            before
                .iter()
                .filter(|container| !after.contains(container))
                .cloned(),
        )
    };
    assert_eq!(deleted_by(json!({})), [""; 0]);
    // CRI-O sends this at each start if Multus has attached the pods.
    let null = json!({"cni.dev/valid-attachments": null});
    assert_eq!(deleted_by(null), [""; 0]);
    let count = || {
        site.host
            .namespace
            .ip(&["netns", "list-id"])
            .lines()
            .count()
    };
    let all = count();
    drop(ended);
    wait_until("the namespace ends", || count() < all);
    let valid = json!([{"containerID": "listed", "ifname": "eth0"}]);
    assert_eq!(
        deleted_by(json!({"cni.dev/valid-attachments": valid})),
        ["ended@cni/weave/eth0", "vm@cni/weave/eth0"]
    );
    wait_ping(&unlisted.namespace, address(&server));
}

#[test]
#[ignore = "needs root"]
fn metrics_count_the_calls_and_errors_of_the_cni_plugin_alone() {
    let Some(site) = Site::new(&[]) else { return };
    let (sandbox, usual) = (site.sandbox("a"), config(&json!({})));
    site.try_call("ADD", Some(&sandbox), &config(&json!({"bridge": "other"})))
        .unwrap_err();
    site.call("ADD", &sandbox, &usual);
    site.call("DEL", &sandbox, &usual);
    post(&site.host, "add", &id("vm@podman/weave/eth0"));
    let metrics = site.host.shell("curl -fs 127.0.0.1:6782/metrics").ok();
    for line in [
        r#"weft_cni_duration_seconds_count{operation="ADD"} 2"#,
        r#"weft_cni_duration_seconds_count{operation="DEL"} 1"#,
        r#"weft_cni_errors_total{operation="ADD"} 1"#,
        r#"weft_cni_errors_total{operation="DEL"} 0"#,
    ] {
        assert!(
            metrics.lines().any(|metric| metric == line),
            "{line}: {metrics}"
        );
    }
}

#[test]
#[ignore = "needs root"]
fn del_releases_what_weave_nets_plugin_allocated() {
    let Some(site) = Site::new(&[]) else { return };
    site.host
        .shell("curl -fs -X POST 127.0.0.1:6784/ip/old")
        .ok();
    site.call("DEL", &site.sandbox("old"), &config(&json!({})));
    assert_eq!(site.containers(), [""; 0]);
}

#[test]
#[ignore = "needs root"]
fn a_container_is_listed_although_the_daemon_cannot_find_its_namespace() {
    let Some(site) = Site::new(&[]) else { return };
    let sandbox = site.sandbox("web");
    let added = site.call("ADD", &sandbox, &config(&json!({})));
    let expected = format!("{} {}/", sandbox.namespace.mac("eth0"), address(&added));
    // The namespace loses its name, and has no process.
    let handle = std::fs::File::open(&sandbox.attachment.netns).expect("it exists");
    drop(sandbox);
    let listed = site.host.weft(&["ps"]).ok();
    assert_eq!(listed.matches(&expected).count(), 1, "{listed}");
    drop(handle);
    wait_until("the endpoint ends", || site.containers().is_empty());
}

#[test]
#[ignore = "needs root"]
fn the_plugins_own_namespace_is_attached_even_if_it_is_given_a_tcp_address() {
    let Some(site) = Site::new(&[]) else { return };
    let (sandbox, decoy, config) = (
        site.sandbox("web"),
        site.sandbox("decoy"),
        config(&json!({})),
    );
    let script = format!(
        "mount --bind {} {}; exec \"$@\"",
        sandbox.attachment.netns, decoy.attachment.netns
    );
    let direct = site.command("ADD", Some(&decoy), &config);
    let variables = Vec::from_iter(
        direct
            .get_envs()
            .filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned()))),
    );
    let mut add =
        lab::program::in_front_of("unshare", &["--mount", "sh", "-ec", &script, "sh"], &direct);
    add.envs(variables).env("WEAVE_HTTP_ADDR", "127.0.0.1:6784");
    call(&mut add, &config.to_string()).unwrap();
    assert_eq!(
        (
            sandbox.namespace.interfaces("eth").len(),
            decoy.namespace.interfaces("eth").len()
        ),
        (1, 0)
    );
}
