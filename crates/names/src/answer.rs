//! Answers to questions, out of a zone (docs/protocol/dns.md 5).
//!
//! The answer to a question depends on the zone, the question, the way it came and random bits, and on
//! nothing else. What is not about the zone is forwarded, which is the business of [`upstream`](crate::upstream).

use std::net::Ipv4Addr;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::Hostname;
use crate::key::{Labels, NameKey};
use crate::message::{
    DATAGRAM_BYTES_MAX, Query, QueryError, QueryType, Reply, ResponseCode, Transport, ZoneName,
    write_failure, write_query_error,
};
use crate::zone::{Found, Zone, is_octet, reverse_address};

/// What an address takes in an answer at least, bytes: a pointer to the name, type, class, TTL, length, address.
const ADDRESS_BYTES: usize = 16;

/// Answers questions. It keeps what it writes in, so that an answer costs no allocation.
#[derive(Debug)]
pub struct Responder {
    ttl_secs: u32,
    rng: StdRng,
    reply: Vec<u8>,
    shuffled: Vec<Ipv4Addr>,
    reverse: NameKey,
    reverse_zone: ZoneName,
    root: ZoneName,
}

/// What becomes of a question.
#[derive(Debug, PartialEq, Eq)]
pub enum Action<'a> {
    /// This is the reply.
    Reply(&'a [u8]),
    /// Others have to know. The asker is to get a reply of so many bytes at most.
    Forward {
        /// Bytes.
        limit: usize,
    },
    /// It must not be answered, or two who answer each other would never end.
    Ignore,
}

/// What a question is about.
enum Subject<'a> {
    /// A name of the domain.
    Name {
        /// What it is below the domain.
        below: &'a [u8],
        /// Whether the domain was named.
        is_whole: bool,
    },
    /// The name of an address of the network.
    Address(Ipv4Addr),
    /// A reverse name that is none.
    NoAddress,
    /// Something else.
    Elsewhere,
}

impl Responder {
    /// Answers may be remembered for so long; the seed decides their order.
    pub fn new(ttl_secs: u32, seed: [u8; 32]) -> Self {
        let reverse = "in-addr.arpa.";
        let reverse_zone = Hostname::parse(reverse).expect("it is one");
        Self {
            ttl_secs,
            rng: StdRng::from_seed(seed),
            reply: Vec::new(),
            shuffled: Vec::new(),
            reverse: NameKey::from_text(reverse),
            reverse_zone: ZoneName::at(&reverse_zone),
            root: ZoneName::root(),
        }
    }

    /// Answers a message that came in this way.
    pub fn answer(&mut self, zone: &Zone, message: &[u8], transport: Transport) -> Action<'_> {
        let query = match Query::read(message) {
            Ok(query) => query,
            Err(error) => return self.refuse(message, error),
        };
        let kind = query.query_type();
        if kind == QueryType::Transfer {
            write_failure(message, ResponseCode::Refused, "", &mut self.reply);
            return Action::Reply(&self.reply);
        }
        let limit = match transport {
            Transport::Datagram => query.limit(transport).min(DATAGRAM_BYTES_MAX),
            Transport::Stream => query.limit(transport),
        };
        let key = query.key();
        let subject = self.subject(zone, key.as_bytes());
        let is_ours = match subject {
            // `com` is a domain to whoever asks for this.
            Subject::Name { below, is_whole } => {
                let is_known = || !matches!(zone.find(below), Found::Nothing);
                is_whole || kind != QueryType::Delegation || is_known()
            }
            Subject::Address(address) => zone.name_of(address).is_some(),
            Subject::NoAddress => kind == QueryType::Ptr,
            Subject::Elsewhere => false,
        };
        if !is_ours {
            return Action::Forward { limit };
        }
        let reply = Reply::begin(&query, self.ttl_secs, limit, &mut self.reply);
        match subject {
            Subject::Name { below, is_whole } => {
                let own = if is_whole {
                    zone.soa_name()
                } else {
                    &self.root
                };
                match (zone.find(below), kind) {
                    (Found::Addresses(addresses), QueryType::A) => {
                        let most = limit / ADDRESS_BYTES + 1;
                        let chosen = shuffle(addresses, most, &mut self.shuffled, &mut self.rng);
                        reply.finish_with_addresses(chosen);
                    }
                    (Found::Nothing, _) => reply.finish_empty(ResponseCode::NxDomain, own),
                    (_, QueryType::Soa) if below.is_empty() => reply.finish_with_soa(own),
                    (_, _) => reply.finish_empty(ResponseCode::NoError, own),
                }
            }
            Subject::Address(address) => match zone.name_of(address) {
                Some(name) if kind == QueryType::Ptr => reply.finish_with_ptr(name),
                Some(_) | None => reply.finish_empty(ResponseCode::NoError, &self.reverse_zone),
            },
            Subject::NoAddress | Subject::Elsewhere => {
                reply.finish_empty(ResponseCode::NxDomain, &self.reverse_zone);
            }
        }
        Action::Reply(&self.reply)
    }

    fn refuse(&mut self, message: &[u8], error: QueryError) -> Action<'_> {
        if write_query_error(message, error, &mut self.reply) {
            Action::Reply(&self.reply)
        } else {
            Action::Ignore
        }
    }

    fn subject<'a>(&self, zone: &Zone, key: &'a [u8]) -> Subject<'a> {
        if let Some(below) = zone.below_domain(key) {
            let is_whole = true;
            return Subject::Name { below, is_whole };
        }
        if let Some(below) = key.strip_prefix(self.reverse.as_bytes()) {
            return match reverse_address(below) {
                Some(address) => Subject::Address(address),
                // That there were no `10.in-addr.arpa` would mean that there is nothing below it (RFC 8020).
                None if Labels(below).all(is_octet) => Subject::Elsewhere,
                None => Subject::NoAddress,
            };
        }
        // Resolvers that do not add the domain themselves mean ours.
        if Labels(key).count() == 1 {
            let is_whole = false;
            return Subject::Name {
                below: key,
                is_whole,
            };
        }
        Subject::Elsewhere
    }
}

/// The first so many of the addresses in random order; every order is as likely.
fn shuffle<'a>(
    addresses: &'a [Ipv4Addr],
    most: usize,
    shuffled: &'a mut Vec<Ipv4Addr>,
    rng: &mut StdRng,
) -> &'a [Ipv4Addr] {
    if addresses.len() < 2 {
        return addresses;
    }
    shuffled.clear();
    shuffled.extend_from_slice(addresses);
    shuffled.partial_shuffle(rng, most).0
}

#[cfg(test)]
mod tests;
