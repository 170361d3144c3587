//! Tests of the options, names and compiler for containers. `policy/containers.rs` tests them with packets.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use wire::IpFamilies;
use wire::ethernet::MacAddr;

use super::*;
use crate::{Direction, Protocol, TABLE};

const WEB: Ipv4Addr = Ipv4Addr::new(10, 32, 0, 2);

#[expect(
    clippy::disallowed_methods,
    reason = "an `Instant` has no other source"
)]
fn start() -> Instant {
    Instant::now()
}

fn options(key: &str, value: &str) -> Result<Options, String> {
    Options::parse(
        &[(key.to_owned(), value.to_owned())].into(),
        Some("weave.local"),
    )
}

fn member(options: Options) -> Member {
    Member {
        port: "vethwepl1".to_owned(),
        serial: 1,
        mac: MacAddr([2, 0, 0, 0, 0, 1]),
        addresses: vec!["10.32.0.1/12".parse().unwrap()],
        netns_id: None,
        options: Arc::new(options),
        published: Vec::new(),
        has_default_route: true,
        has_gateway_for_rules: true,
        cut_off_links: Vec::new(),
    }
}

fn compiler() -> Compiler {
    Compiler::new(Settings {
        counts_flows: false,
        bridge: "weave".to_owned(),
        range: Some("44.0.0.0/12".parse().unwrap()),
        families: IpFamilies::DualStack("2001:db8:1::/96".parse().unwrap()),
    })
}

#[test]
fn a_mistake_is_refused_with_its_fix() {
    for (value, fix) in [
        ("db:80,443", "separate rules by spaces"),
        ("5432", "write a peer"),
        ("db:", "a port is a number"),
        ("db:+80", "a port is a number"),
        ("db:90-80", "a port is a number"),
        ("db:65536", "a port is a number"),
        ("db:53/dns", "tcp, udp or sctp"),
        ("db/udp", "PEER:PORT"),
        ("https://github.com", "instead of a URL"),
        ("10.1.2.3/8", "write 10.0.0.0/8 for the subnet, or 10.1.2.3"),
        ("10.1.2.300", "write a peer"),
        ("2001:db8::1", "brackets"),
        ("[10.0.0.1]", "brackets are for"),
        ("[::1", "closing ]"),
        ("[::1]80", "a port is a number"),
        ("*.com", "two labels"),
        ("*", "name the peer"),
        ("db:lookup", "only an outside domain"),
        ("git*.com", "may begin with *."),
        ("a..b", "between its dots"),
        ("none db", "stand alone"),
        (" ", "write none"),
        (&"a ".repeat(257), "more than 256 rules"),
    ] {
        let error = options(EGRESS, value).unwrap_err();
        assert!(error.contains(fix), "{value}: {error}");
    }
    assert!(
        options(INGRESS, "my.app")
            .unwrap_err()
            .contains("write my.app.weave.local")
    );
    assert!(options(AUDIT, "yes").unwrap_err().contains("true or false"));
    let without_dns = Options::parse(&[(EGRESS.to_owned(), "db".to_owned())].into(), None);
    assert!(without_dns.unwrap_err().contains("no-dns"));
}

#[test]
fn a_name_that_resembles_a_key_is_not_ignored() {
    let select = |name: &str, value: &str, are_labels| {
        select_keys([(name.to_owned(), value.to_owned())], are_labels).map(|keys| keys.len())
    };
    for name in [
        "weft.egres",
        "Weft.Egress",
        "wetf.egress",
        "weft-egress",
        "weave.egress",
        "works.weave.egress",
    ] {
        assert!(
            select(name, "none", true)
                .unwrap_err()
                .contains("write weft.egress"),
            "{name}"
        );
    }
    assert!(select("ingress", "x", false).is_err());
    assert!(select("weft.allow", "web", true).is_err());
    for name in [
        "ingress",
        "web.ingress",
        "net.audit",
        "test.egress",
        "works.weave.role",
    ] {
        assert_eq!(select(name, "x", true), Ok(0), "{name}");
    }
    assert!(select("weft.network.audit", "true", false).is_err());
}

fn keys(text: &str) -> Keys {
    let pairs = text.split(',').filter_map(|pair| pair.split_once('='));
    pairs
        .map(|(key, value)| (format!("weft.{key}"), value.to_owned()))
        .collect()
}

/// Parses the options of a container and of its network, each as `KEY=VALUE,…` without the prefix.
fn layered(own: &str, of_network: &str) -> Result<Options, String> {
    let mut all = keys(own);
    all.extend(select_network_keys(keys(of_network))?);
    Options::parse(&all, Some("weave.local"))
}

#[test]
fn an_empty_label_is_refused_unless_the_proxy_has_written_it() {
    let parse = |labels| Options::parse(&select_keys(keys(labels), true)?, None);
    for labels in ["egress=", "egress=,audit=", "ingress=,egress=none"] {
        assert!(parse(labels).unwrap_err().contains("is empty"), "{labels}");
    }
    assert_eq!(
        parse("ingress=,egress=,audit=,unbound="),
        Ok(Options::default())
    );
    assert!(
        parse("egress=none,audit=")
            .unwrap()
            .enforces(Direction::Egress)
    );
}

#[test]
fn no_error_suggests_an_option_that_weakens_the_rules() {
    let mut errors = vec![
        options(EGRESS, "").unwrap_err(),
        options(EGRESS, "*").unwrap_err(),
    ];
    for name in ["inbound", "outbound", "audti", "other-network", "rules"] {
        errors.push(select_keys(keys(&format!("{name}=x")), false).unwrap_err());
    }
    for error in errors {
        let words = Vec::from_iter(error.split([' ', ',', ';']));
        for weak in [UNBOUND, AUDIT, OTHER_NETWORKS, "any"] {
            assert!(!words.contains(&weak), "{error}");
        }
    }
}

#[test]
fn a_container_can_only_narrow_the_rules_of_its_network() {
    use Outcome::{Allowed, Blocked, WouldBlock};
    let network = "egress=*.example.com:443 *.example.com:80";
    for (own, expected) in [
        ("", [Allowed, Allowed, Blocked]),
        ("egress=any", [Allowed, Allowed, Blocked]),
        ("egress=any,audit=true", [Allowed, Allowed, Blocked]),
        ("egress=internet:443", [Allowed, Blocked, Blocked]),
        ("egress=none,audit=true", [WouldBlock, WouldBlock, Blocked]),
        ("egress=a.example.com:lookup", [Blocked; 3]),
    ] {
        let job = member(layered(own, network).unwrap());
        let other = (Other::Public, Some("a.example.com"));
        let verdict = compiler().verdict(
            (&job, Direction::Egress),
            other,
            &Learned::default(),
            start(),
        );
        assert_eq!(
            [443, 80, 22].map(|port| verdict.outcome(6, port)),
            expected,
            "{own}"
        );
        assert_eq!(job.options.lookup(Some("example.org")), Blocked, "{own}");
    }
    assert!(layered("unbound=true", "ingress=none").is_err());
    assert!(layered("", "unbound=true").is_err());
}

#[test]
fn egress_rules_tolerate_only_an_interface_that_is_confined_in_the_same_way() {
    let tolerates = |one: (&str, &str), other: Option<(&str, &str)>| {
        let other = other.map(|(own, network)| layered(own, network).unwrap());
        layered(one.0, one.1).unwrap().tolerates(other.as_ref())
    };
    let none = "egress=none";
    assert!(tolerates(("ingress=none", ""), None));
    assert!(tolerates(("egress=none,other-networks=true", ""), None));
    assert!(tolerates((none, ""), Some(("", "egress=db"))));
    assert!(tolerates(("", none), Some(("", "egress=db"))));

    assert!(!tolerates((none, ""), None));
    assert!(!tolerates((none, ""), Some(("ingress=none", ""))));
    assert!(!tolerates((none, ""), Some(("egress=none,audit=true", ""))));
    assert!(!tolerates(("other-networks=true", none), None));
    assert!(!tolerates(("", none), Some(("egress=any", ""))));
}

/// Whatever is accepted becomes rules in which users' text has no effect.
#[test]
fn random_text_is_refused_or_stays_text() {
    let pieces = [
        "db",
        "*.",
        "a.b",
        ".weave.local",
        ":",
        "80",
        "-",
        "/udp",
        "/8",
        "[",
        "]",
        "::",
        "10.0.0.0",
        " ",
        " ",
        "any",
        "internet",
        "multicast",
        "\"",
        ";",
        "\n",
        "}",
        "é",
        "#",
    ];
    let (mut rng, mut accepted) = (StdRng::seed_from_u64(92), 0);
    for _ in 0..20_000 {
        let count = rng.random_range(1..6);
        let text = String::from_iter((0..count).map(|_| pieces[rng.random_range(0..pieces.len())]));
        let Ok(parsed) = options([INGRESS, EGRESS][count % 2], &text) else {
            continue;
        };
        accepted += 1;
        let script = compiler()
            .compile(&[&member(parsed)], &[], true)
            .ruleset
            .replacement(TABLE);
        for line in script.lines().filter(|line| line.starts_with("add rule")) {
            assert!(
                line.is_ascii() && !line.contains([';', '#']) && line.matches('"').count() % 2 == 0,
                "{text:?}: {line}"
            );
        }
    }
    assert!(accepted > 1000, "{accepted}");
}

#[test]
fn the_internet_has_no_private_address_and_none_of_the_containers() {
    let compiler = compiler();
    for address in [
        "1.1.1.1",
        "100.63.255.255",
        "172.32.0.0",
        "44.16.0.0",
        "223.255.255.255",
        "2606:4700::1",
    ] {
        assert!(compiler.is_public(address.parse().unwrap()), "{address}");
    }
    let others = "0.0.0.0 10.0.0.1 100.64.0.1 127.0.0.1 169.254.169.254 172.31.0.1 192.168.0.1 224.0.0.1 255.255.255.255 44.0.0.1 \
                  ::1 fd00::1 fe80::1 ff02::1 ::ffff:10.0.0.1 64:ff9b::a00:1 2001:db8:1::1";
    for address in others.split_whitespace() {
        assert!(!compiler.is_public(address.parse().unwrap()), "{address}");
    }
}

#[test]
fn hidden_names_count_for_ten_seconds_and_only_a_new_holder_ends_connections() {
    let (db, start) = (member(options(INGRESS, "web").unwrap()), start());
    let step = |compiler: &mut Compiler, secs| {
        let now = start + Duration::from_secs(secs);
        compiler.names.handle_timeout(now);
        let (_, lost_addresses) = compiler.follow_names([&db].into_iter());
        let verdict = compiler.verdict(
            (&db, Direction::Ingress),
            (Other::OnBridge(WEB.into()), None),
            &Learned::default(),
            now,
        );
        let is_allowed = !verdict.matching.is_empty();
        let script = compiler
            .compile(&[&db], &[], true)
            .ruleset
            .replacement(TABLE);
        assert_eq!(script.contains("{ 10.32.0.2 }"), is_allowed);
        (is_allowed, lost_addresses.contains(&WEB))
    };
    for (returning, expected) in [("web", (true, false)), ("other", (false, true))] {
        let mut compiler = compiler();
        compiler.names.add(WEB, "web.weave.local".to_owned(), start);
        assert_eq!(step(&mut compiler, 0), (true, false));
        compiler.names.hide(WEB, "web.weave.local", start);
        assert_eq!(
            [9, 10].map(|secs| step(&mut compiler, secs)),
            [(true, false), (false, false)]
        );
        // The names of a container can return one by one.
        compiler.names.add(
            WEB,
            "alias.weave.local".to_owned(),
            start + Duration::from_secs(60),
        );
        assert_eq!(step(&mut compiler, 60), (false, false));
        compiler.names.add(
            WEB,
            format!("{returning}.weave.local"),
            start + Duration::from_secs(61),
        );
        assert_eq!(step(&mut compiler, 63), expected);
        compiler.names.remove(WEB, "web.weave.local");
        assert_eq!(step(&mut compiler, 64), (false, expected.0));
    }
}

#[test]
fn a_learned_address_is_written_again_only_when_its_time_runs_short() {
    let (job, start) = (
        member(options(EGRESS, "*.example.com:443 *.example.com:80").unwrap()),
        start(),
    );
    let (mut learned, address) = (Learned::default(), [1, 1, 1, 1].into());
    for (secs, ttl, expected) in [
        (0, 5, Some(660)),
        (59, 5, None),
        (61, 5, Some(660)),
        (62, 3600, Some(3660)),
        (63, 1 << 30, Some(86_460)),
    ] {
        let now = start + Duration::from_secs(secs);
        let (missing, timeout) = learned
            .missing(
                &job,
                ("a.example.com", &[address], Duration::from_secs(ttl)),
                now,
            )
            .unwrap();
        assert_eq!(
            (missing.len() == 1).then_some(timeout.as_secs()),
            expected,
            "{secs}"
        );
        missing
            .into_iter()
            .for_each(|(set, address)| learned.insert(set, address, now + timeout));
    }
    assert_eq!(learned.count(&job, start + Duration::from_secs(90_000)), 0);
}

#[test]
fn published_ports_conflict_only_if_a_connection_could_mean_both() {
    let port = |address: &str, first, last| PublishedPort {
        protocol: Protocol::Tcp,
        host_address: address.parse().ok(),
        host_ports: first..=last,
        port: 80,
    };
    let own = port("192.0.2.1", 80, 82);
    for (address, first, expected) in [
        ("", 82, true),
        ("", 83, false),
        ("0.0.0.0", 80, true),
        ("::", 80, false),
        ("127.0.0.1", 80, false),
    ] {
        assert_eq!(
            own.overlaps(&port(address, first, 90)),
            expected,
            "{address} {first}"
        );
    }
    assert!(check_published(&[port("", 81, 20_000)]).is_ok());
    assert!(check_published(&vec![port("", 100, 65_000); 3]).is_err());
    let singles = Vec::from_iter((1..=1025).map(|number| port("", number, number)));
    assert!(check_published(&singles[1..]).is_ok());
    assert!(
        check_published(&singles)
            .unwrap_err()
            .contains("at most 1024")
    );
}

#[test]
fn published_ports_are_merged_only_if_both_ends_are_consecutive() {
    let port = |protocol, address: &str, outer, inner| PublishedPort {
        protocol,
        host_address: address.parse().ok(),
        host_ports: outer..=outer,
        port: inner,
    };
    let merged = merge_published(vec![
        port(Protocol::Udp, "", 65_535, 65_535),
        port(Protocol::Tcp, "", 82, 92),
        port(Protocol::Tcp, "", 80, 90),
        port(Protocol::Udp, "", 65_534, 65_534),
        port(Protocol::Tcp, "", 81, 91),
        port(Protocol::Tcp, "", 83, 80),
        port(Protocol::Tcp, "127.0.0.1", 84, 81),
        port(Protocol::Udp, "", 85, 82),
    ]);
    assert_eq!(
        Vec::from_iter(merged.iter().map(ToString::to_string)),
        [
            "80-82->90-92/tcp",
            "83->80/tcp",
            "127.0.0.1:84->81/tcp",
            "85->82/udp",
            "65534-65535->65534-65535/udp"
        ]
    );
}

#[test]
fn only_short_container_names_are_put_into_a_project() {
    let qualify = |rules, keeps_short| qualify_rules(rules, "shop", "weave.local", keeps_short);
    let others = "any:80 internet github.com:443 db.weave.local 10.0.0.1 [::1]:80 web:0";

    assert_eq!(
        qualify("web:53/udp db", false),
        "web.shop.weave.local:53/udp db.shop.weave.local"
    );
    assert_eq!(qualify("db", true), "db db.shop.weave.local");
    assert_eq!(
        qualify("db db.shop.weave.local", true),
        "db db.shop.weave.local"
    );
    assert_eq!(qualify(others, false), others);
    assert_eq!(qualify("none", false), "none");
}
