//! Says what the rules of one container do with a connection or a DNS query, without the kernel.

use std::net::IpAddr;
use std::time::Instant;

use super::compiler::{Compiler, Member};
use super::internet::is_public;
use super::learned::Learned;
use super::options::{Options, RuleList};
use super::rule::{Peer, Rule, Span, parse_ports};
use crate::object::Protocol;
use crate::spec::Direction;

/// The protocol number of a span that covers all protocols.
const ANY_PROTOCOL: u8 = 0;
const EVERYTHING: Span = (ANY_PROTOCOL, 0, u16::MAX);

/// The other end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Other {
    /// An address of the container's own host.
    Host(IpAddr),
    /// An address that is reached through Weft's bridge.
    OnBridge(IpAddr),
    /// Any other address.
    Outside(IpAddr),
    /// A public address that is not known.
    Public,
}

/// What the rules do with a connection or a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The rules allow it.
    Allowed,
    /// The rules would block it, but they are in audit mode, so it passes.
    WouldBlock,
    /// The rules block it.
    Blocked,
}

/// What the rules of one direction say about the other end.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The rules whose peer matches the other end.
    pub matching: Vec<String>,
    /// The ports that all rules allow.
    pub allowed: Vec<Span>,
    /// The ports that the enforced rules allow.
    pub passing: Vec<Span>,
}

/// Parses the port of a question, `PORT[/PROTOCOL]`.
pub fn parse_port(text: &str) -> Result<(Protocol, u16), String> {
    match parse_ports(text) {
        Ok((protocol, range)) if range.len() == 1 => Ok((protocol, *range.start())),
        Ok(_) | Err(_) => Err(format!(
            "invalid port {text:?}: use 1 to 65535, optionally with /tcp, /udp or /sctp"
        )),
    }
}

/// Returns the ports that are in both lists.
pub fn shared_ports(one: &[Span], other: &[Span]) -> Vec<Span> {
    let mut shared = Vec::new();
    for &(protocol, first, last) in one {
        for &(other_protocol, other_first, other_last) in other {
            let protocols_overlap =
                protocol == other_protocol || [protocol, other_protocol].contains(&ANY_PROTOCOL);
            let first = first.max(other_first);
            let last = last.min(other_last);
            if protocols_overlap && first <= last {
                // The larger number is the specific protocol, if only one span has one.
                shared.push((protocol.max(other_protocol), first, last));
            }
        }
    }

    shared.sort_unstable();
    shared.dedup();
    shared
}

impl Verdict {
    /// Returns what happens to a connection to one port.
    pub fn outcome(&self, protocol_number: u8, port: u16) -> Outcome {
        let has_port = |spans: &[Span]| {
            let mut spans = spans.iter();
            spans.any(|&(protocol, first, last)| {
                [ANY_PROTOCOL, protocol_number].contains(&protocol)
                    && (first..=last).contains(&port)
            })
        };
        match (has_port(&self.allowed), has_port(&self.passing)) {
            (true, _) => Outcome::Allowed,
            (false, true) => Outcome::WouldBlock,
            (false, false) => Outcome::Blocked,
        }
    }
}

impl Options {
    /// Returns what happens to a DNS query for an outside name, which must be in lower case and without the final
    /// dot. `None` is a name that cannot be written in a rule, so no domain rule matches it.
    pub fn lookup(&self, name: Option<&str>) -> Outcome {
        let mut lists = self.lists(Direction::Egress);
        match lists.find(|list| !allows_lookup(list, name)) {
            None => Outcome::Allowed,
            Some(list) if list.is_audited => Outcome::WouldBlock,
            Some(_) => Outcome::Blocked,
        }
    }

    /// Returns what the ingress rules say about a client that is neither a container nor the host.
    pub fn verdict_for_outside_client(&self, client: IpAddr) -> Verdict {
        self.verdict(Direction::Ingress, |_, peer| match peer {
            Peer::Any => true,
            Peer::Internet => is_public(client),
            Peer::Block(cidr) => cidr.contains(client),
            Peer::Name(_) | Peer::Domain(_) | Peer::Lookup(_) | Peer::Multicast => false,
        })
    }

    /// Combines the rules of a direction whose peers `stand_for` the other end.
    pub(super) fn verdict(
        &self,
        direction: Direction,
        stands_for: impl Fn(&RuleList<'_>, &Peer) -> bool,
    ) -> Verdict {
        let mut verdict = Verdict {
            matching: Vec::new(),
            allowed: vec![EVERYTHING],
            passing: vec![EVERYTHING],
        };
        for list in self.lists(direction) {
            let matching = list
                .rules
                .iter()
                .filter(|rule| stands_for(&list, &rule.peer));
            verdict
                .matching
                .extend(matching.clone().map(Rule::to_string));

            let ports = Vec::from_iter(matching.map(|rule| match &rule.ports {
                Some((protocol, range)) => (protocol.number(), *range.start(), *range.end()),
                None => EVERYTHING,
            }));
            verdict.allowed = shared_ports(&verdict.allowed, &ports);
            if !list.is_audited {
                verdict.passing = shared_ports(&verdict.passing, &ports);
            }
        }
        verdict
    }
}

fn allows_lookup(list: &RuleList<'_>, name: Option<&str>) -> bool {
    let matches_name = |rule: &Rule| match (&rule.peer, name) {
        (Peer::Domain(pattern) | Peer::Lookup(pattern), Some(name)) => pattern.matches(name),
        _ => false,
    };
    list.resolves_all_names() || list.rules.iter().any(matches_name)
}

impl Compiler {
    /// Returns what a container's rules allow with another end. With a `name`, the container first looks that up, and gets the
    /// other end's address.
    pub fn verdict(
        &self,
        (member, direction): (&Member, Direction),
        (other, name): (Other, Option<&str>),
        learned: &Learned,
        now: Instant,
    ) -> Verdict {
        let address = match other {
            Other::Host(address) | Other::OnBridge(address) | Other::Outside(address) => {
                Some(address)
            }
            Other::Public => None,
        };
        let allocation =
            address.and_then(|address| self.settings().families.allocation_of(address));
        let is_public = self.is_on_internet(other);

        member.options.verdict(direction, |list, peer| match peer {
            _ if name.is_some() && !allows_lookup(list, name) => false,
            Peer::Any => true,
            Peer::Internet => is_public,
            Peer::Multicast => address.is_some_and(|address| address.is_multicast()),
            Peer::Block(cidr) => address.is_some_and(|address| cidr.contains(address)),
            Peer::Name(pattern) => allocation
                .is_some_and(|address| self.names.of(address).any(|name| pattern.matches(name))),
            Peer::Domain(pattern) => {
                let is_learned =
                    address.is_some_and(|address| learned.has(member, pattern, address, now));
                is_public && (is_learned || name.is_some_and(|name| pattern.matches(name)))
            }
            Peer::Lookup(_) => false,
        })
    }

    /// Returns whether the peer `internet` and domain rules can stand for an end.
    pub fn is_on_internet(&self, other: Other) -> bool {
        match other {
            Other::Outside(address) => self.is_public(address),
            Other::Public => true,
            Other::Host(_) | Other::OnBridge(_) => false,
        }
    }
}
