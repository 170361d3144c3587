//! Tests of the table's indexes and changes. The daemon's `netns_endpoint_table` compares it across a restart.

use super::*;
use crate::IfaliasTag;
use crate::dice::Dice;
use crate::endpoint_entry::VethPeer;
use wire::ethernet::MacAddr;

const IDS: [&str; 6] = [
    "web",
    "endpoint:01",
    "endpoint:02",
    "web@cni/weave/eth0",
    "netns:0000000000000123-1f",
    "weave:expose",
];

fn id(text: &str) -> EndpointId {
    EndpointId::parse(text)
}

fn cidr(last: u64) -> Cidr {
    format!("10.32.0.{last}/12").parse().expect("an address")
}

fn port(index: u32, owner: &str, called: &str, addresses: Vec<Cidr>) -> Port {
    Port {
        index,
        name: format!("vethwepl{index}"),
        mac: None,
        tag: IfaliasTag::new(&id(owner), called),
        is_on_bridge: true,
        peer: Some(VethPeer {
            netns_id: 1,
            name: "ethwe".to_owned(),
            mac: MacAddr([2; 6]),
            mtu_bytes: 1376,
            is_up: true,
            addresses,
        }),
    }
}

fn ids<'a>(entries: impl Iterator<Item = &'a Arc<Entry>>) -> Vec<String> {
    entries.map(|entry| entry.id.to_string()).collect()
}

fn random_event(dice: &mut Dice) -> TableEvent {
    let owner = IDS[dice.index(IDS.len())];
    let container = ["web", "db", ""][dice.index(3)];
    let (cidr, index) = (cidr(dice.below(4)), [1, 2, 3][dice.index(3)]);
    let (address, is_set) = (cidr.address(), dice.below(2) == 0);
    let placements = [Placement::Delegated, Placement::Interface];
    match dice.below(10) {
        0 => TableEvent::Assigned(id(owner), vec![cidr], placements[dice.index(2)]),
        1 => TableEvent::Released(id(owner), vec![address]),
        2 => TableEvent::ReleasedAll(id(owner)),
        3 => TableEvent::Port(port(index, owner, container, vec![cidr])),
        4 => TableEvent::PortRemoved(index),
        5 => TableEvent::MulticastRoute(id(owner), is_set),
        6 => TableEvent::Pod(
            id(owner),
            is_set.then(|| Pod {
                namespace: "default".to_owned(),
                name: container.to_owned(),
                uid: None,
            }),
        ),
        7 => TableEvent::User(
            id(owner),
            "0a1b".to_owned(),
            is_set.then(|| PairUser {
                name: String::new(),
                container: container.to_owned(),
                address,
            }),
        ),
        8 => TableEvent::OwnNames(id(owner), address, is_set.then(Vec::new)),
        _ => TableEvent::NamesRemoved(id(owner)),
    }
}

#[test]
fn the_indexes_match_the_entries_and_the_changes_reproduce_them() {
    for seed in 0..300 {
        let (mut dice, mut table) = (Dice(seed), EndpointTable::default());
        let mut copy = BTreeMap::new();
        for _ in 0..60 {
            let event = random_event(&mut dice);
            for EntryChange { id, before, after } in table.apply(event.clone()) {
                assert_ne!(before, after, "seed {seed}");
                let replaced = match after {
                    Some(entry) => copy.insert(id, entry),
                    None => copy.remove(&id),
                };
                assert_eq!(replaced, before, "seed {seed}");
            }
            assert_eq!(table.apply(event), [], "seed {seed}");
            let mut reindexed = EndpointTable::default();
            copy.values().for_each(|entry| reindexed.insert(entry));
            assert_eq!(table, reindexed, "seed {seed}");
            let port_count: usize = table.entries().map(|entry| entry.ports.len()).sum();
            assert_eq!(port_count, table.by_port.len(), "seed {seed}");
        }
    }
}

#[test]
fn an_endpoint_is_found_by_address_port_and_container_until_nothing_is_left_of_it() {
    let (mut table, pair) = (EndpointTable::default(), "endpoint:01");
    let assigned = TableEvent::Assigned(id(pair), vec![cidr(1)], Placement::Interface);
    assert_eq!(table.apply(assigned)[0].added(), [cidr(1).address()]);
    table.apply(TableEvent::Port(port(7, pair, "", vec![cidr(9)])));
    assert_eq!(ids(table.of_container("web")), [""; 0]);
    table.apply(TableEvent::Port(port(7, pair, "web", vec![cidr(9)])));
    table.apply(TableEvent::Port(port(8, "web", "nginx", Vec::new())));
    assert_eq!(ids(table.of_container("web")), [pair, "web"]);
    assert_eq!(ids(table.with_port(7).into_iter()), [pair]);
    assert_eq!(ids(table.with_address(cidr(1).address())), [pair]);
    assert_eq!(
        ids(table.with_address(cidr(9).address())),
        [""; 0],
        "a container cannot take an address by configuring it"
    );
    let released = table.apply(TableEvent::ReleasedAll(id(pair)));
    assert_eq!(released[0].removed(), [cidr(1).address()]);
    table.apply(TableEvent::PortRemoved(7));
    table.apply(TableEvent::PortRemoved(8));
    assert_eq!(table, EndpointTable::default());
}

#[test]
fn a_container_loses_the_names_of_its_docker_networks_with_its_own() {
    let mut table = EndpointTable::default();
    let owners = ["web", "endpoint:01", "web@cni/weave/eth0"];
    for (index, owner) in (1..).zip(owners) {
        table.apply(TableEvent::Port(port(index, owner, "web", Vec::new())));
        let names = Some(vec!["web.weave.local".to_owned()]);
        table.apply(TableEvent::OwnNames(id(owner), cidr(1).address(), names));
    }
    assert_eq!(table.apply(TableEvent::NamesRemoved(id(owners[1]))), []);
    table.apply(TableEvent::NamesRemoved(id("web")));
    let named = table.entries().filter(|entry| !entry.own_names.is_empty());
    assert_eq!(ids(named), [owners[2]]);
}

#[test]
fn a_start_takes_over_a_bounded_number_of_addresses_from_an_interface() {
    let mut table = EndpointTable::default();
    let many = (0..1000).map(|nth| format!("10.40.{}.{}/12", nth / 250, nth % 250));
    let many = many.map(|text| text.parse().expect("an address")).collect();
    for event in table.restore(Vec::new(), vec![(id("web"), many)]) {
        table.apply(event);
    }
    assert_eq!(table.by_address.len(), RESTORED_ADDRESSES_MAX);
}
