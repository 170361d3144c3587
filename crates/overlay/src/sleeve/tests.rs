//! Tests of the sleeve state machine.

use std::sync::Arc;

use nacl::SessionKey;

use super::*;
use crate::capabilities::Capabilities;
use crate::protection::{Cipher, Protection};
use crate::sleeve::pmtu::CONFIRM_INTERVAL;
use crate::tunnel::LocalConfig;

const UID: u64 = 0x1122_3344_5566_7788;

#[expect(clippy::disallowed_methods, reason = "base of virtual time")]
fn base() -> Instant {
    Instant::now()
}

fn address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn protection(encrypted: bool) -> Protection {
    if !encrypted {
        return Protection::Clear;
    }
    let key = SessionKey::from_bytes([7; 32]);
    Protection::Sealed(Arc::new(key), Cipher::Secretbox)
}

fn sleeve(outbound: bool, encrypted: bool) -> Sleeve {
    Sleeve::new(TunnelConfig {
        remote_label: "02:00:00:00:0b:02(bravo)".into(),
        remote_address: address("192.0.2.2:6783"),
        local_ip: None,
        outbound,
        uid: UID,
        protection: protection(encrypted),
        ipsec_as: None,
        paths: None,
        punched_port: None,
        tcp_seed: None,
        idle_ticks: None,
        local: LocalConfig {
            port: 6783,
            mtu_bytes: 1376,
        },
        capabilities: Capabilities::default(),
    })
}

fn drain(sleeve: &mut Sleeve) -> Vec<SleeveOutput> {
    std::iter::from_fn(|| sleeve.poll_output()).collect()
}

fn heartbeat() -> SleeveOutput {
    SleeveOutput::Probe(SleeveProbe::Heartbeat {
        connection_uid: UID,
    })
}

fn control(tag: u8) -> SleeveOutput {
    SleeveOutput::Control {
        tag,
        body: Vec::new(),
    }
}

fn mtu_test(frame_bytes: usize) -> SleeveOutput {
    SleeveOutput::Probe(SleeveProbe::MtuTest { frame_bytes })
}

fn fragmentation_test() -> SleeveOutput {
    SleeveOutput::Probe(SleeveProbe::FragmentationTest)
}

fn hear(sleeve: &mut Sleeve, from: &str, now: Instant) -> Vec<SleeveOutput> {
    let kind = SpecialKind::Heartbeat {
        connection_uid: UID,
    };
    sleeve.handle_special(address(from), kind, now);
    drain(sleeve)
}

/// Advances to the next timer, returning the time and what came out.
fn tick(sleeve: &mut Sleeve) -> (Instant, Vec<SleeveOutput>) {
    let (at, _) = sleeve.poll_timeout().unwrap();
    sleeve.handle_timeout(at);
    (at, drain(sleeve))
}

/// Advances to the next heartbeat. Tests of the path MTU are answered.
fn next_heartbeat(sleeve: &mut Sleeve) -> Instant {
    loop {
        let (at, outputs) = tick(sleeve);
        if outputs.contains(&heartbeat()) {
            return at;
        }
        sleeve.handle_control(3, &1438u16.to_be_bytes(), at);
    }
}

#[test]
fn tests_of_the_mtu_are_timed_whether_they_are_due_or_asked_for() {
    let (start, delay) = (base(), Duration::from_millis(4));
    let mut sleeve = sleeve(true, false);
    sleeve.confirm(start);
    hear(&mut sleeve, "192.0.2.2:6783", start);
    sleeve.handle_control(TAG_ESTABLISHED, &[], start);
    sleeve.handle_too_big(1500, start);
    let answer = |sleeve: &mut Sleeve, now| {
        sleeve.handle_control(TAG_PMTU_VERIFIED, &1438u16.to_be_bytes(), now);
        drain(sleeve);
        let trip = sleeve.liveness().round_trip.unwrap();
        (trip.sent_at, trip.duration, trip.packet_bytes)
    };
    assert_eq!(answer(&mut sleeve, start + delay), (start, delay, 1500));
    let (later, due) = (start + 5 * delay, sleeve.poll_timeout());
    sleeve.probe_now(later);
    assert_eq!(drain(&mut sleeve), [mtu_test(23), mtu_test(1452)]);
    let timed = answer(&mut sleeve, later + 2 * delay);
    assert_eq!(timed, (later, 2 * delay, 1500));
    assert_eq!(sleeve.poll_timeout(), due);
    assert_eq!(sleeve.liveness().heard_at, Some(start));
}

#[test]
fn nothing_happens_before_confirmation() {
    let now = base();
    let mut sleeve = sleeve(true, false);
    assert_eq!(hear(&mut sleeve, "192.0.2.2:6783", now), []);
    sleeve.handle_control(1, &[], now);
    sleeve.handle_too_big(1500, now);
    sleeve.handle_timeout(now + HEARTBEAT_TIMEOUT * 2);
    assert_eq!(drain(&mut sleeve), []);
    assert_eq!(sleeve.poll_timeout(), None);
}

/// The first may arrive before the acceptor knows of the connection.
#[test]
fn the_dialler_repeats_heartbeats_quickly_and_then_every_half_second() {
    let now = base();
    let mut sleeve = sleeve(true, false);
    sleeve.confirm(now);
    assert_eq!(drain(&mut sleeve), [heartbeat()]);
    for millis in [10, 30, 70, 150, 310, 630, 1130, 1630, 2130] {
        let (at, outputs) = tick(&mut sleeve);
        assert_eq!(at, now + Duration::from_millis(millis));
        assert_eq!(outputs, [heartbeat()]);
    }
}

#[test]
fn the_acceptor_learns_the_address_and_answers_at_once() {
    let now = base();
    let mut sleeve = sleeve(false, false);
    sleeve.confirm(now);
    assert_eq!(drain(&mut sleeve), []);
    assert_eq!(tick(&mut sleeve).1, [], "no address, no heartbeat");
    let outputs = hear(&mut sleeve, "198.51.100.7:40000", now);
    assert_eq!(outputs, [SleeveOutput::Changed, heartbeat(), control(1)]);
    assert_eq!(sleeve.remote_address(), Some(address("198.51.100.7:40000")));
    assert_eq!(
        hear(&mut sleeve, "198.51.100.7:40000", now),
        [],
        "control 1 is sent once"
    );
}

#[test]
fn a_heartbeat_with_another_uid_is_ignored() {
    let now = base();
    let mut sleeve = sleeve(false, false);
    sleeve.confirm(now);
    let kind = SpecialKind::Heartbeat {
        connection_uid: UID + 1,
    };
    sleeve.handle_special(
        address("198.51.100.7:40000"),
        kind,
        now + Duration::from_secs(5),
    );
    assert_eq!(drain(&mut sleeve), []);
    assert_eq!(sleeve.remote_address(), None);
    sleeve.handle_timeout(now + HEARTBEAT_TIMEOUT);
    assert_eq!(
        drain(&mut sleeve),
        [SleeveOutput::Failed(
            SleeveError::HeartbeatTimeout.to_string()
        )]
    );
}

#[test]
fn a_valid_heartbeat_from_elsewhere_moves_the_tunnel() {
    let now = base();
    let mut sleeve = sleeve(true, false);
    sleeve.confirm(now);
    drain(&mut sleeve);
    assert_eq!(hear(&mut sleeve, "192.0.2.2:6783", now), [control(1)]);
    assert_eq!(
        hear(&mut sleeve, "203.0.113.9:1024", now),
        [SleeveOutput::Changed]
    );
    assert_eq!(sleeve.remote_address(), Some(address("203.0.113.9:1024")));
    assert_eq!(tick(&mut sleeve).1, [heartbeat()]);
}

#[test]
fn an_ipv4_mapped_source_is_the_same_address() {
    let now = base();
    let mut sleeve = sleeve(true, false);
    sleeve.confirm(now);
    drain(&mut sleeve);
    assert_eq!(
        hear(&mut sleeve, "[::ffff:192.0.2.2]:6783", now),
        [control(1)]
    );
    assert_eq!(sleeve.remote_address(), Some(address("192.0.2.2:6783")));
}

#[test]
fn control_1_establishes_slows_heartbeats_and_starts_the_tests() {
    let now = base();
    let mut sleeve = sleeve(true, false);
    sleeve.confirm(now);
    drain(&mut sleeve);
    let at = now + Duration::from_millis(700);
    hear(&mut sleeve, "192.0.2.2:6783", at);
    sleeve.handle_control(1, &[], at);
    let expected = [
        SleeveOutput::Established,
        fragmentation_test(),
        mtu_test(60000),
    ];
    assert_eq!(drain(&mut sleeve), expected);
    sleeve.handle_too_big(1500, at);
    sleeve.handle_control(3, &1438u16.to_be_bytes(), at);
    drain(&mut sleeve);
    assert_eq!(next_heartbeat(&mut sleeve), at + SLOW_HEARTBEAT);
    sleeve.handle_control(1, &[], at + SLOW_HEARTBEAT);
    let repeated = [heartbeat(), fragmentation_test(), mtu_test(60000)];
    assert_eq!(
        drain(&mut sleeve),
        repeated,
        "a second control 1 asks for a sign of life"
    );
    assert_eq!(next_heartbeat(&mut sleeve), at + SLOW_HEARTBEAT * 2);
}

#[test]
fn sixty_seconds_without_a_heartbeat_are_fatal() {
    let now = base();
    let mut sleeve = sleeve(true, false);
    sleeve.confirm(now);
    hear(&mut sleeve, "192.0.2.2:6783", now + Duration::from_secs(59));
    sleeve.handle_timeout(now + Duration::from_secs(118));
    drain(&mut sleeve);
    sleeve.handle_timeout(now + Duration::from_secs(119));
    let outputs = drain(&mut sleeve);
    assert_eq!(
        outputs,
        [SleeveOutput::Failed(
            SleeveError::HeartbeatTimeout.to_string()
        )]
    );
    assert_eq!(sleeve.poll_timeout(), None);
    assert_eq!(
        hear(&mut sleeve, "192.0.2.2:6783", now),
        [],
        "dead for good"
    );
    assert_eq!(
        SleeveError::HeartbeatTimeout.to_string(),
        "timed out waiting for UDP heartbeat"
    );
}

#[test]
fn fragmentation_is_tested_every_five_minutes() {
    let now = base();
    let mut sleeve = sleeve(true, false);
    sleeve.confirm(now);
    sleeve.handle_control(1, &[], now);
    drain(&mut sleeve);
    assert!(!sleeve.fragments_arrive());
    sleeve.handle_control(2, &[], now);
    assert_eq!(drain(&mut sleeve), [SleeveOutput::Changed]);
    assert!(sleeve.fragments_arrive());
    sleeve.handle_control(2, &[], now);
    assert_eq!(drain(&mut sleeve), []);
    let mut tests = Vec::new();
    while tests.len() < 2 {
        let (at, outputs) = tick(&mut sleeve);
        if outputs.contains(&fragmentation_test()) {
            tests.push(at - now);
        }
        hear(&mut sleeve, "192.0.2.2:6783", at);
    }
    assert!(!sleeve.fragments_arrive(), "false between test and answer");
    assert_eq!(
        tests,
        [FRAGMENTATION_TEST_INTERVAL, FRAGMENTATION_TEST_INTERVAL * 2]
    );
}

#[test]
fn received_tests_are_acknowledged() {
    let now = base();
    let mut sleeve = sleeve(true, false);
    sleeve.confirm(now);
    drain(&mut sleeve);
    let from = address("192.0.2.2:6783");
    sleeve.handle_special(from, SpecialKind::FragmentationTest, now);
    sleeve.handle_special(from, SpecialKind::MtuTest { frame_bytes: 1452 }, now);
    sleeve.handle_special(from, SpecialKind::MtuTest { frame_bytes: 3 }, now);
    sleeve.handle_special(
        from,
        SpecialKind::MtuTest {
            frame_bytes: usize::MAX,
        },
        now,
    );
    let body = |body: &[u8]| SleeveOutput::Control {
        tag: 3,
        body: body.to_vec(),
    };
    let expected = [
        control(2),
        body(&[0x05, 0x9e]),
        body(&[0, 0]),
        body(&[0xff, 0xff]),
    ];
    assert_eq!(drain(&mut sleeve), expected);
}

/// The peer got a whole batch of tests.
fn answer_batch(sleeve: &mut Sleeve, mtu: u16, now: Instant) {
    for _ in 0..64 {
        sleeve.handle_control(3, &(mtu - 1).to_be_bytes(), now);
    }
}

#[test]
fn batches_leave_only_once_they_were_seen_to_arrive_at_this_mtu() {
    let now = base();
    let mut sleeve = established(now);
    assert!(!sleeve.params().allows_gso);
    answer_batch(&mut sleeve, 1438, now);
    assert_eq!(drain(&mut sleeve), [SleeveOutput::Changed]);
    assert!(sleeve.params().allows_gso);
    sleeve.handle_too_big(1400, now);
    assert!(!sleeve.params().allows_gso);
    sleeve.handle_control(3, &1338u16.to_be_bytes(), now);
    answer_batch(&mut sleeve, 1338, now);
    assert!(sleeve.params().allows_gso);
    // A device that takes none says so at once.
    sleeve.handle_event(SleeveEvent::BatchRefused, now);
    assert!(!sleeve.params().allows_gso && sleeve.drops_gso_batches());
}

#[test]
fn too_big_is_published_before_the_test_is_sent() {
    let now = base();
    let mut sleeve = sleeve(true, true);
    sleeve.confirm(now);
    drain(&mut sleeve);
    assert_eq!(
        (sleeve.mtu_bytes(), sleeve.max_payload_bytes()),
        (65535, 65507)
    );
    sleeve.handle_too_big(1500, now);
    assert_eq!(drain(&mut sleeve), [SleeveOutput::Changed, mtu_test(1428)]);
    assert_eq!(
        (sleeve.mtu_bytes(), sleeve.max_payload_bytes()),
        (1414, 1472)
    );
    sleeve.handle_control(3, &[0x05], now);
    sleeve.handle_control(3, &[0xea, 0x52], now);
    assert_eq!(
        drain(&mut sleeve),
        [],
        "truncated and foreign answers change nothing"
    );
    assert_eq!(tick(&mut sleeve).0, now + Duration::from_millis(10));
    sleeve.handle_control(3, &1414u16.to_be_bytes(), now);
    assert_eq!(drain(&mut sleeve), []);
    let (at, outputs) = tick(&mut sleeve);
    assert_eq!(at, now + FIRST_HEARTBEAT * 3);
    assert_eq!(outputs, [heartbeat()]);
}

#[test]
fn a_move_to_ipv6_finds_the_mtu_anew() {
    let now = base();
    let mut sleeve = sleeve(true, false);
    sleeve.confirm(now);
    sleeve.handle_control(1, &[], now);
    sleeve.handle_too_big(1500, now);
    drain(&mut sleeve);
    assert_eq!(sleeve.mtu_bytes(), 1438);
    let outputs = hear(&mut sleeve, "[2001:db8::2]:6783", now);
    assert_eq!(
        outputs,
        [
            SleeveOutput::Changed,
            mtu_test(60000),
            control(1),
            SleeveOutput::Established
        ]
    );
    sleeve.handle_too_big(1500, now);
    assert_eq!(sleeve.mtu_bytes(), 1418);
}

#[test]
fn a_verified_mtu_is_confirmed_again_and_again_and_at_once_after_a_move() {
    let now = base();
    let mut sleeve = sleeve(true, false);
    sleeve.confirm(now);
    sleeve.handle_control(1, &[], now);
    sleeve.handle_too_big(1500, now);
    sleeve.handle_control(3, &1438u16.to_be_bytes(), now);
    hear(&mut sleeve, "192.0.2.2:6783", now);
    answer_batch(&mut sleeve, 1438, now);
    drain(&mut sleeve);
    let at = now + CONFIRM_INTERVAL;
    assert_eq!(tick(&mut sleeve), (at, vec![mtu_test(1452)]));
    sleeve.handle_control(3, &1438u16.to_be_bytes(), at);
    let outputs = hear(&mut sleeve, "203.0.113.9:1024", at);
    assert_eq!(outputs, [SleeveOutput::Changed, mtu_test(1452)]);
}

/// A tunnel that works, towards a path with an MTU of 1500.
fn established(now: Instant) -> Sleeve {
    let mut sleeve = sleeve(true, false);
    sleeve.confirm(now);
    sleeve.handle_control(1, &[], now);
    sleeve.handle_too_big(1500, now);
    sleeve.handle_control(3, &1438u16.to_be_bytes(), now);
    let outputs = hear(&mut sleeve, "192.0.2.2:6783", now);
    assert_eq!(outputs.last(), Some(&SleeveOutput::Established));
    sleeve
}

/// What was said about the directions until `end`, and when, while the peer answers tests or is heard.
fn said_until(
    sleeve: &mut Sleeve,
    end: Instant,
    (answers, is_heard): (bool, bool),
) -> Vec<(Instant, SleeveOutput)> {
    let mut said = Vec::new();
    while let Some((at, _)) = sleeve.poll_timeout().filter(|(at, _)| *at <= end) {
        let (_, outputs) = tick(sleeve);
        for output in outputs {
            match output {
                SleeveOutput::Probe(SleeveProbe::MtuTest { frame_bytes }) if answers => {
                    let mtu = u16::try_from(frame_bytes - 14).unwrap();
                    sleeve.handle_control(3, &mtu.to_be_bytes(), at);
                }
                // Asked whether it is there, the peer repeats its tests.
                SleeveOutput::Control { tag: 1, .. } if is_heard => {
                    let kind = SpecialKind::MtuTest { frame_bytes: 1452 };
                    sleeve.handle_special(address("192.0.2.2:6783"), kind, at);
                }
                SleeveOutput::Established | SleeveOutput::Blocked(_) => said.push((at, output)),
                SleeveOutput::Control { .. }
                | SleeveOutput::ControlLater { .. }
                | SleeveOutput::Probe(_)
                | SleeveOutput::OnHold
                | SleeveOutput::Released
                | SleeveOutput::Changed
                | SleeveOutput::Heard
                | SleeveOutput::Stream(_)
                | SleeveOutput::Failed(_) => {}
            }
        }
    }
    said.extend(drain(sleeve).into_iter().filter_map(|output| {
        let is_said = matches!(output, SleeveOutput::Established | SleeveOutput::Blocked(_));
        is_said.then_some((end, output))
    }));
    said
}

#[test]
fn a_tunnel_is_established_only_when_both_directions_work() {
    let now = base();
    for told_first in [true, false] {
        let mut sleeve = sleeve(true, false);
        sleeve.confirm(now);
        drain(&mut sleeve);
        let from = "192.0.2.2:6783";
        if told_first {
            sleeve.handle_control(1, &[], now);
            assert!(!drain(&mut sleeve).contains(&SleeveOutput::Established));
            let outputs = hear(&mut sleeve, from, now);
            assert_eq!(outputs, [control(1), SleeveOutput::Established]);
        } else {
            assert_eq!(hear(&mut sleeve, from, now), [control(1)]);
            sleeve.handle_control(1, &[], now);
            assert_eq!(drain(&mut sleeve)[0], SleeveOutput::Established);
        }
    }
}

#[test]
fn a_direction_that_never_worked_is_named_after_three_seconds() {
    use Direction::{Inward, Outward};
    let now = base();
    let cases = [
        ((true, false, false), Outward),
        ((false, false, false), Inward),
        ((true, true, false), Inward),
        ((true, false, true), Outward),
    ];
    for ((outbound, is_told, is_heard), direction) in cases {
        let mut sleeve = sleeve(outbound, false);
        sleeve.confirm(now);
        if is_told {
            sleeve.handle_control(1, &[], now);
        }
        if is_heard {
            hear(&mut sleeve, "192.0.2.2:6783", now);
        }
        let said = said_until(
            &mut sleeve,
            now + Duration::from_secs(9),
            (is_told, is_heard),
        );
        let expected = SleeveOutput::Blocked(direction);
        assert_eq!(said, [(now + BLOCKED_AFTER, expected)]);
    }
}

#[test]
fn a_path_that_swallows_everything_is_noticed_within_four_seconds_of_traffic_and_nine_of_none() {
    let now = base();
    for (is_busy, limit_secs) in [(true, 4), (false, 9)] {
        let mut sleeve = established(now);
        if is_busy {
            sleeve.handle_busy(now);
        }
        let end = now + Duration::from_secs(limit_secs);
        let said = said_until(&mut sleeve, end, (false, true));
        let [(_, SleeveOutput::Blocked(Direction::Outward))] = said[..] else {
            panic!("{said:?}");
        };
        sleeve.handle_control(1, &[], end);
        let outputs = drain(&mut sleeve);
        assert!(
            outputs.contains(&heartbeat()),
            "whoever is deaf asks for it"
        );
        assert!(!outputs.contains(&SleeveOutput::Established), "{outputs:?}");
        let said = said_until(&mut sleeve, end + Duration::from_secs(3), (true, true));
        let [(_, SleeveOutput::Established)] = said[..] else {
            panic!("{said:?}");
        };
    }
}

/// In the middle of a search for a larger MTU too, when an answer came a moment before.
#[test]
fn a_busy_path_counts_as_lost_three_seconds_after_a_test_that_was_not_answered() {
    let now = base();
    for step in 0..1000 {
        let gso_layout = now + Duration::from_millis(37) * step;
        let mut sleeve = established(now);
        let mut unanswered_at = None;
        let lost_at = loop {
            sleeve.handle_busy(sleeve.poll_timeout().expect("it lives").0);
            let (at, outputs) = tick(&mut sleeve);
            if outputs.contains(&SleeveOutput::Blocked(Direction::Outward)) {
                break at;
            }
            let tests = outputs.into_iter().filter_map(|output| {
                let SleeveOutput::Probe(SleeveProbe::MtuTest { frame_bytes }) = output else {
                    return None;
                };
                Some(frame_bytes)
            });
            for frame_bytes in tests.filter(|bytes| *bytes <= 1452) {
                if at < gso_layout {
                    let mtu = u16::try_from(frame_bytes - 14).unwrap();
                    sleeve.handle_control(3, &mtu.to_be_bytes(), at);
                } else {
                    unanswered_at = unanswered_at.or(Some(at));
                }
            }
            hear(&mut sleeve, "192.0.2.2:6783", at);
        };
        let time = lost_at - unanswered_at.expect("it was asked");
        assert!(
            time <= Duration::from_secs(3),
            "cut after {:?}: {time:?}",
            gso_layout - now
        );
    }
}

#[test]
fn whoever_hears_nothing_asks_before_a_direction_counts_as_blocked() {
    let now = base();
    let mut sleeve = established(now);
    let minute = now + Duration::from_secs(59);
    assert_eq!(said_until(&mut sleeve, minute, (true, true)), []);
    hear(&mut sleeve, "192.0.2.2:6783", minute);
    let end = minute + Duration::from_secs(14);
    let said = said_until(&mut sleeve, end, (true, false));
    let [(at, SleeveOutput::Blocked(Direction::Inward))] = said[..] else {
        panic!("{said:?}");
    };
    assert!(at > minute + SLOW_HEARTBEAT);
    let outputs = hear(&mut sleeve, "192.0.2.2:6783", end);
    assert_eq!(outputs, [SleeveOutput::Established]);
}

/// A daemon that was stopped for a while has not listened.
#[test]
fn time_that_nobody_listened_says_nothing_about_the_path() {
    let now = base();
    let mut sleeve = established(now);
    sleeve.handle_busy(now);
    let mut at = now;
    for _ in 0..40 {
        at += Duration::from_secs(1);
        sleeve.postpone_failure(at);
        sleeve.handle_timeout(at);
        let outputs = drain(&mut sleeve);
        let is_blocked = |output: &SleeveOutput| matches!(output, SleeveOutput::Blocked(_));
        assert!(!outputs.iter().any(is_blocked), "{:?}", at - now);
        hear(&mut sleeve, "192.0.2.2:6783", at);
    }
}

#[test]
fn the_kernel_cuts_datagrams_only_while_the_path_carries_what_it_believes() {
    let now = base();
    let mut sleeve = established(now);
    sleeve.handle_control(2, &[], now);
    assert!(sleeve.params().fragments_arrive);
    let mut at = now;
    while sleeve.mtu_bytes() == 1438 {
        let (next, outputs) = tick(&mut sleeve);
        at = next;
        for output in outputs {
            if let SleeveOutput::Probe(SleeveProbe::MtuTest { frame_bytes }) = output
                && frame_bytes <= 1400
            {
                let mtu = u16::try_from(frame_bytes - 14).unwrap();
                sleeve.handle_control(3, &mtu.to_be_bytes(), at);
            }
        }
    }
    assert!(at <= now + pmtu::BLACK_HOLE_MAX);
    assert!(!sleeve.params().fragments_arrive);
}

/// F48: rather than use a number twice the connection ends.
#[test]
fn used_up_counters_are_fatal() {
    let now = base();
    let mut sleeve = sleeve(true, true);
    sleeve.confirm(now);
    drain(&mut sleeve);
    sleeve.handle_counter_exhausted();
    sleeve.handle_counter_exhausted();
    assert_eq!(
        drain(&mut sleeve),
        [SleeveOutput::Failed(
            SleeveError::CounterExhausted.to_string()
        )]
    );
}

#[test]
fn unknown_control_tags_are_ignored() {
    let now = base();
    let mut sleeve = sleeve(true, false);
    sleeve.confirm(now);
    drain(&mut sleeve);
    for tag in [0, 4, 7, 255] {
        sleeve.handle_control(tag, &[1, 2, 3], now);
    }
    assert_eq!(drain(&mut sleeve), []);
}
