//! Tests of the plan, and of the rounds on a model of the hosts.

use lab::seeded_random::Chance;

use super::*;

fn peer(number: u8, nickname: &str) -> Peer {
    Peer {
        name: format!("00:00:00:00:00:{number:02x}"),
        nickname: nickname.to_owned(),
    }
}

/// Returns member `number` of the hosts 1 to 3, which are connected. Host 4 is down.
fn member(number: u8) -> Member {
    let host = |number| peer(number, &format!("host{number}"));
    let others = || (1..=3).filter(|other| *other != number);
    let address = |number| IpAddr::from([192, 0, 2, number]);
    let survey = Survey {
        peer: host(number),
        file: String::new(),
        fingerprints: Pair {
            primary: "old".to_owned(),
            secondary: None,
        },
        reachable: others().map(host).collect(),
        absent: vec![host(4)],
        neighbours: others()
            .map(|other| (host(other).name, address(other)))
            .collect(),
        exposed: Vec::new(),
        trusted_subnets: Vec::new(),
    };
    let destination = (number > 1).then(|| format!("root@host{number}"));
    Member {
        destination,
        addresses: vec![address(number)],
        survey,
    }
}

fn plan(members: &[Member], expelled: Option<&str>) -> Result<Plan, String> {
    Plan::new(members, &"new".to_owned(), expelled).map_err(|error| error.to_string())
}

fn refusal(members: &[Member], expelled: Option<&str>) -> String {
    plan(members, expelled).err().expect("it is refused")
}

#[test]
fn the_peers_that_get_nothing_are_listed() {
    let changing = plan(&[1, 2].map(member), None).unwrap();
    assert_eq!(
        (changing.unnamed, changing.absent),
        (vec![peer(3, "host3")], vec![peer(4, "host4")])
    );
    for (text, number) in [("host3", 3), ("::3", 3), ("host4", 4)] {
        let expelling = plan(&[1, 2].map(member), Some(text)).unwrap();
        assert_eq!(expelling.expelled.unwrap().name, peer(number, "").name);
        assert_eq!(expelling.unnamed.len() + expelling.absent.len(), 1);
    }
}

#[test]
fn the_expelled_host_is_no_member_whatever_it_calls_itself() {
    assert!(
        refusal(&[1, 2, 3].map(member), Some("host3")).starts_with("root@host3 is the expelled")
    );
    assert!(refusal(&[1, 2].map(member), Some("host1")).contains("a host that stays"));
    for (claimed, expected) in [
        (peer(4, "host4"), "has its address"),
        (peer(2, "host2"), "name each host once"),
    ] {
        let mut members = [1, 2, 3].map(member);
        members[2].survey.peer = claimed;
        assert!(refusal(&members, Some("host3")).contains(expected));
    }
    let mut members = [1, 2].map(member);
    members[0].survey.reachable[1].nickname = "host2".to_owned();
    assert!(refusal(&members, Some("host2")).contains("several peers"));
    members[1].survey.fingerprints.secondary = Some("new".to_owned());
    assert!(refusal(&members, Some("::3")).contains("may know it"));
}

#[test]
fn a_host_of_another_network_is_named() {
    let mut members = [1, 2, 3].map(member);
    members[1].survey.fingerprints.primary = "staging".to_owned();
    assert!(refusal(&members, None).starts_with("the passphrase of root@host2 is not"));
}

/// Runs the rounds until `steps` are used up, and returns whether they were enough. With `is_torn`, the next step is left
/// half done, as by a crash on a file system that cannot exchange two files.
fn run(hosts: &mut [Pair<u64>], new: u64, mut steps: u64, is_torn: bool) -> bool {
    let common = common(&Vec::from_iter(hosts.iter()), &new)
        .expect("an interrupted change can be continued");
    for round in usize::from(common.is_none())..4 {
        for at in 0..hosts.len() {
            let next = match round {
                0 => hosts[at].promoted(&common.unwrap()),
                1 => Some(hosts[at].added(&new)),
                2 => hosts[at].promoted(&new),
                _ => hosts[at].finished(&new),
            };
            let next = next.expect("no host has missed a round");
            if steps == 0 {
                if is_torn {
                    hosts[at].secondary = next.secondary;
                }
                return false;
            }
            (hosts[at], steps) = (next, steps - 1);
            let can_connect = |one: &Pair<u64>| {
                hosts
                    .iter()
                    .all(|other| one.has(&other.primary) || other.has(&one.primary))
            };
            assert!(hosts.iter().all(can_connect), "{hosts:?}");
        }
    }
    true
}

#[test]
fn a_change_that_is_interrupted_anywhere_and_repeated_ends_with_only_the_last_passphrase() {
    for seed in 0..2000 {
        let mut chance = Chance::new(seed);
        let mut hosts = vec![
            Pair {
                primary: 0,
                secondary: None
            };
            4
        ];
        // With --password-file, each attempt has the same passphrase.
        let step = seed % 2;
        let (mut new, mut attempt, torn) = (1, 0, chance.below(4));
        while !run(&mut hosts, new, chance.below(18), attempt == torn) {
            (new, attempt) = (new + step, attempt + 1);
            hosts.rotate_left(chance.index(4));
        }
        assert_eq!(
            hosts,
            vec![
                Pair {
                    primary: new,
                    secondary: None
                };
                4
            ],
            "seed {seed}"
        );
    }
}
