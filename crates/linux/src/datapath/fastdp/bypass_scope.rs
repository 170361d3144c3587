//! The scope of the bridge bypass: the addresses between which Weft's isolation and the host's firewall let every frame pass.
//! The eBPF programs check each frame against it (`bpf/scope.h`).

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::time::Duration;

use wire::{Cidr, Ipv4Cidr, Ipv6Prefix};

use super::bypass_check::BypassBlocker;
use super::values::uptime;
use crate::netfilter::isolation;
use crate::netfilter::neutrality::Ruleset;
use crate::netfilter::tables::{self, Role};
use crate::netlink::nftables::Nftables;
use crate::netlink::{self, Link, conntrack};

/// The link group of the shared network's ports.
const SHARED: u32 = 0;
/// The interval between two searches of the conntrack table.
const RETRY: Duration = Duration::from_secs(10);

/// The addresses that Weft gives to containers.
#[derive(Debug, Clone, Copy, Default)]
pub struct Addressing {
    /// The allocation range.
    pub range: Option<Ipv4Cidr>,
    /// The prefix of the IPv6 addresses.
    pub prefix: Option<Ipv6Prefix>,
}

/// The scope of one network's ports. Each array has IPv4, and then IPv6.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Scope {
    /// The subnets that must hold both addresses of a frame.
    allowed: [Option<Cidr>; 2],
    /// The subnets from which the network's addresses are allocated.
    home: [Option<Cidr>; 2],
}

impl Scope {
    /// Returns whether the address is one of the network's.
    pub(super) fn is_home_of(&self, address: IpAddr) -> bool {
        self.home.iter().flatten().any(|own| own.contains(address))
    }

    /// Returns the `struct scope`.
    pub(super) fn words(&self) -> [u64; 6] {
        let [ipv4, ipv6] = self.allowed.map(|subnet| {
            // No address is in the subnet that has all bits outside its mask.
            let (network, mask) = subnet.map_or((u128::MAX, 0), left_aligned);
            [network, mask].map(u128::to_be_bytes)
        });
        let twice = |bytes: [u8; 16]| u64::from_ne_bytes(std::array::from_fn(|at| bytes[at % 4]));
        let half = |bytes: [u8; 16], start: usize| {
            u64::from_ne_bytes(std::array::from_fn(|at| bytes[start + at]))
        };
        [
            twice(ipv4[0]),
            twice(ipv4[1]),
            half(ipv6[0], 0),
            half(ipv6[0], 8),
            half(ipv6[1], 0),
            half(ipv6[1], 8),
        ]
    }
}

/// Returns a subnet's address and mask, with their first bit as the highest.
fn left_aligned(subnet: Cidr) -> (u128, u128) {
    let network = match subnet.network().address() {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    };
    (
        network,
        !u128::MAX.unbounded_shr(subnet.prefix_len().into()),
    )
}

/// The scopes of all networks. They are worked out again only when the rules or the networks have changed.
#[derive(Default)]
pub(super) struct Scopes {
    addressing: Addressing,
    inputs: Option<Inputs>,
    /// The bridge's interface index, which rules can name.
    bridge: u32,
    /// The scope of each link group that has one.
    by_group: BTreeMap<u32, Scope>,
    /// Why some network has no scope for one of its IP versions.
    obstacle: Option<String>,
    /// When to look at conntrack again, if that is the obstacle.
    retry_at: Option<Duration>,
}

/// What the scopes depend on.
#[derive(PartialEq, Eq)]
pub(super) struct Inputs {
    /// It changes with every transaction of nftables.
    generation: u32,
    /// Whether `br_netfilter` passes bridged packets to the rules, for IPv4 and for IPv6.
    is_filtered: [bool; 2],
    /// The subnet of each link group, if the host isolates named networks.
    networks: Option<BTreeMap<u32, Ipv4Cidr>>,
}

impl Inputs {
    /// Reads them, or fails if the firewall rules out every scope.
    pub(super) fn read() -> Result<Self, BypassBlocker> {
        let is_filtered = ["ip", "ip6"]
            .map(|ip| read(&format!("sys/net/bridge/bridge-nf-call-{ip}tables")).trim() == "1");
        let generation = Nftables::open()?.generation()?;
        let tables = netlink::tables()?;
        check_unreadable(&tables, is_filtered.contains(&true))?;

        let isolates = tables.iter().any(|name| name == tables::NETWORK_PORTS.name);
        Ok(Self {
            generation,
            is_filtered,
            networks: isolates.then(isolation::undivided_networks),
        })
    }
}

impl Scopes {
    pub(super) fn new(addressing: Addressing) -> Self {
        Self {
            addressing,
            ..Self::default()
        }
    }

    /// Forgets all scopes, so that each is checked as a new one.
    pub(super) fn clear(&mut self) {
        *self = Self::new(self.addressing);
    }

    /// Returns the scope of the ports in a link group, if they may bypass the bridge.
    pub(super) fn of(&self, group: u32) -> Option<Scope> {
        self.by_group.get(&group).copied()
    }

    /// Returns why some or all ports may not.
    pub(super) fn obstacle(&self) -> Option<String> {
        self.obstacle.clone()
    }

    /// Follows the host's present rules. After an error, no port may bypass the bridge.
    pub(super) fn update(&mut self, inputs: Inputs, bridge: &Link) -> io::Result<()> {
        let is_due = self.retry_at.is_some_and(|at| at <= uptime());
        if is_due || self.bridge != bridge.index || self.inputs.as_ref() != Some(&inputs) {
            let ruleset = Ruleset::new(Nftables::open()?)?;
            let before = std::mem::replace(self, Self::new(self.addressing));
            self.work_out(ruleset, bridge, &inputs);
            self.keep_translations(&before.by_group, inputs.is_filtered)?;
            self.inputs = Some(inputs);
            self.bridge = bridge.index;
        }
        Ok(())
    }

    fn work_out(&mut self, mut ruleset: Ruleset, bridge: &Link, inputs: &Inputs) {
        if let Err(obstacle) = ruleset.check_ingress() {
            self.obstacle = Some(obstacle.to_string());
            return;
        }
        let networks = match &inputs.networks {
            Some(named) => Vec::from_iter(named.iter().map(|(group, own)| (*group, Some(*own)))),
            None => vec![(SHARED, self.addressing.range)],
        };
        if networks.is_empty() {
            let why = "the bridge keeps the shared network apart from other hosts' named networks";
            self.obstacle = Some(why.to_owned());
        }

        let everything = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()]
            .map(|zero: IpAddr| Cidr::new(zero, 0));
        for (group, subnet) in networks {
            let mut scope = self.empty_scope(subnet);
            for (family, is_filtered) in inputs.is_filtered.into_iter().enumerate() {
                // The shared network's containers may use any address. Behind a firewall, Weft must know which connections are theirs.
                let is_open = group == SHARED && !(is_filtered && ruleset.has_foreign_chains());
                let widest = everything[family].filter(|_| is_open);
                let mut obstacle = None;
                scope.allowed[family] = widest.into_iter().chain(scope.home[family]).find(|own| {
                    let check = is_filtered.then(|| ruleset.check(bridge, *own));
                    obstacle = check.and_then(Result::err);
                    obstacle.is_none()
                });
                if let Some(obstacle) = obstacle.filter(|_| scope.home[family].is_some()) {
                    self.obstacle.get_or_insert_with(|| obstacle.to_string());
                }
            }
            if scope.allowed != [None; 2] {
                self.by_group.insert(group, scope);
            }
        }
        if self.by_group.is_empty() && self.obstacle.is_none() {
            self.obstacle = Some("behind a firewall it needs an allocation range".to_owned());
        }
    }

    /// Withholds a new scope while it has connections that were translated by a rule that has gone. Conntrack goes on translating them.
    fn keep_translations(
        &mut self,
        before: &BTreeMap<u32, Scope>,
        is_filtered: [bool; 2],
    ) -> io::Result<()> {
        let is_new = |group: &u32, scope: &Scope| before.get(group) != Some(scope);
        let mut scopes = self.by_group.iter();
        if is_filtered == [false; 2] || !scopes.any(|(group, scope)| is_new(group, scope)) {
            return Ok(());
        }

        let translated = conntrack::translated_without_masquerade()?;
        let count = self.by_group.len();
        self.by_group.retain(|group, scope| {
            let is_inside = |ends: &[IpAddr; 2]| ends.iter().all(|end| scope.is_home_of(*end));
            !(is_new(group, scope) && translated.iter().any(is_inside))
        });
        if self.by_group.len() < count {
            let why = "conntrack still translates connections between containers";
            self.obstacle.get_or_insert_with(|| why.to_owned());
            self.retry_at = Some(uptime() + RETRY);
        }
        Ok(())
    }

    /// Returns a scope that allows nothing, for each network whose ports a previous daemon may have leased.
    pub(super) fn homes(&self) -> impl Iterator<Item = Scope> {
        let named = isolation::undivided_networks().into_values();
        let subnets = named.chain(self.addressing.range);
        subnets.map(|subnet| self.empty_scope(Some(subnet)))
    }

    fn empty_scope(&self, subnet: Option<Ipv4Cidr>) -> Scope {
        let derived = self.addressing.prefix.zip(subnet);
        let derived = derived.map(|(prefix, subnet)| prefix.cidr(subnet));
        Scope {
            allowed: [None; 2],
            home: [subnet.map(Cidr::from), derived],
        }
    }
}

fn read(path: &str) -> String {
    std::fs::read_to_string(format!("/proc/{path}")).unwrap_or_default()
}

/// Fails if bridged frames meet a part of the firewall whose rules Weft does not follow.
fn check_unreadable(tables: &[String], is_filtered: bool) -> Result<(), BypassBlocker> {
    /// The lines of `ip_vs` that list no service.
    const IPVS_HEADER_LINES: usize = 3;

    let blocked_by = |what: &str| Err(BypassBlocker::Firewall(what.to_owned()));
    for table in tables {
        let sees_frames = match tables::find(table) {
            Some(own) => own.role == Role::Bridged,
            None => table.starts_with("bridge ") || table.starts_with("netdev "),
        };
        if sees_frames {
            return blocked_by(&format!("table {table}"));
        }
    }

    let has_legacy = |ip: &&str| !read(&format!("thread-self/net/{ip}_tables_names")).is_empty();
    if is_filtered && ["ip", "ip6"].iter().any(has_legacy) {
        return blocked_by("iptables-legacy");
    }
    if is_filtered && read("thread-self/net/ip_vs").lines().count() > IPVS_HEADER_LINES {
        return blocked_by("IPVS");
    }
    if Path::new("/sys/module/ebtables").exists() {
        return blocked_by("ebtables-legacy");
    }
    Ok(())
}
