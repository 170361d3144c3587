//! Says what the rules of one container do with a connection, without the kernel.

use std::net::IpAddr;
use std::time::Instant;

use super::compiler::{Compiler, Member};
use super::learned::Learned;
use super::rule::{Peer, Rule, parse_ports};
use crate::object::Protocol;
use crate::spec::Direction;

/// The other end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Other<'a> {
    /// An address of the container's own host.
    Host(IpAddr),
    /// An address that is reached through Weft's bridge.
    OnBridge(IpAddr),
    /// Any other address.
    Outside(IpAddr),
    /// A public address that the container has looked up under this name, which is in lower case and has no final dot.
    Domain(&'a str),
}

/// What the rules of one direction say.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The rules that name the other end.
    pub matching: Vec<String>,
    /// The ports that they allow, each range with its protocol number, or 0 for all protocols.
    pub ports: Vec<(u8, u16, u16)>,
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

impl Compiler {
    /// Returns what a container's rules allow with another end, or `None` if it has none in this direction.
    pub fn verdict(
        &self,
        (member, direction): (&Member, Direction),
        other: Other<'_>,
        learned: &Learned,
        now: Instant,
    ) -> Option<Verdict> {
        let address = match other {
            Other::Host(it) | Other::OnBridge(it) | Other::Outside(it) => Some(it),
            Other::Domain(_) => None,
        };
        let allocation = address.and_then(|it| self.settings().families.allocation_of(it));
        let is_public = match other {
            Other::Outside(address) => self.is_public(address),
            Other::Domain(_) => true,
            Other::Host(_) | Other::OnBridge(_) => false,
        };
        let is_named = |rule: &&Rule| match &rule.peer {
            Peer::Any => true,
            Peer::Internet => is_public,
            Peer::Multicast => address.is_some_and(|it| it.is_multicast()),
            Peer::Block(cidr) => address.is_some_and(|it| cidr.contains(it)),
            Peer::Name(pattern) => {
                allocation.is_some_and(|it| self.names.of(it).any(|name| pattern.matches(name)))
            }
            Peer::Domain(pattern) => {
                matches!(other, Other::Domain(name) if pattern.matches(name))
                    || is_public && address.is_some_and(|it| learned.has(member, pattern, it, now))
            }
        };
        let mut verdict = Verdict::default();
        for rule in member.options.rules(direction)?.iter().filter(is_named) {
            verdict.matching.push(rule.to_string());
            verdict.ports.push(match &rule.ports {
                Some((protocol, range)) => (protocol.number(), *range.start(), *range.end()),
                None => (0, 0, u16::MAX),
            });
        }
        Some(verdict)
    }
}
