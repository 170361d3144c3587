//! The longest gap in traffic when something changes at the branch.

use std::sync::mpsc::Receiver;
use std::time::Duration;

use lab::Outcome;
use lab::polling::Stopwatch;

use super::echo::{self, Reply};
use super::network::Pair;
use super::sites::{Sites, connect, shell};

const INTERVAL: Duration = Duration::from_millis(10);
const REPETITIONS: u16 = 3;
/// How long replies are watched after each event. A tunnel may fail only when its control connection times out.
const WATCHED: Duration = Duration::from_secs(30);
/// The silence after which the measurement gives up.
const GAP_MAX: Duration = Duration::from_secs(70);

/// Lets in only replies, and does not pick up a TCP connection in the middle.
const FIREWALL: &str = "
    sysctl -w net.netfilter.nf_conntrack_tcp_loose=0
    nft 'add table ip site
         add chain ip site forward { type filter hook forward priority 0; }
         add rule ip site forward ct state invalid drop
         add rule ip site forward iifname line ct state new drop'";

/// Hides the branch behind a public address, and lets in only replies. The rule with the ports is added later.
const NAT: &str = "
    ip address add 198.18.3.1/32 dev line
    nft 'add table ip site
         add chain ip site nat { type nat hook postrouting priority 100; }
         add chain ip site input { type filter hook input priority 0; }
         add chain ip site forward { type filter hook forward priority 0; }
         add rule ip site input iifname line drop
         add rule ip site forward iifname line ct state != { established, related } drop'";

#[derive(Clone, Copy)]
pub(super) enum Event {
    /// The default route moves to the other of two uplinks, whose providers accept only their own source addresses.
    Uplink,
    /// The host gets a new address, and loses the old one.
    Address,
    /// The NAT forgets its mappings, and uses other ports.
    Nat,
    /// A stateful firewall forgets all connections.
    Firewall,
}

impl Event {
    /// Adds what the event needs to the sites, before the network starts.
    pub(super) fn prepare(self, sites: &Sites) -> Outcome<()> {
        let branch = &sites.branch;
        let router = &sites.near_router;
        match self {
            Self::Uplink => {
                connect(branch, router, 3)?;
                shell(branch, "sysctl -w net.ipv4.conf.all.rp_filter=2")?;
                shell(
                    router,
                    "cd /proc/sys/net/ipv4/conf; echo 1 | tee all/rp_filter eth*/rp_filter",
                )
            }
            Self::Address => shell(branch, "sysctl -w net.ipv4.conf.eth0.promote_secondaries=1"),
            Self::Nat => shell(router, &format!("{NAT}\n{}", use_nat_ports(0))),
            Self::Firewall => shell(router, FIREWALL),
        }
    }

    /// Makes it happen. Repetitions count from 1.
    fn cause(self, sites: &Sites, repetition: u16) -> Outcome<()> {
        let branch = &sites.branch;
        let router = &sites.near_router;
        match self {
            Self::Uplink => {
                let gateway = format!("198.18.{}.1", 2 + repetition % 2);
                shell(branch, &format!("ip route replace default via {gateway}"))
            }
            Self::Address => {
                let script = format!(
                    "ip address add 198.18.2.{}/24 dev eth0
                     ip address del 198.18.2.{}/24 dev eth0",
                    repetition + 2,
                    repetition + 1
                );
                shell(branch, &script)
            }
            Self::Nat => shell(router, &use_nat_ports(repetition)),
            Self::Firewall => shell(router, "conntrack -F"),
        }
    }
}

/// A script that moves all mappings of the NAT to the range of ports with this number.
fn use_nat_ports(range: u16) -> String {
    let first_port = 20_000 + 1000 * range;
    let last_port = first_port + 999;
    format!(
        "nft 'flush chain ip site nat
              add rule ip site nat oifname line meta l4proto {{ tcp, udp }} masquerade to :{first_port}-{last_port}'
         conntrack -F"
    )
}

/// Returns the longest time between two replies after each repetition of the event.
pub(super) fn measure(pair: &Pair<'_>, event: Event) -> Outcome<String> {
    let clock = Stopwatch::start();
    echo::during_work(pair, clock, INTERVAL, |replies| {
        let first_reply = replies.recv_timeout(GAP_MAX);
        let mut last_received = first_reply.map_err(|_| "no datagram returns")?.received;

        let mut gaps = Vec::new();
        for repetition in 1..=REPETITIONS {
            event.cause(pair.sites, repetition)?;
            let end = clock.elapsed() + WATCHED;
            let Some(gap) = longest_gap(replies, &mut last_received, end) else {
                gaps.push(format!("over {}", GAP_MAX.as_secs()));
                break;
            };
            gaps.push(format!("{:.2}", gap.as_secs_f64()));
        }
        Ok(format!("{} s", gaps.join(", ")))
    })
}

/// Reads replies up to the first one after `end`. Returns `None` if they stop for good.
fn longest_gap(
    replies: &Receiver<Reply>,
    last_received: &mut Duration,
    end: Duration,
) -> Option<Duration> {
    let mut longest = Duration::ZERO;
    while *last_received < end {
        let reply = replies.recv_timeout(GAP_MAX).ok()?;
        longest = longest.max(reply.received - *last_received);
        *last_received = reply.received;
    }
    Some(longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_that_outlasts_the_watch_counts_in_full() {
        let gap = |seconds: &[u64]| {
            let (sender, replies) = std::sync::mpsc::channel();
            for received in seconds.iter().copied().map(Duration::from_secs) {
                let sent = Duration::ZERO;
                sender.send(Reply { sent, received }).unwrap();
            }
            drop(sender);
            longest_gap(&replies, &mut Duration::default(), Duration::from_secs(5))
        };

        assert_eq!(gap(&[1, 3, 4, 5, 50]), Some(Duration::from_secs(2)));
        assert_eq!(gap(&[1, 3, 4, 50]), Some(Duration::from_secs(46)));
        assert_eq!(gap(&[1, 3, 4]), None);
    }
}
