//! Other programs' firewalls: Weft opens them for its traffic, keeps their specific rules, and reports what stays blocked.

use std::rc::Rc;
use std::time::Duration;

use lab::Lab;
use lab::health_conditions::{wait_over, wait_trouble};
use lab::host::{Container, Host};
use lab::namespace::Namespace;
use lab::polling::{holds_for, wait_until};
use rustix::net::{AddressFamily, SendFlags, SocketType, netlink, send, socket};

/// A host whose firewall sees bridged traffic. Its scripts have the namespaces `$A` and `$B` in the network, and `$D` on
/// Docker's bridge.
struct Site {
    host: Rc<Host>,
    containers: [Container; 3],
}

const PING: &str = "ip netns exec $A ping -c 1 -W 1 10.32.1.2";
const PING6: &str = "ip netns exec $A ping -c 1 -W 1 fd00:32::2";
const DIG: &str = "for how in notcp tcp; do ip netns exec $D dig +$how +time=1 +tries=1 @172.17.0.1 a.weave.local; done";
const RULES: &str = "nft -s list ruleset; iptables-legacy-save | grep ^-A || :; ip6tables-legacy-save | grep ^-A || :";

impl Site {
    fn new(lab: &Lab) -> Option<Self> {
        let host = lab.host("a");
        let filters = host.shell("cd /proc/sys/net/bridge; echo 1 | tee bridge-nf-call-iptables bridge-nf-call-ip6tables");
        lab::require::kernel("br_netfilter", filters.code == 0).then_some(())?;
        let containers = ["a", "b", "d"].map(|name| lab.container(&host, name));
        let site = Self { host, containers };
        site.run(
            "ip link add docker0 up type bridge; ip address add 172.17.0.1/16 dev docker0
            ip link add port0 up master docker0 type veth peer name eth0 netns $D
            ip -n $D address add 172.17.0.2/16 dev eth0; ip -n $D link set eth0 up",
        );
        Some(site)
    }

    fn launch(&self) {
        self.host.launch(&["--resolv-conf=/dev/null"]);
        self.run(
            "weft attach 10.32.1.1/24 --netns $A; ip -n $A address add fd00:32::1/64 dev ethwe nodad
            weft attach 10.32.1.2/24 --netns $B; ip -n $B address add fd00:32::2/64 dev ethwe nodad",
        );
    }

    fn shell(&self, script: &str) -> lab::host::Answer {
        let [a, b, d] = self
            .containers
            .each_ref()
            .map(|container| container.namespace.name());
        self.host.shell(&format!("A={a} B={b} D={d}; {script}"))
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        self.shell(script).ok()
    }

    fn wait(&self, script: &str) {
        wait_until(script, || self.shell(script).code == 0);
    }
}

/// Closes a firewall before the launch, and adds a `specific` rule against `$A` afterwards.
fn is_opened_behind_specific_rules(close: &str, specific: &str, undo: &str) {
    let Some(lab) = Lab::plain() else { return };
    let Some(site) = Site::new(&lab) else { return };
    let before = site.run(&format!("{close}; {RULES}"));
    site.launch();
    for traffic in [PING, PING6, DIG] {
        site.wait(traffic);
    }
    site.run(specific);
    site.wait(&format!("! {PING}"));
    site.run(&format!(
        "weft expose 10.32.1.254/24; weft reload; {PING6} -w 30; ! {PING}"
    ));
    let updates = || site.host.log().matches("updated Weft's rules").count();
    let settled = updates();
    holds_for(Duration::from_secs(2), "the rules to stay", || {
        updates() == settled
    });
    let log = site.host.log();
    assert!(
        !log.contains("Trouble") && !log.contains("cannot update"),
        "{log}"
    );
    assert_eq!(
        site.run(&format!("{undo}; weft reset >&2; {RULES}")),
        before
    );
}

fn iptables_is_opened(backend: &str) {
    let close = format!(
        "for it in iptables-{backend} ip6tables-{backend}; do
            $it -P FORWARD DROP; $it -A INPUT -i lo -j ACCEPT; $it -A INPUT -i docker0 -p udp --dport 53 -j ACCEPT
            $it -A INPUT -m comment --comment 'the rest' -j REJECT
        done"
    );
    let rule = |verb| format!("iptables-{backend} -{verb} FORWARD -s 10.32.1.1 -j DROP");
    is_opened_behind_specific_rules(&close, &rule('A'), &rule('D'));
}

#[test]
#[ignore = "needs root"]
fn iptables_nft_is_opened_behind_specific_rules() {
    iptables_is_opened("nft");
}

#[test]
#[ignore = "needs root"]
fn iptables_legacy_is_opened_behind_specific_rules() {
    let works = || {
        lab::namespace::run(std::process::Command::new("unshare").args([
            "-n",
            "ip6tables-legacy",
            "-S",
        ]))
        .status
        .success()
    };
    if lab::require::root() && lab::require::kernel("ip6_tables", works()) {
        iptables_is_opened("legacy");
    }
}

#[test]
#[ignore = "needs root"]
fn nftables_is_opened_behind_specific_rules_also_in_a_table_that_iptables_cannot_read() {
    let close = "nft 'table inet wall { chain mine { }
            chain public { ip saddr 192.0.2.1 drop; jump mine; counter reject; }
            chain forward { type filter hook forward priority 10; jump public; }; }
        table ip filter { chain INPUT { type filter hook input priority 0; policy drop
            iif lo accept; ip saddr . tcp dport { 192.0.2.1 . 22 } accept; }; }'";
    is_opened_behind_specific_rules(
        close,
        "nft add rule inet wall mine ip saddr 10.32.1.1 drop",
        "nft flush chain inet wall mine",
    );
}

/// Sends what nft 1.1.3 sends for `add set inet wall banned { type ipv4_addr; }`. Versions up to 1.1.1 crash on its user data.
pub(crate) fn add_set_of_newer_nft(host: &Namespace) {
    let batch = include_bytes!("../../testdata/set_of_nft_1.1.3.netlink");
    host.within(|| {
        let protocol = Some(netlink::NETFILTER);
        let kernel = socket(AddressFamily::NETLINK, SocketType::RAW, protocol).expect("a socket");
        send(kernel, batch, SendFlags::empty()).expect("it is sent");
    });
    let again = host.try_run("nft", &["create set inet wall banned { type ipv4_addr; }"]);
    assert!(again.is_err(), "the set was not created");
}

#[test]
#[ignore = "needs root"]
fn a_firewall_with_a_set_of_a_newer_nft_is_opened() {
    let Some(lab) = Lab::plain() else { return };
    let Some(site) = Site::new(&lab) else { return };
    let lists_one_table = !site.run("nft --version").contains(" v0.");
    if !lab::require::kernel("an nft that can list one table alone", lists_one_table) {
        return;
    }
    site.run("nft 'table inet wall { chain forward { type filter hook forward priority 0; policy drop; }; }'");
    add_set_of_newer_nft(&site.host.namespace);
    site.launch();
    site.wait(PING);
    site.run("weft expose 10.32.1.254/24; nft list table inet weft | grep masquerade");
    let status = site.host.status("");
    assert!(!status.contains("Trouble"), "{status}");
    let left = site.run("weft reset >&2; nft list chains | grep ^table");
    assert_eq!(left.trim(), "table inet wall {");
}

/// A daemon that lacks the program iptables writes such a rule.
#[test]
#[ignore = "needs root"]
fn a_rule_that_netlink_added_to_the_table_of_iptables_is_removed() {
    let Some(lab) = Lab::plain() else { return };
    let Some(site) = Site::new(&lab) else { return };
    site.run(
        r#"iptables-nft -P FORWARD DROP
        nft add rule ip filter FORWARD iifname weave oifname weave accept comment "\"weft: iifname 'weave' oifname 'weave'\"""#,
    );
    site.launch();
    site.wait(PING);
    assert!(
        !site
            .run("weft reset >&2; nft list ruleset")
            .contains("weave")
    );
}

#[test]
#[ignore = "needs root"]
fn traffic_that_stays_blocked_is_reported_with_a_command_that_allows_it() {
    let Some(lab) = Lab::plain() else { return };
    let Some(site) = Site::new(&lab) else { return };
    site.launch();
    for (block, what, traffic) in [
        (
            "iptables -A FORWARD -s 10.32.0.0/12 -j DROP",
            "IPv4 traffic",
            PING,
        ),
        (
            "nft 'table ip6 t { chain c { type filter hook forward priority 0; iifname weave drop; }; }'",
            "IPv6 traffic",
            PING6,
        ),
        (
            "iptables -A INPUT -i docker0 -p tcp -j REJECT",
            "DNS queries from containers on docker0",
            DIG,
        ),
    ] {
        site.run(&format!("{block}; ! (set -e; {traffic})"));
        let status = wait_trouble(&site.host, "firewall-blocks");
        assert!(
            status.contains(what) && status.matches("Trouble").count() == 1,
            "{status}"
        );
        site.run(status.split('`').nth(1).expect("a command"));
        wait_over(&site.host, "firewall-blocks");
        site.wait(traffic);
    }
}

#[test]
#[ignore = "needs root"]
fn containers_do_not_see_probes() {
    let Some(lab) = Lab::plain() else { return };
    let Some(site) = Site::new(&lab) else { return };
    site.launch();
    let seen = site.run(
        r#"for at in $A:ethwe $D:eth0; do
            ip netns exec ${at%:*} timeout 8 tcpdump --immediate-mode -lni ${at#*:} 'tcp or udp or icmp or host 172.17.0.0' 2>&1 &
        done
        for round in 1 2 3 4; do iptables -A INPUT -p udp --sport 6783; iptables -A FORWARD -p udp --sport 6783; sleep 1; done; wait"#,
    );
    assert_eq!(seen.matches("\n0 packets captured").count(), 2, "{seen}");
    site.wait(
        r"for chain in INPUT FORWARD; do iptables-save -c | grep ^.[1-9].*$chain.*6783; done",
    );
}

#[test]
#[ignore = "needs root"]
fn a_new_bridge_is_guarded_before_the_daemon_sees_it_and_is_no_tampering() {
    let Some(lab) = Lab::plain() else { return };
    let Some(site) = Site::new(&lab) else { return };
    site.launch();
    let daemon = site.host.daemon_pid().expect("it runs");
    let connect = "ip netns exec $D ncat -z -w 1 172.17.0.1 6783";
    site.run(&format!(
        "kill -STOP {daemon}; trap 'kill -CONT {daemon}' EXIT
        ip link delete docker0; ip link add br-0123456789ab up type bridge; ip address add 172.17.0.1/16 dev br-0123456789ab
        ip link set port0 master br-0123456789ab; ip netns exec $D ping -c 1 -w 20 172.17.0.1; ! {connect}"
    ));
    site.run(&format!(
        "for n in 1 2 3 4; do ip link add lan$n type bridge; sleep 0.6; done; ! {connect}"
    ));
    site.run("ip link set br-0123456789ab down; ip link set br-0123456789ab name lan up");
    site.wait(connect);
    assert!(
        !site.host.log().contains("was modified"),
        "{}",
        site.host.log()
    );
}

#[test]
#[ignore = "needs root"]
fn common_hardening_rules_neither_block_dns_nor_cause_a_false_alarm() {
    let Some(lab) = Lab::plain() else { return };
    let Some(site) = Site::new(&lab) else { return };
    site.run(
        "nft 'table inet wall {
            chain input { type filter hook input priority 0; policy drop; iif lo accept
                pkttype broadcast drop; pkttype host limit rate 500/second reject; counter; }
            chain early { type filter hook prerouting priority 0; meta nfproto ipv6 fib saddr . iif oif missing drop; }
            chain forward { type filter hook forward priority 0; fib daddr type broadcast drop; }; }'
        weft launch --no-encryption --resolv-conf=/dev/null; weft attach --netns $A; weft expose",
    );
    site.wait(DIG);
    holds_for(Duration::from_secs(3), "a clean status", || {
        !site.host.status("").contains("Trouble")
    });
}
