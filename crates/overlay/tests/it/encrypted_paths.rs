//! Two overlays with all three kinds on a link, in virtual time: which path carries as ports are blocked and opened.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nacl::SessionKey;
use overlay::capabilities::Capability;
use overlay::kind::{Kind, LaneEvent};
use overlay::offer::{Costs, EncryptedPath, Interface, Offer, TunnelRange};
use overlay::tunnel::{Local, Signal};
use overlay::{ConnectionParams, Keying, Overlay, OverlayOutput};
use wire::{LinkId, PeerName};
use wireguard::keys::PublicKey;

const PORT: u16 = 6783;
const LINKS: [LinkId; 2] = [LinkId::outbound(1), LinkId::inbound(1)];
/// Of the underlay, bytes.
const MTU_BYTES: usize = 1500;

struct Pair {
    ends: [Overlay; 2],
    now: Instant,
    blocked: Vec<Kind>,
    /// How many probes of each kind were sent.
    probes: BTreeMap<Kind, usize>,
    is_closed: bool,
}

fn name(n: usize) -> PeerName {
    PeerName::from_u64(n as u64 + 1)
}

fn address(n: usize, port: u16) -> SocketAddr {
    ([192, 0, 2, n as u8 + 1], port).into()
}

fn offer(wish: EncryptedPath) -> Offer {
    Offer {
        wish: Some(wish),
        costs: Costs {
            wireguard_ns: 1,
            aes_gcm_ns: 1,
            secretbox_ns: 1,
        },
        port: PORT,
        interface: Some(Interface {
            key: PublicKey([1; 32]),
            is_kernel: false,
            range: TunnelRange::USUAL,
        }),
    }
}

impl Pair {
    /// Encrypted, with IPsec or not, and run for some seconds.
    fn new(offer: Offer, has_ipsec: bool, blocked: &[Kind]) -> Self {
        Self::keyed(
            offer,
            has_ipsec,
            blocked,
            Some(Arc::new(SessionKey::from_bytes([7; 32]))),
        )
    }

    #[expect(clippy::disallowed_methods, reason = "virtual time begins somewhere")]
    fn keyed(
        offer: Offer,
        has_ipsec: bool,
        blocked: &[Kind],
        key: Option<Arc<SessionKey>>,
    ) -> Self {
        let (now, capabilities) = (Instant::now(), || Capability::ALL.into_iter().collect());
        let ends = [0, 1].map(|n| {
            let local = Local {
                port: PORT,
                mtu_bytes: 1376,
            };
            let keying = Keying::new(name(n), Duration::from_secs(600), &[n as u8; 32]);
            let mut end = Overlay::new(Kind::ALL.to_vec(), capabilities(), local, keying)
                .offering(Some(offer));
            let params = ConnectionParams {
                link: LINKS[n],
                remote: name(1 - n),
                remote_label: String::new(),
                remote_address: address(1 - n, [PORT, 40_000][n]),
                local_ip: None,
                outbound: n == 0,
                uid: 5,
                key: key.clone(),
                ipsec_as: has_ipsec.then(|| name(n)),
                capabilities: capabilities(),
                offer: Some(offer),
                overlays: Some(Overlay::announced(Kind::ALL)),
            };
            end.handle_connection_added(params, now);
            end
        });
        let mut pair = Self {
            ends,
            now,
            blocked: blocked.to_vec(),
            probes: BTreeMap::new(),
            is_closed: false,
        };
        pair.run(5);
        pair
    }

    /// Lets so many seconds pass, in which both send frames.
    fn run(&mut self, secs: u64) {
        for _ in 0..20 * secs {
            for (n, link) in LINKS.into_iter().enumerate() {
                let busy = LaneEvent::of(Kind::Sleeve, Signal::Busy, address(n, PORT)).unwrap();
                self.ends[n].handle_tunnel_event(busy.on(link), self.now);
                self.ends[n].handle_timeout(self.now);
            }
            while self.follow(0) | self.follow(1) {}
            self.now += Duration::from_millis(50);
        }
    }

    fn follow(&mut self, n: usize) -> bool {
        let (Some(output), far, now) = (self.ends[n].poll_output(), 1 - n, self.now) else {
            return false;
        };
        match output {
            OverlayOutput::SendControl { control, .. }
            | OverlayOutput::SendControlLater { control, .. } => {
                self.ends[far].handle_control(LINKS[far], &control, now);
            }
            OverlayOutput::Probe(probe) => {
                let (probe, kind) = (probe.probe, probe.probe.kind());
                *self.probes.entry(kind).or_default() += 1;
                let (from, neighbours) = (address(n, kind.port(PORT)), self.ends[n].neighbours());
                let overhead = neighbours[&name(far)]
                    .lanes
                    .get(kind)
                    .unwrap()
                    .overhead_bytes(from.ip());
                if probe.frame_bytes() - 14 + overhead > MTU_BYTES && !probe.may_be_fragmented() {
                    let refusal = LaneEvent::of(
                        kind,
                        Signal::TooBig {
                            path_mtu_bytes: MTU_BYTES,
                        },
                        from,
                    );
                    self.ends[n].handle_tunnel_event(refusal.unwrap().on(LINKS[n]), now);
                } else if !self.blocked.contains(&kind) {
                    for _ in 0..probe.datagrams() {
                        self.ends[far].handle_tunnel_event(probe.heard(from).on(LINKS[far]), now);
                    }
                }
            }
            OverlayOutput::Failed { .. } => self.is_closed = true,
            OverlayOutput::Established { .. }
            | OverlayOutput::Blocked { .. }
            | OverlayOutput::NeighboursChanged => {}
        }
        true
    }

    #[track_caller]
    fn assert_both(&self, kind: Kind, reason: &str) {
        assert!(!self.is_closed);
        for end in &self.ends {
            let status = &end.status()[0];
            assert_eq!(
                (status.name, &*status.reason.to_string()),
                (kind.name(), reason)
            );
        }
    }

    /// Seconds until both take this kind.
    fn secs_until(&mut self, kind: Kind) -> u64 {
        let has_it = |secs: &u64| {
            self.run(1);
            *secs == 100
                || self
                    .ends
                    .iter()
                    .all(|end| end.status()[0].name == kind.name())
        };
        (1..).find(has_it).unwrap()
    }
}

const BOTH_WAYS: [(EncryptedPath, Kind, Kind); 2] = [
    (EncryptedPath::Wireguard, Kind::Wireguard, Kind::Sleeve),
    (EncryptedPath::Sleeve, Kind::Sleeve, Kind::Wireguard),
];

#[test]
fn the_other_path_takes_over_within_seconds_and_gives_way_after_ten_of_health() {
    for (path, first, second) in BOTH_WAYS {
        let mut pair = Pair::new(offer(path), false, &[]);
        pair.assert_both(first, "preferred");
        pair.blocked.push(first);
        assert!(pair.secs_until(second) <= 5);
        pair.assert_both(second, &format!("{}-blocked", first.name()));
        pair.blocked.clear();
        pair.run(9);
        pair.assert_both(second, &format!("{}-recovering", first.name()));
        assert!(pair.secs_until(first) <= 5);
    }
}

#[test]
fn a_path_that_was_blocked_for_long_costs_little_meanwhile_and_is_taken_again() {
    for ((path, first, second), from_the_start) in BOTH_WAYS
        .into_iter()
        .flat_map(|way| [(way, true), (way, false)])
    {
        let mut pair = Pair::new(offer(path), false, &[first][..usize::from(from_the_start)]);
        pair.blocked.push(first);
        pair.run(100);
        let before = pair.probes[&first];
        pair.run(1000);
        pair.assert_both(second, &format!("{}-on-hold", first.name()));
        assert!(pair.probes[&first] - before <= 2 * 200);
        pair.blocked.clear();
        assert!(pair.secs_until(first) <= 20);
    }
}

#[test]
fn a_path_on_probation_carries_at_once_if_no_other_does() {
    let mut pair = Pair::new(offer(EncryptedPath::Wireguard), false, &[]);
    pair.blocked = vec![Kind::Wireguard, Kind::Sleeve];
    pair.run(5);
    pair.blocked = vec![Kind::Wireguard];
    assert!(pair.secs_until(Kind::Sleeve) <= 4);
}

#[test]
fn the_link_ends_when_no_path_has_worked_for_a_minute() {
    for has_ipsec in [false, true] {
        let mut pair = Pair::new(offer(EncryptedPath::Wireguard), has_ipsec, Kind::ALL);
        pair.run(50);
        assert!(!pair.is_closed);
        pair.run(10);
        assert!(pair.is_closed);
    }
}

#[test]
fn ipsec_is_not_even_begun_while_wireguard_gets_through_and_stands_in_where_it_does_not() {
    let mut pair = Pair::new(offer(EncryptedPath::Wireguard), true, &[Kind::Sleeve]);
    pair.run(100);
    assert_eq!(pair.probes.get(&Kind::Fastdp), None);
    pair.blocked = vec![Kind::Wireguard];
    pair.run(30);
    pair.assert_both(Kind::Fastdp, "wireguard-blocked");
    assert_eq!(pair.ends[0].status()[0].keys, None);
    pair.blocked.clear();
    assert!(pair.secs_until(Kind::Wireguard) <= 15);
}

#[test]
fn where_an_end_has_no_wireguard_it_is_ipsec_if_both_have_that_else_sleeve() {
    let without = |wish| Offer {
        wish,
        interface: None,
        ..offer(EncryptedPath::Sleeve)
    };
    Pair::new(without(None), true, &[]).assert_both(Kind::Fastdp, "wireguard-unusable");
    Pair::new(without(None), false, &[]).assert_both(Kind::Sleeve, "wireguard-unusable");
    Pair::new(without(Some(EncryptedPath::Sleeve)), true, &[])
        .assert_both(Kind::Sleeve, "preferred");
}

#[test]
fn a_trusted_connection_has_the_fast_datapath_in_clear_and_no_wireguard() {
    let pair = Pair::keyed(offer(EncryptedPath::Wireguard), false, &[], None);
    pair.assert_both(Kind::Fastdp, "preferred");
    assert_eq!(
        (
            pair.ends[0].status()[0].cipher,
            pair.probes.get(&Kind::Wireguard)
        ),
        (None, None)
    );
}
