//! Tests of the keys that have no effect: what ADD does with them, and what is reported for a file.

use proptest::prelude::*;

use super::*;
use crate::cni::tests::{add, parse};
use crate::cni::{Code, conflist};

const SUBNET: &str = "10.32.1.0/24";

fn mistakes(file: &Value) -> Vec<String> {
    conflist::mistakes(file.to_string().as_bytes())
}

#[test]
fn a_key_that_would_change_the_container_fails_only_add() {
    let route = json!({"dst": "10.0.0.0/8", "gateway": "10.32.0.9"});
    let of_network = [
        (json!({"ipam": {"Subnet": SUBNET}}), r#"write "subnet""#),
        (json!({"ipam": {"subent": SUBNET}}), r#"write "subnet""#),
        (json!({"ipam": {"range": SUBNET}}), r#"write "subnet""#),
        (json!({"subnet": SUBNET}), r#""subnet" in "ipam""#),
        (json!({"ipam.subnet": SUBNET}), r#""subnet" in "ipam""#),
        (json!({"IPAM": {"subnet": SUBNET}}), r#"write "ipam""#),
        (json!({"ipam": {"Type": "host-local"}}), r#"write "type""#),
        (json!({"ipam": {"mtu": 1300}}), r#""mtu" in the entry"#),
        (json!({"ipam": {"routes": [route]}}), r#"write "gw""#),
        (json!({"ipam": {"range_end": "10.32.0.9"}}), "rangeEnd"),
        (json!({"hairpin_mode": false}), "hairpinMode"),
        (json!({"MTU": 1300, "ipam": {"type": "dhcp"}}), "mtu"),
        (json!({"dns": {"nameserver": ["10.0.0.1"]}}), "nameservers"),
        (json!({"capabilities": {"alias": true}}), "aliases"),
        (json!({"weft.ingress": "none"}), r#""labels""#),
        (
            json!({"args": {"cni": {"weft.egres": "none"}}}),
            r#""labels""#,
        ),
    ];
    let of_ipam = [
        (json!({"ipam": {"Subnet": SUBNET}}), r#"write "subnet""#),
        (json!({"IPAM": {"subnet": SUBNET}}), r#"write "ipam""#),
    ];
    let all = of_network.map(|case| (Role::Network, case)).into_iter();
    for (role, (config, fix)) in all.chain(of_ipam.map(|case| (Role::Ipam, case))) {
        let error = parse(role, &[], &config).unwrap_err();
        assert!(
            error.code == Code::UnsupportedField as u32 && error.message.contains(fix),
            "{config} {error:?}"
        );
        // Nomad destroys the network of a running allocation if CHECK fails.
        let mut later = config.clone();
        later["prevResult"] = json!({});
        for command in ["DEL", "GC", "CHECK", "STATUS"] {
            let call = parse(role, &[("CNI_COMMAND", command)], &later);
            assert!(call.is_ok(), "{command} {config}");
        }
    }
}

#[test]
fn a_harmless_key_is_a_warning() {
    for (role, config) in [
        (Role::Network, json!({"logLevel": "debug"})),
        (Role::Network, json!({"hairpinmode": true})),
        (Role::Network, json!({"MTU": 0})),
        (Role::Network, json!({"Type": "weave-net"})),
        (Role::Network, json!({"IPAM": {"type": "weave-ipam"}})),
        (Role::Network, json!({"ipam": {"Subnet": "10.32.0.0/12"}})),
        (Role::Network, json!({"ipam": {"dataDir": "/run"}})),
        (
            Role::Network,
            json!({"subnet": SUBNET, "ipam": {"subnet": SUBNET}}),
        ),
        (
            Role::Network,
            json!({"subnet": SUBNET, "ipam": {"type": "other"}}),
        ),
        (Role::Ipam, json!({"type": "bridge", "subnet": SUBNET})),
    ] {
        assert_eq!(add(role, &[], &config).warnings.len(), 1, "{config}");
    }
}

#[test]
fn the_keys_of_runtimes_and_of_other_plugins_are_not_reported() {
    let added = json!({
        "type": "weave-net", "cniVersions": ["1.1.0"], "_comment": "x", "#mtu": 1300,
        "capabilities": {"portMappings": true, "dns": true, "io.kubernetes.cri.pod-annotations": true},
        "runtimeConfig": {"bandwidth": {}, "Subnet": 1}, "args": {"labels": {"Subnet": 1}}, "prevResult": {"x": 1},
        "cni.dev/valid-attachments": [], "org.example.vendor": 1, "deviceID": "a", "pciBusID": "a", "ipam": {}, "dns": {},
    });
    let foreign = json!({"ipam": {"type": "whereabouts", "range": SUBNET, "routes": [{"Dst": 1}]}});
    let caller = json!({"type": "bridge", "MTU": 1, "vlan": 5, "ipam": {"type": "weave-ipam"}});
    for (role, config) in [
        (Role::Network, added),
        (Role::Network, foreign),
        (Role::Ipam, caller),
    ] {
        assert_eq!(add(role, &[], &config).warnings, [""; 0], "{config}");
    }
    assert_eq!(
        mistakes(&conflist::render(
            true,
            &conflist::Chained::ALL.map(|plugin| (plugin, &b""[..]))
        )),
        [""; 0]
    );
    assert_eq!(
        mistakes(&json!({"plugins": [{"type": "bridge", "MTU": 1}], "x": 1})),
        [""; 0]
    );
}

#[test]
fn a_file_also_shows_what_the_plugin_never_sees() {
    let list = json!({"name": "weave", "mtu": 1300, "plugins": [
        {"type": "weave-net", "hairpinMode": "no", "ipam": {"Subnet": SUBNET}},
        {"type": "tuning", "mtu": 1300},
        {"type": "portmap", "snat": true, "hairpinMode": false},
    ]});
    let found = mistakes(&list);
    let wanted = [
        r#"misplaced key "mtu" in the top level"#,
        r#"misplaced key "hairpinMode" in the entry of portmap"#,
        "no container starts: cannot decode hairpinMode",
        r#"no container starts: unknown key "Subnet""#,
    ];
    assert!(
        found.len() == wanted.len()
            && found
                .iter()
                .zip(wanted)
                .all(|(message, text)| message.contains(text)),
        "{found:#?}"
    );
    let single =
        json!({"Name": "a", "Type": "macvlan", "IPAM": {"Type": "weave-ipam", "subnet": SUBNET}});
    assert!(mistakes(&json!({"name": "a b", "type": "weave-net"}))[0].contains("invalid network"));
    assert!(mistakes(&single)[0].contains(r#"write "ipam""#));
    assert!(conflist::mistakes(b"{\"type\": \"weave-net\",\n}")[0].contains("line 2"));
    assert!(
        conflist::mistakes(b"\xef\xbb\xbf{\"type\": \"weave-net\"}")[0].contains("byte order mark")
    );
    assert_eq!(conflist::mistakes(b"{\"type\": \"bridge\",}"), [""; 0]);
}

proptest! {
    #[test]
    fn no_slip_of_one_letter_in_a_setting_lets_a_container_start(
        setting in 0..5_usize, position: prop::sample::Index, slip in 0..4, letter in prop::char::range('a', 'z'),
    ) {
        let (is_ipam, name, value) = [
            (false, "hairpinMode", json!(false)),
            (false, "mtu", json!(1300)),
            (true, "subnet", json!(SUBNET)),
            (true, "gateway", json!("10.32.1.1")),
            (true, "routes", json!([{"dst": "10.0.0.0/8"}])),
        ][setting].clone();
        let mut letters = Vec::from_iter(name.chars());
        let at = position.index(letters.len() - 1);
        match slip {
            0 => letters.swap(at, at + 1),
            1 => letters.insert(at, letter),
            2 => letters[at] = letter.to_ascii_uppercase(),
            _ => drop(letters.remove(at)),
        }
        let key = String::from_iter(letters);
        prop_assume!(key != name);
        let keys = json!({key: value});
        let config = if is_ipam { json!({"ipam": keys}) } else { keys };
        let error = parse(Role::Network, &[], &config).unwrap_err();
        prop_assert!(error.message.contains(&format!("write \"{name}\"")), "{error:?}");
    }
}
