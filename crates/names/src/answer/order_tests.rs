//! The order in which a client's networks answer, and the names that are withheld from Docker's resolver.

use wire::PeerName;

use super::*;
use crate::zone::LocalNames;
use crate::{AddressRecord, Lookup, ZoneChange};

/// Returns a zone in which `next`, `cache` and one `web` are on this host. The local network `blog` has `db` and `cache`.
fn zone(is_growing: bool) -> Zone {
    let us: PeerName = "00:00:00:00:00:01".parse().unwrap();
    let mut zone = Zone::new(Hostname::parse("weave.local").unwrap()).on_host(us);
    for (name, last, origin) in [
        ("db", 1, PeerName::UNKNOWN),
        ("web", 2, PeerName::UNKNOWN),
        ("web", 3, us),
        ("next", 4, us),
        ("cache", 5, us),
    ] {
        zone.apply(ZoneChange::Added(AddressRecord {
            hostname: Hostname::parse(&format!("{name}.proxy.weave.local")).unwrap(),
            address: [10, 40, 0, last].into(),
            origin,
            is_external: false,
        }));
    }
    let names = LocalNames::new(&["DB".to_owned(), "cache".to_owned()], is_growing);
    zone.set_local_networks([("b".to_owned(), names)].into());
    zone
}

fn proxy(links: &[(&str, &str)]) -> Network {
    let links = links
        .iter()
        .map(|&(alias, target)| (alias.to_owned(), target.to_owned()));
    Network::new("proxy", "10.40.0.0/22".parse().unwrap()).with_links(&links.collect())
}

fn blog() -> Network {
    Network::local("blog", "b")
}

#[test]
fn links_come_first_and_then_the_networks_in_their_order() {
    let ask = |zone: &Zone, scope: &Scope, name: &str| {
        let lookup = Lookup::new(&Hostname::parse(name).unwrap(), 1);
        match Responder::new(1, [0; 32]).answer_in(
            scope,
            zone,
            lookup.message(),
            Transport::Datagram,
        ) {
            QueryAction::Reply(reply) => lookup.addresses(reply).unwrap()[0].to_string(),
            QueryAction::Forward { .. } => "Docker".to_owned(),
            other @ (QueryAction::Wait | QueryAction::Ignore) => format!("{other:?}"),
        }
    };
    let scope = |networks| Scope::Networks {
        networks,
        forwards: true,
    };
    let blog_first = scope(vec![blog(), proxy(&[])]);
    let proxy_first = scope(vec![proxy(&[]), blog()]);
    let linked = scope(vec![blog(), proxy(&[("db", "next"), ("web", "gone")])]);
    let unordered = Scope::Unordered(vec![proxy(&[])]);

    for (is_growing, scope, name, expected) in [
        (false, &blog_first, "db", "Docker"),
        (false, &blog_first, "db.proxy", "10.40.0.1"),
        (false, &blog_first, "next", "10.40.0.4"),
        (false, &proxy_first, "db", "10.40.0.1"),
        (false, &proxy_first, "db.blog", "Docker"),
        (false, &proxy_first, "db.dns.podman", "10.40.0.1"),
        (false, &linked, "db", "10.40.0.4"),
        (false, &linked, "db.proxy", "10.40.0.4"),
        (false, &linked, "web", "Docker"),
        (true, &blog_first, "next", "Wait"),
        (true, &blog_first, "db", "Docker"),
        (true, &proxy_first, "next", "10.40.0.4"),
        (false, &unordered, "db", "Wait"),
        (false, &unordered, "alias", "Wait"),
        (false, &unordered, "example.com", "Docker"),
    ] {
        assert_eq!(
            ask(&zone(is_growing), scope, name),
            expected,
            "{name} in {scope:?}"
        );
    }
}

#[test]
fn only_names_that_docker_would_get_wrong_are_withheld() {
    let withheld = |networks: &[Network], domains: Option<&[String]>| {
        let dotted = |byte: &u8| if *byte < b' ' { '.' } else { char::from(*byte) };
        let names = withheld_names(&zone(false), networks, domains).unwrap();
        let names = names
            .iter()
            .map(|name| String::from_iter(name[1..].iter().map(dotted)));
        let is_choice = |name: &String| {
            ["one.", "near.", "all."]
                .iter()
                .any(|label| name.starts_with(label))
        };
        let (choices, others): (Vec<_>, Vec<_>) = names.partition(is_choice);
        assert!(choices.contains(&"one.next.".to_owned()), "{choices:?}");
        others.join(" ")
    };

    // `web` has a replica here, which may stop.
    assert_eq!(
        withheld(&[blog(), proxy(&[])], Some(&["lan".to_owned()])),
        "db.proxy.lan. db.proxy. db.proxy.weave.local. web.lan. web.proxy.lan. web.proxy.weave.local."
    );
    // Docker would answer with the bridge's `cache`.
    assert_eq!(
        withheld(&[proxy(&[("store", "db")]), blog()], None),
        "db db.proxy cache store store.proxy"
    );
}
