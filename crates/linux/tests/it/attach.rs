//! Attaching and detaching in real namespaces.
//!
//! ```text
//!   host namespace                 container namespaces
//!   weave (bridge) ── vethweplN ── ethwe
//!                  ── vethweplM ── ethwe
//! ```

use crate::support::{Space, attach, attachment, attachment_state, cidr, detach, links, weave};
use linux::container::attach::{AttachError, Sandbox};
use linux::container::sandbox_reconcile::Containers;
use linux::netlink::{Netlink, StaticRoute};
use linux::netns::{Netns, NetnsError};
use linux::network::bridge::{bridge_state, ensure_bridge};
use wire::ethernet::MacAddr;

fn host() -> Space {
    let host = Space::new("host");
    host.run(|| ensure_bridge(&weave())).unwrap();
    host.sh("ip link set weave gso_max_size 59500");
    host
}

#[test]
#[ignore = "needs root"]
fn two_attached_containers_reach_each_other() {
    if !lab::require::root() {
        return;
    }
    let (host, one, two) = (host(), Space::new("c"), Space::new("c"));
    host.run(|| attach(&one.netns, &attachment("1", &["10.32.0.1/12"])))
        .unwrap();
    host.run(|| attach(&two.netns, &attachment("2", &["10.32.0.2/12"])))
        .unwrap();
    assert!(one.pings("10.32.0.2"));
    assert!(two.pings("10.32.0.1"));
    assert!(
        !host.succeeds("ping -c 1 -W 1 10.32.0.1"),
        "the host is not exposed"
    );
}

#[test]
#[ignore = "needs root"]
fn the_first_of_two_default_routes_stays_in_use() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = (host(), Space::new("c"));
    for number in [1, 2, 2] {
        let gateway = format!("10.2.{number}.1");
        let mut config = attachment(&number.to_string(), &[&format!("10.2.{number}.2/24")]);
        config.interface = format!("eth{number}");
        config.multicast_route = false;
        config.routes = vec![StaticRoute::new(cidr("0.0.0.0/0"), gateway.parse().ok())];
        host.run(|| attach(&container.netns, &config)).unwrap();
        container.sh(&format!(
            "ip neigh replace {gateway} lladdr 02:00:00:00:00:01 dev eth{number} nud stale"
        ));
    }

    assert_eq!(container.sh("ip route show default").lines().count(), 2);
    for _ in 0..4 {
        assert!(container.sh("ip route get 192.0.2.1").contains("dev eth1"));
    }
}

#[test]
#[ignore = "needs root"]
fn an_attached_interface_is_as_specified() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = (host(), Space::new("c"));
    let config = attachment("123456789", &["10.2.1.1/24", "10.2.2.1/24", "fd00::1/64"]);
    let attached = host.run(|| attach(&container.netns, &config)).unwrap();
    assert!(attached.created);
    assert_eq!(attached.added, config.addresses);

    let inner = container
        .run(|| Netlink::open().unwrap().require_link("ethwe"))
        .unwrap();
    assert!(inner.up);
    assert_eq!(inner.mtu_bytes, 1376);
    assert_eq!(inner.gso_max_bytes, Some(59_500));
    let state = host
        .run(|| attachment_state(&container.netns, "ethwe"))
        .unwrap()
        .unwrap();
    assert_eq!((state.mac, state.addresses.len()), (attached.mac, 3));
    let ports = host.run(|| bridge_state("weave")).unwrap().unwrap().ports;
    assert_eq!(ports[0].name, "vethwepl1234567");
    assert_eq!(ports[0].hairpin, Some(false));

    let routes = container.sh("ip route");
    assert!(
        routes.contains("224.0.0.0/4 dev ethwe scope link"),
        "{routes}"
    );
    for (path, value) in [
        ("ipv6/conf/ethwe/accept_ra", "0"),
        ("ipv4/neigh/ethwe/base_reachable_time", "5"),
        ("ipv4/neigh/ethwe/delay_first_probe_time", "2"),
        ("ipv4/neigh/ethwe/ucast_solicit", "1"),
    ] {
        let got = container.sh(&format!("cat /proc/sys/net/{path}"));
        assert_eq!(got.trim(), value, "{path}");
    }
    let accept_ra = host.sh("cat /proc/sys/net/ipv6/conf/vethwepl1234567/accept_ra");
    assert_eq!(accept_ra.trim(), "0");
    let features = container.sh("ethtool -k ethwe 2>/dev/null || true");
    assert!(!features.contains("tx-checksumming: off"), "{features}");
}

#[test]
#[ignore = "needs root"]
fn subnets_do_not_reach_each_other() {
    if !lab::require::root() {
        return;
    }
    let (host, one, both) = (host(), Space::new("c"), Space::new("c"));
    host.run(|| attach(&one.netns, &attachment("1", &["10.2.1.1/24"])))
        .unwrap();
    let config = attachment("2", &["10.2.1.2/24", "10.2.2.2/24"]);
    host.run(|| attach(&both.netns, &config)).unwrap();
    assert!(one.pings("10.2.1.2"));
    assert!(!one.succeeds("ping -c 1 -W 1 10.2.2.2"));
}

#[test]
#[ignore = "needs root"]
fn multicast_is_heard_within_a_subnet_only() {
    if !lab::require::root() {
        return;
    }
    let (host, sender, same, other) = (host(), Space::new("c"), Space::new("c"), Space::new("c"));
    host.run(|| attach(&sender.netns, &attachment("1", &["10.2.1.1/24"])))
        .unwrap();
    host.run(|| attach(&same.netns, &attachment("2", &["10.2.1.2/24"])))
        .unwrap();
    host.run(|| attach(&other.netns, &attachment("3", &["10.2.2.3/24"])))
        .unwrap();
    let listen = |space: &Space, own: [u8; 4]| {
        space.run(move || {
            let socket = std::net::UdpSocket::bind("0.0.0.0:5353").unwrap();
            socket
                .join_multicast_v4(&[239, 1, 1, 1].into(), &own.into())
                .unwrap();
            socket
        })
    };
    let (near, far) = (listen(&same, [10, 2, 1, 2]), listen(&other, [10, 2, 2, 3]));
    let mouth = sender.run(|| std::net::UdpSocket::bind("10.2.1.1:0").unwrap());
    mouth.send_to(b"hello", "239.1.1.1:5353").unwrap();
    let mut buffer = [0; 16];
    near.set_read_timeout(Some(std::time::Duration::from_secs(5)))
        .unwrap();
    assert_eq!(near.recv(&mut buffer).unwrap(), 5);
    // The bridge delivers to both ports in one go, so what is not there now was dropped.
    far.set_read_timeout(Some(std::time::Duration::from_millis(200)))
        .unwrap();
    assert!(far.recv(&mut buffer).is_err());
}

#[test]
#[ignore = "needs root"]
fn attaching_again_adds_only_what_is_new() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = (host(), Space::new("c"));
    let first = attachment("1", &["10.2.1.1/24"]);
    let before = host.run(|| attach(&container.netns, &first)).unwrap();
    let again = host.run(|| attach(&container.netns, &first)).unwrap();
    assert_eq!(
        (again.created, again.added.len(), again.mac),
        (false, 0, before.mac)
    );
    let more = attachment("1", &["10.2.1.1/16", "10.2.2.1/24"]);
    let third = host.run(|| attach(&container.netns, &more)).unwrap();
    assert_eq!(third.added, [cidr("10.2.2.1/24")]);
    assert_eq!(links(&host), ["vethwepl1", "weave"]);
}

#[test]
#[ignore = "needs root"]
fn attaching_again_plugs_into_a_bridge_that_was_made_anew() {
    if !lab::require::root() {
        return;
    }
    let (host, one, two) = (host(), Space::new("c"), Space::new("c"));
    for (space, id, address) in [(&one, "1", "10.2.1.1/24"), (&two, "2", "10.2.1.2/24")] {
        host.run(|| attach(&space.netns, &attachment(id, &[address])))
            .unwrap();
    }
    host.sh("ip link del weave");
    assert!(!one.succeeds("ping -c 1 -W 1 10.2.1.2"));
    host.run(|| ensure_bridge(&weave())).unwrap();
    for (space, id, address) in [(&one, "1", "10.2.1.1/24"), (&two, "2", "10.2.1.2/24")] {
        host.run(|| attach(&space.netns, &attachment(id, &[address])))
            .unwrap();
    }
    assert!(one.pings("10.2.1.2"));
}

#[test]
#[ignore = "needs root"]
fn hairpin_mode_follows_the_configuration() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = (host(), Space::new("c"));
    for hairpin in [true, false] {
        let config = linux::container::attach::AttachConfig {
            hairpin,
            ..attachment("1", &["10.2.1.1/24"])
        };
        host.run(|| attach(&container.netns, &config)).unwrap();
        let ports = host.run(|| bridge_state("weave")).unwrap().unwrap().ports;
        assert_eq!(ports[0].hairpin, Some(hairpin));
    }
}

#[test]
#[ignore = "needs root"]
fn detaching_the_last_address_removes_everything() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = (host(), Space::new("c"));
    let config = attachment("1", &["10.2.1.1/24", "10.2.2.1/24"]);
    host.run(|| attach(&container.netns, &config)).unwrap();

    let half = host
        .run(|| detach(&container.netns, "ethwe", &[cidr("10.2.1.1/24")]))
        .unwrap();
    assert_eq!((half.removed.len(), half.deleted), (1, false));
    let rules = container.sh("nft list ruleset");
    assert!(
        rules.contains("10.2.2.0/24") && !rules.contains("10.2.1.0/24"),
        "{rules}"
    );

    let rest = host
        .run(|| detach(&container.netns, "ethwe", &config.addresses))
        .unwrap();
    assert_eq!(
        (rest.removed, rest.deleted),
        (vec![cidr("10.2.2.1/24")], true)
    );
    assert_eq!(links(&container), Vec::<String>::new());
    assert_eq!(links(&host), ["weave"]);
    assert_eq!(container.sh("nft list ruleset"), "");

    let error = host
        .run(|| detach(&container.netns, "ethwe", &config.addresses))
        .unwrap_err();
    assert_eq!(error.to_string(), "Link not found");
}

#[test]
#[ignore = "needs root"]
fn a_refused_address_leaves_nothing_behind() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = (host(), Space::new("c"));
    let bad = attachment("1", &["10.2.1.1/24", "ff02::1/64"]);
    let error = host.run(|| attach(&container.netns, &bad)).unwrap_err();
    assert!(
        error.to_string().starts_with("add ff02::1/64 on ethwe: "),
        "{error}"
    );
    assert_eq!(links(&host), ["weave"]);
    assert_eq!(links(&container), Vec::<String>::new());
    assert_eq!(container.sh("nft list ruleset"), "");
}

#[test]
#[ignore = "needs root"]
fn a_refused_address_leaves_an_existing_attachment_as_it_was() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = (host(), Space::new("c"));
    host.run(|| attach(&container.netns, &attachment("1", &["10.2.1.1/24"])))
        .unwrap();
    let before = (
        container.sh("nft list ruleset"),
        container.sh("ip -br address show ethwe"),
    );
    let bad = attachment("1", &["10.2.2.1/24", "ff02::1/64"]);
    host.run(|| attach(&container.netns, &bad)).unwrap_err();
    let after = (
        container.sh("nft list ruleset"),
        container.sh("ip -br address show ethwe"),
    );
    assert_eq!(before, after);
}

#[test]
#[ignore = "needs root"]
fn a_foreign_interface_of_that_name_is_left_alone() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = (host(), Space::new("c"));
    container.sh("ip link add ethwe type veth peer name other");
    let error = host
        .run(|| attach(&container.netns, &attachment("1", &["10.2.1.1/24"])))
        .unwrap_err();
    assert!(matches!(error, AttachError::Foreign(_)), "{error}");
    container.sh("ip address add 10.2.1.1/24 dev other");
    let error = host
        .run(|| detach(&container.netns, "other", &[cidr("10.2.1.1/24")]))
        .unwrap_err();
    assert!(matches!(error, AttachError::Foreign(_)), "{error}");
    assert_eq!(links(&container), ["ethwe", "other"]);
    assert_eq!(links(&host), ["weave"]);
    assert!(!container.sh("ip address show ethwe").contains("inet "));
}

#[test]
#[ignore = "needs root"]
fn a_taken_pair_name_is_an_error_that_names_the_pair() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = (host(), Space::new("c"));
    host.sh("ip link add vethwepl1 type veth peer name x");
    let error = host
        .run(|| attach(&container.netns, &attachment("1", &["10.2.1.1/24"])))
        .unwrap_err();
    let text = error.to_string();
    assert!(
        text.starts_with("could not create veth pair vethwepl1-vethwepg1: "),
        "{text}"
    );
    assert_eq!(links(&host), ["vethwepl1", "weave", "x"]);
    assert_eq!(links(&container), Vec::<String>::new());
}

#[test]
#[ignore = "needs root"]
fn attaching_without_a_bridge_says_so() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = (Space::new("host"), Space::new("c"));
    let error = host
        .run(|| attach(&container.netns, &attachment("1", &["10.2.1.1/24"])))
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "bridge \"weave\" not present; did you launch weave?"
    );
}

#[test]
#[ignore = "needs root"]
fn the_hosts_own_namespace_is_refused() {
    if !lab::require::root() {
        return;
    }
    let host = host();
    let config = attachment("1", &["10.2.1.1/24"]);
    let same = Netns::named(&host.name).unwrap();
    let error = host.run(|| attach(&same, &config)).unwrap_err();
    assert!(
        matches!(error, AttachError::Netns(NetnsError::Host)),
        "{error}"
    );
    assert_eq!(links(&host), ["weave"]);
}

#[test]
#[ignore = "needs root"]
fn a_container_that_died_is_reported_and_leaves_nothing() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = (host(), Space::new("c"));
    let mut process = container.process();
    let pid = process.0.id();
    let netns = Netns::of_process(pid).unwrap();
    assert_eq!(netns.identity(), container.netns.identity());
    process.end();
    assert!(matches!(Netns::of_process(pid), Err(NetnsError::NoProcess(p)) if p == pid));
    let config = attachment("1", &["10.2.1.1/24"]);
    let error = host
        .run(|| Sandbox::enter(netns)?.attach(&Containers::default(), &config))
        .unwrap_err();
    assert_eq!(error.to_string(), "Container 1 died");
    assert_eq!(links(&host), ["weave"]);
}

#[test]
#[ignore = "needs root"]
fn attaching_announces_the_new_addresses() {
    if !lab::require::root() {
        return;
    }
    let (host, one, two) = (host(), Space::new("c"), Space::new("c"));
    host.run(|| attach(&one.netns, &attachment("1", &["10.2.1.1/24"])))
        .unwrap();
    host.run(|| attach(&two.netns, &attachment("2", &["10.2.1.2/24"])))
        .unwrap();
    assert!(one.pings("10.2.1.2"));
    let old = host
        .run(|| attachment_state(&two.netns, "ethwe"))
        .unwrap()
        .unwrap()
        .mac;
    host.run(|| detach(&two.netns, "ethwe", &[cidr("10.2.1.2/24")]))
        .unwrap();
    let new = host
        .run(|| attach(&two.netns, &attachment("2", &["10.2.1.2/24"])))
        .unwrap()
        .mac;
    assert_ne!(old, new);
    let neighbours = one.sh("ip neigh show 10.2.1.2");
    assert!(neighbours.contains(&new.to_string()), "{neighbours}");
    assert_ne!(new, MacAddr::default());
}

#[test]
#[ignore = "needs root"]
fn an_interface_is_found_by_its_tag_after_a_rename() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = (host(), Space::new("c"));
    let label =
        |called| host::IfaliasTag::new(&host::EndpointId::Container("0123abcd".to_owned()), called);
    let config = linux::container::attach::AttachConfig {
        tag: Some(label("web")),
        ..attachment("1", &["10.2.1.1/24"])
    };
    host.run(|| attach(&container.netns, &config)).unwrap();
    host.sh("ip link set vethwepl1 down; ip link set vethwepl1 name other; ip link set other up");
    container.sh("ip link set ethwe down; ip link set ethwe name net1; ip link set net1 up");
    let again = linux::container::attach::AttachConfig {
        tag: Some(label("other")),
        ..attachment("2", &["10.2.1.2/24"])
    };
    let attached = host.run(|| attach(&container.netns, &again)).unwrap();
    assert!(!attached.created);
    let state = host.run(|| attachment_state(&container.netns, "ethwe"));
    let state = state.unwrap().expect("it is found");
    assert_eq!((state.addresses.len(), state.tag), (2, config.tag));
}

#[test]
#[ignore = "needs root"]
fn an_interface_is_found_among_any_number_a_container_made() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = (host(), Space::new("c"));
    container.sh(
        "for i in $(seq 100); do echo link add a$i type veth peer name b$i; done | ip -batch -",
    );
    let config = attachment("1", &["10.2.1.1/24"]);
    host.run(|| attach(&container.netns, &config)).unwrap();
    container.sh("ip link set ethwe down; ip link set ethwe name net1");
    let again = host.run(|| attach(&container.netns, &config)).unwrap();
    assert!(!again.created);
}

#[test]
#[ignore = "needs root"]
fn a_namespace_whose_interface_was_moved_away_gets_no_second_one() {
    if !lab::require::root() {
        return;
    }
    let (host, first, second) = (host(), Space::new("c"), Space::new("c"));
    let id = host.run(|| {
        Sandbox::enter(first.netns.locator().reopen().unwrap())
            .unwrap()
            .id()
    });
    let config = linux::container::attach::AttachConfig {
        tag: Some(host::IfaliasTag::new(
            &host::EndpointId::Namespace(id),
            "first",
        )),
        ..attachment("1", &["10.2.1.1/24"])
    };
    host.run(|| attach(&first.netns, &config)).unwrap();
    first.sh(&format!("ip link set ethwe netns {}", second.name));
    let error = host.run(|| attach(&first.netns, &config)).unwrap_err();
    assert!(
        matches!(&error, AttachError::Moved(port) if port == "vethwepl1"),
        "{error}"
    );
    host.run(|| detach(&second.netns, "ethwe", &config.addresses))
        .unwrap();
    host.run(|| attach(&first.netns, &config)).unwrap();
}

#[test]
#[ignore = "needs root"]
fn each_interface_of_a_container_is_found_by_the_name_it_was_made_with() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = (host(), Space::new("c"));
    let id = host.run(|| {
        Sandbox::enter(container.netns.locator().reopen().unwrap())
            .unwrap()
            .id()
    });
    let first = attachment("1", &["10.2.1.1/24"]);
    let second = linux::container::attach::AttachConfig {
        tag: Some(host::IfaliasTag::new(
            &host::EndpointId::Interface(id, "eth1".to_owned()),
            "c",
        )),
        interface: "eth1".to_owned(),
        ..attachment("2", &["10.3.1.1/24"])
    };
    host.run(|| attach(&container.netns, &first)).unwrap();
    assert!(
        host.run(|| attach(&container.netns, &second))
            .unwrap()
            .created
    );
    // They change names.
    container.sh(
        "ip link set ethwe down; ip link set ethwe name x; ip link set eth1 down; \
         ip link set eth1 name ethwe; ip link set x name eth1",
    );
    for config in [&first, &second] {
        let state = host.run(|| attachment_state(&container.netns, &config.interface));
        assert_eq!(
            state.unwrap().expect("it is found").addresses,
            config.addresses
        );
        host.run(|| detach(&container.netns, &config.interface, &config.addresses))
            .unwrap();
    }
    assert_eq!(links(&container), Vec::<String>::new());
}

#[test]
#[ignore = "needs root"]
fn an_interface_that_is_announced_is_down_until_it_is_attached_or_withdrawn() {
    if !lab::require::root() {
        return;
    }
    let (host, container) = (host(), Space::new("c"));
    let config = attachment("1", &["10.2.1.1/24"]);
    let mut sandbox =
        host.run(|| Sandbox::enter(container.netns.locator().reopen().unwrap()).unwrap());
    for _ in 0..2 {
        host.run(|| sandbox.create_placeholder(&Containers::default(), &config))
            .unwrap();
        assert!(container.sh("ip link show ethwe").contains("state DOWN"));
    }
    host.run(|| sandbox.remove_placeholder("ethwe")).unwrap();
    assert_eq!(links(&container), Vec::<String>::new());
    host.run(|| sandbox.create_placeholder(&Containers::default(), &config))
        .unwrap();
    let attached = host.run(|| sandbox.attach(&Containers::default(), &config));
    assert!(attached.unwrap().created);
    // One with addresses stays, and one that its container took down.
    container.sh("ip link set ethwe down");
    host.run(|| sandbox.remove_placeholder("ethwe")).unwrap();
    assert_eq!(links(&container), ["ethwe"]);
}
