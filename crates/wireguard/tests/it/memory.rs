//! Packets take no memory and handshakes keep none, under an allocator that counts.

use crate::allocator::{allocations, held_bytes};
use crate::scene::{Scene, mins, secs};
use wireguard::message::{DATA_HEADER_BYTES, MessageType};

const PACKET_BYTES: usize = 1408;
const TAG_BYTES: usize = 16;

/// A message with a packet from 10.0.0.0 to 10.0.0.1 in its place.
fn message() -> Vec<u8> {
    let mut message = vec![0; DATA_HEADER_BYTES + PACKET_BYTES + TAG_BYTES];
    let packet = &mut message[DATA_HEADER_BYTES..];
    packet[0] = 0x45;
    packet[2..4].copy_from_slice(&(PACKET_BYTES as u16).to_be_bytes());
    packet[12..20].copy_from_slice(&[10, 0, 0, 0, 10, 0, 0, 1]);
    message
}

#[test]
fn packets_are_sealed_and_opened_without_an_allocation() {
    let mut scene = Scene::pair();
    scene.say(0, 1, b"hello");
    scene.run(secs(1));
    let whole = message();
    let mut messages = vec![whole.clone(); 64];
    let mut rounds = |count| {
        for _ in 0..count {
            for message in &mut messages {
                message.copy_from_slice(&whole);
            }
            assert!(scene.carry(0, 1, &mut messages));
        }
    };
    rounds(1);
    let before = allocations();
    rounds(1000);
    assert_eq!(allocations(), before);
    drop(std::hint::black_box(vec![0_u8; 100]));
    assert!(allocations() > before, "the counter works");
}

#[test]
fn keys_are_forgotten_nine_minutes_after_the_last_session_began() {
    let mut scene = Scene::pair();
    scene.say(0, 1, b"hello");
    scene.run(secs(539));
    assert_eq!(scene.sessions(), [1, 1]);
    scene.run(secs(2));
    assert_eq!(scene.sessions(), [0, 0]);
}

/// Or as many as `WEFT_TRIAL_HANDSHAKES` says.
#[test]
fn ten_thousand_handshakes_leave_nothing_behind() {
    let told = std::env::var("WEFT_TRIAL_HANDSHAKES").ok();
    let count = told.map_or(10_000, |count| count.parse().expect("a number"));
    let mut scene = Scene::pair();
    let (mut handshakes, mut said, mut heard, mut early_bytes) = (0, 0, 0, 0);
    while handshakes < count {
        scene.say(0, 1, b"x");
        scene.say(1, 0, b"y");
        scene.run(secs(121));
        let sent = scene.wire.drain(..);
        handshakes += sent
            .filter(|datagram| datagram.kind == MessageType::Response)
            .count();
        said += 2;
        heard += scene.take_heard(0) + scene.take_heard(1);
        // A handshake under way, and a time to look at the peer.
        let remembered = scene.remembered();
        assert!(remembered.iter().all(|count| *count <= 2), "{remembered:?}");
        if said <= 200 {
            early_bytes = early_bytes.max(held_bytes());
        }
    }
    assert!(heard >= said - said / 1000);
    // A session is 2 KiB, and their number varies; a byte for each handshake would be more.
    let more_bytes = held_bytes() - early_bytes;
    assert!(more_bytes < 8192, "{more_bytes}");
    // Both renew at once, each time: two sessions of the last round, and two of the one before.
    let sessions = scene.sessions();
    assert!(sessions.iter().all(|count| *count <= 4), "{sessions:?}");
    scene.run(mins(20));
    assert_eq!(scene.sessions(), [0, 0]);
    assert_eq!(scene.remembered(), [0, 0]);
}
