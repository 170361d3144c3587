//! A story of what is said while an unheard cut is merged (docs/ipam.md, "Generations").

mod cluster;

use cluster::{Cluster, name};
use wire::ipam::{Entry, decode_state, encode_state};
use wire::message::Delivery;

#[test]
fn who_lost_its_disk_outbids_nothing_by_telling_of_an_unheard_cut() {
    let mut c = Cluster::seeded(4, "10.32.0.0/24");
    c.gossip();
    c.isolate(1);
    c.lose_disk(1);
    c.know(1, &[1, 2, 3]);
    let mut hear = |teller: u8, entries: &[(u32, u8, u32)]| {
        let told = c.peers[&teller].ipam.gossip_state().unwrap();
        let mut state = decode_state(&told).unwrap();
        let ring = state.ring.as_mut().unwrap();
        let entries = entries.iter().map(|&(host, owner, version)| Entry {
            token: ring.start + host,
            peer: name(owner),
            version,
            free: 1,
        });
        ring.entries = entries.collect();
        c.deliver(1, Delivery::Neighbour(name(teller)), &encode_state(&state));
    };
    hear(2, &[(0, 4, 1), (64, 2, 524_288)]);
    hear(3, &[(0, 1, 2), (64, 2, 0), (70, 3, 0), (128, 4, 0)]);
    assert_eq!(c.ring(1)[0], format!("10.32.0.0 {} v2", name(1)));
}
