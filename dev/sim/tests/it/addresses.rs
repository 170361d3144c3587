//! Seeded histories of addresses: no address is used twice, nothing acknowledged is lost,
//! and whoever waits is served once the network is whole.
//!
//! In parts, so that the test threads share them. Together they apply every rule that the first 10,000 seeds apply
//! (`sim --addresses --rules`).

use std::ops::Range;

use sim::addresses::plan::Setting;
use sim::addresses::{self, Summary};

fn all_are_right(seeds: Range<u64>) -> Summary {
    let mut total = Summary::default();
    for seed in seeds {
        let setting = Setting {
            seed,
            ..Setting::default()
        };
        match addresses::run(&setting, None) {
            Ok(summary) => total.add(&summary),
            Err(failure) => panic!("{failure}"),
        }
    }
    total
}

#[test]
fn histories_0_to_249_are_right() {
    all_are_right(0..250);
}

#[test]
#[ignore = "slow"]
fn histories_250_to_1499_are_right_and_full_of_events() {
    let total = all_are_right(250..1500);
    let tried = 1250;
    assert_eq!(total.histories, tried);
    assert!(total.with_ring > tried * 8 / 10, "{total:?}");
    for (what, least) in [
        ("address", 10),
        ("done", 3),
        ("unavailable", 1),
        ("refused", 1),
    ] {
        assert!(total.answers[what] > tried * least, "{what}: {total:?}");
    }
    for (what, least) in [
        ("crash", 500),
        ("leave", 100),
        ("failed write", 20),
        ("blank", 20),
        ("blank, with a gift that nobody who runs knows", 1),
        ("takeover", 100),
    ] {
        let found = total.faults.get(what).copied();
        assert!(found.unwrap_or(0) > least, "{what}: {total:?}");
    }
}

#[test]
#[ignore = "slow"]
fn histories_1500_to_2499_are_right() {
    all_are_right(1500..2500);
}

#[test]
#[ignore = "slow"]
fn histories_of_thirty_peers_are_right() {
    for seed in 0..10 {
        let setting = Setting {
            seed,
            peers: Some(30),
            ..Setting::default()
        };
        if let Err(failure) = addresses::run(&setting, None) {
            panic!("{failure}");
        }
    }
}

#[test]
fn one_short_request_at_a_time_gets_an_address_in_histories_0_to_99() {
    each_request_gets_an_address_if_any_peer_has_one(0..100);
}

#[test]
#[ignore = "slow"]
fn one_short_request_at_a_time_gets_an_address_in_histories_100_to_999() {
    each_request_gets_an_address_if_any_peer_has_one(100..1000);
}

fn each_request_gets_an_address_if_any_peer_has_one(seeds: Range<u64>) {
    let outcomes = seeds.map(|seed| (seed, addresses::sequential::run(seed)));
    let (mut allocated, mut failures) = (0, Vec::new());
    for (seed, outcome) in outcomes {
        match outcome {
            Ok(count) => allocated += count,
            Err(violation) => failures.push(format!("seed {seed}: {violation}")),
        }
    }
    let shown = failures[..failures.len().min(10)].join("\n");
    assert!(failures.is_empty(), "{} failed:\n{shown}", failures.len());
    assert!(allocated > 1000, "{allocated}");
}

#[test]
fn the_same_seed_gives_the_same_history_of_addresses() {
    for seed in 40..60 {
        let setting = Setting {
            seed,
            ..Setting::default()
        };
        let describe = || format!("{:?}", addresses::run(&setting, None));
        assert_eq!(describe(), describe());
    }
}

/// Seeds that long runs found, and what happens in each.
const ONCE_FAILED: &[(u64, &str)] = &[
    (
        208_180_004_552,
        "a container asks for its own address again while the replacement of a lost disk is full",
    ),
    (
        1_724_120_005_188,
        "a network that is whole for a moment ends no absence",
    ),
    (
        3_486_380_261_364,
        "who has a forgotten gift comes while the giver waits",
    ),
    (
        3_486_380_697_270,
        "an original that refuses the ring gets no space",
    ),
    (
        3_486_380_988_317,
        "a gift that the dead never heard of is taken over twice",
    ),
    (
        8_580_160_033_183,
        "who lost its disk outbids a gift that it forgot, and leaves",
    ),
    (
        6_824_960_113_120,
        "one who does not use an address claims it before the one who does",
    ),
    (
        6_824_960_144_291,
        "who lost its disk needs space while its ring says that it has some",
    ),
    (
        5_215_440_667_107,
        "a host's consent arrives, and its word about what it uses does not",
    ),
    (
        3_949_420_562_547,
        "an original believes an old ring after a reset",
    ),
    (
        9_225_750_461_562,
        "an original waits in two subnets that both hold the whole range",
    ),
    (
        418_750_750_649,
        "a taker hears a rival that does not hear it, and then its last witness",
    ),
    (
        6_698_790_387_586,
        "a taker hands a rival what their witness has not agreed to",
    ),
    (
        7_712_271_300_007_039,
        "a taker's last witness agrees while a deaf rival contests the range",
    ),
    (
        5_334_540_138_342,
        "a deaf taker gives up on a rival that owns nothing by its ring",
    ),
    (
        5_334_540_218_702,
        "a seed is voted off and removed before its first start",
    ),
    (
        4_968_470_036_776,
        "a request for an address overtakes the ring that gives it to its user",
    ),
    (
        1_119_620_281_677,
        "a range waits for an original that refuses the ring for good",
    ),
    (
        126_090_370_735,
        "an original and a Weft remove the same peer, and the Weft dies",
    ),
    (
        587_210_458_079,
        "a removed peer gives away a cut that its taker has kept in silence",
    ),
    (
        587_210_737_360,
        "a part that was cut off wins a vote as the network heals",
    ),
    (
        587_210_127_330,
        "who began anew restarts before a forgotten receiver is back",
    ),
    (
        587_210_182_562,
        "the same, and it gives a third an address of that receiver",
    ),
    (
        587_210_447_847,
        "the same, while that receiver waits for its second address",
    ),
    (587_210_924_970, "the same, beside originals"),
    (
        587_210_059_966,
        "an original has a forgotten gift, and its giver dies",
    ),
    (587_210_833_973, "the same, of a whole entry"),
    (
        587_210_480_755,
        "who was deaf is given something by a removed peer that was deaf",
    ),
    (
        5_443_680_039_638,
        "a vote takes nothing but a gift that its victim never heard of",
    ),
    (
        5_443_680_366_048,
        "news of one vote reaches both parts of a network that is divided anew",
    ),
    (
        5_443_680_726_059,
        "a deaf taker has a rival that was out of its reach",
    ),
    (
        7_341_380_112_882,
        "a rival comes into reach, and no gossip brings its ring",
    ),
    (
        7_341_380_670_882,
        "a witness is given up a moment after it came back",
    ),
    (
        1_265_310_143_187,
        "two of three owners vote on the third, whose larger part of the network they never met",
    ),
    (
        77_006_829,
        "an original asks for ever who owns only the first address of a subnet",
    ),
];

#[test]
fn histories_that_once_failed_among_a_million_break_no_rule() {
    for &(seed, story) in ONCE_FAILED {
        let setting = Setting {
            seed,
            ..Setting::default()
        };
        if let Err(failure) = addresses::run(&setting, None) {
            panic!("{story}: {failure}");
        }
    }
}
