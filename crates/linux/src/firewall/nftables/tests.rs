//! Reads and writes real tables, with `nft` as the reference.

use host::firewall::Ending;
use lab::namespace::{Namespace, next_id};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::super::traffic::Transport;
use super::*;
use crate::netns::{Netns, run_in};

const WALL: &str = "inet wall";

fn in_new_namespace(test: impl FnOnce(&dyn Fn(&str) -> String) + Send) {
    if lab::require::root() {
        let namespace = Namespace::new(&next_id());
        let nft = |script: &str| namespace.run("nft", &[script]);
        run_in(&Netns::named(namespace.name()).unwrap(), || test(&nft)).unwrap();
    }
}

fn read(name: &str, previous: Option<Table>) -> Table {
    let table = Reader::open().unwrap().read(name, false, previous);
    table.unwrap().expect("it filters")
}

/// Rules, with whether each is specific, its action and its targets.
const RULES: [(&str, bool, Action, &[&str]); 18] = [
    ("counter accept", false, Action::Accept, &[]),
    ("log drop", false, Action::Drop, &[]),
    ("log prefix \"x\"", false, Action::Log, &[]),
    ("return", false, Action::Return, &[]),
    (
        "reject with icmp type port-unreachable",
        false,
        Action::Drop,
        &[],
    ),
    ("meta nfproto ipv6 drop", true, Action::Drop, &[]),
    ("ip saddr 192.0.2.1 reject", true, Action::Drop, &[]),
    ("ct state new goto a", false, Action::Continue, &["a"]),
    ("ct state == new jump b", false, Action::Continue, &["b"]),
    ("ct state != new drop", true, Action::Drop, &[]),
    ("ct state invalid drop", true, Action::Drop, &[]),
    (
        "pkttype host limit rate 5/second reject",
        false,
        Action::Log,
        &[],
    ),
    ("limit rate over 5/second drop", true, Action::Drop, &[]),
    (
        "pkttype { broadcast, multicast } drop",
        true,
        Action::Drop,
        &[],
    ),
    ("meta mark set 1", true, Action::Continue, &[]),
    (
        "meta mark vmap { 1 : jump a, 2 : drop }",
        true,
        Action::Drop,
        &["a"],
    ),
    (
        "meta mark vmap @named",
        true,
        Action::Continue,
        &["a", "b", "c"],
    ),
    (
        "accept comment \"weft: not ours\"",
        false,
        Action::Accept,
        &[],
    ),
];

fn load_rules(nft: &dyn Fn(&str) -> String) {
    let rules = RULES.map(|(rule, ..)| rule).join("; ");
    nft(&format!(
        "table {WALL} {{ map named {{ type mark : verdict; }}; chain a {{ counter; }}; chain b {{ counter; }};
            chain c {{ type filter hook input priority 0; {rules}; }}; }}"
    ));
}

#[test]
#[ignore = "needs root"]
fn rules_are_read_by_what_they_do() {
    in_new_namespace(|nft| {
        load_rules(nft);
        let table = read(WALL, None);
        let rules = &table.chains.0["c"].rules;
        assert_eq!(rules.len(), RULES.len());
        for (rule, (text, is_specific, action, targets)) in rules.iter().zip(RULES) {
            assert_eq!(
                (rule.is_specific, rule.action),
                (is_specific, action),
                "{text}"
            );
            assert_eq!(rule.targets, targets, "{text}");
        }
        assert!(table.drops_broadcasts);
    });
}

#[test]
#[ignore = "needs root"]
fn damaged_expressions_never_panic_and_unknown_ones_make_a_rule_specific() {
    in_new_namespace(|nft| {
        load_rules(nft);
        let rules = Nftables::open().unwrap().rules(WALL, None).unwrap();
        let mut random = StdRng::seed_from_u64(85);
        for rule in rules.iter().cycle().take(10_000) {
            let mut bytes = rule.expressions.clone();
            for _ in 0..random.random_range(1..4) {
                let at = random.random_range(0..bytes.len());
                bytes[at] = random.random();
            }
            bytes.truncate(random.random_range(1..bytes.len() * 4));
            let expressions = expression::decode(&bytes);
            let rule = rule_of(&expressions, &BTreeSet::new(), &mut |_| Ok(None)).unwrap();
            assert!(rule.is_specific || !expressions.contains(&Expression::Other));
        }
    });
}

#[test]
#[ignore = "needs root"]
fn written_rules_are_those_that_their_comments_describe() {
    let subnets = ["10.32.0.0/12", "10.1.2.3/32", "10.2.0.0/16", "fd00:32::/61"];
    let mut flows = Vec::from_iter(subnets.map(|subnet| {
        let subnet: Cidr = subnet.parse().unwrap();
        (Version::of(subnet.address()), Flow::Inbound(subnet))
    }));
    for (version, server) in [
        (Version::V4, "172.17.0.1:53"),
        (Version::V6, "[fd00::1]:5353"),
    ] {
        let dns = Transport::ALL.map(|transport| Flow::Dns(server.parse().unwrap(), transport));
        let all = dns
            .into_iter()
            .chain([Flow::Across, Flow::Outbound, Flow::Replies]);
        flows.extend(all.map(|flow| (version, flow)));
    }
    let openings = Vec::from_iter(flows.into_iter().map(|(version, flow)| Opening {
        bridge: "weave".to_owned(),
        version,
        flow,
    }));
    in_new_namespace(|nft| {
        for (name, count) in [(WALL, 11), ("ip wall", 7), ("ip6 wall", 5)] {
            nft(&format!(
                "table {name} {{ chain inward {{ type filter hook input priority 0; policy drop; }};
                    chain through {{ type filter hook forward priority 0; reject; }}; }}"
            ));
            let list = || nft(&format!("list table {name}"));
            let before = list();
            assert!(update(name, &read(name, None), &openings).unwrap());
            let written = list();
            let own = written
                .lines()
                .filter_map(|line| line.split_once(" accept comment "));
            assert_eq!(own.clone().count(), count, "{written}");
            for (matches, comment) in own {
                let described = comment.trim_matches('"').replace('\'', "\"");
                let described = described.strip_prefix(MARK).unwrap().replace("/32", "");
                assert_eq!(matches.trim(), described);
            }
            assert!(!update(name, &read(name, None), &openings).unwrap());
            assert!(update(name, &read(name, None), &[]).unwrap());
            assert_eq!(list(), before);
        }
        let outdated = read(WALL, None);
        nft(&format!("flush table {WALL}"));
        assert!(update(WALL, &outdated, &openings).is_err());
        assert_eq!(read(WALL, None).own, [], "nothing of a refused transaction");
    });
}

#[test]
#[ignore = "needs root"]
fn an_open_table_is_read_again_only_when_it_closes() {
    in_new_namespace(|nft| {
        nft(&format!(
            "table {WALL} {{ chain service {{ counter; }}; chain final {{ }}; chain every {{ tcp dport 80 jump service; jump final; }};
                chain through {{ type filter hook forward priority 0; jump every; }}; }}"
        ));
        let first = read(WALL, None);
        nft(&format!("add rule {WALL} service drop"));
        let second = read(WALL, Some(first));
        assert_eq!(second.chains.0["service"].rules.len(), 1);
        nft(&format!("add rule {WALL} final drop"));
        let third = read(WALL, Some(second));
        assert_eq!(third.chains.0["service"].rules.len(), 2);
        let endings = Vec::from_iter(third.chains.at(Hook::Forward));
        assert_eq!(endings, [("through", Ending::ClosedAt("every", 1))]);
    });
}
