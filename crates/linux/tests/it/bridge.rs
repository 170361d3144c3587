//! The bridge in a real namespace: made, repaired, refused.

use crate::support::{Space, links, weave};
use linux::netlink::{Netlink, Watch};
use linux::network::bridge::{
    BridgeConfig, BridgeError, GSO_MAX_BYTES, add_port, bridge_state, ensure_bridge, existing_mac,
};
use wire::ethernet::MacAddr;

#[test]
#[ignore = "needs root"]
fn a_bridge_is_made_once_and_then_left_alone() {
    if !lab::require::root() {
        return;
    }
    let host = Space::new("host");
    assert!(host.run(|| ensure_bridge(&weave())).unwrap());
    let before = host.run(|| bridge_state("weave")).unwrap();
    assert!(!host.run(|| ensure_bridge(&weave())).unwrap());
    assert_eq!(host.run(|| bridge_state("weave")).unwrap(), before);
    let link = before.unwrap().link;
    assert_eq!(
        (link.mac, link.mtu_bytes, link.up),
        (Some(weave().mac), 1376, true)
    );
    assert_eq!(link.multicast_snooping, Some(false));
    assert_eq!(
        host.sh("cat /proc/sys/net/ipv6/conf/weave/accept_ra")
            .trim(),
        "0"
    );
    assert_eq!(
        host.sh("cat /proc/sys/net/ipv4/neigh/weave/ucast_solicit")
            .trim(),
        "1"
    );
}

#[test]
#[ignore = "needs root"]
fn a_bridge_keeps_its_operators_link_local_address_and_gets_none_of_the_kernels() {
    if !lab::require::root() {
        return;
    }
    let host = Space::new("host");
    let addresses = || host.sh("ip -6 -o address show dev weave");
    host.sh("ip link add weave type bridge; ip link set weave up");
    assert!(addresses().contains("fe80:"), "the kernel gives one");
    host.sh("ip address add fe80::77/64 dev weave nodad");
    host.run(|| ensure_bridge(&weave())).unwrap();
    assert_eq!(addresses().lines().count(), 1, "{}", addresses());
    assert!(addresses().contains("fe80::77/64"));
    let generates = host.sh("cat /proc/sys/net/ipv6/conf/weave/addr_gen_mode");
    assert_eq!(generates.trim(), "1", "it would as soon as a port comes");
}

#[test]
#[ignore = "needs root"]
fn what_others_changed_is_repaired() {
    if !lab::require::root() {
        return;
    }
    let host = Space::new("host");
    host.run(|| ensure_bridge(&weave())).unwrap();
    host.sh("ip address add 10.2.1.5/24 dev weave; ip link set weave down address 02:00:00:00:00:99 mtu 900");
    host.run(|| ensure_bridge(&weave())).unwrap();
    let link = host.run(|| bridge_state("weave")).unwrap().unwrap().link;
    assert_eq!(
        (link.mac, link.mtu_bytes, link.up),
        (Some(weave().mac), 1376, true)
    );
    assert!(host.sh("ip address show weave").contains("10.2.1.5/24"));
}

#[test]
#[ignore = "needs root"]
fn the_mtu_does_not_follow_the_ports() {
    if !lab::require::root() {
        return;
    }
    for mtu_bytes in [1376, 1500, 8916, 65_535] {
        let host = Space::new("host");
        let config = BridgeConfig {
            mtu_bytes,
            ..weave()
        };
        host.run(|| ensure_bridge(&config)).unwrap();
        host.sh("ip link add small mtu 1000 type veth peer name x; ip link set small master weave");
        let link = host.run(|| bridge_state("weave")).unwrap().unwrap().link;
        assert_eq!(link.mtu_bytes, mtu_bytes);
    }
}

#[test]
#[ignore = "needs root"]
fn a_link_of_another_kind_is_named_in_the_error() {
    if !lab::require::root() {
        return;
    }
    let host = Space::new("host");
    host.sh("ip link add weave type veth peer name x");
    let error = host.run(|| ensure_bridge(&weave())).unwrap_err();
    assert!(matches!(error, BridgeError::NotBridge { .. }));
    let text = error.to_string();
    assert!(
        text.contains("weave") && text.contains("veth") && text.contains("weft reset"),
        "{text}"
    );
    assert_eq!(links(&host), ["weave", "x"]);
}

#[test]
#[ignore = "needs root"]
fn a_port_is_plugged_in_and_repaired() {
    if !lab::require::root() {
        return;
    }
    let host = Space::new("host");
    host.run(|| ensure_bridge(&weave())).unwrap();
    host.sh("ip tuntap add dev tap0 mode tap");
    for spoil in ["true", "ip link set tap0 down nomaster mtu 9000"] {
        host.sh(spoil);
        host.run(|| add_port("weave", "tap0", GSO_MAX_BYTES))
            .unwrap();
        let state = host.run(|| bridge_state("weave")).unwrap().unwrap();
        assert_eq!(state.ports.len(), 1);
        let port = &state.ports[0];
        assert_eq!(
            (port.name.as_str(), port.up, port.mtu_bytes),
            ("tap0", true, 1376)
        );
        assert_eq!(port.gso_max_bytes, Some(59_500));
        assert_eq!(
            state.link.mac,
            Some(MacAddr([2, 0, 0, 0, 0, 1])),
            "ports do not change it"
        );
    }
}

#[test]
#[ignore = "needs root"]
fn a_tap_on_a_bridge_of_the_largest_mtu_gets_as_much_as_it_can_take() {
    if !lab::require::root() {
        return;
    }
    let host = Space::new("host");
    host.run(|| {
        ensure_bridge(&BridgeConfig {
            mtu_bytes: 65_535,
            ..weave()
        })
    })
    .unwrap();
    host.sh("ip tuntap add dev tap0 mode tap");
    host.run(|| add_port("weave", "tap0", GSO_MAX_BYTES))
        .unwrap();
    let state = host.run(|| bridge_state("weave")).unwrap().unwrap();
    assert_eq!(
        (state.link.mtu_bytes, state.ports[0].mtu_bytes),
        (65_535, 65_521)
    );
}

#[test]
#[ignore = "needs root"]
fn a_port_of_another_bridge_is_not_taken() {
    if !lab::require::root() {
        return;
    }
    let host = Space::new("host");
    host.run(|| ensure_bridge(&weave())).unwrap();
    host.sh("ip link add other type bridge; ip link add p type veth peer name x; ip link set p master other");
    assert!(matches!(
        host.run(|| add_port("weave", "p", GSO_MAX_BYTES)),
        Err(BridgeError::PortTaken { .. })
    ));
    assert!(matches!(
        host.run(|| add_port("none", "p", GSO_MAX_BYTES)),
        Err(BridgeError::NoBridge(_))
    ));
    let link = host
        .run(|| Netlink::open().unwrap().require_link("p"))
        .unwrap();
    let other = host
        .run(|| Netlink::open().unwrap().require_link("other"))
        .unwrap();
    assert_eq!(link.master, Some(other.index));
}

#[test]
#[ignore = "needs root"]
fn values_no_interface_can_have_are_refused_by_name() {
    if !lab::require::root() {
        return;
    }
    let host = Space::new("host");
    for (mac, word) in [
        (MacAddr([0; 6]), "all zero"),
        (MacAddr([1, 0, 0, 0, 0, 1]), "multicast"),
    ] {
        let error = host
            .run(|| ensure_bridge(&BridgeConfig { mac, ..weave() }))
            .unwrap_err();
        assert!(error.to_string().contains(&mac.to_string()), "{error}");
        assert!(error.to_string().contains(word), "{error}");
    }
    assert_eq!(links(&host), Vec::<String>::new());
    let error = host
        .run(|| {
            ensure_bridge(&BridgeConfig {
                mtu_bytes: 10,
                ..weave()
            })
        })
        .unwrap_err();
    assert!(
        error.to_string().starts_with("set mtu 10, up of weave: "),
        "{error}"
    );
    assert_eq!(links(&host), Vec::<String>::new());
    // Not locally administered, and still a name peers of Weave Net use.
    let low = MacAddr([0, 0, 0, 0, 0, 1]);
    host.run(|| {
        ensure_bridge(&BridgeConfig {
            mac: low,
            ..weave()
        })
    })
    .unwrap();
    assert_eq!(host.run(|| existing_mac("weave")).unwrap(), Some(low));
    assert_eq!(host.run(|| existing_mac("none")).unwrap(), None);
}

#[test]
#[ignore = "needs root"]
fn a_watch_tells_that_the_bridge_went_down() {
    if !lab::require::root() {
        return;
    }
    let host = Space::new("host");
    let watch = host.run(|| Watch::links().unwrap());
    host.run(|| ensure_bridge(&weave())).unwrap();
    let moment = std::time::Duration::from_millis(1);
    let patience = std::time::Duration::from_secs(10);
    assert!(watch.wait(patience).unwrap().in_own_netns);
    while !watch.wait(moment).unwrap().is_empty() {}
    host.sh("ip link set weave down");
    assert!(watch.wait(patience).unwrap().in_own_netns);
    assert!(!host.run(|| bridge_state("weave")).unwrap().unwrap().link.up);
}

#[test]
#[ignore = "needs root"]
fn no_link_has_the_index_zero() {
    if !lab::require::root() {
        return;
    }
    let found = Space::new("host").run(|| Netlink::open()?.link_by_index(0));
    assert_eq!(found.unwrap(), None);
}

/// Only older kernels, such as 5.10, put the id on a namespace's own notifications.
#[test]
#[ignore = "needs root"]
fn a_watch_knows_its_own_namespace_by_its_id() {
    if !lab::require::root() {
        return;
    }
    let host = Space::new("host");
    let watch = host.run(|| Watch::links().unwrap());
    host.sh(&format!("ip netns set {} 7", host.name));
    host.sh("ip link add weave type bridge");

    let changes = watch.drain().unwrap();
    assert!(changes.in_own_netns, "{changes:?}");
    assert!(changes.other_netns_ids.is_empty(), "{changes:?}");
}
