//! Ways around a policy over IPv6. Each is also seen to work where nothing is meant to stop it.

use std::net::Ipv6Addr;

use super::evasion::inject;
use super::*;
use crate::policy::network_policy::frames::{IPV6, frame, ipv6_packet};

/// No extension header, hop-by-hop options, destination options, an atomic fragment, and a chain.
const EXTENSIONS: [&[u8]; 5] = [&[], &[0], &[60], &[44], &[0, 60, 44]];
const ICMPV6: u8 = 58;

impl Pod {
    fn global(&self) -> Ipv6Addr {
        self.address.parse().expect("an IPv6 address")
    }

    fn send_to(&self, to: &Self, packet: &[u8]) {
        inject(
            &self.namespace,
            "eth0",
            &frame(self.mac(), to.mac(), IPV6, packet),
        );
    }

    /// Returns whether a datagram with these addresses and extension headers reaches a port of `to`.
    fn reaches(&self, to: &Self, addresses: [Ipv6Addr; 2], extensions: &[u8], port: u16) -> bool {
        let [high, low] = port.to_be_bytes();
        let packet = ipv6_packet(addresses, extensions, 17, &[15, 160, high, low, 0, 8, 0, 0]);
        Listener::of(to, port).hears_after(|| self.send_to(to, &packet))
    }

    fn router_advertisements(&self) -> String {
        self.namespace
            .run("grep", &["Icmp6InRouterAdvertisements", "/proc/net/snmp6"])
    }
}

impl Shop {
    pub(super) fn check_ipv6_evasions(&self) {
        let (db, web, [near, far]) = (&self.db, &self.web, &self.strangers);
        for extensions in EXTENSIONS {
            let as_web = [web.global(), db.global()];
            let verdicts = [
                web.reaches(db, as_web, extensions, OPEN),
                web.reaches(db, as_web, extensions, SHUT),
                near.reaches(db, as_web, extensions, OPEN),
                near.reaches(db, [near.global(), db.global()], extensions, OPEN),
            ];
            assert_eq!(verdicts, [true, false, false, false], "{extensions:?}");
        }
        assert!(!far.reaches(db, [web.global(), db.global()], &[], OPEN));
        let all_nodes = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
        for (to, is_open) in [(near, true), (db, false)] {
            let [source, destination] = [far, to].map(|pod| pod.mac().link_local());
            for addresses in [
                [source, destination],
                [far.global(), destination],
                [far.global(), all_nodes],
            ] {
                assert_eq!(
                    far.reaches(to, addresses, &[], OPEN),
                    is_open,
                    "{addresses:?}"
                );
            }
            // A node could masquerade such a packet as its own.
            assert!(!far.reaches(to, [source, to.global()], &[], OPEN));
        }
        self.check_advertisements();
    }

    /// The node's own bridge has no rules, so the same packets have their effect from there.
    fn check_advertisements(&self) {
        let (web, [near, far]) = (&self.web, &self.strangers);
        let bridge = &self.site.nodes[0].namespace;
        let from_node = |packet: &[u8]| {
            let source = bridge.mac("weave").parse().expect("a MAC address");
            inject(bridge, "weave", &frame(source, near.mac(), IPV6, packet));
        };
        let addresses = [far.mac().link_local(), near.global()];
        let router = [134, 0, 0, 0, 64, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        let neighbour = [
            &[136, 0, 0, 0, 0x20, 0, 0, 0][..],
            &web.global().octets(),
            &[2, 1],
            &far.mac().0,
        ]
        .concat();
        let state = || {
            let entry = near.namespace.ip(&["neighbour", "show", &web.address]);
            (
                near.router_advertisements(),
                entry.contains(&far.mac().to_string()),
            )
        };
        wait_ping(&near.namespace, &web.address);
        let before = state();
        for message in [&router[..], &neighbour] {
            for extensions in EXTENSIONS {
                far.send_to(near, &ipv6_packet(addresses, extensions, ICMPV6, message));
            }
        }
        holds_for(
            Duration::from_millis(400),
            "no false advertisement arrives",
            || state() == before,
        );
        for message in [&router[..], &neighbour] {
            from_node(&ipv6_packet(addresses, &[60], ICMPV6, message));
        }
        let after = state();
        assert!(after.0 != before.0 && after.1, "{before:?} {after:?}");
    }
}
