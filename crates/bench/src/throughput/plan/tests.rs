//! The command line, and how parts and rows hang together.

use super::*;

#[test]
fn parts_are_read_in_the_order_of_the_race() {
    let plan = Plan::read(&["--only", "relay,tcp,relay", "--rounds", "1"]).unwrap();
    assert_eq!(plan.parts, [Part::Tcp, Part::Relay]);
    assert_eq!((plan.rounds, plan.weight), (1, 1));
    assert!(!plan.check && !plan.write);
}

#[test]
fn the_originals_cipher_has_a_row_beside_the_encrypted_weft_where_streams_are_measured() {
    for part in Part::ALL {
        let rows = part.contestants();
        let at = |row| rows.iter().position(|&contestant| contestant == row);
        let expected = match part {
            Part::Tcp | Part::Many | Part::Relay => {
                at(Contestant::WeftEncrypted).map(|encrypted| encrypted + 1)
            }
            Part::Flows | Part::Packets | Part::Trips => None,
            Part::Wireguard | Part::Paths | Part::Mixed | Part::Overhead | Part::Fastdp => {
                continue;
            }
        };
        assert_eq!(at(Contestant::WeftSecretbox), expected, "{part:?}");
    }
}

#[test]
fn only_parts_with_the_same_rows_share_a_stage() {
    let stages: Vec<&[Part]> = Part::ALL.chunk_by(|a, b| a.shares_stage_with(*b)).collect();
    let expected: [&[Part]; 10] = [
        &[Part::Tcp],
        &[Part::Flows, Part::Packets],
        &[Part::Many],
        &[Part::Relay],
        &[Part::Trips],
        &[Part::Wireguard],
        &[Part::Paths],
        &[Part::Mixed],
        &[Part::Overhead],
        &[Part::Fastdp],
    ];
    assert_eq!(stages, expected);
}

#[test]
fn the_encrypted_rows_of_weft_differ_in_the_cipher_alone() {
    let (auto, secretbox) = (Contestant::WeftEncrypted, Contestant::WeftSecretbox);
    assert!(auto.is_encrypted() && secretbox.is_encrypted());
    assert!(!auto.is_original() && !secretbox.is_original());
    assert_eq!(auto.sleeve_cipher(), Some("auto"));
    assert_eq!(secretbox.sleeve_cipher(), Some("secretbox"));
}

#[test]
fn no_two_contestants_share_a_name_or_namespaces() {
    for (at, one) in Contestant::ALL.iter().enumerate() {
        for other in &Contestant::ALL[at + 1..] {
            assert_ne!(one.name(), other.name());
            assert_ne!(one.tag(), other.tag());
        }
    }
}

#[test]
fn a_binary_from_before_stands_right_above_the_row_it_is_compared_with() {
    let plan = Plan::read(&["--before", "/opt/old/weft"]).unwrap();
    assert_eq!(plan.before, Some(PathBuf::from("/opt/old/weft")));
    for part in Part::ALL {
        let rows = part.contestants();
        let at = |row| rows.iter().position(|&contestant| contestant == row);
        for rows in [Comparison::BEFORE_PLAIN, Comparison::BEFORE] {
            let before = at(rows.other).map(|at| at + 1);
            assert_eq!(
                before,
                at(rows.weft).filter(|_| before.is_some()),
                "{part:?}"
            );
        }
        let is_old = !matches!(
            part,
            Part::Wireguard | Part::Overhead | Part::Fastdp | Part::Paths | Part::Mixed
        );
        assert_eq!(
            at(Contestant::BeforeEncrypted).is_some(),
            is_old,
            "{part:?}"
        );
    }
}

#[test]
fn goals_are_checked_in_every_mode_unless_one_is_named() {
    let modes = |arguments: &[&str]| Plan::read(arguments).unwrap().underlays;
    assert_eq!(modes(&[]), [Underlay::Veth]);
    assert_eq!(modes(&["--check"]), Underlay::WITH_GOALS);
    assert_eq!(modes(&["--check", "--underlay", "nic"]), [Underlay::Nic]);
    assert_eq!(modes(&["--underlay", "nic,veth"]), Underlay::WITH_GOALS);
    let unknown = Plan::read(&["--underlay", "wifi"]).unwrap_err();
    assert!(
        unknown.contains("wifi") && unknown.contains("nic"),
        "{unknown}"
    );
}

#[test]
fn mistakes_on_the_command_line_are_named() {
    let unknown = Plan::read(&["--only", "udp"]).unwrap_err();
    assert!(
        unknown.contains("udp") && unknown.contains("flows"),
        "{unknown}"
    );
    assert!(Plan::read(&["--rounds"]).unwrap_err().contains("--rounds"));
    assert!(Plan::read(&["--seconds", "x"]).is_err());
    assert!(Plan::read(&["--fast"]).is_err());
}
