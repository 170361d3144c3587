//! Stories of named networks whose subnets lie outside the allocation range.

use std::collections::BTreeSet;

use ipam::address::Subnet;
use ipam::{
    Allocate, Answer, ContainerEvent, DividedSubnet, Free, Keep, Order, Recall, Refusal, Remember,
    Request, Tenant, WaitPolicy,
};
use wire::Ipv4Cidr;

use crate::cluster::{Cluster, allocate_soon, cidr, claim_soon, refused, unavailable};

const RANGE: &str = "10.32.0.0/12";
const SUBNET: &str = "172.20.0.0/27";

fn add_network(c: &mut Cluster, peer: u8) {
    let subnets = vec![SUBNET.parse::<Subnet>().unwrap().range()];
    c.get(peer, Request::Remember(Remember::Networks(subnets)))
        .unwrap();
}

fn with_network(count: u8) -> Cluster {
    let mut c = Cluster::seeded(count, RANGE);
    (1..=count).for_each(|peer| add_network(&mut c, peer));
    c
}

/// Sends a request, and returns its outcome after the time for which it may wait.
fn outcome(c: &mut Cluster, peer: u8, request: Request) -> ipam::Outcome {
    let ticket = c.ask(peer, request);
    c.pass_secs(5);
    c.answer(peer, ticket).unwrap().clone()
}

fn any(c: &mut Cluster, peer: u8, ident: &str) -> Option<Ipv4Cidr> {
    match outcome(c, peer, allocate_soon(ident, Some(SUBNET))) {
        Ok(Answer::Address(cidr)) => Some(cidr),
        _ => None,
    }
}

/// Allocates on all peers in turn until the subnet is full, and checks that no address is given twice.
fn exhaust(c: &mut Cluster, peers: u8) -> BTreeSet<Ipv4Cidr> {
    let mut given = BTreeSet::new();
    for round in 0..32 {
        for peer in 1..=peers {
            if let Some(cidr) = any(c, peer, &format!("c{round}")) {
                assert!(given.insert(cidr), "{cidr} is given twice");
            }
        }
    }
    given
}

#[test]
fn three_hosts_share_an_outside_subnet_and_give_no_address_twice() {
    let mut c = with_network(3);
    outcome(&mut c, 2, claim_soon("fixed", "172.20.0.20/27")).unwrap();
    for peer in 1..=3 {
        let second = outcome(&mut c, peer, claim_soon("second", "172.20.0.20/27"));
        assert!(refused(&second).contains("172.20.0.20/27"), "{second:?}");
    }

    let others = (2..=30).filter(|last| *last != 20);
    let expected = others.map(|last| cidr(&format!("172.20.0.{last}/27")));
    assert_eq!(exhaust(&mut c, 3), expected.collect());
}

#[test]
fn hosts_that_are_apart_do_not_both_get_a_fixed_outside_address() {
    let mut c = with_network(2);
    c.part(&[1]);
    let outcomes = [1, 2].map(|peer| outcome(&mut c, peer, claim_soon("db", "172.20.0.9/27")));
    let failed = Vec::from_iter(outcomes.iter().filter(|outcome| outcome.is_err()));
    assert_eq!(failed.len(), 1, "{outcomes:?}");
    assert!(unavailable(Some(failed[0])).contains("172.20.0.9/27"));
}

#[test]
fn a_stand_in_is_in_no_answer_and_ends_with_its_address() {
    let mut c = Cluster::seeded(1, RANGE);
    let without_network = c.get(1, allocate_soon("a", Some(SUBNET)));
    assert!(matches!(without_network, Err(Refusal::OutOfRange { .. })));

    add_network(&mut c, 1);
    let given = any(&mut c, 1, "a").unwrap();
    c.crash(1);
    c.restart(1);
    let Ok(Answer::List(holdings)) = c.get(1, Request::List) else {
        panic!("no list");
    };
    assert_eq!(holdings[0].cidrs, [given]);
    assert_eq!(c.allocate(1, "a").to_string(), "10.32.0.1");
    assert_eq!(c.status(1).active, 2);

    let free = Free {
        ident: "a".to_owned(),
        address: given.address(),
    };
    c.get(1, Request::Free(free)).unwrap();
    assert_eq!(c.status(1).active, 1);
}

#[test]
fn an_outside_address_that_was_in_use_before_its_network_was_known_goes_to_nobody_else() {
    for user in [1, 2] {
        let mut c = Cluster::seeded(2, RANGE);
        let found = Keep {
            ident: "old".to_owned(),
            cidr: cidr("172.20.0.2/27"),
            is_container: true,
        };
        c.get(user, Request::Keep(found)).unwrap();
        add_network(&mut c, user);
        add_network(&mut c, 3 - user);
        c.pass_secs(5);

        let given = exhaust(&mut c, 2);
        assert!(
            given.len() == 28 && !given.contains(&cidr("172.20.0.2/27")),
            "{given:?}"
        );
    }
}

#[test]
fn a_container_gets_its_outside_address_again() {
    let mut c = with_network(1);
    let subnet = SUBNET.parse().ok();
    let tenant = Tenant::new("docker", "db", None);
    let allocate = |ident: &str, former| {
        Request::Allocate(Allocate {
            ident: ident.to_owned(),
            subnet,
            order: Order::LongestFree {
                former,
                except: None,
            },
            is_container: true,
            wait: WaitPolicy::Short,
        })
    };
    let Ok(Answer::Address(first)) = c.get(1, allocate("run1", None)) else {
        panic!("no address");
    };
    c.get(
        1,
        Request::Remember(Remember::Tenant(first.address(), tenant.clone())),
    )
    .unwrap();
    c.at(1, |ipam, now| {
        ipam.handle_container("run1", ContainerEvent::Died, now)
    });

    let tenant = Some(tenant);
    let Ok(Answer::Tenancies(had)) = c.get(1, Request::Recall(Recall { subnet, tenant })) else {
        panic!("no tenancies");
    };
    assert_eq!(had[0].address, first.address());
    assert_eq!(
        c.get(1, allocate("run2", Some(first.address()))),
        Ok(Answer::Address(first))
    );
    assert_eq!(c.status(1).active, 1);
}

#[test]
fn the_part_of_an_outside_subnet_for_fixed_addresses_is_not_allocated() {
    let mut c = with_network(1);
    let [subnet, dynamic] =
        [SUBNET, "172.20.0.16/29"].map(|text| text.parse::<Subnet>().unwrap().range());
    let divided = vec![DividedSubnet { subnet, dynamic }];
    c.get(1, Request::Remember(Remember::SetAside(divided)))
        .unwrap();

    let expected = (18..=22).map(|last| cidr(&format!("172.20.0.{last}/27")));
    assert_eq!(exhaust(&mut c, 1), expected.collect());
}
