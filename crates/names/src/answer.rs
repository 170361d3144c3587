//! The authoritative DNS responder for the local zone (docs/protocol/dns.md 5).
//!
//! A response depends only on the zone, the query, its transport and random bits. Queries outside the zone are
//! forwarded by [`upstream`](crate::upstream).

mod networks;
mod search;
mod withheld;

use std::net::{Ipv4Addr, Ipv6Addr};

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::key::{Labels, NameKey};
use crate::message::{
    DATAGRAM_BYTES_MAX, Query, QueryError, QueryType, Reply, ResponseCode, Transport, ZoneName,
    write_failure, write_query_error,
};
use crate::zone::{Replica, Zone, ZoneLookup, is_octet, reverse_address, reverse_ipv6_address};
use crate::{Hostname, Network};
use search::is_choice_of_ours;
pub use withheld::withheld_names;

/// The smallest size of an A record in bytes: a compressed name, type, class, TTL, length and address.
const ADDRESS_BYTES: usize = 16;
/// The position and mask of the header flag "authoritative answer".
const AUTHORITATIVE: (usize, u8) = (2, 0b100);

/// Answers DNS queries from a [`Zone`]. It reuses its buffers, so a response costs no allocation.
#[derive(Debug)]
pub struct Responder {
    ttl_secs: u32,
    /// Whether a query without the label `one` or `all` gets a single address instead of all addresses of the name.
    is_single_by_default: bool,
    rng: StdRng,
    reply: Vec<u8>,
    /// The best-ranked addresses of the queried name.
    selected: Vec<Replica>,
    shuffled: Vec<Ipv4Addr>,
    shuffled_ipv6: Vec<Ipv6Addr>,
    reverse: ReverseZone,
    reverse_ipv6: ReverseZone,
    root: ZoneName,
}

/// The zone of the reverse names of one address family.
#[derive(Debug)]
struct ReverseZone {
    key: NameKey,
    name: ZoneName,
}

impl ReverseZone {
    fn new(name: &str) -> Self {
        Self {
            key: NameKey::from_text(name),
            name: ZoneName::from_hostname(&Hostname::parse(name).expect("it is one")),
        }
    }

    /// Completes the response to a query for the reverse name of an address.
    fn finish(&self, reply: Reply<'_, '_>, name: Option<&Hostname>, kind: QueryType) {
        match name {
            Some(name) if kind == QueryType::Ptr => reply.finish_with_ptr(name),
            Some(_) | None => reply.finish_empty(ResponseCode::NoError, &self.name),
        }
    }
}

/// What the DNS server must do with a received message, as decided by the [`Responder`].
#[derive(Debug, PartialEq, Eq)]
pub enum QueryAction<'a> {
    /// Send this response.
    Reply(&'a [u8]),
    /// Forward the query to an upstream resolver.
    Forward {
        /// The largest response that the client may be sent, in bytes.
        limit: usize,
    },
    /// The name may exist on a host whose names have not arrived yet. Retry shortly, and call [`Responder::give_up`]
    /// on timeout.
    Wait,
    /// Send nothing. The message is not a query, and answering it could start an endless loop between two servers.
    Ignore,
}

/// How a client's query is resolved if its name lacks our domain.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub enum Scope {
    /// A single-label name is looked up in our domain.
    #[default]
    Domain,
    /// The client's scope is not known yet, so such queries wait.
    Unknown,
    /// A name is looked up in these networks, as `NAME` or `NAME.NETWORK`, and never in the rest of our domain.
    Networks {
        /// The client's networks. The first that has a name decides.
        networks: Vec<Network>,
        /// Whether the client may look up outside names.
        forwards: bool,
    },
    /// The client is on these networks, but their order, its links and its local networks are not known yet. A query
    /// waits if its response may depend on them.
    Unordered(Vec<Network>),
    /// Like `Networks` with outside names, but the rest of our domain does not exist even under its full names. The client has no IPv6.
    Confined(Vec<Network>),
}

impl Scope {
    /// Returns whether the client may look up outside names.
    const fn forwards(&self) -> bool {
        match self {
            Self::Networks { forwards, .. } => *forwards,
            Self::Domain | Self::Unknown | Self::Unordered(_) | Self::Confined(_) => true,
        }
    }
}

/// How a query spells a name of our domain: in full, without the domain, or relative to the client's network.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    WithDomain,
    WithoutDomain,
    InNetwork,
}

/// What a query's name refers to.
enum Subject<'a> {
    /// A name in our domain.
    Name {
        /// The part of the name below the domain.
        below: &'a [u8],
        form: Form,
    },
    /// The reverse name of an IPv4 address.
    Address(Ipv4Addr),
    /// The reverse name of the IPv6 address that exists for this IPv4 address.
    Ipv6Address(Ipv4Addr),
    /// A name under `in-addr.arpa.` that is not an address.
    NoAddress,
    /// Any other name.
    Elsewhere,
}

impl Responder {
    /// Creates a responder whose records have this TTL. The seed drives the shuffling of addresses.
    pub fn new(ttl_secs: u32, seed: [u8; 32]) -> Self {
        Self {
            ttl_secs,
            is_single_by_default: false,
            rng: StdRng::from_seed(seed),
            reply: Vec::new(),
            selected: Vec::new(),
            shuffled: Vec::new(),
            shuffled_ipv6: Vec::new(),
            reverse: ReverseZone::new("in-addr.arpa."),
            reverse_ipv6: ReverseZone::new("ip6.arpa."),
            root: ZoneName::root(),
        }
    }

    /// Sets whether a query without the label `one` or `all` gets a single address.
    #[must_use]
    pub fn with_single_addresses(self, is_single_by_default: bool) -> Self {
        Self {
            is_single_by_default,
            ..self
        }
    }

    /// Answers a DNS message from the zone, or says to forward or ignore it.
    pub fn answer(&mut self, zone: &Zone, message: &[u8], transport: Transport) -> QueryAction<'_> {
        self.answer_in(&Scope::Domain, zone, message, transport)
    }

    /// Like [`answer`](Self::answer), for a client with this scope.
    pub fn answer_in(
        &mut self,
        scope: &Scope,
        zone: &Zone,
        message: &[u8],
        transport: Transport,
    ) -> QueryAction<'_> {
        let query = match Query::parse(message) {
            Ok(query) => query,
            Err(error) => return self.refuse(message, error),
        };
        let kind = query.query_type();
        if kind == QueryType::Transfer {
            write_failure(message, ResponseCode::Refused, "", &mut self.reply);
            return QueryAction::Reply(&self.reply);
        }

        let limit = match transport {
            Transport::Datagram => query.response_limit(transport).min(DATAGRAM_BYTES_MAX),
            Transport::Stream => query.response_limit(transport),
        };
        if let Scope::Networks { networks, .. }
        | Scope::Unordered(networks)
        | Scope::Confined(networks) = scope
        {
            return self.answer_in_networks(scope, networks, zone, (&query, message), limit);
        }
        let key = query.key();
        let subject = self.subject(zone, key.as_bytes());

        let lacks_domain = matches!(
            subject,
            Subject::Elsewhere
                | Subject::Name {
                    form: Form::WithoutDomain,
                    ..
                }
        );
        if lacks_domain && *scope == Scope::Unknown {
            return QueryAction::Wait;
        }

        let is_ours = match subject {
            Subject::Name { below, form } => {
                return self.answer_name(zone, (&query, message), (below, form), &[], limit);
            }
            Subject::Address(address) | Subject::Ipv6Address(address) => {
                zone.name_of(address).is_some()
            }
            Subject::NoAddress => kind == QueryType::Ptr,
            Subject::Elsewhere => false,
        };

        if !is_ours {
            return self.forward(scope, message, limit);
        }
        self.answer_reverse(zone, &query, &subject, limit)
    }

    /// Forwards a query to an upstream resolver, or responds NXDOMAIN if the client may not look up outside names.
    fn forward(&mut self, scope: &Scope, message: &[u8], limit: usize) -> QueryAction<'_> {
        if scope.forwards() {
            return QueryAction::Forward { limit };
        }
        self.deny(message)
    }

    /// Returns NXDOMAIN for a name outside our domain.
    fn deny(&mut self, message: &[u8]) -> QueryAction<'_> {
        write_failure(message, ResponseCode::NxDomain, "", &mut self.reply);
        QueryAction::Reply(&self.reply)
    }

    /// Answers a query for a reverse name of ours.
    fn answer_reverse(
        &mut self,
        zone: &Zone,
        query: &Query<'_>,
        subject: &Subject<'_>,
        limit: usize,
    ) -> QueryAction<'_> {
        let kind = query.query_type();
        let reply = Reply::begin(query, self.ttl_secs, limit, &mut self.reply);
        match *subject {
            Subject::Address(address) => self.reverse.finish(reply, zone.name_of(address), kind),
            Subject::Ipv6Address(address) => {
                self.reverse_ipv6.finish(reply, zone.name_of(address), kind)
            }
            Subject::Name { .. } | Subject::NoAddress | Subject::Elsewhere => {
                reply.finish_empty(ResponseCode::NxDomain, &self.reverse.name);
            }
        }
        QueryAction::Reply(&self.reply)
    }

    /// Returns the response to a query that has waited too long.
    pub fn give_up(&mut self, message: &[u8]) -> &[u8] {
        self.fail(message, "the names of other hosts have not arrived yet")
    }

    /// Answers a query for a name in our domain. If it has addresses in the client's `networks`, only those count.
    fn answer_name(
        &mut self,
        zone: &Zone,
        (query, message): (&Query<'_>, &[u8]),
        (below, form): (&[u8], Form),
        networks: &[Network],
        limit: usize,
    ) -> QueryAction<'_> {
        let kind = query.query_type();
        let (found, choice) = zone.resolve(below);
        let found = match (found, kind) {
            // musl ends its search at a name that exists, so the project `gitlab` would hide the LAN's `gitlab`.
            (ZoneLookup::Empty, QueryType::A | QueryType::Aaaa) if !below.is_empty() => {
                ZoneLookup::NxDomain
            }
            (found, _) => found,
        };

        match found {
            // In a delegation query, a single label such as `com` means a top-level domain.
            ZoneLookup::NxDomain
                if form == Form::WithoutDomain && kind == QueryType::Delegation =>
            {
                return QueryAction::Forward { limit };
            }
            ZoneLookup::NxDomain if zone.may_arrive(below) => return QueryAction::Wait,
            ZoneLookup::Addresses(replicas) => {
                let replicas = networks::reachable(replicas, networks, zone);
                zone.select(replicas, choice.is_near, &mut self.selected);
                if self.selected.is_empty() {
                    let reason = "the host of this name cannot be reached";
                    return QueryAction::Reply(self.fail(message, reason));
                }
            }
            ZoneLookup::NxDomain | ZoneLookup::Empty => {}
        }

        let reply = Reply::begin(query, self.ttl_secs, limit, &mut self.reply);
        let soa_name = if form == Form::WithDomain {
            zone.soa_name()
        } else {
            &self.root
        };
        let is_single = choice.is_single.unwrap_or(self.is_single_by_default);
        let count_max = if is_single {
            1
        } else {
            limit / ADDRESS_BYTES + 1
        };

        let selected = self.selected.iter();
        match (found, kind) {
            (ZoneLookup::Addresses(_), QueryType::Aaaa) => {
                let addresses = selected.filter_map(|replica| zone.ipv6_address_of(*replica));
                match shuffle(addresses, count_max, &mut self.shuffled_ipv6, &mut self.rng) {
                    [] => reply.finish_empty(ResponseCode::NoError, soa_name),
                    chosen => reply.finish_with_ipv6_addresses(chosen),
                }
            }
            (ZoneLookup::Addresses(_), QueryType::A) => {
                let addresses = selected.map(|replica| replica.address);
                reply.finish_with_addresses(shuffle(
                    addresses,
                    count_max,
                    &mut self.shuffled,
                    &mut self.rng,
                ));
            }
            (ZoneLookup::NxDomain, _) => reply.finish_empty(ResponseCode::NxDomain, soa_name),
            (_, QueryType::Soa) if below.is_empty() => reply.finish_with_soa(soa_name),
            (_, _) => reply.finish_empty(ResponseCode::NoError, soa_name),
        }
        QueryAction::Reply(&self.reply)
    }

    /// Returns SERVFAIL for a name of ours. It is marked as authoritative, unlike the failure of a forwarded query.
    fn fail(&mut self, message: &[u8], reason: &str) -> &[u8] {
        write_failure(message, ResponseCode::ServFail, reason, &mut self.reply);
        let (position, mask) = AUTHORITATIVE;
        if let Some(flags) = self.reply.get_mut(position) {
            *flags |= mask;
        }
        &self.reply
    }

    fn refuse(&mut self, message: &[u8], error: QueryError) -> QueryAction<'_> {
        if write_query_error(message, error, &mut self.reply) {
            QueryAction::Reply(&self.reply)
        } else {
            QueryAction::Ignore
        }
    }

    fn subject<'a>(&self, zone: &Zone, key: &'a [u8]) -> Subject<'a> {
        if let Some(below) = zone.below_domain(key) {
            let form = Form::WithDomain;
            return Subject::Name { below, form };
        }

        if let Some(below) = key.strip_prefix(self.reverse.key.as_bytes()) {
            return match reverse_address(below) {
                Some(address) => Subject::Address(address),
                // NXDOMAIN for `10.in-addr.arpa` would mean that nothing exists below it (RFC 8020).
                None if Labels(below).all(is_octet) => Subject::Elsewhere,
                None => Subject::NoAddress,
            };
        }

        if let Some(address) = key
            .strip_prefix(self.reverse_ipv6.key.as_bytes())
            .and_then(reverse_ipv6_address)
        {
            let ipv4 = wire::embedded_ipv4(address.into());
            if zone.ipv6_address(ipv4) == Some(address) {
                return Subject::Ipv6Address(ipv4);
            }
        }

        // A single label is looked up in our domain, for resolvers that append no search domain. Some append none to a
        // name with a dot, such as `one.web`.
        if Labels(key).count() == 1 || is_choice_of_ours(zone, key, key) {
            return Subject::Name {
                below: key,
                form: Form::WithoutDomain,
            };
        }
        Subject::Elsewhere
    }
}

/// Returns up to `count_max` of the addresses in uniformly random order.
fn shuffle<'a, A>(
    addresses: impl Iterator<Item = A>,
    count_max: usize,
    shuffled: &'a mut Vec<A>,
    rng: &mut StdRng,
) -> &'a [A] {
    shuffled.clear();
    shuffled.extend(addresses);
    if shuffled.len() < 2 {
        return shuffled;
    }
    shuffled.partial_shuffle(rng, count_max).0
}

#[cfg(test)]
mod order_tests;
#[cfg(test)]
mod tests;
