//! One rule of a container: `PEER`, `PEER:PORT[-PORT][/PROTOCOL]` or `DOMAIN:lookup`.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use wire::Cidr;

use crate::object::Protocol;
use crate::spec::Direction;

/// A protocol's number, or 0 for all protocols, with a first and a last port.
pub type Span = (u8, u16, u16);

/// The limits of a DNS name (RFC 1035).
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;
/// Stands in place of the ports in a rule that allows only DNS queries.
pub const LOOKUP: &str = "lookup";
/// Stands for the domain of Weft's DNS where that is not known. Any name may be in it.
pub(super) const ANY_DOMAIN: &str = "";

/// Connections that a container allows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The rule as its user wrote it.
    text: String,
    pub(super) peer: Peer,
    /// The destination ports; every protocol if absent.
    pub(super) ports: Option<(Protocol, RangeInclusive<u16>)>,
}

/// The other end of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Peer {
    /// The addresses that have such a name in Weft's DNS.
    Name(Pattern),
    /// The addresses that the container was given for such a name outside Weft's domain.
    Domain(Pattern),
    /// No address. The container may look up such a name outside Weft's domain.
    Lookup(Pattern),
    Block(Cidr),
    Internet,
    Multicast,
    Any,
}

/// A DNS name in lower case and without the final dot. With `*.` in front, it stands for all names below it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pattern(String);

impl Pattern {
    /// Returns whether it stands for a name, which must be in lower case and without the final dot.
    pub fn matches(&self, name: &str) -> bool {
        match self.0.strip_prefix('*') {
            Some(suffix) => name.len() > suffix.len() && name.ends_with(suffix),
            None => name == self.0,
        }
    }

    /// Returns its text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Rule {
    /// Parses a rule. `domain` is that of Weft's DNS, in lower case and without the final dot, unless DNS is off.
    pub(super) fn parse(
        text: &str,
        direction: Direction,
        domain: Option<&str>,
    ) -> Result<Self, String> {
        if text.contains(',') {
            return Err("separate rules by spaces, and repeat the peer for each port".to_owned());
        }
        if text.contains("://") {
            return Err(
                "write a name and a port instead of a URL, such as github.com:443".to_owned(),
            );
        }

        let (peer, ports) = match text.strip_prefix('[') {
            Some(rest) => {
                let (block, rest) = rest.split_once(']').ok_or("the closing ] is missing")?;
                let ports = (!rest.is_empty()).then(|| rest.strip_prefix(':').unwrap_or(""));
                (parse_ipv6_block(block)?, ports)
            }
            None if text.matches(':').count() > 1 => {
                return Err(
                    "give one port or range, and put an IPv6 address in brackets, as in [2001:db8::/32]:443".to_owned(),
                );
            }
            None => {
                let (peer, ports) = match text.split_once(':') {
                    Some((peer, ports)) => (peer, Some(ports)),
                    None => (text, None),
                };
                let peer = parse_peer(&peer.to_ascii_lowercase(), direction, domain)?;
                (peer, ports)
            }
        };

        let (peer, ports) = match (peer, ports) {
            (Peer::Domain(pattern), Some(LOOKUP)) => (Peer::Lookup(pattern), None),
            (_, Some(LOOKUP)) if domain != Some(ANY_DOMAIN) => {
                return Err(format!(
                    "only an outside domain name in egress rules can have :{LOOKUP}"
                ));
            }
            (peer, Some(LOOKUP)) => (peer, None),
            (peer, ports) => (peer, ports.map(parse_ports).transpose()?),
        };
        let text = text.to_owned();
        Ok(Self { text, peer, ports })
    }

    /// Returns the domain names whose addresses it allows, if it is such a rule.
    pub const fn domain(&self) -> Option<&Pattern> {
        if let Peer::Domain(pattern) = &self.peer {
            return Some(pattern);
        }
        None
    }

    /// Returns the container names that it allows, if it is such a rule.
    pub const fn name(&self) -> Option<&Pattern> {
        if let Peer::Name(pattern) = &self.peer {
            return Some(pattern);
        }
        None
    }

    /// Returns the condition for its ports in an nftables rule, with a space behind it.
    pub(super) fn port_match(&self) -> String {
        match &self.ports {
            Some((protocol, range)) => {
                format!("{} dport {} ", protocol.keyword(), range_text(range))
            }
            None => String::new(),
        }
    }
}

pub(super) fn range_text(range: &RangeInclusive<u16>) -> String {
    if range.start() == range.end() {
        return range.start().to_string();
    }
    format!("{}-{}", range.start(), range.end())
}

/// Returns the shortest peer that means exactly this name, of a container or outside. Returns `None` if there is none, as for a
/// name with a wildcard or a space.
pub fn peer_for_name(name: &str, is_outside: bool, domain: Option<&str>) -> Option<String> {
    let pattern = Pattern(name.to_owned());
    let meant = if is_outside {
        Peer::Domain(pattern)
    } else {
        Peer::Name(pattern)
    };

    let short = name.split('.').next().unwrap_or(name);
    let is_exact = |text: &&str| parse_peer(text, Direction::Egress, domain).as_ref() == Ok(&meant);
    let found = [short, name].into_iter().find(is_exact);
    found.filter(|_| !name.contains('*')).map(str::to_owned)
}

/// Returns a list of rules in which each short container name is that of a Compose project. With `keeps_short`, the rules for the
/// short names stay too. What is no valid rule is left for the parser to report.
pub fn qualify_rules(rules: &str, project: &str, domain: &str, keeps_short: bool) -> String {
    let mut qualified = Vec::new();
    for rule in rules.split_whitespace() {
        let (peer, ports) = rule.split_at(rule.find(':').unwrap_or(rule.len()));
        let parsed = Rule::parse(rule, Direction::Ingress, Some(domain));
        let is_short = !peer.contains('.') && parsed.is_ok_and(|rule| rule.name().is_some());

        if keeps_short || !is_short {
            qualified.push(rule.to_owned());
        }
        let in_project = format!("{peer}.{project}.{domain}{ports}");
        if is_short && !rules.split_whitespace().any(|given| given == in_project) {
            qualified.push(in_project);
        }
    }
    qualified.join(" ")
}

/// What the name of a WireGuard client begins with in rules and flows. No container's name has a slash, so neither gets the other's rules.
pub const CLIENT_MARK: &str = "client/";

fn parse_peer(text: &str, direction: Direction, domain: Option<&str>) -> Result<Peer, String> {
    match text {
        "any" => return Ok(Peer::Any),
        "internet" => return Ok(Peer::Internet),
        "multicast" => return Ok(Peer::Multicast),
        "none" => return Err("none must stand alone, without a port or other rules".to_owned()),
        "" | "*" => return Err("name the peer, such as db:5432 or *.example.com:443".to_owned()),
        _ => {}
    }

    if text
        .bytes()
        .all(|byte| byte.is_ascii_digit() || b"./".contains(&byte))
    {
        return parse_ipv4_block(text);
    }
    let client = text.strip_prefix(CLIENT_MARK);
    if client.unwrap_or(text).contains('/') {
        return Err("write PEER or PEER:PORT[/udp], such as db:5432".to_owned());
    }

    let name = text.trim_suffix('.');
    let bare = name.trim_prefix("*.");
    let labels = bare.trim_prefix(CLIENT_MARK);
    let is_label_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len()) && label.bytes().all(is_label_byte)
    };
    if name.len() > NAME_BYTES_MAX || !labels.split('.').all(is_label) {
        return Err(
            "a name has only letters, digits, - and _ between its dots, and may begin with *."
                .to_owned(),
        );
    }

    // A name in Weft's domain is that of a container.
    let domain = domain.ok_or("names need Weft's DNS, which the setting no-dns turns off")?;
    if domain == ANY_DOMAIN
        || bare
            .strip_suffix(domain)
            .is_some_and(|host| host.is_empty() || host.ends_with('.'))
    {
        return Ok(Peer::Name(Pattern(name.to_owned())));
    }

    let has_dot = bare.contains('.');
    let has_wildcard = bare != name;
    match (has_dot, has_wildcard, direction) {
        (false, false, _) => Ok(Peer::Name(Pattern(format!("{name}.{domain}")))),
        (true, _, Direction::Egress) if client.is_none() => {
            Ok(Peer::Domain(Pattern(name.to_owned())))
        }
        (false, true, _) => Err(format!(
            "a wildcard needs two labels behind it; for containers write {name}.{domain}"
        )),
        (true, ..) => Err(format!(
            "outside names work only for egress; for a container write {name}.{domain}"
        )),
    }
}

fn parse_ipv4_block(text: &str) -> Result<Peer, String> {
    let whole = text
        .parse::<Ipv4Addr>()
        .ok()
        .and_then(|address| Cidr::new(address.into(), 32));
    let cidr = whole.or_else(|| text.parse().ok());
    block(cidr.ok_or("write a peer, such as db:5432, 192.0.2.7 or 192.0.2.0/24")?)
}

fn parse_ipv6_block(text: &str) -> Result<Peer, String> {
    let whole = text
        .parse::<Ipv6Addr>()
        .ok()
        .and_then(|address| Cidr::new(address.into(), 128));
    let cidr = whole.or_else(|| text.parse().ok()).filter(Cidr::is_ipv6);
    block(cidr.ok_or("brackets are for an IPv6 address or subnet, as in [2001:db8::/32]")?)
}

/// Returns the peer for a subnet. Refuses a CIDR with host bits, such as 192.0.2.7/24, because the user may have
/// meant the single address.
fn block(cidr: Cidr) -> Result<Peer, String> {
    if cidr.network() != cidr {
        let subnet = cidr.network();
        let address = cidr.address();
        return Err(format!(
            "write {subnet} for the subnet, or {address} for one address"
        ));
    }
    Ok(Peer::Block(cidr))
}

pub(super) fn parse_ports(text: &str) -> Result<(Protocol, RangeInclusive<u16>), String> {
    let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = Protocol::named(protocol).ok_or("the protocol must be tcp, udp or sctp")?;
    let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));

    let number = |text: &str| {
        let is_plain = text.bytes().all(|byte| byte.is_ascii_digit());
        text.parse::<u16>()
            .ok()
            .filter(|port| is_plain && *port > 0)
    };
    match (number(first), number(last)) {
        (Some(first), Some(last)) if first <= last => Ok((protocol, first..=last)),
        _ => Err("a port is a number from 1 to 65535, or a range such as 8000-8099".to_owned()),
    }
}
