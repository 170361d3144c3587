//! What stays in the kernel on a path whose MTU is below the bridge's.

use linux::datapath::fastdp::KernelNextHop;
use wire::ethernet::{checksum, fold, sum};

use super::rig::{OUTER_BYTES, Rig, crowd, frame, packet, tables};
use super::with_rig;

const MTU_BYTES: usize = 1000;
const ETHERNET_BYTES: usize = 14;
const IPV4_BYTES: usize = 20;
/// The offset of the TCP header in a frame.
const TCP_AT: usize = ETHERNET_BYTES + IPV4_BYTES;
const ADDRESSES: [u8; 8] = [10, 32, 0, 1, 10, 32, 0, 2];
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// Gives the rig one neighbour on a narrow path, with machine 2 behind it.
fn narrow(rig: &mut Rig) {
    let neighbours = crowd(1);
    let mut tables = tables(0, &neighbours);
    let limit = |hop: &mut KernelNextHop| *hop = hop.with_mtu(MTU_BYTES);
    tables.next_hops.values_mut().for_each(limit);
    let copies = tables.floods.values_mut().flat_map(|(copies, _)| copies);
    copies.for_each(limit);
    rig.fastdp.write_tables(tables).unwrap();

    rig.cable.send(&packet(neighbours[0], &frame(2, 1)));
    assert_eq!(rig.machine.next(), frame(2, 1));
    assert_eq!(rig.cable.waiting(), None);
}

/// Returns a frame with a TCP segment from machine 1.
fn segment(to: u32, flags: u8, options: &[u8], payload_bytes: usize) -> Vec<u8> {
    let header_words = 5 + options.len() as u8 / 4;
    let header = [
        0x9c,
        0x40,
        0,
        80,
        0,
        0,
        0,
        1,
        0,
        0,
        0,
        0,
        header_words << 4,
        flags,
        0xff,
        0xff,
        0,
        0,
        0,
        0,
    ];
    let mut tcp = [&header, options, &vec![7; payload_bytes]].concat();
    let pseudo_header = sum(&ADDRESSES) + 6 + tcp.len() as u64;
    let tcp_checksum = fold(pseudo_header + sum(&tcp));
    tcp[16..18].copy_from_slice(&tcp_checksum.to_be_bytes());

    let [high, low] = u16::try_from(IPV4_BYTES + tcp.len()).unwrap().to_be_bytes();
    let mut ip = [
        &[0x45, 0, high, low, 0, 0, 0x40, 0, 64, 6, 0, 0][..],
        &ADDRESSES,
    ]
    .concat();
    let ip_checksum = checksum(&ip);
    ip[10..12].copy_from_slice(&ip_checksum.to_be_bytes());
    [&frame(1, to)[..12], &[0x08, 0x00], &ip, &tcp].concat()
}

fn assert_left_to_daemon(rig: &Rig, frame: &[u8]) {
    rig.machine.send(frame);
    assert!(rig.daemon.next().ends_with(frame));
    assert_eq!(rig.cable.waiting(), None);
}

#[test]
#[ignore = "needs root"]
fn only_frames_that_exceed_the_mtu_go_to_the_daemon() {
    with_rig(|rig| {
        narrow(rig);
        let room = MTU_BYTES - IPV4_BYTES - 20;
        // Frames for machine 3 are flooded.
        for machine in [2, 3] {
            let fitting = segment(machine, ACK, &[], room);
            rig.machine.send(&fitting);
            assert_eq!(rig.cable.next()[OUTER_BYTES..], fitting);
            assert_eq!(rig.daemon.waiting(), None);

            assert_left_to_daemon(rig, &segment(machine, ACK, &[], room + 1));
        }
    });
}

#[test]
#[ignore = "needs root"]
fn the_mss_of_a_syn_is_lowered_and_never_raised() {
    with_rig(|rig| {
        narrow(rig);
        let syn = |mss: u16| segment(2, SYN, &[[2, 4], mss.to_be_bytes()].concat(), 0);
        for (offered, expected) in [(1460, 960), (961, 960), (960, 960), (536, 536)] {
            rig.machine.send(&syn(offered));
            let sent = rig.cable.next();
            assert_eq!(sent[OUTER_BYTES + TCP_AT..], syn(expected)[TCP_AT..]);
        }

        let tagged = |frame: Vec<u8>| [&frame[..12], &[0x81, 0x00, 0, 7], &frame[12..]].concat();
        rig.machine.send(&tagged(syn(1460)));
        assert_eq!(rig.cable.next()[OUTER_BYTES..], tagged(syn(956)));

        let mss_comes_later = [1, 1, 1, 1, 2, 4, 5, 180];
        assert_left_to_daemon(rig, &segment(2, SYN, &mss_comes_later, 0));
    });
}
