//! Peers that start from rows which were restored from a backup.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::{assert_whole, cluster, give, grab, held, join, rest};
use crate::cluster::{Cluster, allocate_container, allocate_soon};

fn restore(c: &mut Cluster, n: u8, backup: BTreeMap<String, Vec<u8>>) {
    c.crash(n);
    c.isolate(n);
    let config = c.config_of(n);
    c.restart_as(n, config, backup).expect("it starts");
    assert!(c.at(n, |ipam, now| ipam.handle_restored_state(now)));
}

fn subnets() -> impl Strategy<Value = std::collections::BTreeSet<u8>> {
    prop::collection::btree_set(1_u8..8, 0..4)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_restored_peer_allocates_nothing_that_it_has_donated_since_the_backup(
        before in subnets(),
        since in subnets(),
        recipient in 3_u8..5,
        restarts in any::<bool>(),
    ) {
        let mut c = cluster();
        join(&mut c, 4);
        c.allocate(1, "old");
        give(&mut c, 2, &before);
        c.gossip();
        let backup = c.peers[&1].rows.clone();
        give(&mut c, recipient, &since);
        c.gossip();
        let given = held(&c, recipient);

        restore(&mut c, 1, backup);
        if restarts {
            c.restart(1);
        }
        let early = c.ask(1, allocate_soon("early", None));
        c.pass_secs(10);
        prop_assert!(matches!(c.answer(1, early), Some(Err(_))));
        prop_assert_eq!(grab(&mut c, 1, &given), 0);

        // The recipient is the last to return.
        c.mend();
        c.isolate(recipient);
        c.gossip();
        c.pass_secs(60);
        rest(&mut c);
        rest(&mut c);
        for number in 0..40 {
            c.allocate(1, &format!("new{number}"));
        }
        c.gossip();
        assert_whole(&c, 4);
        prop_assert_eq!(held(&c, recipient), given);
    }

    /// The cluster itself fails the test as soon as an address has two holders.
    #[test]
    fn no_history_with_restores_of_one_peer_duplicates_an_address(
        steps in prop::collection::vec((0_u8..10, 1_u8..4), 0..80),
    ) {
        let mut c = Cluster::seeded(3, "10.32.0.0/27");
        c.gossip();
        let mut backup = c.peers[&1].rows.clone();
        for (number, (step, n)) in steps.into_iter().enumerate() {
            match step {
                0 => backup = c.peers[&1].rows.clone(),
                1 => {
                    // The containers of the backup are gone.
                    c.may_have_duplicates.insert(1);
                    restore(&mut c, 1, backup.clone());
                    c.at(1, |ipam, now| ipam.handle_running([].into(), now));
                    c.may_have_duplicates.clear();
                }
                2 => c.at(n, |ipam, now| ipam.handle_running([].into(), now)),
                3 => c.isolate(n),
                4 => c.heal(),
                5 => c.pass_secs(10 * u64::from(n)),
                _ => {
                    for part in 0..4 {
                        c.ask(n, allocate_container(&format!("c{number}-{part}")));
                    }
                }
            }
        }

        rest(&mut c);
        rest(&mut c);
        assert_whole(&c, 3);
    }

    #[test]
    fn peers_that_are_all_restored_confirm_each_other(since in subnets()) {
        let mut c = cluster();
        let first = c.peers[&1].rows.clone();
        give(&mut c, 3, &since);
        let backups = [first, c.peers[&2].rows.clone(), c.peers[&3].rows.clone()];
        for (n, backup) in (1..).zip(backups) {
            restore(&mut c, n, backup);
        }

        rest(&mut c);
        rest(&mut c);
        for n in 1..=3 {
            c.allocate(n, "new");
        }
        c.gossip();
        assert_whole(&c, 3);
    }
}

#[test]
fn a_restored_peer_that_was_alone_waits_for_nobody() {
    let mut c = Cluster::seeded(1, "10.32.0.0/24");
    assert!(!c.at(1, |ipam, now| ipam.handle_restored_state(now)));
    c.allocate(1, "new");
}
