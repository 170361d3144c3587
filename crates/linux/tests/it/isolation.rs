//! The rules that keep networks apart on one bridge. Run this on the oldest kernel too: `cargo xtask test --kernel 5.10 isolation::`.

use linux::netfilter::isolation::{self, Plan, Reach};
use linux::network::bridge::ensure_bridge;
use wire::Ipv4Cidr;

use crate::support::{Space, attach, attachment, weave};

fn subnet(text: &str) -> Ipv4Cidr {
    text.parse().unwrap()
}

#[test]
#[ignore = "needs root"]
fn a_member_is_reached_only_from_the_addresses_and_ports_of_its_network() {
    if !lab::require::root() {
        return;
    }
    let host = Space::new("host");
    host.run(|| ensure_bridge(&weave())).unwrap();
    // With this prefix length, only the rules keep the containers apart.
    let container = |id: &str, address: &str| {
        let space = Space::new("container");
        let config = attachment(id, &[&format!("{address}/12")]);
        host.run(|| attach(&space.netns, &config)).unwrap();
        space
    };
    let [own, part, far] = ["10.33.0.0/24", "10.33.1.0/24", "10.40.0.0/22"].map(subnet);

    let _member = container("1", "10.33.0.1");
    let in_part = container("2", "10.33.1.1");
    let guest = container("3", "10.33.0.3");
    let foreign = container("4", "10.33.0.130");
    let forger = container("5", "10.33.0.5");
    let shared = container("6", "10.32.0.6");
    let _neighbour = container("7", "10.32.0.7");
    let far_forger = container("8", "10.40.0.8");

    let reach = |other, foreign: &[Ipv4Cidr]| Reach {
        parts: [other].into(),
        foreign: foreign.iter().copied().collect(),
    };
    let plan = Plan {
        subnets: [
            (own, reach(part, &[subnet("10.33.0.128/25")])),
            (part, reach(own, &[])),
            (far, Reach::default()),
        ]
        .into(),
        local: [own, part].into(),
        members: vec![("vethwepl3".to_owned(), own)],
        may_route: true,
        prefix: Some("fd32::/96".parse().unwrap()),
    };
    host.run(|| {
        for (port, subnet) in [("vethwepl1", own), ("vethwepl2", part), ("vethwepl4", own)] {
            isolation::confine(port, subnet).unwrap();
        }
        isolation::apply("weave", plan).unwrap();
    });

    assert!(in_part.pings("10.33.0.1") && guest.pings("10.33.0.1"));
    assert!(shared.pings("10.32.0.7"));
    for stranger in [&foreign, &forger, &shared] {
        assert!(!stranger.pings("10.33.0.1"));
    }
    assert!(!far_forger.pings("10.32.0.7"));
}
