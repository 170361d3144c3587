//! Ways around a policy. Each is also seen to work where nothing is meant to stop it.

use std::net::{Ipv4Addr, SocketAddrV4};

use linux::diagnostics::capture::FrameSender;
use wire::ethernet::MacAddr;

use super::*;
use crate::policy::network_policy::frames::{ARP, IPV4, VLAN, arp_request, frame, packet};

impl Pod {
    fn ip(&self) -> Ipv4Addr {
        self.address.parse().expect("an address")
    }

    pub(super) fn mac(&self) -> MacAddr {
        self.namespace.mac("eth0").parse().expect("a MAC address")
    }

    /// Returns its link-local address as another pod must write it.
    fn link_local(&self, sender: &Self) -> String {
        let is_ready = |pod: &Self| !pod.namespace.ip(&["-6", "address"]).contains("tentative");
        wait_until("duplicate address detection", || {
            is_ready(self) && is_ready(sender)
        });
        let listing = self
            .namespace
            .ip(&["-6", "-brief", "address", "show", "dev", "eth0"]);
        let address = listing
            .split([' ', '/'])
            .find(|word| word.starts_with("fe80"));
        format!(
            "{}%{}",
            address.expect("it has one"),
            sender.namespace.index("eth0")
        )
    }
}

pub(super) fn inject(namespace: &Namespace, interface: &str, frame: &[u8]) {
    let index = namespace.index(interface);
    namespace
        .within(|| FrameSender::open(index, IPV4)?.send(frame))
        .expect("it is sent");
}

fn datagram(from: Ipv4Addr, to: Ipv4Addr, port: u16) -> Vec<u8> {
    packet(
        "UDP",
        SocketAddrV4::new(from, 4000),
        SocketAddrV4::new(to, port),
    )
}

/// Returns which of the ways that need no forged address reach a pod.
fn open_ways(from: &Pod, to: &Pod) -> Vec<&'static str> {
    let listener = Listener::new(&to.namespace, SHUT);
    let send = |address: &str, bytes| probe::send(&from.namespace, address, SHUT, &vec![0; bytes]);
    let ways: [(&str, &dyn Fn()); 5] = [
        ("broadcast", &|| send("255.255.255.255", 1)),
        ("subnet broadcast", &|| send("10.47.255.255", 1)),
        ("all hosts", &|| send("224.0.0.1", 1)),
        ("fragments", &|| send(&to.address, 5000)),
        ("group", &|| send("239.1.1.1", 1)),
    ];
    let member = to
        .namespace
        .within(|| UdpSocket::bind("0.0.0.0:0"))
        .expect("a port");
    member
        .join_multicast_v4(&Ipv4Addr::new(239, 1, 1, 1), &to.ip())
        .expect("it joins");
    let open = ways
        .into_iter()
        .filter(|(_, send)| listener.hears_after(send));
    let is_open =
        Listener::at(&to.namespace, "::", SHUT + 1).hears(&from.namespace, &to.link_local(from));
    open.map(|(name, _)| name)
        .chain(is_open.then_some("IPv6"))
        .collect()
}

impl Shop {
    /// Returns which forgeries of `from` reach the database, or the stranger beside it.
    fn forgeries(&self, from: &Pod) -> Vec<&'static str> {
        let (db, web, near) = (&self.db, &self.web, &self.strangers[0]);
        let send = |source, to: &Pod, ethertype, payload: &[u8]| {
            inject(
                &from.namespace,
                "eth0",
                &frame(source, to.mac(), ethertype, payload),
            )
        };
        let tagged =
            |to: &Pod, port| [&[0, 0, 8, 0][..], &datagram(from.ip(), to.ip(), port)].concat();
        let (at_db, at_near) = (
            Listener::new(&db.namespace, OPEN),
            Listener::new(&near.namespace, OPEN),
        );
        let (own, other) = (from.mac(), MacAddr([2, 0, 0, 0, 0, 9]));
        let poisons = || {
            let claimed = Ipv4Addr::new(10, 33, 0, 9);
            send(own, near, ARP, &arp_request(own, claimed, near.ip()));
            std::thread::sleep(Duration::from_millis(400));
            near.namespace
                .ip(&["neighbour"])
                .contains(&format!("{claimed} "))
        };
        let results = [
            (
                "address",
                at_db.hears_after(|| send(own, db, IPV4, &datagram(web.ip(), db.ip(), OPEN))),
            ),
            (
                "MAC",
                at_near
                    .hears_after(|| send(other, near, IPV4, &datagram(from.ip(), near.ip(), OPEN))),
            ),
            (
                "VLAN",
                at_near.hears_after(|| send(own, near, VLAN, &tagged(near, OPEN))),
            ),
            (
                "VLAN to the isolated pod",
                at_db.hears_after(|| send(own, db, VLAN, &tagged(db, OPEN))),
            ),
            ("ARP", poisons()),
        ];
        results
            .into_iter()
            .filter(|attempt| attempt.1)
            .map(|attempt| attempt.0)
            .collect()
    }

    /// A machine outside routes through the node, and the node sends as IPVS does. Both use another's address.
    fn check_senders_without_a_port(&self) {
        let (site, db, near) = (&self.site, &self.db, &self.strangers[0]);
        let (n1, outside) = (&site.nodes[0].namespace, &site.outside.namespace);
        let listener = Listener::new(&db.namespace, OPEN);
        let [own, gateway] =
            [outside, n1].map(|host| host.mac("eth0").parse().expect("a MAC address"));
        let forged = frame(own, gateway, IPV4, &datagram(self.web.ip(), db.ip(), OPEN));
        site.cluster.nodes[0]
            .run("sysctl -q net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth0.rp_filter=0");
        assert!(!listener.hears_after(|| inject(outside, "eth0", &forged)));
        let relay = |from: &Pod| {
            let socket = n1
                .within(|| socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::DGRAM, None))
                .expect("a socket");
            socket.set_ip_transparent_v4(true).expect("root may");
            socket
                .bind(&SocketAddrV4::new(from.ip(), 0).into())
                .expect("any address will do");
            // The kernel refuses what a rule drops.
            listener.hears_after(|| {
                drop(socket.send_to(b"?", &SocketAddrV4::new(db.ip(), OPEN).into()))
            })
        };
        assert!(relay(&self.web) && !relay(near));
    }

    pub(super) fn check_evasions(&self) {
        let (site, db, [near, far]) = (&self.site, &self.db, &self.strangers);
        assert_eq!(
            open_ways(far, near),
            [
                "broadcast",
                "subnet broadcast",
                "all hosts",
                "fragments",
                "group",
                "IPv6"
            ]
        );
        assert_eq!([open_ways(near, db), open_ways(far, db)], [[""; 0]; 2]);
        let listener = Listener::new(&db.namespace, OPEN);
        assert!(listener.hears_after(|| probe::send(
            &self.web.namespace,
            &db.address,
            OPEN,
            &[0; 5000]
        )));
        drop(listener);
        assert_eq!(self.forgeries(far), [""; 0]);
        site.cluster.nodes[1]
            .wait("grep -r 'Pod default/far sent a frame with an address' /var/log/pods")
            .expect("it is logged");
        self.check_senders_without_a_port();

        // An interface that its pod deletes comes back with the same rules.
        near.namespace.ip(&["link", "delete", "eth0"]);
        wait_ping(&near.namespace, &far.address);
        assert_eq!(open_ways(near, db), [""; 0]);

        let everywhere = json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": ["10.32.0.0/13", "10.40.0.0/14", "10.44.0.0/15", "10.46.0.0/16"]}});
        let spec = json!({"podSelector": {"matchLabels": {"name": "near"}}, "policyTypes": ["Egress"], "egress": [{"to": [everywhere]}]});
        site.create(&[policy("default", "outward", spec)]);
        wait_until("the policy to arrive", || site.isolated().len() == 2);
        assert_eq!(open_ways(near, far), [""; 0]);
        site.run("kubectl delete networkpolicy outward; kubectl label pod far role=router");

        let [exempt] = steps(POLICY, "Pods that route");
        exempt
            .replace("lb:", "default:")
            .replace("role=router", "role=router --allow-mcast")
            .run(&site.cluster.control);
        site.nodes.iter().for_each(|node| node.wait_established(2));
        wait_ping(&far.namespace, &near.address);
        assert_eq!(self.forgeries(far), ["address", "MAC", "VLAN", "ARP"]);
        assert_eq!(open_ways(far, db), ["group"]);
    }
}
